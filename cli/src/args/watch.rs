//! The `--watch` options, which repeat a command.

use std::time::Duration;

use clap::Args;

#[derive(Args, Debug, Clone, Default)]
pub struct WatchArgs {
    /// Repeat the command until you press Ctrl-C, then exit with 0. On a terminal, the screen is redrawn. In a pipe or
    /// file, each result is printed as one line
    #[arg(long)]
    pub watch: bool,
    /// Time between two repetitions
    #[arg(long, value_name = "TIME", default_value = "2s", requires = "watch", value_parser = super::duration)]
    pub interval: Duration,
}
