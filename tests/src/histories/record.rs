//! The recorded history, in the types of the consistency checkers.

use elastickv_check::bank::{Bank, Snapshot};
use elastickv_check::{Findings, lists, registers, timestamps};

use super::TwoPhaseOutcomes;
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
    pub two_phase: TwoPhaseOutcomes,
    /// If the final read of all data failed, this field contains the error.
    pub unread: Option<String>,
    /// Retried calls whose earlier attempt had already taken effect.
    pub already_applied_retries: usize,
}

impl HistoryRecord {
    /// Check the history. Returns the answers that no correct store could have given.
    pub fn check(&self) -> Findings {
        lists::check(&self.lists)
            .join(registers::check(&self.registers))
            .join(Bank { accounts: ACCOUNTS, total: TOTAL }.check(&self.snapshots))
            .join(timestamps::check(&self.timestamps))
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
