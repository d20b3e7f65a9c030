//! The released binaries, the README commands, the installation, and the transcripts.

#![allow(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests use the clock, the file system and the terminal directly"
)]

mod demo;
mod first_steps;
mod install;
mod monitoring;
mod pitfalls;
mod readme;
mod released;
mod transcripts;

/// Tests start in alphabetical order. This test takes the longest, so its name must come first.
#[tokio::test(flavor = "multi_thread")]
async fn all_commands_match_their_transcripts() -> anyhow::Result<()> {
    transcripts::check_commands().await
}
