//! The replica of one group on this node: its coordinator, whether it has a quorum, and samples of its load.
//!
//! The balancer uses the [`Sample`]s to find busy ranges. The report of hot keys uses the [`KeyAccess`] records.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::GroupHandle;
use elastickv_fsm::{CommittedWrite, KeySet, Mutation, Mutations};
use elastickv_mvcc::{ValueExpiry, expiry};
use elastickv_sys::{pause_point, periodic, random};
use elastickv_txn::{Coordinator, LimitError, WriteRequest};
use elastickv_types::key_spaces::{RESERVED_PREFIX, S3_CHUNKS, partition_of};
use elastickv_types::{GroupId, KeySpan, ReplicaId, Span, StoreId, Timestamp, TransactionId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::gate::TurnGate;
use crate::error::StoreError;

/// On average, one of this many served keys becomes a [`Sample`].
pub const SAMPLE_EVERY: u64 = 64;
/// Limits for the samples that wait to be taken. Longer keys are truncated.
const MAX_SAMPLES: usize = 8192;
const MAX_SAMPLE_KEY_BYTES: usize = 256;
/// Enough for the row of an object with the longest key, and of an item with the longest sort key.
pub const MAX_ACCESS_KEY_BYTES: usize = 1100;

/// The replica of a group on this node.
#[derive(derive_more::Debug)]
#[debug("{:?}", coordinator.handle())]
pub struct Group {
    coordinator: Coordinator,
    quorum: watch::Receiver<bool>,
    samples: Mutex<Vec<Sample>>,
    accesses: Mutex<Vec<KeyAccess>>,
    /// The transactions whose records are no longer needed.
    pub(crate) settled: Mutex<Vec<TransactionId>>,
    pub(crate) gate: Arc<TurnGate>,
    pub(crate) executed_calls: AtomicU64,
    /// The last write that was not the chunk of an object.
    last_other_write: Mutex<Option<Instant>>,
    known_commit_ts: AtomicU64,
    pub(crate) coordinated: AtomicU64,
    pub(crate) coordinated_in_parallel: AtomicU64,
}

/// A key that was read or written, or its partition.
#[derive(Clone, derive_more::Debug)]
#[debug("Sample({written_bytes} bytes written)")]
pub struct Sample {
    pub key: Bytes,
    pub written_bytes: usize,
}

/// A sampled use of a row by one request. A batch of requests has only one [`Sample`] for a row that they all use.
#[derive(Clone, derive_more::Debug)]
#[debug("KeyAccess")]
pub struct KeyAccess {
    pub key: Bytes,
    pub is_write: bool,
}

/// The store id of a replica in the membership of a data group. A node may leave a group and join it again. Its new
/// replica has forgotten all votes and entries, so it must not answer messages for the old one.
pub fn replica_store_id(group: GroupId, replica: ReplicaId) -> StoreId {
    StoreId::from_bytes((u128::from(group.get()) << 64 | u128::from(replica.get())).to_be_bytes())
}

impl Deref for Group {
    type Target = Coordinator;

    fn deref(&self) -> &Coordinator {
        &self.coordinator
    }
}

impl Group {
    pub(super) fn start(coordinator: Coordinator) -> Arc<Self> {
        let quorum = watch_quorum(coordinator.handle());
        let gate = Arc::new(TurnGate::new(coordinator.handle().clone()));
        Arc::new(Self {
            coordinator,
            quorum,
            samples: Mutex::default(),
            accesses: Mutex::default(),
            settled: Mutex::default(),
            gate,
            executed_calls: AtomicU64::new(0),
            last_other_write: Mutex::default(),
            known_commit_ts: AtomicU64::new(0),
            coordinated: AtomicU64::new(0),
            coordinated_in_parallel: AtomicU64::new(0),
        })
    }

    pub fn id(&self) -> GroupId {
        self.handle().id()
    }

    /// The first part of a span that this replica owns.
    pub fn next_owned(&self, keys: KeySpan<'_>) -> Option<Span> {
        let ownership = self.handle().with_state(|state| state.ownership.clone());
        ownership.owned.iter().find_map(|span| span.keys().intersection(keys)).map(|common| common.to_span())
    }

    /// Starts `work` each time this group begins to serve `key`. Cancels it when the key moves away or is restored.
    pub async fn while_serving<F: Future<Output = ()>>(&self, key: &[u8], work: impl Fn() -> F) {
        loop {
            self.wait_until_serving(key, true).await;
            tokio::select! {
                () = work() => self.wait_until_serving(key, false).await,
                () = self.wait_until_serving(key, false) => {}
            }
        }
    }

    /// Waits until this replica serves a key, or until it no longer does.
    async fn wait_until_serving(&self, key: &[u8], is_serving: bool) {
        let served =
            self.handle().wait_for_state(|state| state.ownership.serves(KeySet::Key(key)) == is_serving);
        // If the group has failed, its supervisor cancels the caller.
        if served.await.is_err() {
            std::future::pending().await
        }
    }

    /// Whether this group can commit a write alone.
    pub(crate) fn serves_alone(&self, request: &WriteRequest) -> bool {
        let ownership = self.handle().with_state(|state| state.ownership.clone());
        ownership.serves_all()
            || (ownership.serves(KeySet::Writes(&request.mutations))
                && request.reads.iter().all(|reads| ownership.serves(KeySet::Reads(reads)))
                && request.conditions.iter().all(|condition| ownership.serves(KeySet::Key(&condition.key))))
    }

    /// Writes one value for the server itself. Unlike [`crate::KeyValues::write`], it never tries again, and never on another node.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<CommittedWrite, StoreError> {
        let mutations = Mutations::of([Mutation::Put { key, value, expire_at: expiry::NEVER }])
            .map_err(LimitError::from)?;
        let done =
            self.write(WriteRequest { mutations: mutations.clone(), ..WriteRequest::default() }).await?;
        self.sample_writes(&mutations);
        Ok(done)
    }

    /// Commits a write whose limits are checked, and whose reads are known to be valid until `first_expiry`.
    pub(crate) async fn write_alone(
        &self,
        request: WriteRequest,
        first_expiry: Option<ValueExpiry>,
    ) -> Result<CommittedWrite, StoreError> {
        pause_point!(WriteRouted);
        let done = self
            .write_summarized(request.request_id, request.reads, first_expiry, request.mutations.clone())
            .await?;
        self.sample_writes(&request.mutations);
        Ok(done)
    }

    /// The latest time at which this leader knows that other groups may have committed. A snapshot below it is correct,
    /// but its validation may fail.
    pub(crate) fn known_commit_ts(&self) -> Timestamp {
        Timestamp::from_u64(self.known_commit_ts.load(Ordering::Relaxed))
    }

    pub(crate) fn note_commit_ts(&self, at: Timestamp) {
        self.known_commit_ts.fetch_max(at.get(), Ordering::Relaxed);
    }

    /// The number of procedure calls that this replica has executed for its group. They include all requests of clients.
    pub fn executed_calls(&self) -> u64 {
        self.executed_calls.load(Ordering::Relaxed)
    }

    /// The number of transactions across groups that this replica has committed as their coordinator.
    pub fn cross_group_commits(&self) -> u64 {
        self.coordinated.load(Ordering::Relaxed)
    }

    /// How many of these transactions needed only one round of replication.
    pub fn parallel_commits(&self) -> u64 {
        self.coordinated_in_parallel.load(Ordering::Relaxed)
    }

    /// The samples since the last call.
    pub fn take_samples(&self) -> Vec<Sample> {
        std::mem::take(&mut self.samples.lock())
    }

    pub fn has_other_writes_than_chunks(&self, within: Duration) -> bool {
        self.last_other_write.lock().is_some_and(|at| at.elapsed() < within)
    }

    pub(crate) fn sample_writes(&self, mutations: &Mutations) {
        if mutations.iter().any(|mutation| !mutation.key().starts_with(S3_CHUNKS)) {
            *self.last_other_write.lock() = Some(Instant::now());
        }
        for mutation in mutations.iter() {
            self.sample(mutation.key(), mutation.bytes());
        }
    }

    pub(crate) fn sample(&self, key: &[u8], written_bytes: usize) {
        if is_sampled() {
            push_sample(
                &self.samples,
                Sample { key: shortened(partition_of(key), MAX_SAMPLE_KEY_BYTES), written_bytes },
            );
            // The other rows are used in transactions, which sample each request.
            if !key.starts_with(RESERVED_PREFIX) || key.starts_with(S3_CHUNKS) {
                self.record_access(key, written_bytes > 0);
            }
        }
    }

    pub(crate) fn record_access(&self, key: &[u8], is_write: bool) {
        push_sample(&self.accesses, KeyAccess { key: shortened(key, MAX_ACCESS_KEY_BYTES), is_write });
    }

    /// The accesses since the last call.
    pub fn take_accesses(&self) -> Vec<KeyAccess> {
        std::mem::take(&mut self.accesses.lock())
    }

    /// Waits until the group loses its quorum. A quorum that is already lost does not count, because the group itself
    /// then rejects the request.
    pub(crate) async fn quorum_lost(&self) {
        let mut quorum = self.quorum.clone();
        quorum.mark_unchanged();
        while quorum.changed().await.is_ok() {
            if !*quorum.borrow() {
                return;
            }
        }
        std::future::pending().await
    }
}

