//! `kv txn`: executes a script as one transaction.
//!
//! The transaction uses optimistic concurrency control. It reads all keys at one start timestamp. It commits only if
//! these keys are still unchanged. After a conflict, the transaction is retried with a newer timestamp.

mod attempt;
mod script;

use std::time::Duration;

use self::attempt::TxnAttempt;
use super::args::TxnArgs;
use super::reports::TxnReport;
use super::{commit, from_file};
use crate::client::Session;
use crate::error::Code;
use crate::report::CommandOutput;
use crate::runner::CommandResult;

/// The first backoff. Two conflicting transactions would conflict again if both retried immediately.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn run(session: &Session, args: &TxnArgs) -> CommandResult<TxnReport> {
    let steps = script::read(&from_file(&args.script)?, &args.notation)?;
    session.begin_change();
    let plan = commit::begin(session, args.change.expect.expect_cluster.as_deref()).await?;
    let op_id = session.change_id();
    let mut retries = 0;
    loop {
        let attempt = TxnAttempt { session, args, plan: plan.clone(), steps: &steps, op_id };
        match attempt.run().await {
            Ok(report) => {
                let changed = report.writes() && !report.already_applied;
                return Ok(CommandOutput::changed(TxnReport { retries, ..report }, changed));
            }
            Err(error) if error.code() == Code::Conflict && retries < args.retries => {
                retries += 1;
                session.progress().say(format!("conflict with another transaction; retry {retries}"));
                if !session.sleep(pause(retries)).await {
                    return Err(error);
                }
            }
            Err(error) => return Err(error),
        }
    }
}

fn pause(retries: u32) -> Duration {
    FIRST_PAUSE.saturating_mul(1 << retries.min(10)).min(LONGEST_PAUSE)
}
