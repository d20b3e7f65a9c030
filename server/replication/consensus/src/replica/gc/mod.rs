//! Garbage collection of old row versions on this replica, in steps.
//!
//! Each step writes its deletions and its progress in one batch. The progress is the record `gc`:
//!
//! ```text
//! 01 ‖ generation u64 ‖ collected u64 ‖ cursor        no cursor between two rounds
//! ```
//!
//! A round visits all rows once. At its start, the round reads the watermark (the oldest readable timestamp), and uses
//! that value for all rows. `collected` is the watermark of the last complete round. A snapshot does not contain this
//! record. So after a snapshot is installed, garbage collection starts from the beginning.

use std::sync::atomic::Ordering;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use elastickv_engine::{Batch, BatchOp, KeyspaceName, View};
use elastickv_fsm::{Generation, GroupKeyspaces, PerformError};
use elastickv_mvcc::gc::{self, GcBudget, GcCursor};
use elastickv_mvcc::{ReadPins, RowError, Watermark};
use elastickv_types::Timestamp;

use super::Replica;

pub const RECORD: &[u8] = b"gc";
/// A round that has freed this much ends with a flush.
const MIN_FLUSHED_GARBAGE: u64 = 1 << 20;
const VERSION: u8 = 1;
const FIXED_BYTES: usize = 17;
/// See [`Replica::written_rows`].
const BYTES_PER_COUNTED_ROW: usize = 4 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GcStepResult {
    /// The number of visited rows. Zero if there was nothing to collect.
    pub visited: usize,
    pub deleted: usize,
    /// The number of obsolete rows that were kept because they cannot be decrypted.
    pub undecryptable: usize,
    /// Whether this step has reached the last row.
    pub ends_round: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GcProgress {
    generation: Generation,
    collected: Timestamp,
    cursor: Option<GcCursor>,
}

/// What the steps of this process have found.
#[derive(Debug, Default)]
pub struct GcFindings {
    unflushed_garbage: u64,
    /// The earliest expiry time in the running round. Zero if an earlier process has begun the round.
    round_expiry: u64,
    next_expiry: Option<Timestamp>,
}

impl GcFindings {
    /// Before the first round, any value may be about to expire.
    pub fn new(oldest: Timestamp) -> Self {
        Self {
            next_expiry: (oldest > Timestamp::ZERO).then(|| oldest.saturating_add_ms(1)),
            ..Self::default()
        }
    }

    /// Returns whether to flush the store. An idle store would keep the deleted rows forever.
    fn add(&mut self, step: &gc::GcStep, begins_round: bool, watermark: Timestamp) -> bool {
        let earlier = if begins_round { u64::MAX } else { self.round_expiry };
        self.round_expiry = earlier.min(step.next_expiry.unwrap_or(u64::MAX));
        self.unflushed_garbage += step.freed_bytes;
        let ends_round = step.cursor.is_none();
        if ends_round {
            let expiry = (self.round_expiry < u64::MAX).then(|| Timestamp::from_unix_ms(self.round_expiry));
            self.next_expiry = expiry.map(|expiry| expiry.max(watermark).saturating_add_ms(1));
        }
        let needs_flush = step.frees_files || (ends_round && self.unflushed_garbage >= MIN_FLUSHED_GARBAGE);
        if needs_flush {
            self.unflushed_garbage = 0;
        }
        needs_flush
    }
}

impl GcProgress {
    fn new(generation: Generation) -> Self {
        Self { generation, collected: Timestamp::ZERO, cursor: None }
    }

    pub fn read(
        view: &dyn View,
        keyspaces: &GroupKeyspaces,
        generation: Generation,
        oldest: Timestamp,
    ) -> Result<Self, PerformError> {
        let Some(raw) = view.get(keyspaces.meta(), RECORD)? else { return Ok(Self::new(generation)) };
        let read = Self::decode(raw, ReadPins::new(oldest).watermark())
            .map_err(|reason| PerformError::Record { record: "gc", reason })?;
        Ok(if read.generation == generation { read } else { Self::new(generation) })
    }

    fn encode(&self) -> Bytes {
        let cursor = self.cursor.as_ref().map_or_default(GcCursor::encode);
        let mut out = BytesMut::with_capacity(FIXED_BYTES + cursor.len());
        out.put_u8(VERSION);
        out.put_u64(self.generation.get());
        out.put_u64(self.collected.get());
        out.put_slice(&cursor);
        out.freeze()
    }

    fn decode(mut raw: Bytes, allowed: Watermark) -> Result<Self, String> {
        if raw.len() < FIXED_BYTES {
            return Err("it is too short".to_owned());
        }
        if raw.get_u8() != VERSION {
            return Err("this build does not support its version".to_owned());
        }
        let generation = Generation::from_u64(raw.get_u64());
        let collected = Timestamp::from_u64(raw.get_u64());
        let cursor = (!raw.is_empty()).then(|| GcCursor::decode(&raw, allowed)).transpose();
        Ok(Self { generation, collected, cursor: cursor.map_err(|error| error.to_string())? })
    }

    /// The position of the next step, or `None` if there is nothing to collect.
    fn next(&self, watermark: Watermark) -> Option<GcCursor> {
        let starts_round = watermark.get() > self.collected;
        self.cursor.clone().or_else(|| starts_round.then(|| GcCursor::start(watermark)))
    }

    fn after(&self, watermark: Watermark, cursor: Option<GcCursor>) -> Self {
        let collected = if cursor.is_none() { watermark.get() } else { self.collected };
        Self { generation: self.generation, collected, cursor }
    }
}

impl Replica {
    /// Removes versions that no read can see. Keeps every version that is visible at a timestamp in `pins`, or at any
    /// timestamp from the oldest readable timestamp on.
    pub fn gc_step(&self, pins: &ReadPins, budget: GcBudget) -> Result<GcStepResult, RowError> {
        let latch = self.latch.hold();
        // The latch also prevents a change of the generation.
        let applied = self.applied();
        if is_importing(&applied.state) || self.lacks_rows() {
            return Ok(GcStepResult::default());
        }
        let mut progress = self.gc_progress.lock();
        if progress.generation != applied.generation {
            *progress = GcProgress::new(applied.generation);
        }
        let Some(cursor) = progress.next(pins.raise(applied.state.oldest)) else {
            return Ok(GcStepResult::default());
        };
        let rows = self.keyspaces.rows(applied.generation);
        let add_progress = |step: &gc::GcStep, batch: &mut Batch| {
            let after = progress.after(cursor.watermark(), step.cursor.clone());
            batch.put(self.keyspaces.meta(), RECORD, after.encode());
        };
        let step = gc::step(&latch, &*self.engine, &rows, &*self.cipher, &cursor, budget, add_progress)?;
        let (deleted, ends_round) = (step.deletions.len(), step.cursor.is_none());
        let needs_flush =
            self.gc_findings.lock().add(&step, progress.cursor.is_none(), cursor.watermark().get());
        *progress = progress.after(cursor.watermark(), step.cursor);
        drop((progress, latch));
        if needs_flush {
            self.engine.persist()?;
        }
        Ok(GcStepResult { visited: step.visited, deleted, undecryptable: step.undecryptable, ends_round })
    }

    /// The number of rows that log entries have written since this replica was opened, including tombstones. A large
    /// row counts as several rows, because it can leave more garbage.
    pub fn written_rows(&self) -> u64 {
        self.written_rows.load(Ordering::Relaxed)
    }

    /// Whether [`Self::written_rows`] includes all rows that no round has examined yet. If not, the amount of garbage
    /// is unknown.
    pub fn has_counted_all_writes(&self) -> bool {
        let (generation, uncounted_until) = (self.applied().generation, *self.uncounted_until.lock());
        let progress = self.gc_progress.lock();
        progress.generation == generation && progress.collected >= uncounted_until
    }

    /// The watermark from which garbage collection will find an expired value.
    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.gc_findings.lock().next_expiry
    }

    pub fn needs_gc(&self, pins: &ReadPins) -> bool {
        let applied = self.applied();
        let progress = self.gc_progress.lock();
        let other_generation = progress.generation != applied.generation;
        let has_garbage = other_generation || progress.next(pins.raise(applied.state.oldest)).is_some();
        has_garbage && !is_importing(&applied.state) && !self.lacks_rows()
    }
}

pub(super) fn count_rows(batch: &Batch, rows: &KeyspaceName) -> u64 {
    let counts = batch.ops().iter().map(|op| match op {
        BatchOp::Put { keyspace, value, .. } if keyspace == rows => {
            value.len().div_ceil(BYTES_PER_COUNTED_ROW)
        }
        _ => 0,
    });
    counts.sum::<usize>() as u64
}

/// The versions of a key may arrive in several entries. If a tombstone were collected between them, the older versions
/// would become visible again. A restore needs the older versions if it fails.
fn is_importing(state: &elastickv_fsm::GroupState) -> bool {
    state.ownership.import.is_some() || state.ownership.restore.is_some()
}

#[cfg(test)]
mod tests;
