//! Encrypts old rows of this replica with the active key. A row is *old* if it is plaintext or is encrypted with a
//! replaced key.
//!
//! Most rows are rewritten during compaction ([`compaction`]), and the remaining rows are rewritten in small steps. A
//! step reads rows from a view and writes the encrypted rows and its progress in one batch. The step replaces only rows
//! that are still unchanged. So it never restores a row that was garbage-collected. If a snapshot has replaced all rows
//! meanwhile, the step is dropped.
//!
//! Transaction locks are rewritten in the same way. However, a log entry can remove a lock at any time. So no entry is
//! applied while a step compares and replaces locks.
//!
//! This module also counts the encrypted rows per key ([`KeyScan`]).

mod compaction;
mod progress;
#[cfg(test)]
mod tests;

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_crypto::Storage;
use elastickv_engine::{Batch, EngineError, KeyspaceName};
use elastickv_fsm::{Generation, PerformError};
use elastickv_keyring::{KeyLookupError, KeyState};
use elastickv_mvcc::rewrite::{self, KeyspacePosition, RewriteBudget, RewriteStep, RowAmount, RowsByKey};
use elastickv_mvcc::{LatchVersion, RowError, RowLatchGuard};
use elastickv_types::{KeyId, LogIndex, OperationId, Purpose};

pub(super) use compaction::RunningCompaction;
pub use compaction::{CompactionPacer, CompactionRewrite};
use progress::{ENCRYPTED_ONLY, encrypted_only};
pub(super) use progress::{RECORD, read_encrypted_only};
pub use progress::{RewritePhase, RewriteProgress};

use super::Replica;

