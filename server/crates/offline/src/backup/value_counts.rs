//! Reads a group's snapshot and counts how many values each DEK encrypts.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use elastickv_fsm::{SnapshotHead, SnapshotReader, SnapshotSection};
use elastickv_mvcc::RowError;
use elastickv_mvcc::rewrite::sealing_key;
use elastickv_sys::files::Files;
use elastickv_types::{GroupId, KeyId};

use super::BackupError;
use crate::rate_limiter::ReadMeter;

/// The number of rows and locks in a snapshot.
#[derive(Clone, Debug, Default)]
pub struct ValueCounts {
    pub rows: u64,
    pub locks: u64,
    pub clear: u64,
    pub sealed: BTreeMap<KeyId, SealedValues>,
}

/// The values that are encrypted with one key.
#[derive(Clone, Debug)]
pub struct SealedValues {
    pub rows: u64,
    /// One of these values, with its row key.
    pub sample: (Bytes, Bytes),
}

impl ValueCounts {
    pub fn sealed_rows(&self) -> u64 {
        self.sealed.values().map(|sealed| sealed.rows).sum()
    }

    fn count_value(&mut self, key: Bytes, value: Bytes) -> Result<(), RowError> {
        match sealing_key(&value)? {
            None => self.clear += 1,
            Some(id) => {
                let sample = || (Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value));
                self.sealed.entry(id).or_insert_with(|| SealedValues { rows: 0, sample: sample() }).rows += 1;
            }
        }
        Ok(())
    }
}

/// Reads a whole snapshot of the control group. This also checks its sections, their order and their counts.
pub fn count_values(
    files: &dyn Files,
    path: &Path,
    meter: &mut ReadMeter<'_>,
) -> Result<(SnapshotHead, ValueCounts), BackupError> {
    let mut reader = SnapshotReader::open(files, path, GroupId::CONTROL)?;
    let mut counts = ValueCounts::default();
    let mut before = 0;
    while let Some(section) = reader.next_section()? {
        match section {
            SnapshotSection::Requests(_) | SnapshotSection::Transactions(_) => {}
            SnapshotSection::Locks(locks) => {
                for (key, value) in locks {
                    counts.locks += 1;
                    counts.count_value(key, value)?;
                }
            }
            SnapshotSection::Rows(rows) => {
                for (key, value) in rows {
                    counts.rows += 1;
                    counts.count_value(key, value)?;
                }
            }
        }
        meter.record(reader.offset() - before);
        before = reader.offset();
    }
    Ok((reader.head().clone(), counts))
}
