//! The phases of a restore, as a state machine without I/O.
//!
//! ```text
//! download ──▶ block ──▶ write ──▶ unblock ──▶ ended
//!     └──────────┴─────────┴─────▶ undo ─────▶ ended
//! ```
//!
//! The next step follows from the replicated record alone, so each leader of the control group continues where its
//! predecessor has stopped. The result of a step is an event. An event that does not fit the phase has no effect.
//!
//! The invariants of a restore are debug assertions, because a panic would stop one leader after the other.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::time::Duration;

use elastickv_repository::{BackupError, ErrorKind};
use elastickv_sys::token_bucket;
use elastickv_types::{GroupId, Timestamp, millis};

use super::{BackupState, ComparedKeys, EndedRestore, RestoreOutcome, RestorePhase, RunningRestore};

/// The keys may be blocked for this time, plus the time that the work takes at the two speeds below.
const BASE_BLOCKED_TIME: Duration = Duration::from_mins(5);
const MIN_BYTES_PER_SECOND: NonZeroU64 = NonZeroU64::new(256 << 10).expect("it is not zero");
const MIN_ROWS_PER_SECOND: NonZeroU64 = NonZeroU64::new(1_000).expect("it is not zero");

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum RestoreStep {
    /// The replicas download the rows of the backup. Clients still use the keys.
    Download,
    /// The groups stop serving the keys.
    Block,
    Write,
    /// The groups serve the restored keys.
    Unblock,
    /// The groups write the previous values back, and serve them.
    Undo,
    /// Only the record is left.
    RecordFailure,
}

#[derive(Clone, Debug)]
pub(crate) enum RestoreEvent {
    /// These groups are about to stop serving the keys. The next leader must know that it has to unblock them.
    Blocking {
        groups: BTreeSet<GroupId>,
        at: Timestamp,
    },
    Blocked {
        commit_ts: Timestamp,
        groups: u64,
    },
    Progressed(ComparedKeys),
    Written(ComparedKeys),
    Failed(BackupError),
    Undone,
    Ended {
        at: Timestamp,
    },
}

impl RunningRestore {
    pub fn next_step(&self) -> RestoreStep {
        match self.phase {
            RestorePhase::Writing if self.groups.is_empty() => RestoreStep::Download,
            RestorePhase::Writing if self.outcome.commit_ts.is_none() => RestoreStep::Block,
            RestorePhase::Writing => RestoreStep::Write,
            RestorePhase::Undoing(_) => RestoreStep::Undo,
            RestorePhase::Ending(None) => RestoreStep::Unblock,
            RestorePhase::Ending(Some(_)) => RestoreStep::RecordFailure,
        }
    }

    /// Why the restore must be undone now.
    pub fn reason_to_stop(&self, now: Timestamp, is_recovering: bool) -> Option<BackupError> {
        // The keys of a recovery are unavailable anyway, and have no better state to return to.
        if self.phase != RestorePhase::Writing || self.is_recovery {
            return None;
        }
        // The lost part of the log may have ended this restore long ago.
        if is_recovering {
            return Some(ErrorKind::BackupCancelled.with("a recovery has cancelled the restore"));
        }
        let limit = self.max_blocked_time();
        let deadline = self.blocked_at.or(self.outcome.commit_ts)?.saturating_add_ms(millis(limit));
        (now > deadline).then(|| {
            ErrorKind::GroupUnavailable.with(format!(
                "the restore has blocked its keys for more than {} seconds, so it was undone",
                limit.as_secs()
            ))
        })
    }

    /// The rows count too, because a small backup can replace many of them.
    fn max_blocked_time(&self) -> Duration {
        let bytes = self.outcome.bytes;
        let at_rate = self.rate.map_or(Duration::ZERO, |rate| 2 * token_bucket::cost(bytes, rate));
        BASE_BLOCKED_TIME
            + token_bucket::cost(bytes, MIN_BYTES_PER_SECOND).max(at_rate)
            + token_bucket::cost(self.written.changes.rows, MIN_ROWS_PER_SECOND)
    }

    pub fn cancel(&mut self, reason: &str) {
        self.apply(RestoreEvent::Failed(ErrorKind::BackupCancelled.with(reason)));
    }

    /// Returns whether the event fits the phase.
    fn apply(&mut self, event: RestoreEvent) -> bool {
        use RestoreStep::{Block, Download, Unblock, Write};
        let step = self.next_step();
        let chosen_ts = self.outcome.commit_ts;
        match (step, event) {
            (Download | Block | Write, RestoreEvent::Blocking { groups, at }) => {
                self.groups.extend(groups);
                self.blocked_at.get_or_insert(at);
            }
            (Block, RestoreEvent::Blocked { commit_ts, groups }) => {
                self.outcome.commit_ts = Some(commit_ts);
                self.outcome.groups = groups;
            }
            (Write, RestoreEvent::Progressed(written)) => self.written = written,
            (Write, RestoreEvent::Written(written)) => {
                self.written = written;
                self.phase = RestorePhase::COMMITTED;
            }
            (Download | Block | Write, RestoreEvent::Failed(error)) => {
                self.phase = RestorePhase::Undoing(error)
            }
            (_, RestoreEvent::Undone) => {
                let RestorePhase::Undoing(error) = &self.phase else { return false };
                self.phase = RestorePhase::Ending(Some(error.clone()));
            }
            _ => return false,
        }
        debug_assert!(self.next_step() >= step, "a restore must not return to an earlier step");
        debug_assert!(step != Unblock, "a committed restore must not change");
        debug_assert!(
            chosen_ts.is_none() || chosen_ts == self.outcome.commit_ts,
            "all rows of a restore must have one timestamp"
        );
        true
    }
}

impl BackupState {
    /// Returns false if the restore `id` is not running, or if the event does not fit its phase.
    pub(crate) fn apply_to_restore(&mut self, id: Timestamp, event: RestoreEvent) -> bool {
        let Some(restore) = self.restore.as_mut().filter(|restore| restore.id == id) else { return false };
        let (RestoreEvent::Ended { at }, RestorePhase::Ending(error)) = (&event, &restore.phase) else {
            return restore.apply(event);
        };
        let restored = RestoreOutcome { changes: Some(restore.written.changes), ..restore.outcome.clone() };
        if let (Some(origin), None) = (restore.origin, error) {
            let latest = self.restored_from.entry(origin).or_default();
            *latest = restored.at.max(*latest);
        }
        let outcome = error.clone().map_or(Ok(restored), Err);
        self.last_restore = Some(EndedRestore { job: restore.job, outcome, plan: restore.plan, at: *at });
        self.restore = None;
        true
    }
}