#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    #[error(transparent)]
    Row(#[from] RowError),
    /// A snapshot has replaced the rows, or rows were added that the rewrite would miss. The rewrite must start
    /// again.
    #[error("the rows were replaced during the rewrite")]
    GenerationChanged,
    /// The step encrypted its rows with a key that is no longer active. The step is discarded. Otherwise a running
    /// [`KeyScan`] could miss the new rows and report that the key is unused.
    #[error("the key was replaced during the rewrite")]
    KeyChanged,
    #[error(transparent)]
    Store(#[from] PerformError),
}

impl From<EngineError> for RewriteError {
    fn from(error: EngineError) -> Self {
        Self::Row(error.into())
    }
}

impl RewriteError {
    pub fn is_cancelled(&self) -> bool {
        matches!(self, RewriteError::Row(RowError::Engine(EngineError::Cancelled { .. })))
    }

    /// Whether an open view, such as that of a copy, has delayed a compaction for too long.
    pub fn has_timed_out(&self) -> bool {
        matches!(self, RewriteError::Row(RowError::Engine(EngineError::TimedOut { .. })))
    }

    pub fn is_full(&self) -> bool {
        matches!(
            self,
            RewriteError::Row(RowError::Engine(EngineError::Full { .. }))
                | RewriteError::Store(PerformError::Engine(EngineError::Full { .. }))
        )
    }

    pub fn waits_for(&self) -> Option<KeyLookupError> {
        match self {
            RewriteError::Row(error) => error.waits_for(),
            RewriteError::GenerationChanged | RewriteError::KeyChanged | RewriteError::Store(_) => None,
        }
    }
}

/// A scan that counts rows and locks per encryption key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyScan {
    pub generation: Generation,
    /// The index of the control group when the scan began. Rows that were written later may be missing in the result.
    pub begun: LogIndex,
    /// Whether a rewrite had encrypted all rows before the scan began.
    pub encrypted_only: bool,
    pub tally: RowsByKey,
    pub visited: u64,
    phase: KeyScanPhase,
    position: Option<Bytes>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum KeyScanPhase {
    Rows,
    Locks,
    Done,
}

impl KeyScan {
    pub fn is_over(&self) -> bool {
        self.phase == KeyScanPhase::Done
    }

    fn advance(&mut self, position: Option<Bytes>) {
        self.phase = match (&position, self.phase) {
            (Some(_), phase) => phase,
            (None, KeyScanPhase::Rows) => KeyScanPhase::Locks,
            (None, KeyScanPhase::Locks | KeyScanPhase::Done) => KeyScanPhase::Done,
        };
        self.position = position;
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RewriteStepResult {
    pub done: RowAmount,
    pub visited: usize,
}

/// A rewrite step that is not written yet.
struct EncryptedStep {
    step: RewriteStep,
    keyspace: KeyspaceName,
    /// The key with which the new rows are encrypted.
    under: KeyId,
    read_after: LatchVersion,
}

impl Replica {
    /// Starts a scan. First waits for rewrite steps and compactions that still encrypt with a replaced key. Without
    /// this wait, they could write rows at positions that the scan has already passed.
    pub fn begin_key_scan(&self) -> KeyScan {
        let scan = self.new_key_scan();
        self.compaction.wait_for_outdated(|| self.rewrite_key());
        scan
    }

    fn new_key_scan(&self) -> KeyScan {
        let _latch = self.latch.hold();
        let applied = self.applied();
        KeyScan {
            generation: applied.generation,
            begun: self.control_position(),
            encrypted_only: self.encrypted_only.get(),
            tally: RowsByKey::default(),
            visited: 0,
            phase: KeyScanPhase::Rows,
            position: None,
        }
    }

    /// Scans up to `rows` more rows.
    pub fn scan_step(&self, scan: &mut KeyScan, rows: NonZeroUsize) -> Result<(), RewriteError> {
        let keyspace = match scan.phase {
            KeyScanPhase::Rows => self.keyspaces.rows(scan.generation),
            KeyScanPhase::Locks => self.keyspaces.locks(scan.generation),
            KeyScanPhase::Done => return Ok(()),
        };
        let read = self.read_view()?;
        if read.applied.generation != scan.generation {
            return Err(RewriteError::GenerationChanged);
        }
        let position =
            KeyspacePosition { view: &*read.view, keyspace: &keyspace, after: scan.position.as_ref() };
        let last = rewrite::count_by_key(position, rows, &mut scan.tally)?;
        scan.visited += rows.get() as u64;
        scan.advance(last);
        Ok(())
    }

    /// The progress of this node in a job, for the current generation of rows.
    pub fn rewrite_progress(&self, job: OperationId) -> Option<RewriteProgress> {
        let generation = self.applied().generation;
        let rewrite_progress = self.rewrite_progress.lock();
        rewrite_progress.clone().filter(|of| of.job == job && of.generation == generation)
    }

    pub fn compaction_progress(&self) -> RowAmount {
        self.compaction.done()
    }

    /// Persists the store, so that all rows that a scan has seen are durable.
    pub fn persist(&self) -> Result<(), EngineError> {
        self.engine.persist()
    }

    /// Marks the end of a scan. [`Self::reads_before_scan_end`] ignores the views that are opened after this call.
    pub fn mark_scan_end(&self) {
        self.open_reads.start_era();
    }

    /// The number of open read views from before the end of the last scan.
    pub fn reads_before_scan_end(&self) -> usize {
        self.open_reads.older()
    }

    /// Starts a job for the current generation of rows. `scan` provides the total amount of work.
    pub fn begin_rewrite(&self, job: OperationId, scan: &KeyScan) -> Result<(), RewriteError> {
        let under =
            self.rewrite_key().filter(|_| self.follows_node_keys()).ok_or(RewriteError::KeyChanged)?;
        let latch = self.latch.hold();
        if self.applied().generation != scan.generation {
            return Err(RewriteError::GenerationChanged);
        }
        let left = scan.tally.total_for(|key| self.is_replaced(key));
        let mut progress = RewriteProgress::new(job, scan.generation, under, left);
        // An interrupted compaction has kept its work, but has not recorded it.
        if let Some(RewriteProgress { total, .. }) =
            self.rewrite_progress(job).filter(|earlier| earlier.under == under)
        {
            progress.done = RowAmount {
                rows: total.rows.saturating_sub(left.rows),
                bytes: total.bytes.saturating_sub(left.bytes),
            };
            progress.total.add(progress.done);
        }
        self.save_progress(&latch, progress, false)
    }

    /// Starts a job without a scan, and returns whether that was possible. Only a scan can find the work that an
    /// interruption has left, or confirm that no plaintext row was missed.
    pub fn begin_rewrite_with_estimate(&self, job: OperationId) -> Result<bool, RewriteError> {
        let under =
            self.rewrite_key().filter(|_| self.follows_node_keys()).ok_or(RewriteError::KeyChanged)?;
        let latch = self.latch.hold();
        if !self.encrypted_only.get() || self.rewrite_progress(job).is_some() {
            return Ok(false);
        }
        let generation = self.applied().generation;
        let (rows, bytes) = self.engine.estimate_size(&self.keyspaces.rows(generation))?;
        let progress = RewriteProgress::new(job, generation, under, RowAmount { rows, bytes });
        self.save_progress(&latch, progress, false).map(|()| true)
    }

    pub fn rewrite_step(
        &self,
        from: RewriteProgress,
        budget: RewriteBudget,
    ) -> Result<RewriteStepResult, RewriteError> {
        match self.encrypt_step(&from, budget)? {
            Some(encrypted) => self.write_step(from, encrypted),
            None => Ok(RewriteStepResult::default()),
        }
    }

    fn encrypt_step(
        &self,
        from: &RewriteProgress,
        budget: RewriteBudget,
    ) -> Result<Option<EncryptedStep>, RewriteError> {
        let keyspace = match from.phase {
            RewritePhase::Rows => self.keyspaces.rows(from.generation),
            RewritePhase::Locks => self.keyspaces.locks(from.generation),
            RewritePhase::Erasing | RewritePhase::Done { .. } => return Ok(None),
        };
        let under = self.rewrite_key().ok_or(RewriteError::KeyChanged)?;
        let read_after = self.latch.version();
        let read = self.read_view()?;
        if read.applied.generation != from.generation {
            return Err(RewriteError::GenerationChanged);
        }
        let position =
            KeyspacePosition { view: &*read.view, keyspace: &keyspace, after: from.position.as_ref() };
        let step = rewrite::step(position, &*self.cipher, budget)?;
        Ok(Some(EncryptedStep { step, keyspace, under, read_after }))
    }

    fn write_step(
        &self,
        from: RewriteProgress,
        encrypted: EncryptedStep,
    ) -> Result<RewriteStepResult, RewriteError> {
        let EncryptedStep { step, keyspace, under, read_after } = encrypted;
        let latch = self.latch.hold();
        // The latch also prevents a change of the generation.
        self.check_progress_unchanged(&from)?;
        if self.rewrite_key() != Some(under) {
            return Err(RewriteError::KeyChanged);
        }
        let done = RowAmount { rows: step.replacements.len() as u64, bytes: step.bytes };
        let rewritten = RewriteStepResult { done, visited: step.visited };
        let after = from.after(&step, done);
        let mut progress_batch = Batch::default();
        progress_batch.put(self.keyspaces.meta(), RECORD, after.encode());
        let (engine, rows) = (&*self.engine, step.replacements);
        if from.phase == RewritePhase::Locks {
            let _applying = self.hold_applying();
            latch.replace(engine, &keyspace, rows, progress_batch)?;
        } else {
            latch.replace_since(read_after, engine, &keyspace, rows, progress_batch)?;
        }
        *self.rewrite_progress.lock() = Some(after);
        Ok(rewritten)
    }

    /// Records that a job is complete on this node: no file contains the old bytes of the rows any more. If the job has
    /// encrypted every row, later reads treat a plaintext row as an error.
    pub fn finish_rewrite(&self, from: RewriteProgress, log_encrypted: bool) -> Result<(), RewriteError> {
        let latch = self.latch.hold();
        self.check_progress_unchanged(&from)?;
        let all_encrypted = from.undecryptable == 0;
        let done = RewriteProgress { phase: RewritePhase::Done { log_encrypted }, position: None, ..from };
        self.save_progress(&latch, done, all_encrypted)
    }

    fn check_progress_unchanged(&self, from: &RewriteProgress) -> Result<(), RewriteError> {
        match self.rewrite_progress(from.job) {
            Some(at) if at == *from => Ok(()),
            _ => Err(RewriteError::GenerationChanged),
        }
    }

    fn save_progress(
        &self,
        _: &RowLatchGuard<'_>,
        after: RewriteProgress,
        all_encrypted: bool,
    ) -> Result<(), RewriteError> {
        let mut batch = Batch::default();
        batch.put(self.keyspaces.meta(), RECORD, after.encode());
        if all_encrypted {
            batch.put(self.keyspaces.meta(), ENCRYPTED_ONLY, encrypted_only(after.generation));
        }
        self.engine.write(batch)?;
        if all_encrypted {
            self.encrypted_only.set(true);
        }
        *self.rewrite_progress.lock() = Some(after);
        Ok(())
    }

    /// The key for the encryption of old rows. `None` until this node can use the cluster's active key.
    pub fn rewrite_key(&self) -> Option<KeyId> {
        let store = self.keys.store()?;
        let keyring = store.keyring();
        let (key, _) = keyring.encrypting_key(Purpose::Storage)?;
        (keyring.active(Purpose::Storage) == Some(key)).then_some(key)
    }

    /// Whether another key has become active since the job started. Rows written before the key change are still
    /// encrypted with the old key.
    pub fn active_key_changed(&self, at: &RewriteProgress) -> bool {
        self.rewrite_key().is_some_and(|active| active != at.under)
    }

    /// Whether a newer key has replaced this key. The rows of a replaced key must be rewritten.
    fn is_replaced(&self, key: KeyId) -> bool {
        let state = self.keys.store().and_then(|store| store.keyring().state::<Storage>(key));
        matches!(state, Some(KeyState::Retiring | KeyState::Closed))
    }
}

impl RewriteProgress {
    /// Whether no step has run yet.
    pub fn is_at_start(&self) -> bool {
        self.phase == RewritePhase::Rows && self.position.is_none()
    }

    fn after(&self, step: &RewriteStep, done: RowAmount) -> Self {
        let mut after = self.clone();
        after.done.add(done);
        after.undecryptable += step.undecryptable;
        after.position = step.place.clone();
        after.phase = match (&step.place, self.phase) {
            (None, RewritePhase::Rows) => RewritePhase::Locks,
            (None, RewritePhase::Locks) => RewritePhase::Erasing,
            (_, phase) => phase,
        };
        after
    }
}
