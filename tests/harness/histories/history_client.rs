//! One client, and the state that all clients share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use bytes::Bytes;
use elastickv_check::timestamps::TimestampBatch;
use elastickv_check::{ClientCall, CommitOutcome, ElapsedNanos};
use elastickv_proto::v1;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::HistoryRecord;
use super::lists::SLOTS;
use super::retry::{CallFailure, RetryingClient};
use crate::client::NodeClient;
use crate::process::locked;
use crate::workload::{RequestOutcome, TimedCall, WorkloadProgress};

#[derive(Debug, Default)]
pub(super) struct SharedHistoryState {
    pub progress: WorkloadProgress,
    pub record: Mutex<HistoryRecord>,
    last_number: AtomicU64,
    /// The current generation of each list. When a list gets too long, clients start a new list with the next
    /// generation.
    pub generations: [AtomicU64; SLOTS],
}

#[derive(Debug)]
pub(super) struct HistoryClient {
    id: u32,
    /// The reference point for recorded times. All clients use the same value.
    origin: Instant,
    pub caller: RetryingClient,
    pub shared: Arc<SharedHistoryState>,
}

impl HistoryClient {
    pub fn new(
        id: u32,
        nodes: &[NodeClient],
        seed: u64,
        origin: Instant,
        shared: Arc<SharedHistoryState>,
    ) -> Self {
        let random = StdRng::seed_from_u64(seed ^ (u64::from(id) << 32));
        Self { id, origin, caller: RetryingClient::new(nodes, id as usize, random), shared }
    }

    pub async fn run(mut self, locking: bool) {
        while !self.shared.progress.is_stopped() {
            match self.caller.random.random_range(0..100) {
                choice if locking => self.run_locking(choice).await,
                0..50 => self.transact_on_lists().await,
                50..65 => self.transfer().await,
                65..75 => self.read_snapshot().await,
                _ => self.use_register().await,
            }
        }
    }

    /// Read all data once more, after all other clients have finished.
    pub async fn read_all(mut self) {
        let lists = self.read_lists().await;
        let registers = self.read_registers().await;
        self.read_snapshot().await;
        self.record().unread = lists.and(registers).err().map(|failure| format!("{failure:?}"));
    }

    pub fn record(&self) -> MutexGuard<'_, HistoryRecord> {
        locked(&self.shared.record)
    }

    /// A positive number for a list element or a value.
    pub fn unique_number(&self) -> u64 {
        self.shared.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub async fn begin(&mut self) -> Result<u64, CallFailure> {
        self.caller.read(|node| async move { node.begin().await }).await
    }

    pub async fn read(&mut self, ts: u64, keys: &[Bytes]) -> Result<v1::ReadResponse, CallFailure> {
        self.caller.read(|node| async move { node.read(ts, keys.to_vec()).await }).await
    }

    /// Read all pages. If the request has no timestamp, use the timestamp of the first page.
    pub async fn scan(&mut self, mut request: v1::ScanRequest) -> Result<Vec<v1::Pair>, CallFailure> {
        let mut pairs = Vec::new();
        loop {
            let next = &request;
            let page = self.caller.read(|node| async move { node.scan(next.clone()).await }).await?;
            pairs.extend(page.pairs);
            if page.next_token.is_empty() {
                return Ok(pairs);
            }
            request.token = page.next_token;
            if request.ts == 0 {
                request.ts = page.ts;
            }
        }
    }

    pub async fn commit(&mut self, request: &v1::CommitRequest) -> Result<v1::CommitResponse, CallFailure> {
        self.caller.write(|node| async move { node.commit(request.clone()).await }).await
    }

    /// Record an operation that began at `begun` and ends now.
    pub fn record_call<T>(&self, begun: Instant, result: &Result<T, CallFailure>) -> ClientCall {
        let ended = Instant::now();
        let (outcome, commit_outcome) = match result {
            Ok(_) => (RequestOutcome::Acknowledged, CommitOutcome::Committed),
            Err(CallFailure::Conflict(reason) | CallFailure::Refused(reason)) => {
                (RequestOutcome::Refused(reason.clone()), CommitOutcome::Aborted)
            }
            Err(CallFailure::Unknown(reason)) => {
                (RequestOutcome::Unknown(reason.clone()), CommitOutcome::Unknown)
            }
        };
        self.shared.progress.count(&outcome);
        self.record().entries.push(TimedCall { begun, ended, outcome });
        let elapsed = |at: Instant| ElapsedNanos(at.duration_since(self.origin).as_nanos() as u64);
        ClientCall { client: self.id, begun: elapsed(begun), ended: elapsed(ended), outcome: commit_outcome }
    }

    /// Record the timestamp of an acknowledged commit.
    pub fn record_timestamp(&self, call: ClientCall, commit_ts: u64, already_applied: bool) {
        self.record().timestamps.push(TimestampBatch { call, first: commit_ts, count: 1 });
        self.record().already_applied_retries += usize::from(already_applied);
    }
}

pub(super) fn put(key: Bytes, value: Bytes) -> v1::Mutation {
    v1::Mutation { key, change: Some(v1::mutation::Change::Put(value)), ..Default::default() }
}
