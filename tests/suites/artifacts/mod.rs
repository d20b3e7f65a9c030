//! The released binaries, the README commands, the installation, and the transcripts.

mod demo;
mod first_steps;
mod guides;
mod install;
mod monitoring;
mod pitfalls;
mod readme;
mod released;
pub mod setup;
mod transcripts;
