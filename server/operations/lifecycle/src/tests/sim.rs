//! A simulated cluster in memory, with one log, a state per node, and fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use elastickv_consensus::{GroupError, Member, Membership, ProposalAnswer, ProposeError};
use elastickv_crypto::{KeyMaterial, WrapContext, WrappingKey};
use elastickv_fsm::{
    ActorName, Command, CommandAnswer, ControlState, Decision, EntryForm, EntryHeader, GroupState,
    NoCommittedData, PlanningRules, ReasonText, UnixMillis, WrongEntryForm, decode_command, encode_command,
    plan,
};
use elastickv_kek::{Kek, KekError, KekProvider, WrappedDataKey};
use elastickv_sys::clock::{Clock, MonotonicTime};
use elastickv_sys::random::SharedRandom;
use elastickv_test_support::random::SeededRandom;
use futures_util::future::{BoxFuture, ready};
use parking_lot::Mutex;

use super::*;
use crate::keks::KEK_TIMEOUT;

pub const START_MS: u64 = 1_700_000_000_000;

/// A clock that follows the paused time of the tokio runtime.
#[derive(Debug)]
pub struct TestClock {
    start: tokio::time::Instant,
    /// Shifts only the wall clock.
    pub offset_ms: AtomicU64,
}

impl Clock for TestClock {
    fn now(&self) -> MonotonicTime {
        MonotonicTime::default().after(self.start.elapsed())
    }

    fn unix_ms(&self) -> u64 {
        START_MS + self.start.elapsed().as_millis() as u64 + self.offset_ms.load(Ordering::SeqCst)
    }
}

/// A KEK that can be made unavailable.
pub struct TestKek {
    key: WrappingKey,
    version: String,
    random: SharedRandom,
    pub kek_outage: Arc<AtomicBool>,
}

impl TestKek {
    pub fn open(byte: u8, kek_outage: &Arc<AtomicBool>) -> Kek {
        let key = WrappingKey::load(|bytes| {
            bytes.fill(byte);
            Ok::<(), KekError>(())
        });
        let (version, random) = (byte.to_string(), SeededRandom::shared(u64::from(byte)));
        Kek::new(Arc::new(Self { key: key.unwrap(), version, random, kek_outage: kek_outage.clone() }))
    }

    fn check_available(&self) -> Result<(), KekError> {
        match self.kek_outage.load(Ordering::SeqCst) {
            true => Err(KekError::Unavailable { provider: "test".into(), reason: "simulated outage".into() }),
            false => Ok(()),
        }
    }
}

impl KekProvider for TestKek {
    fn label(&self) -> KekLabel {
        KekLabel { provider: "test".into(), key: "kek".into(), version: self.version.clone() }
    }

    fn wrap<'a>(
        &'a self,
        cluster: ClusterId,
        key: &'a KeyMaterial,
    ) -> BoxFuture<'a, Result<WrappedDataKey, KekError>> {
        let wrap = |()| self.key.wrap(cluster, key, |nonce| self.random.fill(nonce));
        Box::pin(ready(self.check_available().map(wrap).map(|key| WrappedDataKey { key, by: self.label() })))
    }

    fn unwrap<'a>(
        &'a self,
        context: WrapContext,
        wrapped: &'a WrappedKey,
    ) -> BoxFuture<'a, Result<KeyMaterial, KekError>> {
        let mismatch = |_| KekError::Mismatch { key: context.key, purpose: context.purpose };
        let unwrap = |()| self.key.unwrap(context, wrapped).map_err(mismatch);
        Box::pin(ready(self.check_available().and_then(unwrap)))
    }
}

/// How a proposal fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The entry is applied, but the response is lost. Another node becomes leader.
    AnswerLost,
    /// The entry is lost before it reaches a majority. Another node becomes leader.
    Discarded,
    /// The entry has no effect, for example because it is encrypted while the log must still be plaintext.
    WrongForm,
}

pub const FAULTS: [Fault; 3] = [Fault::AnswerLost, Fault::Discarded, Fault::WrongForm];

