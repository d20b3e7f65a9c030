//! Snapshots for backups.

use elastickv_fsm::SnapshotHead;
use elastickv_types::LogId;

use super::GroupHandle;
use crate::group::TakeSnapshotError;
use crate::snapshots::{SnapshotBytes, SnapshotId, SnapshotsError};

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
        loop {
            self.take_snapshot().await?;
            let (snapshots, replica) = (self.inner.snapshots.clone(), self.inner.replica.clone());
            let verified = elastickv_sys::task::blocking(move || snapshots.verify_current(&replica)).await;
            let verified = verified.map_err(|error| TakeSnapshotError::Stopped(error.to_string()))?;
            if matches!(verified, Err(SnapshotsError::DamagedRow { .. })) {
                self.inner.snapshot_failed.notify_one();
            }
            let verified = verified?;
            // `None` means that the snapshot was damaged and has been replaced. The loop then verifies the new
            // snapshot.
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
