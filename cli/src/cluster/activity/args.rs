//! `elastickv-admin cluster activity`

use clap::Args;

use crate::args::WatchArgs;

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
Each node takes a sample every 10 seconds, and keeps one hour until it restarts.
The tables show the last sample, and in brackets the highest one. P99 is that of
the slowest node. `-o json` has all samples, and `ui` draws them.

Examples:
  elastickv-admin cluster activity
  elastickv-admin cluster activity --node n2 --watch")]
pub struct ActivityArgs {
    /// Name or address of a single member (default: all members)
    #[arg(long, value_name = "MEMBER")]
    pub node: Option<String>,
    #[command(flatten)]
    pub watching: WatchArgs,
}
