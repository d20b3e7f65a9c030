//! Snapshots for backups and repairs.

use elastickv_fsm::SnapshotHead;
use elastickv_types::{LogId, LogIndex};

use super::GroupHandle;
use crate::group::TakeSnapshotError;
use crate::snapshots::{SnapshotBytes, SnapshotFile, SnapshotId, SnapshotsError};

/// A snapshot that can be downloaded until a newer snapshot is taken.
#[derive(Clone, Debug)]
pub struct SnapshotForBackup {
    pub id: SnapshotId,
    pub bytes: u64,
    pub crc32c: u32,
    pub last: LogId,
    pub head: SnapshotHead,
    /// The open file. It stays readable after a newer snapshot is taken.
    pub content: SnapshotBytes,
}

impl GroupHandle {
    /// Takes and verifies a snapshot of the current state, so that a backup never contains damaged data.
    pub async fn prepare_backup(&self) -> Result<SnapshotForBackup, TakeSnapshotError> {
        self.prepare_copy(None).await
    }

    /// Like [`Self::prepare_backup`], but an existing snapshot that contains the entry `needed` is good enough. So
    /// several members can read it at the same time, and can continue after an interruption.
    pub async fn prepare_copy(
        &self,
        needed: Option<LogIndex>,
    ) -> Result<SnapshotForBackup, TakeSnapshotError> {
        let replica = &self.inner.replica;
        let is_sufficient = |file: SnapshotFile| {
            let has_current_keys =
                !replica.is_data_group() || file.head.keyring_version >= replica.keys.version();
            file.has_rows()
                && has_current_keys
                && needed.is_some_and(|index| LogIndex::of(file.last()) >= index)
        };
        loop {
            // Another caller may be building a snapshot that is sufficient.
            drop(self.inner.snapshot_lock.lock().await);
            if !self.inner.snapshots.current().is_some_and(is_sufficient) {
                self.take_snapshot_to_send().await?;
            }
            let (snapshots, replica) = (self.inner.snapshots.clone(), self.inner.replica.clone());
            let verified = elastickv_sys::task::blocking(move || snapshots.verify_current(&replica)).await;
            let verified = verified.map_err(|error| TakeSnapshotError::Stopped(error.to_string()))?;
            if matches!(verified, Err(SnapshotsError::DamagedRow { .. })) {
                self.inner.snapshot_failed.notify_one();
            }
            let verified = verified?;
            // `None` means that the snapshot has been replaced, perhaps because it was damaged.
            if let Some((file, content, crc32c)) = verified {
                let last = file.last().ok_or(SnapshotsError::Nothing)?;
                return Ok(SnapshotForBackup {
                    id: file.id,
                    bytes: file.bytes,
                    crc32c,
                    last,
                    head: file.head,
                    content,
                });
            }
        }
    }

    /// Opens a snapshot for reading. Returns `None` if a newer snapshot has replaced it.
    pub fn snapshot_bytes(&self, id: SnapshotId) -> Result<Option<SnapshotBytes>, SnapshotsError> {
        self.inner.snapshots.bytes_of(id)
    }
}
