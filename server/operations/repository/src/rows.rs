//! The content of data objects.

use bytes::Bytes;
use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// One version of a key. A data object is a list of rows in key order. The newest version of a key comes first.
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
}

/// A hash of a set of values. It is a sum, so it does not depend on the order or on the groups of the values.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, derive_more::Display, Serialize, Deserialize)]
#[display("{sum:032x}")]
pub struct Digest {
    pub values: u64,
    pub sum: u128,
}

impl Digest {
    /// Commit timestamps do not count, because a restore assigns new ones.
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
        rows.iter().filter_map(of_row).fold(Self::default(), Self::plus)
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
