//! `elastickv-admin cluster rebalance`

use std::num::NonZeroU64;
use std::time::Duration;

use clap::Args;

use crate::args::{ExpectArgs, duration, sizes};

pub(super) const HELP: &str = "\
The first use enables placement, and asks for confirmation. From then on, the
cluster balances itself when data grows and when nodes join or fail. You need this
command again only to change a setting, or to wait until the cluster is balanced.
Ctrl-C only stops the waiting.

Examples:
  elastickv-admin cluster rebalance --dry-run
  elastickv-admin cluster rebalance --replicas 3
  elastickv-admin cluster rebalance --dead-after 30m --no-wait
  elastickv-admin cluster rebalance --pause";

#[derive(Args, Debug, Clone)]
pub struct RebalanceArgs {
    /// Number of copies of each range (default: unchanged, at first 3)
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub replicas: Option<u32>,
    /// Split ranges that are larger than this size (default: unchanged, at first 64MiB)
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub range_size: Option<NonZeroU64>,
    /// Rebuild the replicas of a node after it has not answered for this time (default: unchanged, at first 5m)
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub dead_after: Option<Duration>,
    /// Stop balancing. Running moves finish; lost replicas are still rebuilt, and nodes can be drained
    #[arg(long, conflicts_with = "resume")]
    pub pause: bool,
    /// Continue after --pause
    #[arg(long)]
    pub resume: bool,
    /// Do not wait; exits with 8 if the cluster is not balanced yet
    #[arg(long)]
    pub no_wait: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

fn size(text: &str) -> Result<NonZeroU64, String> {
    sizes::size(text).ok_or_else(|| format!("{text:?} is not a size, such as 64MiB or 1GiB"))
}
