//! Runs Raft groups in one process. The logs and the consensus are real. The stores are in memory, the clocks
//! are manual, and function calls replace the network. A test with a single-threaded runtime must pause the time.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::*;
use elastickv_engine::SharedEngine;
use elastickv_engine::model::ModelEngine;
use elastickv_fsm::{
    ApplyBatch, GroupKeyspaces, GroupStore, GroupTables, Mutation, Mutations, UnixMillis, read_applied,
};
use elastickv_log::{Log, Vote};
use elastickv_mvcc::{CleartextCipher, ReadValue};
use elastickv_sys::clock::{Clock, SharedClock, SystemClock};
use elastickv_sys::files::SystemFiles;
use elastickv_sys::random::SystemRandom;
use elastickv_test_support::clock::ManualClock;
use elastickv_txn::*;
use elastickv_types::{FullNodeId, GroupId, RequestId, StoreId, Timestamp};
use parking_lot::Mutex;
use tempfile::TempDir;

pub const START_MS: u64 = 1_700_000_000_000;
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub fn ms(ms: u64) -> Timestamp {
    Timestamp::from_unix_ms(ms)
}

/// The simulated network. It contains all reachable members.
#[derive(Debug, Default)]
pub struct SimulatedNetwork {
    members: Mutex<BTreeMap<FullNodeId, GroupHandle>>,
    calls: AtomicUsize,
    drops_transfers: AtomicBool,
    /// The appends of this term and of earlier terms are lost.
    dropped_term: AtomicU64,
}

impl SimulatedNetwork {
    async fn to<T, F>(&self, member: &Member, call: impl FnOnce(GroupHandle) -> F) -> Result<T, PeerError>
    where
        F: Future<Output = Result<T, InboundError>>,
    {
        let unreachable = |reason: String| PeerError::Unreachable {
            member: member.name.to_string(),
            address: member.address.to_string(),
            reason,
        };
        self.calls.fetch_add(1, Ordering::Relaxed);
        let group = self.members.lock().get(&member.id()).cloned();
        let group = group.ok_or_else(|| unreachable("not connected".to_owned()))?;
        call(group).await.map_err(|error| unreachable(error.to_string()))
    }
}

impl PeerTransport for SimulatedNetwork {
    fn append<'a>(
        &'a self,
        _: GroupId,
        to: &'a Member,
        call: AppendCall,
        _: Duration,
    ) -> TransportFuture<'a, AppendAnswer> {
        if call.vote.term.get() <= self.dropped_term.load(Ordering::Relaxed) {
            return Box::pin(std::future::pending());
        }
        Box::pin(self.to(to, move |group| async move { group.handle_append(call).await }))
    }

    fn entries<'a>(
        &'a self,
        _: GroupId,
        _: &'a Member,
        _: elastickv_consensus::EntriesRequest,
        _: Duration,
    ) -> TransportFuture<'a, elastickv_consensus::EntriesResponse> {
        Box::pin(std::future::pending())
    }

    fn copy<'a>(
        &'a self,
        _: GroupId,
        _: &'a Member,
        _: CopyRequest,
        _: Duration,
    ) -> TransportFuture<'a, CopyResponse> {
        Box::pin(std::future::pending())
    }

    fn vote<'a>(
        &'a self,
        _: GroupId,
        to: &'a Member,
        call: VoteCall,
        _: Duration,
    ) -> TransportFuture<'a, VoteAnswer> {
        Box::pin(self.to(to, move |group| async move { group.handle_vote(call).await }))
    }

    fn pre_vote<'a>(
        &'a self,
        _: GroupId,
        to: &'a Member,
        call: VoteCall,
        _: Duration,
    ) -> TransportFuture<'a, VoteAnswer> {
        Box::pin(self.to(to, move |group| async move { group.handle_pre_vote(call).await }))
    }

    fn take_leadership<'a>(
        &'a self,
        _: GroupId,
        to: &'a Member,
        call: TakeLeadershipCall,
    ) -> TransportFuture<'a, Result<(), String>> {
        if self.drops_transfers.load(Ordering::Relaxed) {
            return Box::pin(std::future::pending());
        }
        Box::pin(self.to(to, move |group| async move { group.handle_take_leadership(call).await }))
    }

    fn snapshot<'a>(
        &'a self,
        _: GroupId,
        to: &'a Member,
        _: SnapshotOffer,
        _: ChunkSource,
    ) -> TransportFuture<'a, Vote> {
        let unsupported = InboundError::Invalid("snapshots are not supported here".to_owned());
        Box::pin(self.to(to, |_| async { Err(unsupported) }))
    }
}

/// Returns a clock that follows the paused time of the runtime.
///
/// An idle runtime jumps to its next timer, even while the thread of the log is still writing. So a background
/// task blocks the runtime once per millisecond until the log is durable. A write then takes at most one
/// simulated millisecond, even if a thread stalls.
fn simulate_time(log: Log) -> SharedClock {
    const STEP: Duration = Duration::from_millis(1);
    let clock = ManualClock::at_unix_ms(START_MS);
    let ticking = clock.clone();
    tokio::spawn(async move {
        loop {
            let (done, durable) = std::sync::mpsc::channel();
            if log.append(Vec::new(), Box::new(move |result| drop(done.send(result)))).is_err() {
                return;
            }
            drop(durable.recv_timeout(TIMEOUT).expect("the log does not answer"));
            tokio::time::sleep(STEP).await;
            ticking.advance(STEP);
        }
    });
    clock
}

