//! Gets a snapshot or its streamed rows from another member (ADR 81).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, LogIndex};

use super::{
    CHUNK_BYTES, RowPage, SnapshotContent, SnapshotError, SnapshotFile, SnapshotId, Snapshots, install,
};
use crate::group::{CopyRequest, CopyResponse, SnapshotCopy};
use crate::member::Member;
use crate::peer_transport::SharedTransport;
use crate::replica::Replica;

/// The sender may have to write and verify a file first.
const PREPARE_TIMEOUT: Duration = Duration::from_hours(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);
/// A transfer survives an interruption of this length.
const INTERRUPTION_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Debug)]
pub struct Download {
    pub snapshots: Arc<Snapshots>,
    pub replica: Arc<Replica>,
    pub transport: SharedTransport,
    pub me: FullNodeId,
    pub source: Member,
}

fn failure(response: CopyResponse) -> SnapshotError {
    let CopyResponse::Failed(reason) = response else {
        return SnapshotError::Source("its answer is unexpected".to_owned());
    };
    SnapshotError::Source(reason)
}

impl Download {
    /// Gets a snapshot that contains the entry `needed`.
    pub async fn snapshot(&self, needed: LogIndex) -> Result<SnapshotFile, SnapshotError> {
        let prepared = self
            .transport
            .copy(self.replica.group, &self.source, CopyRequest::Snapshot { needed }, PREPARE_TIMEOUT)
            .await?;
        let CopyResponse::Snapshot(copy @ SnapshotCopy { id, bytes, .. }) = prepared else {
            return Err(failure(prepared));
        };
        let mut offset = task::in_place(|| self.snapshots.offer(id, bytes))?;
        while offset < bytes {
            offset = match self.ask(id, CopyRequest::Chunk { id, offset }).await? {
                CopyResponse::Chunk(chunk) if !chunk.is_empty() => {
                    task::in_place(|| self.snapshots.receive(id, offset, &chunk))?
                }
                other => return Err(failure(other)),
            };
        }
        if copy.is_streamed {
            self.rows(copy).await
        } else {
            task::in_place(|| self.snapshots.complete(id, bytes, copy.crc32c, SnapshotContent::Rows))
        }
    }

    /// Writes the rows of a received snapshot to the next generation. Its file stays an incoming file until then.
    pub async fn rows(
        &self,
        SnapshotCopy { id, bytes, crc32c, .. }: SnapshotCopy,
    ) -> Result<SnapshotFile, SnapshotError> {
        let filled = async {
            let incoming =
                self.blocking(move |snapshots, _| snapshots.check_incoming(id, bytes, crc32c)).await?;
            // The Raft library ignores an outdated snapshot.
            let key_version = if incoming.last() > self.replica.applied().last {
                Some(self.fill(incoming).await?)
            } else {
                None
            };
            let file = self
                .blocking(move |snapshots, _| {
                    snapshots.complete(id, bytes, crc32c, SnapshotContent::Streamed)
                })
                .await?;
            Ok(SnapshotFile { filled_at: key_version, ..file })
        };
        let filled = filled.await;
        if filled.is_err() {
            self.blocking(|_, replica| Ok(replica.drop_other_generations()?)).await?;
        }
        filled
    }

    async fn fill(&self, incoming: SnapshotFile) -> Result<LogIndex, SnapshotError> {
        let id = incoming.id;
        let mut page = self.next_page(id, Bytes::new(), 0).await?;
        let key_version = self.blocking(move |snapshots, replica| snapshots.fill(replica, &incoming)).await?;
        let mut received = 0;
        while let Some((last, _)) = page.rows.last().cloned() {
            let bytes: u64 = page.rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
            received += bytes;
            self.snapshots.received.fetch_add(bytes, Ordering::Relaxed);
            let written = self.blocking(move |_, replica| install::add_rows(replica, page.rows));
            let (written, next) = tokio::join!(written, self.next_page(id, last, received));
            page = written.and(next)?;
        }
        self.blocking(|_, replica| Ok(replica.engine.persist()?)).await?;
        Ok(key_version)
    }

    /// Also checks that the rest of the rows fits on the disk.
    async fn next_page(&self, id: SnapshotId, after: Bytes, received: u64) -> Result<RowPage, SnapshotError> {
        let response = self.ask(id, CopyRequest::Page { id, after, receiver: self.me }).await?;
        let CopyResponse::Page { page, is_dispensable } = response else { return Err(failure(response)) };
        let check_space =
            |bytes: u64| self.snapshots.check_free_space(bytes.max(CHUNK_BYTES), self.snapshots.reserve);
        // A part of the sender's store may be garbage.
        let at_least = (page.store_bytes / 4 * 3).saturating_sub(received);
        let lacks_space = || check_space(page.store_bytes.saturating_sub(received)).is_err();
        if lacks_space() {
            if is_dispensable {
                task::in_place(|| self.snapshots.give_up_old_store())?;
            }
            self.blocking(|snapshots, _| snapshots.remove_set_aside_stores()).await?;
            if is_dispensable && lacks_space() && self.replica.has_rows_to_drop()? {
                let old_bytes = self
                    .blocking(|_, replica| Ok(replica.engine.disk_bytes()?))
                    .await?
                    .saturating_sub(received);
                if self.snapshots.free_bytes() + old_bytes >= self.snapshots.reserve + at_least {
                    tracing::warn!(
                        group = self.replica.group.get(),
                        "dropping the outdated rows to make room for their copy"
                    );
                    self.replica.drop_rows().await?;
                    // A running compaction or an open view keeps the files for a moment.
                    let deadline = tokio::time::Instant::now() + REMOVAL_TIMEOUT;
                    while check_space(at_least).is_err() && tokio::time::Instant::now() < deadline {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
            }
        }
        check_space(at_least).map(|()| page)
    }

    /// Retries while the source is unreachable, unless another snapshot has begun to arrive.
    async fn ask(&self, id: SnapshotId, request: CopyRequest) -> Result<CopyResponse, SnapshotError> {
        let deadline = tokio::time::Instant::now() + INTERRUPTION_TIMEOUT;
        while self.snapshots.is_receiving(id) && !self.replica.is_closed.load(Ordering::Relaxed) {
            match self.transport.copy(self.replica.group, &self.source, request.clone(), CALL_TIMEOUT).await {
                Err(_) if tokio::time::Instant::now() < deadline => tokio::time::sleep(RETRY_DELAY).await,
                response => return Ok(response?),
            }
        }
        Err(SnapshotError::Replaced)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Snapshots, &Replica) -> Result<T, SnapshotError> + Send + 'static,
    ) -> Result<T, SnapshotError> {
        let Self { snapshots, replica, .. } = self.clone();
        task::blocking(move || work(&snapshots, &replica))
            .await
            .map_err(|error| self.snapshots.dir_error(error.into()))?
    }
}
