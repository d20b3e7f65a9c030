//! Re-encryption of rows that are stored in plaintext or encrypted with a replaced key. This includes old
//! versions, tombstones and locks.
//!
//! The key, timestamp and content of a row stay the same. Each replica re-encrypts its rows independently. The work is
//! split into steps of a bounded number of rows. Encryption is slow, so a step reads and encrypts rows without holding
//! the [row latch](crate::RowLatch). Then the caller takes the latch and writes the result. Rows that have changed in
//! the meantime are skipped ([`RowLatchGuard::replace`](crate::RowLatchGuard::replace)).
//!
//! A row that cannot be decrypted is counted and left unchanged. Reads of that row continue to fail.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ops::Bound;

use bytes::Bytes;
use elastickv_crypto::{EnvelopeHeader, Storage};
use elastickv_engine::{Direction, KeyRange, KeyValueIter, KeyspaceName, View};
use elastickv_types::KeyId;

use crate::Result;
use crate::latch::RowReplacement;
use crate::row::{RowHeader, RowState};
use crate::row_cipher::RowCipher;

#[derive(Clone, Copy, Debug)]
pub struct RewriteBudget {
    /// The maximum number of rows to visit.
    pub rows: NonZeroUsize,
    /// The maximum number of bytes to re-encrypt. The last row may exceed the limit.
    pub bytes: u64,
}

/// The result of a step: the changes to write.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("RewriteStep({} of {visited} rows, {undecryptable} not decrypted, done: {})", replacements.len(), place.is_none())]
pub struct RewriteStep {
    pub replacements: Vec<RowReplacement>,
    /// Total size of the replaced rows.
    pub bytes: u64,
    /// The last visited row, or `None` at the end of the keyspace.
    pub place: Option<Bytes>,
    pub visited: usize,
    /// The number of rows that need re-encryption but cannot be decrypted.
    pub undecryptable: u64,
}

/// A position in a keyspace of rows or locks.
#[derive(Clone, Copy, Debug)]
pub struct KeyspacePosition<'a> {
    pub view: &'a dyn View,
    pub keyspace: &'a KeyspaceName,
    /// The last visited row.
    pub after: Option<&'a Bytes>,
}

impl<'a> KeyspacePosition<'a> {
    fn rest(self) -> Result<KeyValueIter<'a>> {
        let start = self.after.map_or(Bound::Unbounded, |last| Bound::Excluded(last.clone()));
        let range = KeyRange { start, end: Bound::Unbounded };
        Ok(self.view.range(self.keyspace, range, Direction::Forward)?)
    }
}

/// Re-encrypts the next rows after `position`, where necessary. The caller writes the result.
pub fn step(
    position: KeyspacePosition<'_>,
    cipher: &dyn RowCipher,
    budget: RewriteBudget,
) -> Result<RewriteStep> {
    let mut step =
        RewriteStep { replacements: Vec::new(), bytes: 0, place: None, visited: 0, undecryptable: 0 };
    for pair in position.rest()? {
        let (raw_key, old_value) = pair?;
        step.visited += 1;
        step.visit(cipher, &raw_key, old_value)?;
        if step.visited >= budget.rows.get() || step.bytes >= budget.bytes {
            return Ok(RewriteStep { place: Some(raw_key), ..step });
        }
    }
    Ok(step)
}

impl RewriteStep {
    fn visit(&mut self, cipher: &dyn RowCipher, raw_key: &Bytes, old_value: Bytes) -> Result<()> {
        let encrypted = match cipher.needs_encryption(&old_value) {
            Ok(false) => return Ok(()),
            Ok(true) => cipher.reencrypt(raw_key, old_value.clone()),
            Err(error) => Err(error),
        };
        match encrypted {
            Ok(new_value) => {
                self.bytes += old_value.len() as u64;
                self.replacements.push(RowReplacement { raw_key: raw_key.clone(), old_value, new_value });
            }
            // The cause is the keyring or the store, not this row. So the whole step fails. If a data key is not
            // available yet, the caller can retry the step. If the keyring has failed, the node must not encrypt
            // anything.
            Err(error) if !error.is_damage() => return Err(error),
            Err(_) => self.undecryptable += 1,
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RowAmount {
    pub rows: u64,
    pub bytes: u64,
}

impl RowAmount {
    pub fn add(&mut self, other: RowAmount) {
        self.rows += other.rows;
        self.bytes += other.bytes;
    }
}

/// The number and size of rows, counted separately for plaintext and for each encryption key. The counts are
/// based on the row headers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RowsByKey {
    pub clear: RowAmount,
    pub keys: BTreeMap<KeyId, RowAmount>,
    /// Rows with an invalid header or envelope.
    pub malformed: u64,
}

impl RowsByKey {
    fn count(&mut self, value: &Bytes) {
        let amount = RowAmount { rows: 1, bytes: value.len() as u64 };
        match key_of_row(value) {
            Ok(None) => self.clear.add(amount),
            Ok(Some(key)) => self.keys.entry(key).or_default().add(amount),
            Err(_) => self.malformed += 1,
        }
    }

    /// The total of the plaintext rows and the selected encrypted rows. `includes` selects rows by their key id.
    pub fn total_for(&self, includes: impl Fn(KeyId) -> bool) -> RowAmount {
        let mut sum = self.clear;
        self.keys.iter().filter(|(key, _)| includes(**key)).for_each(|(_, amount)| sum.add(*amount));
        sum
    }
}

/// Counts up to `rows` rows after `position`. Returns the last row, or `None` at the end of the keyspace.
pub fn count_by_key(
    position: KeyspacePosition<'_>,
    rows: NonZeroUsize,
    counts: &mut RowsByKey,
) -> Result<Option<Bytes>> {
    for (number, pair) in (1..).zip(position.rest()?) {
        let (raw_key, value) = pair?;
        counts.count(&value);
        if number >= rows.get() {
            return Ok(Some(raw_key));
        }
    }
    Ok(None)
}

/// The key with which a stored row is encrypted; `None` if the row is in plaintext.
pub fn key_of_row(value: &[u8]) -> Result<Option<KeyId>> {
    let (header, body) = RowHeader::split(value)?;
    match header.state {
        RowState::Clear => Ok(None),
        RowState::Encrypted => Ok(Some(EnvelopeHeader::<Storage>::parse(body)?.key())),
    }
}
