//! `elastickv-admin encryption policy` and `encryption replace-kek`

use clap::Args;
use elastickv_proto::v1;
use elastickv_types::millis;

use crate::args::sizes::RateLimit;
use crate::args::{ExpectArgs, duration};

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

The command checks all members, wraps the DEKs and the keys of the backups with the
new KEK, and purges old logs. It then says whether the old KEK can be destroyed.
If the command is interrupted, run it again.

Examples:
  elastickv-admin encryption replace-kek
  elastickv-admin encryption replace-kek --leaked --reason 'stolen disk'";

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

fn window(text: &str) -> Result<[u32; 2], &'static str> {
    if text == "off" {
        return Ok([0, 0]);
    }
    let minutes = |time: &str| {
        let (hour, minute) = time.split_once(':')?;
        let below = |part: &str, limit: u32| part.parse::<u32>().ok().filter(|number| *number < limit);
        Some(below(hour, 24)? * 60 + below(minute, 60)?)
    };
    let times = text.split_once('-').and_then(|(start, end)| Some([minutes(start)?, minutes(end)?]));
    times
        .filter(|[start, end]| start != end)
        .ok_or("expected two different times of day, such as 23:00-05:30, or off")
}