#[derive(Clone)]
pub struct SimNode {
    pub member: Member,
    pub state: GroupState,
    pub applied: LogIndex,
    /// The node neither answers nor applies entries.
    pub down: bool,
    /// The number of requests that the node received.
    pub requests: usize,
    /// The node answers, but applies no entries.
    pub stuck: bool,
    pub keks: Option<Keks>,
    /// The node unwraps new keys.
    pub unwraps: bool,
    pub open: BTreeSet<KeyId>,
    pub token: LoadToken,
    pub versions: SupportedVersions,
    pub skew_ms: i64,
    pub epoch: LocalEpoch,
    pub encryptions: u64,
    pub first_log: LogIndex,
    pub counted: Option<MemberRowCount>,
    pub data: Vec<ReplicaReport>,
    /// Replaces the key version in reports.
    pub key_version: Option<LogIndex>,
    pub snapshot: Option<LogIndex>,
    /// The node was started with `--rotate-on-startup` at this time.
    pub rotate_older_than: Option<UnixMillis>,
}

#[derive(Default)]
pub struct SimState {
    pub nodes: Vec<SimNode>,
    log: Vec<(EntryForm, Command)>,
    pub leader: usize,
    /// The faults to inject, by the number of the proposal.
    pub faults: BTreeMap<usize, Fault>,
    proposals: usize,
    /// The number of proposed cutovers and key floors.
    pub markers: usize,
}

#[derive(Clone)]
pub struct Sim {
    pub inner: Arc<Mutex<SimState>>,
    pub clock: Arc<TestClock>,
    pub kek_outage: Arc<AtomicBool>,
    pub ops: Vec<Arc<Operations>>,
    /// The failed checks of all refused operations.
    pub refused: Arc<Mutex<Vec<GateCheck>>>,
}

impl std::fmt::Debug for Sim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sim")
    }
}

pub fn cluster_id() -> ClusterId {
    ClusterId::from_bytes([5; 16])
}

pub fn node_id(position: usize) -> FullNodeId {
    FullNodeId::of_name(&format!("n{}", position + 1))
}

pub fn member(position: usize) -> Member {
    Member {
        founding_version: None,
        name: format!("n{}", position + 1).parse().unwrap(),
        address: format!("127.0.0.1:{}", 1001 + position).parse().unwrap(),
        store_id: StoreId::from_bytes([position as u8 + 1; 16]),
    }
}

pub async fn sleep_secs(secs: u64) {
    tokio::time::sleep(Duration::from_secs(secs)).await;
}

impl Sim {
    /// Starts a cluster. The first node is the leader. The first three nodes are voters, and the others are learners.
    pub fn start(nodes: usize) -> Self {
        let kek_outage = Arc::new(AtomicBool::new(false));
        let membership = Some(LogId::new(Term::new(1), LogIndex::new(0)));
        let node = |position: usize| SimNode {
            member: member(position),
            state: GroupState { membership, ..GroupState::new(GroupId::CONTROL) },
            applied: LogIndex::new(0),
            down: false,
            requests: 0,
            stuck: false,
            keks: Some(Keks::new(TestKek::open(1, &kek_outage), None)),
            unwraps: true,
            open: BTreeSet::new(),
            token: LoadToken::new(100 + position as u64),
            versions: SupportedVersions::new(1, 1),
            skew_ms: 0,
            epoch: LocalEpoch::ZERO,
            encryptions: 0,
            first_log: LogIndex::new(1),
            counted: None,
            data: Vec::new(),
            key_version: None,
            snapshot: None,
            rotate_older_than: None,
        };
        let inner = SimState { nodes: (0..nodes).map(node).collect(), ..SimState::default() };
        let clock = Arc::new(TestClock { start: tokio::time::Instant::now(), offset_ms: AtomicU64::new(0) });
        let inner = Arc::new(Mutex::new(inner));
        let mut sim = Self { inner, clock, kek_outage, ops: Vec::new(), refused: Arc::default() };
        sim.ops = (0..nodes).map(|position| sim.operations(position)).collect();
        for operations in &sim.ops {
            elastickv_sys::task::spawn(operations.clone().run());
        }
        sim
    }

