//! Cleans up expired locks.
//!
//! A write to a key removes an expired lock on that key. But if no client writes the key again, the lock
//! stays. Over time, the group would reach its limit on the number of locks. So the leader regularly looks
//! for expired locks and rolls back their transactions.

use std::time::Duration;

use elastickv_consensus::GroupHandle;
use elastickv_fsm::{KeyLock, UnixMillis};
use elastickv_sys::worker::WorkerError;

use crate::clock::HybridClock;
use crate::proposer::Proposer;
use crate::steps::{TransactionStep, TransactionStepError};
use crate::write::WriteError;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub fn start(group: &GroupHandle, clock: HybridClock, proposer: Proposer) {
    group.repeat_while_leading(
        "expired locks",
        CHECK_INTERVAL,
        (group.clone(), clock, proposer),
        roll_back_expired,
    );
}

async fn roll_back_expired(
    (group, clock, proposer): (GroupHandle, HybridClock, Proposer),
) -> Result<(), WorkerError> {
    while let Some(KeyLock { start_ts, expires_at }) = group.locked().first
        && expires_at <= UnixMillis::new(clock.now().unix_ms())
    {
        if let Err(error) = proposer.step(TransactionStep::RollBack { start_ts }).await {
            let is_damage = matches!(error, TransactionStepError::Write(WriteError::Damaged(_)));
            return Err(WorkerError { message: error.to_string(), is_transient: !is_damage });
        }
    }
    Ok(())
}
