//! The content of data objects.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_types::key_spaces::JOURNALS;
use elastickv_types::{Span, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// One version of a key. A block is a list of rows in key order. The newest version of a key comes first.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("BackupRow(at {commit_ts})")]
pub struct BackupRow {
    pub key: Bytes,
    pub commit_ts: Timestamp,
    /// Unix time in milliseconds; zero means never.
    pub expire_at: u64,
    /// `None` if the key was deleted.
    pub value: Option<Bytes>,
}

impl BackupRow {
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    pub fn tombstone(key: Bytes) -> Self {
        Self { key, commit_ts: Timestamp::ZERO, expire_at: 0, value: None }
    }

    /// Divides rows into batches of at most `limit` bytes. A larger row gets a batch of its own.
    pub fn batches(mut rows: &[Self], limit: usize) -> impl Iterator<Item = &[Self]> {
        std::iter::from_fn(move || {
            let mut bytes = 0;
            let fits = |row: &&Self| {
                bytes += row.bytes();
                bytes <= limit
            };
            rows.split_off(..rows.iter().take_while(fits).count().max(1))
        })
    }

    /// The smallest span that contains sorted rows. There must be at least one.
    pub fn span_of(rows: &[Self]) -> Span {
        let (first, last) = rows.first().zip(rows.last()).expect("a batch has a row");
        Span { start: Bytes::copy_from_slice(&first.key), ..Span::of_key(&last.key) }
    }
}

/// The newest version of each key, from rows in any order.
#[derive(Default, derive_more::Debug)]
#[debug("NewestRows({bytes} bytes)")]
pub struct NewestRows {
    rows: BTreeMap<Bytes, BackupRow>,
    bytes: usize,
}

impl NewestRows {
    pub fn extend(&mut self, rows: impl IntoIterator<Item = BackupRow>) {
        for row in rows {
            if self.rows.get(&row.key).is_none_or(|known| known.commit_ts < row.commit_ts) {
                self.bytes += row.bytes();
                self.bytes -= self.rows.insert(row.key.clone(), row).map_or(0, |older| older.bytes());
            }
        }
    }

    /// An estimate of the memory in use.
    pub fn memory(&self) -> usize {
        self.bytes + self.rows.len() * size_of::<(Bytes, BackupRow)>()
    }

    /// In key order, with the tombstones.
    pub fn to_vec(&self) -> Vec<BackupRow> {
        self.rows.values().cloned().collect()
    }

    /// Without the tombstones.
    pub fn into_values(mut self) -> BTreeMap<Bytes, BackupRow> {
        self.rows.retain(|_, row| row.value.is_some());
        self.rows
    }
}

/// A hash of a set of values. It is a sum, so it does not depend on the order or on the groups of the values.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, derive_more::Display, Serialize, Deserialize)]
#[display("{sum:032x}")]
pub struct Digest {
    pub values: u64,
    pub sum: u128,
}

impl Digest {
    /// Commit timestamps do not count, because a restore assigns new ones. Journals do not count, because each cluster
    /// has its own.
    pub fn of(rows: &[BackupRow]) -> Self {
        let of_row = |row: &BackupRow| {
            let hash = Sha256::new()
                .chain_update((row.key.len() as u64).to_be_bytes())
                .chain_update(&row.key)
                .chain_update(row.expire_at.to_be_bytes())
                .chain_update(row.value.as_ref()?)
                .finalize();
            Some(Self { values: 1, sum: u128::from_be_bytes(*hash.first_chunk()?) })
        };
        rows.iter()
            .filter(|row| !row.key.starts_with(JOURNALS))
            .filter_map(of_row)
            .fold(Self::default(), Self::plus)
    }

    pub fn plus(self, other: Self) -> Self {
        Self { values: self.values + other.values, sum: self.sum.wrapping_add(other.sum) }
    }
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::record::assert_format;

    use super::*;

    #[test]
    fn a_row_can_gain_a_field() {
        let row = BackupRow {
            key: "k".into(),
            commit_ts: Timestamp::from_u64(1),
            expire_at: 2,
            value: Some("v".into()),
        };
        assert_format(&row, b"\x94\xc4\x01k\x01\x02\xc4\x01v");
        assert_format(&BackupRow { value: None, ..row }, b"\x94\xc4\x01k\x01\x02\xc0");
    }
}
