//! Sends data to another replica that asks for it: a snapshot, the rows of a snapshot, single rows, or a digest.

use bytes::Bytes;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, LogIndex};
use serde::{Deserialize, Serialize};

use super::GroupHandle;
use super::comparison::{PartDigest, PartRequest};
use crate::group::TakeSnapshotError;
use crate::replica::CopiedRow;
use crate::snapshots::{RowPage, SnapshotError, SnapshotFile, SnapshotId};

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
pub enum CopyRequest {
    /// Finds or takes a snapshot that contains an entry.
    Snapshot {
        needed: LogIndex,
    },
    Chunk {
        id: SnapshotId,
        offset: u64,
    },
    Page {
        id: SnapshotId,
        #[debug(skip)]
        after: Bytes,
        receiver: FullNodeId,
    },
    /// See [`Replica::copy_rows`](crate::Replica::copy_rows).
    Rows {
        #[debug(skip)]
        keys: Vec<Bytes>,
        applied: LogIndex,
        changed: LogIndex,
    },
    Digest(PartRequest),
    /// Asks the leader whether the receiver may refuse entries in order to get a snapshot.
    Rebuild {
        receiver: FullNodeId,
    },
}

#[derive(derive_more::Debug, Serialize, Deserialize)]
pub enum CopyResponse {
    Snapshot(SnapshotCopy),
    Chunk(#[debug(skip)] Bytes),
    /// The receiver is dispensable if a majority is current without it, and the sender lacks no row.
    Page {
        page: RowPage,
        is_dispensable: bool,
    },
    Rows(Vec<CopiedRow>),
    Failed(String),
    Digest(PartDigest),
    Rebuild {
        is_dispensable: bool,
    },
}

/// A snapshot that can be downloaded until a newer snapshot is taken.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SnapshotCopy {
    pub id: SnapshotId,
    pub bytes: u64,
    pub crc32c: u32,
    pub is_streamed: bool,
}

impl GroupHandle {
    pub async fn handle_copy(&self, request: CopyRequest) -> CopyResponse {
        let snapshots = self.inner.snapshots.clone();
        let replica = self.inner.replica.clone();
        let response = match request {
            CopyRequest::Snapshot { .. } if replica.is_disputed() => {
                Err("its data differs from that of a voter".to_owned())
            }
            CopyRequest::Snapshot { needed } if self.applied_end() <= needed => {
                Err(format!("it has not applied index {needed}"))
            }
            CopyRequest::Snapshot { needed } => {
                self.prepare_copy(needed).await.map(CopyResponse::Snapshot).map_err(|error| error.to_string())
            }
            CopyRequest::Chunk { id, offset } => {
                read(move || snapshots.read_chunk(id, offset)).await.map(CopyResponse::Chunk)
            }
            CopyRequest::Page { id, after, receiver } => {
                let page = read(move || snapshots.read_page(id, after)).await;
                page.map(|page| CopyResponse::Page {
                    page,
                    is_dispensable: self.has_current_majority_without(receiver)
                        && self.replica().lost_rows().unrepaired == 0,
                })
            }
            CopyRequest::Rows { keys, applied, changed } => {
                read(move || Ok(replica.copy_rows(&keys, applied, changed)?)).await.map(CopyResponse::Rows)
            }
            CopyRequest::Digest(request) => {
                let digest = self.digest_for_member(request).await;
                digest.map(CopyResponse::Digest).ok_or_else(|| "it cannot hash these rows now".to_owned())
            }
            CopyRequest::Rebuild { receiver } => {
                Ok(CopyResponse::Rebuild { is_dispensable: self.prepare_rebuild(receiver).await })
            }
        };
        response.unwrap_or_else(CopyResponse::Failed)
    }

    /// Makes a leader hand over to a member whose store may be intact.
    pub fn report_damaged_store(&self) {
        self.inner.snapshot_failed.notify_one();
    }

    /// Takes and verifies a snapshot, so that a copy never contains damaged data. An existing snapshot that contains
    /// the entry `needed` is good enough. So several members can read it at the same time, and can continue after an
    /// interruption.
    async fn prepare_copy(&self, needed: LogIndex) -> Result<SnapshotCopy, TakeSnapshotError> {
        let replica = &self.inner.replica;
        let is_sufficient = |file: SnapshotFile| {
            let has_current_keys =
                !replica.is_data_group() || file.head.keyring_version >= replica.keys.version();
            self.inner.snapshots.can_send(&file) && has_current_keys && LogIndex::of(file.last()) >= needed
        };
        loop {
            // Another caller may be building a snapshot that is sufficient.
            drop(self.inner.snapshot_lock.lock().await);
            if !self.inner.snapshots.current().is_some_and(is_sufficient) {
                self.take_snapshot_to_send().await?;
            }
            let (snapshots, replica) = (self.inner.snapshots.clone(), self.inner.replica.clone());
            let verified = task::blocking(move || snapshots.verify_current(&replica)).await;
            let verified = verified.map_err(|error| TakeSnapshotError::Stopped(error.to_string()))?;
            if matches!(verified, Err(SnapshotError::DamagedRow { .. })) {
                self.report_damaged_store();
            }
            let verified = verified?;
            // `None` means that the snapshot has been replaced, perhaps because it was damaged.
            if let Some((file, _, crc32c)) = verified {
                return Ok(SnapshotCopy {
                    id: file.id,
                    bytes: file.bytes,
                    crc32c,
                    is_streamed: !file.has_rows(),
                });
            }
        }
    }
}

async fn read<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, String> {
    task::blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