pub struct InProcessNode {
    pub member: Member,
    pub clock: Arc<ManualClock>,
    pub coordinator: Coordinator,
    engine: SharedEngine,
    dir: TempDir,
}

#[derive(Clone, Copy)]
pub struct CoordinatorSettings {
    pub retention: Duration,
    pub gc_rate: Option<NonZeroU32>,
    pub admission: fn(DiskUse<'_>) -> Result<(), AdmissionError>,
    pub limits: Limits,
    pub new_clock: fn(SharedClock) -> HybridClock,
    pub read_lease: Duration,
}

impl Default for CoordinatorSettings {
    fn default() -> Self {
        Self {
            retention: Duration::from_secs(600),
            gc_rate: NonZeroU32::new(1_000_000),
            admission: |_| Ok(()),
            limits: Limits::default(),
            new_clock: HybridClock::new,
            read_lease: GroupConfig::default().read_lease,
        }
    }
}

pub fn retaining(seconds: u64) -> CoordinatorSettings {
    CoordinatorSettings { retention: Duration::from_secs(seconds), ..Default::default() }
}

pub struct InProcessCluster {
    pub nodes: Vec<InProcessNode>,
    settings: CoordinatorSettings,
    network: Arc<SimulatedNetwork>,
}

impl InProcessCluster {
    pub async fn one() -> Self {
        Self::start(1, CoordinatorSettings::default()).await
    }

    pub async fn three() -> Self {
        Self::start(3, CoordinatorSettings::default()).await
    }

    pub async fn start(size: u8, settings: CoordinatorSettings) -> Self {
        let mut cluster = Self { nodes: Vec::new(), settings, network: Arc::default() };
        for number in 1..=size {
            let name = format!("n{number}").parse().unwrap();
            let address = format!("127.0.0.1:100{number}").parse().unwrap();
            let member = Member::new(name, address, StoreId::from_bytes([number; 16]));
            let (dir, engine) = (tempfile::tempdir().unwrap(), Arc::new(ModelEngine::default()));
            cluster.start_node(member, dir, engine, START_MS).await;
        }
        let members = cluster.nodes.iter().map(|node| node.member.clone()).collect();
        cluster.coordinator().handle().initialize(members).await.unwrap();
        cluster.leader().await;
        cluster
    }

    async fn start_node(&mut self, member: Member, dir: TempDir, engine: SharedEngine, unix_ms: u64) {
        let (heartbeat, election_timeout) = (Duration::from_millis(40), Duration::from_millis(400));
        let config = GroupConfig {
            heartbeat,
            election_timeout,
            read_lease: self.settings.read_lease,
            ..GroupConfig::default()
        };
        let files = SystemFiles::shared();
        let log = open_log(&files, dir.path(), GroupId::CONTROL, &config).unwrap();
        let real_time = elastickv_sys::task::has_threads();
        let group_clock = if real_time { SystemClock::shared() } else { simulate_time(log.clone()) };
        let prepared = PreparedGroup::open(GroupParts {
            group: GroupId::CONTROL,
            me: member.id(),
            dir: dir.path().to_owned(),
            engine: engine.clone(),
            log,
            keys: NodeKeys::none(),
            files,
            clock: group_clock,
            random: SystemRandom::shared(),
            transport: self.network.clone(),
            config,
        });
        let group = prepared.unwrap().start().await.unwrap();
        self.network.members.lock().insert(member.id(), group.clone());
        let CoordinatorSettings { retention, gc_rate, admission, limits, new_clock, .. } = self.settings;
        let clock = ManualClock::at_unix_ms(unix_ms);
        let coordinator = Coordinator::start(CoordinatorParts {
            group,
            clock: new_clock(clock.clone()),
            limits,
            admission: Arc::new(admission),
            retention,
            gc_rate,
            read_pool: ReadPool::start().unwrap(),
            memory: elastickv_txn::MemoryBudget::new(1 << 30),
            lock_waits: LockWaits::default(),
        });
        self.nodes.push(InProcessNode { member, clock, coordinator, engine, dir });
    }

