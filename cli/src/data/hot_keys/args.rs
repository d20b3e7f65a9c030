//! `elastickv-admin cluster hot-keys`

use clap::{Args, value_parser};

use crate::args::WatchArgs;
use crate::output::notation::Notation;

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
The nodes sample 1 of 64 requests, and average over about ten seconds. So the
rates are estimates, and keys below about 20 per second are not listed. A queue
counts as one key. You see only the keys that you may read.

Examples:
  elastickv-admin cluster hot-keys
  elastickv-admin cluster hot-keys --watch
  elastickv-admin cluster hot-keys --query '/data/ranges/*/{range_id,writes_per_second}'")]
pub struct HotKeysArgs {
    /// Number of keys, up to 100
    #[arg(long, value_name = "NUMBER", default_value_t = 20, value_parser = value_parser!(u32).range(1..=100))]
    pub limit: u32,
    /// Notation of keys
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
    #[command(flatten)]
    pub watching: WatchArgs,
}