    /// Starts a cluster and runs its first operation.
    pub async fn after(kind: OperationKind, nodes: usize) -> Self {
        let sim = Self::start(nodes);
        sim.done(kind, 1).await;
        sim
    }

    /// Creates the `Operations` of a node, as the node does when it starts.
    pub fn operations(&self, position: usize) -> Arc<Operations> {
        let handle = Arc::new(NodeHandle { sim: self.clone(), me: position });
        let SimNode { keks, rotate_older_than, .. } = self.inner.lock().nodes[position].clone();
        Operations::new(OperationsParts {
            cluster: handle.clone(),
            members: handle,
            keks: keks.map(crate::SharedKeks::new),
            clock: self.clock.clone(),
            random: SeededRandom::shared(position as u64 + 1),
            metrics: Arc::new(self.clone()),
            rotate_older_than,
        })
    }

    pub fn set(&self, position: usize, change: impl FnOnce(&mut SimNode)) {
        change(&mut self.inner.lock().nodes[position]);
        self.inner.lock().catch_up();
    }

    pub fn set_voters(&self, change: impl Fn(&mut SimNode)) {
        (0..3).for_each(|position| self.set(position, &change));
    }

    /// Lets `after` more proposals succeed, and makes the next proposal fail.
    pub fn fail(&self, after: usize, fault: Fault) {
        let mut inner = self.inner.lock();
        let at = inner.proposals + after;
        inner.faults.insert(at, fault);
    }

    pub fn proposals(&self) -> usize {
        self.inner.lock().proposals
    }

    pub fn set_kek_outage(&self, kek_outage: bool) {
        self.kek_outage.store(kek_outage, Ordering::SeqCst);
    }

    pub fn control(&self) -> Arc<ControlState> {
        let inner = self.inner.lock();
        inner.nodes[inner.leader].state.control.clone().unwrap()
    }

    pub fn state(&self, position: usize) -> GroupState {
        self.inner.lock().nodes[position].state.clone()
    }

    pub fn active(&self, purpose: Purpose) -> KeyId {
        self.control().keys.active(purpose).unwrap()
    }

