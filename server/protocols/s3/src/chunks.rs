//! Streams the bytes of large objects to and from their chunks.
//!
//! A chunk is a plain write to one group. It needs no transaction, because its key is unique and its value never
//! changes. For the same reason, a retry is always safe, and any replica that has the chunk can serve a read.
//!
//! A transfer has a window of a few chunks in flight. The window hides the latency of replication, limits the memory,
//! and applies backpressure to the client. A [`Lease`] protects the chunks from garbage collection meanwhile.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use elastickv_aws::{Commands, Mode, Transfer};
use elastickv_store::{
    Call, CallKind, Consistency, ErrorKind, Procedure, ReadAt, Requester, Store, StoreError,
};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::{self, JoinHandle};
use elastickv_types::{GroupId, Timestamp, millis};
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::checksum::Hashers;
use crate::error::{Code, Result};
use crate::payload::Payload;
use crate::storage::{Blob, BucketCommands, BucketId, CHUNK_BYTES, Id, RenewBlobs, ShardId};

/// The chunks of one request that are being written or read.
const WINDOW: usize = 4;
/// The bytes of chunks that one group replicates at a time.
const BYTES_PER_GROUP: usize = 8 << 20;
/// Other writes wait behind the chunks. So for some time after such a write, each byte counts several times.
const SHARED_LOG_FACTOR: usize = 8;
const SHARED_LOG_TIME: Duration = Duration::from_secs(1);
const RENEWALS_PER_LEASE: u32 = 4;
/// A transfer outlasts a failure of this many request timeouts, because a client could only start again.
const RETRY_TIMEOUTS: u32 = 4;
/// The end of a lease that has no record.
pub const NO_RECORD: u64 = 0;
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(derive_more::Debug)]
#[debug("Chunks")]
pub struct Chunks {
    store: Store,
    commands: Arc<Commands<BucketCommands>>,
    /// The length of a lease.
    grace: Duration,
    permits: Mutex<HashMap<GroupId, Arc<Semaphore>>>,
}

/// Keeps the chunks of one upload or object from being deleted, until it is dropped.
#[derive(Debug)]
pub struct Lease {
    until_ms: Arc<AtomicU64>,
    renewal: JoinHandle<()>,
}

/// Where the chunks of an upload go.
#[derive(derive_more::Debug)]
pub struct Destination {
    pub bucket: BucketId,
    #[debug(skip)]
    pub bucket_name: String,
    pub blob: Id,
    pub lease: Lease,
    /// The timestamp of the lease's record. A backup that has a chunk must also have the record.
    pub after: Timestamp,
}

#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("WriteChunk")]
pub struct WriteChunk {
    key: Bytes,
    value: Bytes,
    after: Timestamp,
    /// The end of the lease.
    until_ms: u64,
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

/// Writes a chunk with a timestamp above the given one, and returns that timestamp. It writes nothing after the end of
/// the lease, because the deletion of the upload's chunks may have ended.
impl Procedure for Chunks {
    const NAME: &'static str = "s3.write-chunk";
    type Request = WriteChunk;
    type Response = Option<Timestamp>;

    async fn execute(
        &self,
        Call { router, group, .. }: Call<'_>,
        WriteChunk { key, value, after, until_ms }: &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        group.wait_for_leadership().await?;
        let new = || Arc::new(Semaphore::new(BYTES_PER_GROUP));
        let permits = self.permits.lock().entry(group.id()).or_insert_with(new).clone();
        let factor =
            match (group.has_other_writes_than_chunks(SHARED_LOG_TIME), group.handle().long_round_trip()) {
                (false, _) => 1,
                (true, None) => SHARED_LOG_FACTOR,
                // Most of the bytes in flight are on the network, where they delay no other write.
                (true, Some(_)) => SHARED_LOG_FACTOR / 2,
            };
        let cost = BYTES_PER_GROUP.min(factor * value.len()) as u32;
        let _permit = timeout(router.request_timeout(), permits.acquire_many(cost))
            .await
            .map_err(|_| StoreError::TooManyCalls)?;
        if group.clock().wall_time().unix_ms() >= *until_ms && !SafetyRule::UploadFence.is_disabled() {
            return Ok(None);
        }
        group.clock().advance_to(*after);
        Ok(Some(group.put(key, value).await?.commit_ts))
    }
}

impl Chunks {
    pub fn start(store: &Store, commands: Arc<Commands<BucketCommands>>, grace: Duration) -> Arc<Self> {
        let chunks = Arc::new(Self { store: store.clone(), commands, grace, permits: Mutex::default() });
        store.register(chunks.clone());
        chunks
    }