    pub async fn leader(&self) -> &InProcessNode {
        let found = async {
            loop {
                let leads = |node: &&InProcessNode| node.coordinator.handle().is_leader();
                if let Some(node) = self.nodes.iter().find(leads) {
                    return node;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, found).await.expect("no leader")
    }

    pub async fn transfer_leadership_to(&self, number: usize) {
        let next = &self.nodes[number];
        while !next.coordinator.handle().is_leader() {
            let leader = self.leader().await;
            if leader.member.id() != next.member.id() {
                drop(leader.coordinator.handle().transfer_leadership_to(next.member.id()).await);
            }
        }
    }

    /// The number of calls between members so far.
    pub fn network_calls(&self) -> usize {
        self.network.calls.load(Ordering::Relaxed)
    }

    pub fn drop_calls_to(&self, group: &GroupHandle) {
        self.network.members.lock().remove(&group.me());
    }

    pub fn cut_all(&self) {
        self.network.members.lock().clear();
    }

    /// From now on, calls that transfer the leadership are lost and get no answer.
    pub fn drop_transfers(&self) {
        self.network.drops_transfers.store(true, Ordering::Relaxed);
    }

    /// From now on, appends and heartbeats are lost and get no answer.
    pub fn drop_appends(&self) {
        self.network.dropped_term.store(u64::MAX, Ordering::Relaxed);
    }

    /// Cuts a leader off in both directions, so that it does not learn about later terms.
    pub fn isolate_leader(&self, leader: &GroupHandle) {
        self.drop_calls_to(leader);
        self.network.dropped_term.store(leader.status().term.get(), Ordering::Relaxed);
    }

    pub fn advance(&self, by: Duration) {
        self.nodes.iter().for_each(|node| node.clock.advance(by));
    }

    /// Restarts the only node with a different wall time.
    pub async fn restart_at(&mut self, unix_ms: u64) {
        self.restart_last_node(unix_ms).await;
        self.leader().await;
    }

    /// Restarts the last node. Afterwards, all other nodes are unreachable.
    pub async fn restart_last_node(&mut self, unix_ms: u64) {
        let InProcessNode { member, coordinator, engine, dir, .. } = self.nodes.pop().unwrap();
        coordinator.handle().shutdown().await.unwrap();
        drop(coordinator);
        self.cut_all();
        self.start_node(member, dir, engine, unix_ms).await;
    }

    /// Restarts the only node. Afterwards, request ids up to `horizon_ms` are treated as expired.
    pub async fn restart_forgetting(&mut self, horizon_ms: u64) {
        let node = self.nodes.first().unwrap();
        let engine = node.engine.clone();
        let unix_ms = node.clock.unix_ms();
        node.coordinator.handle().shutdown().await.unwrap();
        let keyspaces = GroupKeyspaces::new(GroupId::CONTROL);
        let mut applied = read_applied(&*engine.view().unwrap(), &keyspaces).unwrap();
        applied.state.horizon = Some(UnixMillis::new(horizon_ms));
        let store = GroupStore { keyspaces: &keyspaces, engine: &*engine, cipher: &CleartextCipher };
        let ready = ApplyBatch::new(store, applied, GroupTables::default()).finish();
        engine.write(ready.batch).unwrap();
        self.restart_at(unix_ms).await;
    }

    pub fn coordinator(&self) -> &Coordinator {
        &self.nodes[0].coordinator
    }

    pub fn last_index(&self) -> u64 {
        self.coordinator().handle().status().last_log.map_or(0, |id| id.index.get())
    }
}

pub fn put(key: &str, value: &str) -> WriteRequest {
    put_until(key, value, 0)
}

pub fn put_until(key: &str, value: &str, expire_at: u64) -> WriteRequest {
    let put = Mutation::Put { key: key.as_bytes(), value: value.as_bytes(), expire_at };
    WriteRequest { mutations: Mutations::of([put]).unwrap(), ..WriteRequest::default() }
}

pub fn delete(key: &str) -> WriteRequest {
    let delete = Mutation::Delete { key: key.as_bytes() };
    WriteRequest { mutations: Mutations::of([delete]).unwrap(), ..WriteRequest::default() }
}

pub fn request_id(number: u8, unix_ms: u64) -> RequestId {
    let [_, _, a, b, c, d, e, f] = unix_ms.to_be_bytes();
    RequestId::from_bytes([a, b, c, d, e, f, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, number])
}

pub async fn get(coordinator: &Coordinator, key: &str, at: ReadAt) -> Result<Option<ReadValue>, ReadFailure> {
    Ok(coordinator.get(key.to_owned().into(), at, Consistency::Linearizable).await?.found)
}

pub async fn value_at(coordinator: &Coordinator, key: &str, at: ReadAt) -> Option<String> {
    let found = get(coordinator, key, at).await.unwrap();
    found.map(|found| String::from_utf8(found.value.to_vec()).unwrap())
}

pub async fn newest(coordinator: &Coordinator, key: &str) -> Option<String> {
    value_at(coordinator, key, ReadAt::Newest).await
}

pub async fn scan(coordinator: &Coordinator, request: RangeScan) -> Result<ScanPage, ReadFailure> {
    Ok(coordinator.scan(request, Consistency::Linearizable).await?.found)
}

pub async fn until(condition: impl Fn() -> bool) {
    let waits = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waits).await.expect("timeout");
}

pub fn full_scan(at: ReadAt) -> RangeScan {
    RangeScan {
        start: Bytes::new(),
        end: Bytes::new(),
        at,
        direction: elastickv_engine::Direction::Forward,
        keys_only: false,
        limit: None,
        token: None,
        resumes: true,
        hold: None,
    }
}
