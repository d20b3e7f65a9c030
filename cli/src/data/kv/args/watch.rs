//! `elastickv-admin kv watch`

use clap::Args;

use super::{NotationArgs, RangeArgs};
use crate::args::PointInTime;
use crate::output::notation::RedactedBytes;

pub const HELP: &str = "\
The command prints one line for each change, in commit order, until you press
Ctrl-C. If a node fails, the watch continues on another node. No change is
missed or printed twice. Nothing is printed when a value expires.

When the command ends, it prints a timestamp. To resume the watch, pass this
timestamp to --after. You can also pass the field read_ts from
`kv list -o json`, to see all changes since that scan. The timestamp must be
within the server's retention period (--gc-retention).

Examples:
  elastickv-admin kv watch config/
  elastickv-admin kv watch config/ --after 117540181968000000
  elastickv-admin kv watch jobs/done/7 --limit 1       wait for one change
  elastickv-admin kv watch -o ndjson | jq -r .item.key.text";

#[derive(Args, Debug, Clone)]
pub struct KeyWatchArgs {
    /// Only keys with this prefix, like --prefix
    #[arg(value_name = "PREFIX", conflicts_with_all = ["prefix", "start", "end"])]
    pub key_prefix: Option<RedactedBytes>,
    #[command(flatten)]
    pub range: RangeArgs,
    /// Start with the changes after this time: '5m ago', an RFC 3339 time or a commit timestamp (default: now)
    #[arg(long, value_name = "WHEN")]
    pub after: Option<PointInTime>,
    /// Stop after this many changes. The last transaction is always printed completely
    #[arg(long, value_name = "CHANGES", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    #[command(flatten)]
    pub notation: NotationArgs,
}
