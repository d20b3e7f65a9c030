//! Slows down writers while a level is far above its size limit (ADR 92).
//!
//! Under a constant load, the flushed runs are always the most urgent work. Without pacing, the first level would grow
//! without a limit, and writers would have to wait for each rewrite of it.

use parking_lot::Mutex;

use super::options::LsmOptions;
use crate::{Batch, BatchOp};

/// Writers may add the bytes of one table for this many steps of a compaction. That is more than these bytes need on
/// their way through the levels, so the backlog shrinks.
const STEPS_PER_TABLE: u64 = 32;

pub(super) struct WritePacing {
    bytes_per_step: u64,
    value_file_bytes: usize,
    /// The written bytes for which no step has run yet. `None` while writers have no limit.
    debt: Mutex<Option<u64>>,
}

impl WritePacing {
    pub(super) fn new(options: &LsmOptions) -> Self {
        Self {
            bytes_per_step: options.table_bytes.div_ceil(STEPS_PER_TABLE),
            value_file_bytes: options.value_file_bytes,
            debt: Mutex::default(),
        }
    }

    pub(super) fn must_wait(&self) -> bool {
        self.debt.lock().is_some_and(|debt| debt > self.bytes_per_step)
    }

    pub(super) fn record_write(&self, batch: &Batch) {
        if let Some(debt) = self.debt.lock().as_mut() {
            *debt += batch.ops().iter().map(|op| self.bytes_in_tables(op) as u64).sum::<u64>();
        }
    }

    /// Only the compaction thread may call this. It must call [`Self::end`] before it stops.
    pub(super) fn record_step(&self, is_behind: bool) {
        let mut debt = self.debt.lock();
        *debt = is_behind.then(|| debt.unwrap_or(0).saturating_sub(self.bytes_per_step));
    }

    pub(super) fn end(&self) {
        *self.debt.lock() = None;
    }

    fn bytes_in_tables(&self, op: &BatchOp) -> usize {
        match op {
            BatchOp::Put { key, value, .. } if value.len() < self.value_file_bytes => key.len() + value.len(),
            BatchOp::Put { key, .. } | BatchOp::Delete { key, .. } => key.len(),
        }
    }
}
