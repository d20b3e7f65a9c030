//! `elastickv-admin range …`

use clap::{Args, Subcommand};

use crate::args::{ExpectArgs, SafetyOptions};
use crate::output::notation::{Notation, RedactedBytes};

const LEGEND: &str = "\
Terms:
  range      all keys from a start key up to, but not including, an end key
  group      a Raft group; it stores many ranges, and has its own leader
  replica    the copy of a group on one node
  placement  the automatic splitting, merging and moving of ranges

After `cluster rebalance` has enabled placement, the cluster manages its ranges
by itself.

Examples:
  elastickv-admin range list
  elastickv-admin range show --key user/17
  elastickv-admin range split user/m
  elastickv-admin range move --key user/m --to n1,n2,n4";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum RangeCommand {
    /// List the ranges with their size, replicas and health
    #[command(after_help = "\
Examples:
  elastickv-admin range list
  elastickv-admin range list --unhealthy
  elastickv-admin range list --node n3 --keys hex
  elastickv-admin range list --query '/data/ranges/*/{range_id,bytes}'")]
    List(RangeListArgs),

    /// Show one range and the state of its replicas
    #[command(after_help = "\
Examples:
  elastickv-admin range show 7
  elastickv-admin range show --key user/17")]
    Show(RangeSelector),

    /// Split ranges, so that each given key starts a range
    #[command(after_help = "\
A split copies no data: both parts stay in the same group. Placement never undoes
this split. To undo it yourself, use `range merge --key`.

Examples:
  elastickv-admin range split user/m
  elastickv-admin range split --keys hex 40 80 c0")]
    Split(SplitArgs),

    /// Merge two adjacent ranges
    #[command(after_help = "\
If the ranges are in different groups, one of them moves first.

Examples:
  elastickv-admin range merge 7 8
  elastickv-admin range merge --key user/m     undoes `range split user/m`")]
    Merge(MergeArgs),

    /// Move a range to other nodes, and wait until it has arrived
    #[command(after_help = "\
The range moves to a group that has replicas on exactly the given nodes. If there
is no such group, the cluster creates one. After ten minutes, placement may
move the range again. Ctrl-C does not stop the move. If placement is not enabled,
the first move enables it in the paused state, so that the new group is repaired.

Examples:
  elastickv-admin range move 7 --to n1,n2,n4
  elastickv-admin range move --key user/17 --to-group 3")]
    Move(MoveArgs),
}

impl RangeCommand {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        match self {
            Self::List(_) | Self::Show(_) => None,
            Self::Split(args) => Some(SafetyOptions::of_many(&args.expect)),
            Self::Merge(args) => Some(SafetyOptions::of_many(&args.expect)),
            Self::Move(args) => Some(SafetyOptions::of_many(&args.expect)),
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct RangeListArgs {
    /// Only ranges with a replica on this member
    #[arg(long, value_name = "MEMBER")]
    pub node: Option<String>,
    /// Only ranges in this group
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub group: Option<u64>,
    /// Only ranges that are under-replicated or unavailable, or whose move is stuck
    #[arg(long)]
    pub unhealthy: bool,
    /// Notation of keys
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
}

/// Selects a range by its id or by one of its keys.
#[derive(Args, Debug, Clone)]
pub struct RangeSelector {
    /// Id of the range, as `range list` shows it
    #[arg(value_name = "RANGE", required_unless_present = "key", value_parser = range_id)]
    pub range_id: Option<u64>,
    /// Select the range that contains this key
    #[arg(long, conflicts_with = "range_id")]
    pub key: Option<RedactedBytes>,
    /// Notation of keys
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
}

#[derive(Args, Debug, Clone)]
pub struct SplitArgs {
    /// The first key of a new range
    #[arg(value_name = "KEY", required = true)]
    pub split_keys: Vec<RedactedBytes>,
    /// Notation of keys
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct MergeArgs {
    /// Id of the range with the lower keys
    #[arg(value_name = "LEFT", required_unless_present = "key", value_parser = range_id)]
    pub left_range_id: Option<u64>,
    /// Id of the range that follows it
    #[arg(value_name = "RIGHT", required_unless_present = "key", value_parser = range_id)]
    pub right_range_id: Option<u64>,
    /// Merge the range that starts at this key with the range before it
    #[arg(long, conflicts_with_all = ["left_range_id", "right_range_id"])]
    pub key: Option<RedactedBytes>,
    /// Notation of keys
    #[arg(long, value_enum, default_value_t = Notation::Text, help_heading = "Notation")]
    pub keys: Notation,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct MoveArgs {
    #[command(flatten)]
    pub range: RangeSelector,
    /// Names or addresses of the members that store the range afterwards, separated by commas
    #[arg(long, value_name = "MEMBERS", value_delimiter = ',', required_unless_present = "to_group")]
    pub to: Vec<String>,
    /// Move the range to this existing group instead
    #[arg(long, value_name = "NUMBER", conflicts_with = "to")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub to_group: Option<u64>,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

fn range_id(text: &str) -> Result<u64, &'static str> {
    text.parse().ok().filter(|id| *id > 0).ok_or("expected the id of a range; for a key, use --key")
}
