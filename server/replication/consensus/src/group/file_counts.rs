//! Counts the files of a replica by the key that encrypts them (ADR 110).

use std::collections::BTreeMap;

use elastickv_sys::file_encryption::FilesByKey;
use elastickv_sys::task;
use elastickv_types::KeyId;
use tokio::sync::oneshot;

use super::erase::stopped;
use super::{EraseError, GroupHandle, TakeSnapshotError};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileCounts {
    /// The key of new files when the count began. All files that the count has missed have this key or a newer one.
    pub current: KeyId,
    pub plaintext: u64,
    pub keys: BTreeMap<KeyId, u64>,
}

impl FileCounts {
    /// The number of files that a rewrite would replace.
    pub fn outdated(&self) -> u64 {
        self.plaintext
            + self.keys.iter().filter(|(key, _)| **key != self.current).map(|(_, files)| files).sum::<u64>()
    }

    pub fn add(&mut self, other: &Self) {
        self.plaintext += other.plaintext;
        other.keys.iter().for_each(|(key, files)| *self.keys.entry(*key).or_default() += files);
    }
}

impl GroupHandle {
    /// The key of new files. `None` while this node does not encrypt them.
    pub fn file_key(&self) -> Option<KeyId> {
        KeyId::from_u32(self.inner.files.encryption()?.current_key()?)
    }

    /// Reads the beginning of each file. Returns `None` while this node does not encrypt files.
    pub async fn count_files(&self) -> Result<Option<FileCounts>, EraseError> {
        let Some(current) = self.file_key() else { return Ok(None) };
        let group = self.clone();
        let by_key = task::blocking(move || group.files_by_key()).await.map_err(stopped)??;
        let keys =
            by_key.iter().filter_map(|(key, files)| Some((KeyId::from_u32((*key)?)?, *files))).collect();
        let counts = FileCounts { current, plaintext: by_key.get(&None).copied().unwrap_or(0), keys };
        *self.inner.file_counts.lock() = Some(counts.clone());
        Ok(Some(counts))
    }

    /// The result of the last [`Self::count_files`].
    pub fn last_file_counts(&self) -> Option<FileCounts> {
        self.inner.file_counts.lock().clone()
    }

    fn files_by_key(&self) -> Result<FilesByKey, EraseError> {
        let mut counts = self.inner.replica.engine.count_files()?;
        self.inner.snapshots.count_files(&mut counts).map_err(TakeSnapshotError::from)?;
        self.inner.log.count_segments(&mut counts);
        Ok(counts)
    }

    /// Continues the log in a new segment, so that a purge can remove all its entries. If a record has an older key,
    /// the purge can also remove the segments without entries.
    pub async fn begin_log_segment(&self) -> Result<(), EraseError> {
        let log = &self.inner.log;
        let mut segments = FilesByKey::new();
        log.count_segments(&mut segments);
        let is_outdated =
            self.file_key().is_some_and(|current| segments.keys().any(|key| *key != Some(current.get())));
        let (sender, done) = oneshot::channel();
        let callback = Box::new(move |result| drop(sender.send(result)));
        if is_outdated {
            log.leave_segments(callback);
        } else {
            log.roll(callback);
        }
        Ok(done.await.map_err(stopped)??)
    }
}