    /// Requests an operation from the current leader and waits for its end. Repeats the request if the leader
    /// changes.
    pub async fn ask(&self, request: OperationRequest) -> Result<OperationRecord, OperationRequestError> {
        loop {
            let leader = self.inner.lock().leader;
            match self.ops[leader].begin(request.clone()).await {
                Ok(BegunOperation::Ended(_, record)) => return Ok(record),
                Ok(BegunOperation::Running) | Err(OperationRequestError::Propose(_)) => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Requests an operation that must be refused. Returns the name and the text of the refusal.
    pub async fn refusal(&self, request: OperationRequest) -> (String, String) {
        match self.ask(request).await.unwrap().outcome {
            Err(Rejection::Refused { name, text }) => (name.as_str().to_owned(), text.as_str().to_owned()),
            other => panic!("{other:?}"),
        }
    }

    pub fn request(&self, kind: OperationKind, seed: u8) -> OperationRequest {
        let mut id = [seed; 16];
        id[..6].copy_from_slice(&self.clock.unix_ms().to_be_bytes()[2..]);
        (id[6], id[8]) = (0x70, 0x80);
        OperationRequest {
            operation: OperationId::from_bytes(id),
            actor: ActorName::truncated("ops"),
            reason: ReasonText::truncated("because"),
            kind,
            purpose: None,
            limit: None,
            supplied: SuppliedValues::default(),
        }
    }

    pub fn rotation(&self, purpose: Purpose, seed: u8) -> OperationRequest {
        OperationRequest { purpose: Some(purpose), ..self.request(OperationKind::Rotate, seed) }
    }

    pub async fn done(&self, kind: OperationKind, seed: u8) -> OperationRecord {
        let record = self.ask(self.request(kind, seed)).await.unwrap();
        assert!(record.outcome.is_ok(), "{kind}: {:?}", record.outcome);
        record
    }
}

impl SimState {
    fn append(&mut self, command: Command) -> (LogIndex, CommandAnswer) {
        let state = &self.nodes[self.leader].state;
        let clear = elastickv_fsm::is_always_clear(&command);
        let key = state.control.as_ref().and_then(|control| control.keys.active(Purpose::Raft));
        let form = match (state.raft.cutover, key) {
            (Some(_), Some(key)) if !clear => EntryForm::Encrypted(key),
            _ => EntryForm::Clear,
        };
        self.log.push((form, decode_command(encode_command(&command)).unwrap()));
        let index = LogIndex::new(self.log.len() as u64);
        let answer = decided(state, EntryHeader { index, form }, command).answer;
        self.catch_up();
        (index, answer)
    }

    fn catch_up(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| !node.down && !node.stuck) {
            for (position, (form, command)) in self.log.iter().enumerate().skip(node.applied.get() as usize) {
                let index = LogIndex::new(position as u64 + 1);
                let decision = decided(&node.state, EntryHeader { index, form: *form }, command.clone());
                decision.actions.iter().for_each(|action| node.state.perform(action, &mut BTreeSet::new()));
                node.applied = index;
            }
            if node.unwraps {
                let control = node.state.control.as_deref().unwrap();
                node.open.extend(control.keys.unretired().map(|(key, _)| key));
            }
        }
    }

    fn cluster_view(&self, me: usize) -> Result<ClusterView, ProposeError> {
        let SimNode { state, applied, down, .. } = &self.nodes[me];
        if self.leader != me || *down {
            return Err(GroupError::NotLeader { leader: Some(node_id(self.leader)) }.into());
        }
        let members: BTreeMap<_, _> = (0..self.nodes.len()).map(|at| (node_id(at), member(at))).collect();
        Ok(ClusterView {
            me: node_id(me),
            cluster: cluster_id(),
            control: state.control.clone().unwrap(),
            applied: *applied,
            admitted: members.keys().copied().collect(),
            membership: Membership { voters: vec![(0..3).map(node_id).collect()], members },
            membership_id: state.membership,
            changing: false,
            raft: state.raft.clone(),
            catalog: state.catalog.clone(),
        })
    }

    fn propose(&mut self, me: usize, command: Command) -> Result<ProposalAnswer, ProposeError> {
        self.cluster_view(me)?;
        let fault = self.faults.remove(&self.proposals);
        self.proposals += 1;
        let (index, result) = match fault {
            None => self.append(command),
            Some(Fault::WrongForm) => {
                (LogIndex::new(0), CommandAnswer::WrongForm(WrongEntryForm::EncryptedBeforeCutover))
            }
            Some(Fault::AnswerLost | Fault::Discarded) => {
                if fault == Some(Fault::AnswerLost) {
                    self.append(command);
                }
                self.leader = (me + 1) % 3;
                return Err(ProposeError::OutcomeUnknown);
            }
        };
        Ok(ProposalAnswer { id: LogId::new(Term::new(1), index), result })
    }
}

impl EncryptionMetrics for Sim {
    fn gate_refused(&self, check: GateCheck) {
        self.refused.lock().push(check);
    }

    fn kek_called(&self, _: crate::KekCall) {}
}

/// Connects the operations of one node to the simulated cluster.
#[derive(Debug)]
struct NodeHandle {
    sim: Sim,
    me: usize,
}

impl ClusterGroups for NodeHandle {
    fn cluster_view(&self) -> BoxFuture<'_, Result<ClusterView, ProposeError>> {
        Box::pin(ready(self.sim.inner.lock().cluster_view(self.me)))
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ProposalAnswer, ProposeError>> {
        Box::pin(async move {
            // A proposal takes some time, so that concurrent requests can overlap.
            tokio::time::sleep(Duration::from_millis(1)).await;
            self.sim.inner.lock().markers += usize::from(matches!(command, Command::Group(_)));
            self.sim.inner.lock().propose(self.me, command)
        })
    }
}

impl ClusterMembers for NodeHandle {
    fn ask<'a>(
        &'a self,
        member: &'a Member,
        request: &'a CapabilityRequest,
    ) -> BoxFuture<'a, Result<MemberCapabilities, NoAnswer>> {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(2)).await;
            let position = (0..).find(|position| node_id(*position) == member.id()).unwrap();
            self.sim.inner.lock().nodes[position].requests += 1;
            let keks = self.sim.inner.lock().nodes[position].keks.clone();
            let probe = probe(keks.as_ref(), request).await;
            let node = &self.sim.inner.lock().nodes[position];
            match node.down {
                true => Err(NoAnswer("connection refused".into())),
                false => Ok(capabilities(node, probe, self.sim.clock.unix_ms())),
            }
        })
    }
}

