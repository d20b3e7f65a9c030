//! The latch that a task must hold to change a group's rows directly, without a log entry.
//!
//! Applying the log only adds rows, each with a new row key. Three tasks change or remove existing rows:
//! garbage collection, re-encryption and snapshot installation. If two tasks ran at once, one task could undo
//! the work of the other. For example, re-encryption could bring back a row that garbage collection has just
//! removed. So a step of garbage collection holds this latch while it reads and writes. Snapshot installation
//! holds the latch while it switches to the new rows.
//!
//! Re-encryption is too slow to hold the latch for a whole step. It reads without the latch and takes the latch only to
//! write. [`RowLatchGuard::replace`] then checks that each row still has the value that was read.
//! [`RowLatchGuard::replace_since`] skips this check if no other task has taken the latch since the read.
//!
//! The log itself removes rows only after a range has moved away. Such an entry is applied with this latch too.
//!
//! A delete-range request needs no latch, because it only adds tombstones through the log.

use bytes::Bytes;
use elastickv_engine::{Batch, Engine, KeyspaceName};
use parking_lot::{Mutex, MutexGuard};

use crate::Result;

/// The latch. It counts how many times it was taken.
#[derive(Debug, Default)]
pub struct RowLatch(Mutex<u64>);

/// Proof that no other task changes or removes existing rows. Do not hold it across an `await`.
#[derive(Debug)]
pub struct RowLatchGuard<'a>(MutexGuard<'a, u64>);

/// A number that changes whenever the latch is taken. Get this number before you open a view to read rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LatchVersion(u64);

/// A row to change, with its old and its new value.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("RowReplacement({} bytes by {})", old_value.len(), new_value.len())]
pub struct RowReplacement {
    pub raw_key: Bytes,
    pub old_value: Bytes,
    pub new_value: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplaceResult {
    pub written: usize,
    /// The number of rows that were skipped because another task had changed or removed them.
    pub outdated: usize,
}

impl RowLatch {
    pub fn hold(&self) -> RowLatchGuard<'_> {
        let mut count = self.0.lock();
        *count += 1;
        RowLatchGuard(count)
    }

    pub fn version(&self) -> LatchVersion {
        LatchVersion(*self.0.lock())
    }
}

impl RowLatchGuard<'_> {
    /// Works like [`Self::replace`], but skips the comparison if no other task took the latch since
    /// `version`. The caller must get `version` before it reads the rows.
    pub fn replace_since(
        &self,
        version: LatchVersion,
        engine: &dyn Engine,
        keyspace: &KeyspaceName,
        replacements: Vec<RowReplacement>,
        mut batch: Batch,
    ) -> Result<ReplaceResult> {
        if *self.0 != version.0 + 1 {
            return self.replace(engine, keyspace, replacements, batch);
        }
        let written = replacements.len();
        for RowReplacement { raw_key, new_value, .. } in replacements {
            batch.put(keyspace, raw_key, new_value);
        }
        engine.write(batch)?;
        Ok(ReplaceResult { written, outdated: 0 })
    }

    /// Replaces the rows that still have their old value. Also writes `batch`, in the same atomic write.
    pub fn replace(
        &self,
        engine: &dyn Engine,
        keyspace: &KeyspaceName,
        replacements: Vec<RowReplacement>,
        mut batch: Batch,
    ) -> Result<ReplaceResult> {
        let view = engine.view()?;
        let mut replaced = ReplaceResult::default();
        for replacement in replacements {
            if view.get(keyspace, &replacement.raw_key)?.as_ref() == Some(&replacement.old_value) {
                batch.put(keyspace, replacement.raw_key, replacement.new_value);
                replaced.written += 1;
            } else {
                replaced.outdated += 1;
            }
        }
        engine.write(batch)?;
        Ok(replaced)
    }
}
