//! `elastickv-admin encryption policy`, `replace-kek`, `erase` and `goal`

use clap::{Args, Subcommand};
use elastickv_proto::v1;
use elastickv_types::millis;

use super::rewrite::JobArgs;
use crate::args::sizes::RateLimit;
use crate::args::{ExpectArgs, duration, window};

pub(super) const POLICY_HELP: &str = "\
A new cluster replaces its DEKs before they are 90 days old. It runs the steps of
`replace-deks`, and only while it is healthy. An option that you omit keeps its value.

With --lock-within, each node asks the KMS regularly. If the key is disabled, the node
drops its DEKs and stops serving until the key is back. An outage locks nothing.

Examples:
  elastickv-admin encryption policy
  elastickv-admin encryption policy --max-age 30d --window 01:00-05:00 --rate 20MiB/s
  elastickv-admin encryption policy --lock-within 5m";

pub(super) const REPLACE_KEK_HELP: &str = "\
First set `kek: NEW` and `kek-previous: OLD` in the configuration file of each node.
The nodes load these settings within seconds.

The cluster wraps the DEKs and the keys of the backups with the new KEK, and erases
the old wrapped keys from its files. If the old KEK was on a disk with data, it also
replaces the DEKs. The command then says whether the old KEK can be destroyed.
If you interrupt it, the cluster continues: see `encryption goal`.

Examples:
  elastickv-admin encryption replace-kek
  elastickv-admin encryption replace-kek --leaked --reason 'stolen disk'";

pub(super) const ERASE_HELP: &str = "\
The cluster deletes the resource with its indexes, streams and old versions. It then
replaces the DEKs, which rewrites all data. This takes at least gc-retention, and
continues if you interrupt the command. Erasures that overlap share one rewrite.

The receipt says what each member has checked, and which backups still have the data.
Run the command again for an updated receipt. That changes nothing.

Examples:
  elastickv-admin encryption erase table:orders --reason 'ticket 4711'
  elastickv-admin encryption erase 'kv:customer/42/*' --dry-run
  elastickv-admin encryption erase redis/3 -o json > receipt.json";

#[derive(Args, Clone, derive_more::Debug)]
#[debug("EraseArgs")]
pub struct EraseArgs {
    /// table:NAME, queue:NAME, bucket:NAME, redis/DATABASE or kv:PREFIX*
    pub resource: String,
    /// Begin a new erasure, although the resource was erased before
    #[arg(long)]
    pub again: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

pub(super) const GOAL_HELP: &str = "\
`enable`, `replace-deks`, `replace-kek` and `erase` record a goal in the cluster. The
leader does the work, so it continues without the command, and after a change of the
leader. A later command joins a goal that has not ended.

Examples:
  elastickv-admin encryption goal status --watch
  elastickv-admin encryption goal pause";

#[derive(Subcommand, Debug, Clone)]
pub enum GoalCommand {
    /// Show the current step of the goal and what it waits for, or the result of the last goal
    #[command(after_help = "\
Examples:
  elastickv-admin encryption goal status
  elastickv-admin encryption goal status --watch      follow it; Ctrl-C does not stop the work")]
    Status(GoalStatusArgs),
    /// Pause the goal and its rewrite; the key policy waits too
    #[command(after_help = "Examples:\n  elastickv-admin encryption goal pause")]
    Pause(JobArgs),
    /// Continue a paused goal
    #[command(after_help = "Examples:\n  elastickv-admin encryption goal resume")]
    Resume(JobArgs),
    /// Give up the goal and its rewrite; the finished steps stay in effect
    #[command(after_help = "Examples:\n  elastickv-admin encryption goal cancel")]
    Cancel(JobArgs),
}

#[derive(Args, Debug, Clone)]
pub struct GoalStatusArgs {
    /// Show the progress until the goal has ended, or needs an operator
    #[arg(long)]
    pub watch: bool,
}

#[derive(Args, Debug, Clone)]
pub struct ReplaceKekArgs {
    /// The old KEK has leaked: also replace the DEKs, wait for a new backup, and list the credentials to rotate
    #[arg(long)]
    pub leaked: bool,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

#[derive(Args, Debug, Clone)]
pub struct PolicyArgs {
    /// Replace each DEK before it has this age, such as 90d; or off
    #[arg(long, value_name = "TIME", value_parser = millis_or_off)]
    max_age: Option<u64>,
    /// Begin the work only at these times in UTC, such as 01:00-05:00; or off
    #[arg(long, value_name = "FROM-TO", value_parser = window)]
    window: Option<[u32; 2]>,
    /// Limit the rewrite on each member, such as 20MiB/s; or unlimited
    #[arg(long, value_name = "RATE")]
    rate: Option<RateLimit>,
    /// Lock the data within this time after the KEK is disabled in its KMS; or off
    #[arg(long, value_name = "TIME", value_parser = millis_or_off)]
    lock_within: Option<u64>,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

impl PolicyArgs {
    /// `None` if the command only shows the policy.
    pub fn change(&self) -> Option<v1::KeyPolicy> {
        let change = v1::KeyPolicy {
            max_age_ms: self.max_age,
            window: self.window.map(|[start, end]| v1::DailyWindow { start, end }),
            rate: self.rate.map(RateLimit::to_wire),
            lock_within_ms: self.lock_within,
        };
        (change != v1::KeyPolicy::default()).then_some(change)
    }
}

fn millis_or_off(text: &str) -> Result<u64, String> {
    if text == "off" { Ok(0) } else { duration(text).map(|time| millis(time).max(1)) }
}