async fn probe(keks: Option<&Keks>, request: &CapabilityRequest) -> KekProbeResult {
    let Some(probe) = &request.probe else { return KekProbeResult::NotAsked };
    let Some(keks) = keks else { return KekProbeResult::NoKek };
    let context = WrapContext { cluster: cluster_id(), key: probe.key, purpose: probe.purpose };
    match keks.unwrap(context, &probe.wrapped.key, probe.commitment, KEK_TIMEOUT).await {
        Ok((_, UsedKek::Current)) => KekProbeResult::Unwrapped,
        Ok((_, UsedKek::Previous)) => KekProbeResult::UnwrappedByPrevious,
        Err(error) if error.is_transient() => KekProbeResult::Unavailable(error.to_string()),
        Err(_) => KekProbeResult::Mismatch,
    }
}

fn capabilities(node: &SimNode, probe: KekProbeResult, now_ms: u64) -> MemberCapabilities {
    let control = node.state.control.as_deref().unwrap();
    let keys = control.keys.unretired().map(|(key, row)| MemberKey {
        key,
        purpose: row.purpose,
        unwrapped: node.open.contains(&key),
        epoch: if row.state == KeyState::Active { node.epoch } else { LocalEpoch::ZERO },
        encryptions: if row.state == KeyState::Active { node.encryptions } else { 0 },
        encrypting_key: row.state == KeyState::Active,
    });
    let current = control.keys.active(Purpose::Storage).filter(|_| control.encrypts_files());
    let files = current.map(|current| elastickv_consensus::FileCounts {
        current,
        plaintext: 0,
        keys: BTreeMap::new(),
    });
    MemberCapabilities {
        name: node.member.name.clone(),
        store: node.member.store_id,
        cluster: Some(cluster_id()),
        build: format!("build-{}", node.versions.newest),
        versions: node.versions,
        encryption: node.keks.is_some(),
        kek: node.keks.as_ref().map(|keks| keks.current.label()),
        probe,
        control_index: control.control_index,
        key_version: node.key_version.or(control.control_index).unwrap_or_default(),
        fingerprint: control.fingerprint(),
        load: node.keks.is_some().then_some(node.token),
        keys: keys.collect(),
        unix_ms: now_ms.saturating_add_signed(node.skew_ms),
        sidecar: control.control_index.is_some(),
        control: ReplicaReport {
            applied: node.applied,
            first_log: node.first_log,
            snapshot: node.snapshot,
            counted: node.counted.clone(),
            last_encrypted: node.state.raft.last_encrypted.clone(),
            files: files.clone(),
            ..facts::replica(1)
        },
        data: node
            .data
            .iter()
            .map(|replica| ReplicaReport { files: files.clone(), ..replica.clone() })
            .collect(),
        ..facts::sample()
    }
}

fn decided(state: &GroupState, header: EntryHeader, command: Command) -> Decision {
    plan(state, &NoCommittedData, PlanningRules::default(), header, command).unwrap()
}
