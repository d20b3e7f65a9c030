//! Reads the snapshots of a backup and counts how many values each DEK encrypts.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use elastickv_fsm::{SnapshotHead, SnapshotReader, SnapshotSection};
use elastickv_mvcc::RowError;
use elastickv_mvcc::rewrite::key_of_row;
use elastickv_sys::files::Files;
use elastickv_types::{GroupId, KeyId, LogIndex};

use super::{BackupError, GroupFacts};
use crate::rate_limiter::ReadMeter;

/// The number of rows and locks in the snapshots of a backup.
#[derive(Clone, Debug, Default)]
pub struct ValueCounts {
    pub rows: u64,
    pub locks: u64,
    pub clear: u64,
    pub encrypted: BTreeMap<KeyId, EncryptedValues>,
}

/// The values that are encrypted with one key.
#[derive(Clone, Debug)]
pub struct EncryptedValues {
    pub rows: u64,
    /// One of these values, with its row key.
    pub sample: (Bytes, Bytes),
}

impl ValueCounts {
    pub fn encrypted_rows(&self) -> u64 {
        self.encrypted.values().map(|encrypted| encrypted.rows).sum()
    }

    /// Fails if a value is encrypted with a key that is not available.
    pub(super) fn require_keys(&self, is_available: impl Fn(&KeyId) -> bool) -> Result<(), BackupError> {
        let missing = self.encrypted.iter().find(|(key, _)| !is_available(key));
        missing.map_or(Ok(()), |(&key, encrypted)| Err(BackupError::KeyMissing { key, rows: encrypted.rows }))
    }

    fn count_value(&mut self, key: Bytes, value: Bytes) -> Result<(), RowError> {
        match key_of_row(&value)? {
            None => self.clear += 1,
            Some(id) => {
                let sample = || (Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value));
                self.encrypted
                    .entry(id)
                    .or_insert_with(|| EncryptedValues { rows: 0, sample: sample() })
                    .rows += 1;
            }
        }
        Ok(())
    }

    /// Reads a whole snapshot and adds its values. This also checks its sections, their order and their counts.
    pub(super) fn add_part(
        &mut self,
        files: &dyn Files,
        dir: &Path,
        (group, file): (GroupId, &str),
        meter: &mut ReadMeter<'_>,
    ) -> Result<(SnapshotHead, GroupFacts), BackupError> {
        let mut reader = SnapshotReader::open(files, &dir.join(file), group)?;
        let (mut rows, mut locks) = (0, 0);
        while let Some(section) = meter.next_section(&mut reader)? {
            let (count, pairs) = match section {
                SnapshotSection::Requests(_) | SnapshotSection::Transactions(_) => continue,
                SnapshotSection::Locks(pairs) => (&mut locks, pairs),
                SnapshotSection::Rows(pairs) => (&mut rows, pairs),
            };
            for (key, value) in pairs {
                *count += 1;
                self.count_value(key, value)?;
            }
        }
        (self.rows, self.locks) = (self.rows + rows, self.locks + locks);
        let applied = &reader.head().applied;
        let facts = GroupFacts {
            group_id: group,
            file: file.to_owned(),
            term: applied.last.map_or(0, |last| last.term.get()),
            applied_index: applied.last.map_or(0, |last| last.index.get()),
            raft_envelope_cutover_index: applied.state.raft.cutover.map(LogIndex::get),
            rows,
            locks,
            spans: None,
        };
        Ok((reader.head().clone(), facts))
    }
}
