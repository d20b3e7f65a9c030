//! The recorded history, in the types of the consistency checkers.

use elastickv_check::bank::{Bank, Snapshot};
use elastickv_check::{ElapsedNanos, Findings, lists, registers, timestamps};

use super::LockingOutcomes;
use super::bank::{ACCOUNTS, TOTAL};
use crate::workload::TimedCall;

/// All operations of a run and their results.
#[derive(Clone, Debug, Default)]
pub struct HistoryRecord {
    pub entries: Vec<TimedCall>,
    pub lists: Vec<lists::Transaction>,
    pub snapshots: Vec<Snapshot>,
    pub registers: Vec<registers::RegisterOperation>,
    pub timestamps: Vec<timestamps::TimestampBatch>,
    pub locking: LockingOutcomes,
    /// If the final read of all data failed, this field contains the error.
    pub unread: Option<String>,
    /// Retried calls whose earlier attempt had already taken effect.
    pub already_applied_retries: usize,
}

impl HistoryRecord {
    /// Check the history. Returns the answers that no correct store could have given.
    pub fn check(&self) -> Findings {
        lists::check(&self.lists).join(self.check_keys()).join(timestamps::check(&self.timestamps))
    }

    /// Like [`Self::check`], for a cluster with several groups. There, a write without reads may be ordered before a
    /// transaction that ended earlier in another group. All other transactions must still follow real time. Commit
    /// timestamps of different groups are not comparable with real time, and may be equal.
    pub fn check_across_groups(&self) -> Findings {
        let mut lists = self.lists.clone();
        for blind_write in lists.iter_mut().filter(|transaction| transaction.reads.is_empty()) {
            blind_write.call.begun = ElapsedNanos(0);
        }
        lists::check(&lists).join(self.check_keys())
    }

    fn check_keys(&self) -> Findings {
        registers::check(&self.registers)
            .join(Bank { accounts: ACCOUNTS, total: TOTAL }.check(&self.snapshots))
    }

    pub fn describe(&self) -> String {
        format!(
            "{} list transactions, {} snapshots of the bank, {} single-key calls, {} commit timestamps; \
             {} retried writes had already taken effect",
            self.lists.len(),
            self.snapshots.len(),
            self.registers.len(),
            self.timestamps.len(),
            self.already_applied_retries
        )
    }
}
