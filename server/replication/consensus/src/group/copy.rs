//! Snapshots for the repair of another replica.

use elastickv_types::LogIndex;

use super::GroupHandle;
use crate::group::TakeSnapshotError;
use crate::snapshots::{SnapshotBytes, SnapshotError, SnapshotFile, SnapshotId};

/// A snapshot that can be downloaded until a newer snapshot is taken.
#[derive(Clone, Debug)]
pub struct SnapshotCopy {
    pub id: SnapshotId,
    pub bytes: u64,
    pub crc32c: u32,
}

impl GroupHandle {
    /// Takes and verifies a snapshot, so that a copy never contains damaged data. An existing snapshot that contains
    /// the entry `needed` is good enough. So several members can read it at the same time, and can continue after an
    /// interruption.
    pub async fn prepare_copy(&self, needed: LogIndex) -> Result<SnapshotCopy, TakeSnapshotError> {
        let replica = &self.inner.replica;
        let is_sufficient = |file: SnapshotFile| {
            let has_current_keys =
                !replica.is_data_group() || file.head.keyring_version >= replica.keys.version();
            file.has_rows() && has_current_keys && LogIndex::of(file.last()) >= needed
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
            if matches!(verified, Err(SnapshotError::DamagedRow { .. })) {
                self.report_damaged_store();
            }
            let verified = verified?;
            // `None` means that the snapshot has been replaced, perhaps because it was damaged.
            if let Some((file, _, crc32c)) = verified {
                return Ok(SnapshotCopy { id: file.id, bytes: file.bytes, crc32c });
            }
        }
    }

    /// Makes a leader hand over to a member whose store may be intact.
    pub fn report_damaged_store(&self) {
        self.inner.snapshot_failed.notify_one();
    }

    /// Opens a snapshot for reading. Returns `None` if a newer snapshot has replaced it.
    pub fn snapshot_bytes(&self, id: SnapshotId) -> Result<Option<SnapshotBytes>, SnapshotError> {
        self.inner.snapshots.bytes_of(id)
    }
}
