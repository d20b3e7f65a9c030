//! `elastickv-admin kv lock`

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueHint};
use elastickv_client::Lock;

use crate::args::{ExpectArgs, duration};

pub const HELP: &str = "\
`kv lock` waits for the lock, runs your command, and releases the lock. It exits
with the status of your command. While your command runs, `kv lock` renews the
lease of the lock. If `kv lock` dies, the lease expires after --ttl. If
`kv lock` cannot renew the lease, it sends SIGTERM to your command. If your
command still runs one --ttl later, it gets SIGKILL. Your command must stop its
own child processes, because they get no signal.

A paused process can lose the lock without noticing, and then continue to write.
To prevent such writes, check the fencing token in each transaction. Your
command gets this token in ELASTICKV_LOCK_TOKEN. The following check fails if
another client has taken the lock:

  printf 'check %s %s\\nput report done\\n' \\
    \"$ELASTICKV_LOCK_KEY\" \"$ELASTICKV_LOCK_TOKEN\" | elastickv-admin kv txn -

The lock uses the keys NAME/holder and NAME/lease. Waiting clients get the lock
in no particular order.

Examples:
  elastickv-admin kv lock locks/nightly -- ./nightly.sh
  elastickv-admin kv lock locks/deploy --max-wait 0s -- make deploy
  elastickv-admin kv get locks/deploy/holder           show who has the lock";

#[derive(Args, Debug, Clone)]
pub struct LockArgs {
    /// Name of the lock
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub name: String,
    /// The command to run, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND", value_hint = ValueHint::CommandWithArguments)]
    pub command: Vec<OsString>,
    /// Duration of the lease; a lease shorter than 15s can expire during a leader change
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = ttl)]
    pub ttl: Duration,
    /// Fail if another client still has the lock after this time (default: no limit)
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub max_wait: Option<Duration>,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration(text)?;
    if Lock::TTL.contains(&ttl) { Ok(ttl) } else { Err("a lease must last between 1s and 24h".to_owned()) }
}