    pub fn grace_ms(&self) -> u64 {
        millis(self.grace)
    }

    /// Renews the garbage record `id` in the background. A download starts with [`NO_RECORD`]. If its object is
    /// deleted, the next renewal finds the new record.
    pub fn lease(self: &Arc<Self>, shard: ShardId, id: Id, until_ms: u64) -> Lease {
        let until_ms = Arc::new(AtomicU64::new(until_ms));
        let chunks = self.clone();
        let renewed = until_ms.clone();
        let renewal = task::spawn(async move {
            while !SafetyRule::ChunkLeases.is_disabled() {
                sleep(chunks.grace / RENEWALS_PER_LEASE).await;
                let renew = RenewBlobs { shard, id, grace_ms: chunks.grace_ms() };
                if let Ok(until_ms) = chunks.commands.run(renew, Mode::IdempotentWrite).await {
                    renewed.store(until_ms.unwrap_or(NO_RECORD), Ordering::Relaxed);
                }
            }
        });
        Lease { until_ms, renewal }
    }

    /// Repeats an attempt after a temporary error, or if `is_pending` is true for its output. At the deadline, it
    /// returns the last result.
    async fn retry<T, F>(&self, attempt: impl Fn() -> F, is_pending: impl Fn(&T) -> bool) -> Result<T>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let deadline = Instant::now() + self.store.request_timeout() * RETRY_TIMEOUTS;
        loop {
            let result = attempt().await;
            let is_temporary = match &result {
                Ok(output) => is_pending(output),
                Err(error) => matches!(
                    error.kind(),
                    ErrorKind::Unavailable | ErrorKind::OutcomeUnknown | ErrorKind::Busy
                ),
            };
            if !is_temporary || Instant::now() >= deadline || self.store.is_stopping() {
                return Ok(result?);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Stores and hashes a body. Returns the highest timestamp of its chunks.
    pub(crate) async fn write(
        self: &Arc<Self>,
        payload: &mut Payload,
        hashers: &mut Hashers,
        to: &Destination,
        transfer: &Transfer,
    ) -> Result<Timestamp> {
        let mut latest = to.after;
        let mut writes = VecDeque::new();
        let mut rest = Bytes::new();
        let mut next_index = 0;
        loop {
            let charge = transfer.memory.reserve(CHUNK_BYTES)?;
            let chunk = read_chunk(payload, &mut rest).await?;
            transfer.record_progress();
            let is_last = chunk.len() < CHUNK_BYTES;
            if !chunk.is_empty() {
                let key = to.bucket.chunk_key(to.blob, next_index);
                self.store.quotas().admit_row(&format!("bucket:{}", to.bucket_name), &key, &chunk).await?;
                let write = self.clone().write_one(key, chunk.clone(), to.after, to.lease.until_ms.clone());
                writes.push_back((task::spawn(write), charge));
                next_index += 1;
                task::in_place(|| hashers.update(&chunk));
            }
            while (is_last || writes.len() >= WINDOW)
                && let Some((write, _charge)) = writes.pop_front()
            {
                latest = latest.max(write.await.map_err(|_| StoreError::Stopping)??);
            }
            if is_last {
                return Ok(if SafetyRule::ChunkOrder.is_disabled() { Timestamp::ZERO } else { latest });
            }
        }
    }

    async fn write_one(
        self: Arc<Self>,
        key: Bytes,
        value: Bytes,
        after: Timestamp,
        until_ms: Arc<AtomicU64>,
    ) -> Result<Timestamp> {
        let attempt = || async {
            let until_ms = until_ms.load(Ordering::Relaxed);
            if until_ms == NO_RECORD {
                return Ok(None);
            }
            let request = WriteChunk { key: key.clone(), value: value.clone(), after, until_ms };
            self.store.call_home(&*self, &key, &request, CallKind::RepeatableWrite).await
        };
        // The leader refuses a chunk after the end of the lease. While the record exists, a renewal can extend it.
        let awaits_renewal =
            |written: &Option<Timestamp>| written.is_none() && until_ms.load(Ordering::Relaxed) != NO_RECORD;
        Ok(self.retry(attempt, awaits_renewal).await?.ok_or(Code::RequestTimeout)?)
    }

    /// The bytes `range` of the concatenated blobs. The stream keeps the lease.
    pub fn read(
        self: &Arc<Self>,
        bucket: BucketId,
        blobs: Vec<Blob>,
        range: Range<u64>,
        lease: Lease,
        transfer: Transfer,
        reads_ahead: bool,
    ) -> impl Stream<Item = Result<Bytes>> + use<> {
        let chunks = self.clone();
        let reads = pieces(blobs, range).map(move |Piece { blob, index, length, wanted }| {
            // This moves the lease into the closure, which lives as long as the stream.
            let _lease = &lease;
            let chunks = chunks.clone();
            let transfer = transfer.clone();
            task::spawn(async move {
                let chunk = chunks.read_one(bucket.chunk_key(blob, index)).await?;
                let chunk = chunk.filter(|chunk| chunk.len() == length);
                let chunk =
                    chunk.ok_or_else(|| Code::InternalError.with("A chunk of the object is missing."))?;
                transfer.record_progress();
                Ok(transfer.memory.attach(chunk).slice(wanted))
            })
        });
        stream::iter(reads)
            .buffered(if reads_ahead { WINDOW } else { 1 })
            .map(|read| read.map_err(|_| StoreError::Stopping)?)
    }

    /// A chunk never changes, so any replica that has it can answer.
    async fn read_one(&self, key: Bytes) -> Result<Option<Bytes>> {
        let get = async |consistency| {
            let read = self.store.kv().get(Requester::INTERNAL, &key, ReadAt::Newest, consistency).await?;
            Ok(read.found.map(|found| found.value))
        };
        if let Ok(Some(chunk)) = get(Consistency::Stale).await {
            return Ok(Some(chunk));
        }
        self.retry(|| async { get(Consistency::Linearizable).await }, |_| false).await
    }
}

/// Only the last chunk of a body is not full. `rest` keeps the bytes that did not fit.
async fn read_chunk(payload: &mut Payload, rest: &mut Bytes) -> Result<Bytes> {
    let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
    while chunk.len() < CHUNK_BYTES {
        if rest.is_empty() {
            let Some(more) = payload.next().await? else { break };
            *rest = more;
        }
        chunk.extend_from_slice(&rest.split_to(rest.len().min(CHUNK_BYTES - chunk.len())));
    }
    Ok(chunk.freeze())
}

/// The bytes of one chunk that a download needs.
#[derive(PartialEq, Eq, Debug)]
struct Piece {
    blob: Id,
    index: u32,
    /// The length that the whole chunk must have.
    length: usize,
    wanted: Range<usize>,
}

/// Maps a range of the concatenated blobs to their chunks.
fn pieces(blobs: Vec<Blob>, range: Range<u64>) -> impl Iterator<Item = Piece> {
    const SIZE: u64 = CHUNK_BYTES as u64;
    let mut next_offset = 0;
    blobs.into_iter().flat_map(move |blob| {
        let offset = next_offset;
        next_offset += blob.size;
        let [start, end] = [range.start, range.end].map(|bound| bound.saturating_sub(offset).min(blob.size));
        let indexes = if start < end { start / SIZE..end.div_ceil(SIZE) } else { 0..0 };
        indexes.map(move |index| {
            let within = |position: u64| position.saturating_sub(index * SIZE).min(SIZE) as usize;
            Piece {
                blob: blob.id,
                index: index as u32,
                length: within(blob.size),
                wanted: within(start)..within(end),
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_crosses_chunks_and_parts() {
        let size = CHUNK_BYTES as u64;
        let blobs =
            [2 * size + 5, 0, 9, 7].into_iter().zip(0..).map(|(size, id)| Blob { id: [id; 16], size });
        let piece = |id, index, length, wanted| Piece { blob: [id; 16], index, length, wanted };
        let expected = [piece(0, 1, CHUNK_BYTES, 1..CHUNK_BYTES), piece(0, 2, 5, 0..5), piece(2, 0, 9, 0..3)];
        assert_eq!(Vec::from_iter(pieces(blobs.collect(), size + 1..2 * size + 8)), expected);
    }
}
