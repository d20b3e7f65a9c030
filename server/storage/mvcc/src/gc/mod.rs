//! Garbage collection of versions that are no longer visible to any reader.
//!
//! The *watermark* W is the oldest readable timestamp. The collector applies these rules to each key:
//!
//! - The newest version at or below W is the key's *anchor*. The anchor normally stays, because a reader at W sees it.
//! - All older versions are removed.
//! - If the anchor is a tombstone or has expired at W, it is removed too. The anchor is removed last, so that no older
//!   version becomes visible again.
//!
//! A *round* is one pass over all rows. It is split into small steps, to limit memory use and allow throttling. A
//! [`GcCursor`] stores where the next step continues, also across restarts. Steps are independent: each step looks up
//! the anchor of its first key again.
//!
//! # Forged headers
//!
//! The row header says whether an anchor is a tombstone or has expired. The header is not encrypted, so an attacker
//! with access to the disk can forge it. A reader of a forged row gets an error. If the collector trusted the header,
//! it would remove the row. The value would then be lost without any error.
//!
//! The collector therefore decrypts an anchor before removing it. If decryption fails, the collector keeps the anchor
//! and counts the failure. An anchor whose header shows a live value is kept without decryption. So the collector
//! reads only the header of a large value, unless it removes that value as an anchor.

mod cursor;

use std::num::NonZeroUsize;
use std::ops::Bound;

use bytes::Bytes;
use elastickv_engine::{Batch, Engine, KeyRange, KeyspaceName};
use elastickv_types::Timestamp;

pub use cursor::GcCursor;

use crate::key_iter::RawRow;
use crate::latch::RowLatchGuard;
use crate::row::{ROW_HEADER_BYTES, RowHeader};
use crate::row_cipher::RowCipher;
use crate::row_reader::{RowReader, hides};
use crate::{Result, expiry};

#[derive(Clone, Copy, Debug)]
pub struct GcBudget {
    /// The maximum number of rows to visit.
    pub rows: NonZeroUsize,
    /// Total size of the keys to delete; a single key may exceed this limit.
    pub bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
#[debug("GcStep({} of {visited} rows deleted, {undecryptable} not decrypted, then {cursor:?})", deletions.len())]
pub struct GcStep {
    /// Keys of the rows to delete, all in one batch.
    pub deletions: Vec<Bytes>,
    /// Where the next step continues, or `None` at the end of the round.
    pub cursor: Option<GcCursor>,
    pub visited: usize,
    /// The number of rows that looked removable, but were kept because they could not be decrypted.
    pub undecryptable: usize,
    /// A deleted row may have a file of its own, which only the next flush removes.
    pub frees_files: bool,
    /// The size of the other deleted rows.
    pub freed_bytes: u64,
    /// The earliest expiry time of the anchors that stay.
    pub next_expiry: Option<u64>,
}

/// Runs one step and deletes its rows in one batch. `extend_batch` can add further writes to the batch.
///
/// The caller adds the cursor to the batch, so that the round can resume after a restart. In the first step of a round,
/// the caller also stores the oldest readable timestamp in this way.
pub fn step(
    _latch: &RowLatchGuard<'_>,
    engine: &dyn Engine,
    keyspace: &KeyspaceName,
    cipher: &dyn RowCipher,
    cursor: &GcCursor,
    budget: GcBudget,
    extend_batch: impl FnOnce(&GcStep, &mut Batch),
) -> Result<GcStep> {
    let view = engine.view()?;
    let rows = RowReader { view: &*view, keyspace, cipher, oldest: cursor.watermark().get() };
    let step = rows.collect(cursor, budget)?;
    let mut batch = Batch::default();
    step.deletions.iter().for_each(|raw_key| batch.delete(keyspace, raw_key.clone()));
    extend_batch(&step, &mut batch);
    if !batch.is_empty() {
        engine.write(batch)?;
    }
    Ok(step)
}

impl RowReader<'_> {
    /// Finds the rows to delete next, without deleting them.
    ///
    /// Until the rows are deleted, no other task may change or remove existing rows; [`step`] ensures this.
    pub fn collect(&self, cursor: &GcCursor, budget: GcBudget) -> Result<GcStep> {
        collect_with_rules(self, cursor, budget, SafetyRules::default())
    }
}

/// The safety rules of the collector. Tests disable them one at a time and must then detect data loss.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SafetyRules {
    pub(crate) keep_anchors: bool,
    pub(crate) remove_anchors_last: bool,
    pub(crate) authenticate_headers: bool,
}

impl Default for SafetyRules {
    fn default() -> Self {
        Self { keep_anchors: true, remove_anchors_last: true, authenticate_headers: true }
    }
}

