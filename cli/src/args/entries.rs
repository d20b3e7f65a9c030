//! Options of the commands that show stored data and hot keys.

use clap::{Args, value_parser};

use super::WatchArgs;
use super::kv::{NotationArgs, RedactedBytes};
use crate::notation::Notation;

#[derive(Args, Debug, Clone)]
pub struct PageArgs {
    /// Size of the page, up to 1000
    #[arg(long, value_name = "NUMBER", default_value_t = 100, value_parser = value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// Show the next page; the previous page names this position
    #[arg(long, value_name = "POSITION", value_parser = position, allow_hyphen_values = true)]
    pub after: Option<String>,
    /// Notation of keys
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
}

#[derive(Args, Debug, Clone)]
pub struct EntryArgs {
    /// The key
    #[arg(id = "entry", value_name = "KEY")]
    pub key: RedactedBytes,
    #[command(flatten)]
    pub notation: NotationArgs,
}

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
The nodes sample 1 of 64 requests, and average over about ten seconds. So the
rates are estimates, and keys below about 20 per second are not listed. A queue
counts as one key. You see only the keys that you may read.

Examples:
  elastickv-admin hot-keys
  elastickv-admin hot-keys --watch
  elastickv-admin hot-keys --query '/data/ranges/*/{range_id,writes_per_second}'")]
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

/// A position contains a key, so it is shown with escapes.
fn position(text: &str) -> Result<String, &'static str> {
    let bytes = Notation::Escaped.read(text.as_ref()).ok();
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or("copy the position from the previous page")
}