pub(crate) fn is_sampled() -> bool {
    random::fast_u64().is_multiple_of(SAMPLE_EVERY)
}

fn shortened(key: &[u8], limit: usize) -> Bytes {
    Bytes::copy_from_slice(key.get(..limit).unwrap_or(key))
}

fn push_sample<T>(samples: &Mutex<Vec<T>>, sample: T) {
    let mut samples = samples.lock();
    if samples.len() < MAX_SAMPLES {
        samples.push(sample);
    }
}

/// A leader that has just voted for its successor hears from no leader. That is not a loss of the quorum, unless it lasts
/// for an election timeout.
fn watch_quorum(group: &GroupHandle) -> watch::Receiver<bool> {
    let (sender, receiver) = watch::channel(group.has_quorum());
    let its_group = group.clone();
    group.supervisor().start("quorum", async move {
        let config = its_group.config();
        let mut last_led = None::<Instant>;
        loop {
            periodic::sleep(config.heartbeat).await;
            let mut has_quorum = its_group.has_quorum();
            if its_group.is_leader() {
                last_led = has_quorum.then(Instant::now);
            } else {
                has_quorum |= last_led.is_some_and(|at| at.elapsed() < config.election_timeout);
            }
            if *sender.borrow() != has_quorum {
                sender.send_replace(has_quorum);
            }
        }
    });
    receiver
}