pub(crate) fn collect_with_rules(
    rows: &RowReader<'_>,
    cursor: &GcCursor,
    budget: GcBudget,
    rules: SafetyRules,
) -> Result<GcStep> {
    let (watermark, step) = (cursor.watermark().get(), GcStep::default());
    let mut builder = StepBuilder { rows, watermark, rules, key: None, anchor: None, bytes: 0, step };
    let range = builder.resume(cursor.position.as_ref())?;
    for pair in rows.view.heads(rows.keyspace, range, ROW_HEADER_BYTES)? {
        let (raw_key, head) = pair?;
        let row = RawRow::new(rows, raw_key, head.bytes)?;
        let position = row.raw_key.clone();
        builder.step.visited += 1;
        builder.take(row, head.is_large)?;
        if builder.step.visited >= budget.rows.get() || builder.bytes > budget.bytes {
            builder.step.cursor = Some(GcCursor { watermark: cursor.watermark, position: Some(position) });
            return Ok(builder.step);
        }
    }
    builder.end_key();
    Ok(builder.step)
}

/// The newest version of a key at or below the watermark.
struct Anchor {
    raw_key: Bytes,
    hides: bool,
}

struct StepBuilder<'a> {
    rows: &'a RowReader<'a>,
    watermark: Timestamp,
    rules: SafetyRules,
    /// The key whose versions are being visited.
    key: Option<Bytes>,
    anchor: Option<Anchor>,
    bytes: usize,
    step: GcStep,
}

impl StepBuilder<'_> {
    /// Returns the range that is still to be visited. The previous step may have stopped between the anchor
    /// of a key and its older versions. In that case, this function looks up the anchor again.
    fn resume(&mut self, position: Option<&Bytes>) -> Result<KeyRange> {
        let Some(position) = position else { return Ok(KeyRange::ALL) };
        let user_key = self.rows.decode(position)?.user_key;
        if let Some((raw_key, value)) = self.rows.newest(&user_key, self.watermark)?
            && raw_key <= *position
        {
            self.take(RawRow::new(self.rows, raw_key, value)?, false)?;
        }
        Ok(KeyRange { start: Bound::Excluded(position.clone()), end: Bound::Unbounded })
    }

    fn take(&mut self, row: RawRow, is_large: bool) -> Result<()> {
        if self.key.as_ref() != Some(&row.head) {
            self.end_key();
            self.key = Some(row.head.clone());
        }
        if row.commit_ts > self.watermark {
            return Ok(());
        }
        if self.anchor.is_some() {
            self.count_freed(&row, is_large);
            self.delete(row.raw_key);
            return Ok(());
        }
        let hides = !self.rules.keep_anchors || self.hides(&row, is_large)?;
        if hides {
            self.count_freed(&row, is_large);
        }
        if hides && !self.rules.remove_anchors_last {
            self.delete(row.raw_key.clone());
        }
        self.anchor = Some(Anchor { raw_key: row.raw_key, hides });
        Ok(())
    }

    /// Removes the anchor if it is a tombstone or has expired. All older versions are already removed.
    fn end_key(&mut self) {
        if let Some(anchor) = self.anchor.take()
            && anchor.hides
            && self.rules.remove_anchors_last
        {
            self.delete(anchor.raw_key);
        }
    }

    fn count_freed(&mut self, row: &RawRow, is_large: bool) {
        self.step.frees_files |= is_large;
        self.step.freed_bytes += (row.raw_key.len() + row.value.len()) as u64;
    }

    fn delete(&mut self, raw_key: Bytes) {
        self.bytes += raw_key.len();
        self.step.deletions.push(raw_key);
    }

    fn hides(&mut self, row: &RawRow, is_large: bool) -> Result<bool> {
        // An invalid row stays, so that its readers get an error.
        let Ok((header, _)) = RowHeader::split(&row.value[..]) else { return Ok(false) };
        let header_hides = header.tombstone || expiry::is_expired(header.expire_at, self.watermark);
        if !header_hides && header.expire_at != expiry::NEVER {
            self.step.next_expiry =
                Some(self.step.next_expiry.map_or(header.expire_at, |next| next.min(header.expire_at)));
        }
        if !header_hides || !self.rules.authenticate_headers {
            return Ok(header_hides);
        }
        let complete = if is_large { self.rows.view.get(self.rows.keyspace, &row.raw_key)? } else { None };
        let decrypted = self.rows.cipher.decrypt(&row.raw_key, complete.unwrap_or_else(|| row.value.clone()));
        self.step.undecryptable += usize::from(decrypted.is_err());
        Ok(decrypted.is_ok_and(|decrypted| hides(&decrypted, self.watermark)))
    }
}
