//! The handle to a running group: its state and reads.

mod commits;
mod comparison;
mod copy;
mod erase;
mod file_counts;
mod force;
mod inbound;
mod lag;
mod lost_records;
mod lost_store;
mod membership;
mod new_member;
mod old_log;
mod open;
mod propose;
mod rebuild;
mod repair;
mod scrub;
mod snapshot;
mod status;
mod step_down;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use elastickv_engine::EngineError;
use elastickv_fsm::{
    AppliedState, CommitPosition, GroupState, LockStatistics, PerformError, StoredRequests,
    StoredTransactions, TransactionOutcome,
};
use elastickv_log::{Log, LostRecords, Vote};
use elastickv_mvcc::RecentChanges;
use elastickv_sys::files::SharedFiles;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::supervisor::Supervisor;
use elastickv_sys::worker::{Worker, WorkerError};
use elastickv_types::{FullNodeId, GroupId, LogId, LogIndex, RequestId, Term, Timestamp};
use futures_util::FutureExt;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ForwardReason, ForwardToLeader, InitializeError, LinearizableReadError, RaftError};
use openraft::{LinearizerOption, RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::config::GroupConfig;
use crate::convert::{self, TypeConfig};
use crate::log_repair::DamagedEntries;
use crate::log_store::SyncDelay;
use crate::member::Member;
use crate::peer_transport::SharedTransport;
use crate::quorum::Quorum;
use crate::read_lease::ReadLease;
use crate::replica::{ReadView, Replica};
use crate::snapshots::Snapshots;
use crate::state_machine::StateMachine;

pub use commits::{CommitState, CommitStatus};
pub use comparison::{ComparisonFindings, ComparisonSchedule};
pub use copy::{CopyRequest, CopyResponse, SnapshotCopy};
pub use erase::EraseError;
pub use file_counts::FileCounts;
pub use inbound::{InboundError, SnapshotOfferAnswer};
pub use lag::Lag;
pub use lost_records::claimed_last;
pub use membership::{LeaderTransferError, MemberAdmission, MembershipChange, MembershipChangeError};

pub use open::{GroupParts, OpenGroupError, PreparedGroup, StartProgress, open_log};
pub use propose::{ProposalAnswer, ProposalCallback, ProposeError};
pub use snapshot::{SnapshotTaken, TakeSnapshotError};

/// How often a waiting read checks whether the apply loop is blocked.
const WAITING_CHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) type RaftHandle = openraft::Raft<TypeConfig, StateMachine>;

/// Why this node cannot serve a request to the group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum GroupError {
    #[error("this node is not the leader of the group")]
    NotLeader { leader: Option<FullNodeId> },
    #[error("no majority of the group's voters answers")]
    NoQuorum,
    #[error("the group has stopped: {0}")]
    Stopped(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupTimestamps {
    pub last_commit_ts: Timestamp,
    pub ceiling: Timestamp,
    pub oldest: Timestamp,
}

impl GroupTimestamps {
    /// The highest timestamp that earlier leaders may have assigned or returned to clients.
    pub fn promised(self) -> Timestamp {
        self.ceiling.max(self.last_commit_ts).max(self.oldest)
    }
}

#[derive(Clone, derive_more::Debug)]
#[debug("GroupHandle({})", inner.group)]
pub struct GroupHandle {
    inner: Arc<GroupInner>,
}

struct GroupInner {
    group: GroupId,
    me: FullNodeId,

    raft: RaftHandle,
    transport: SharedTransport,
    files: SharedFiles,
    log: Log,
    log_dir: PathBuf,
    damaged_entries: Arc<DamagedEntries>,
    /// Also held while its file is written.
    lost_records: Mutex<Option<LostRecords>>,
    /// Held while the lost vote is replaced.
    lost_records_lock: tokio::sync::Mutex<()>,
    /// Whether the log that was set aside has given all its records.
    has_used_old_log: AtomicBool,
    read_lease: ReadLease,
    file_counts: Mutex<Option<FileCounts>>,
    scrub_stage: Mutex<scrub::ScrubStage>,
    comparison: Mutex<comparison::ComparisonState>,
    /// Whether the leader lets this replica refuse entries, so that it is [rebuilt](rebuild).
    is_spared: AtomicBool,
    /// On a leader: the last member that got this permission, and when.
    spared_member: Mutex<Option<(FullNodeId, tokio::time::Instant)>>,
    replica: Arc<Replica>,
    snapshots: Arc<Snapshots>,
    /// Held while a snapshot is built and handed to the Raft library.
    snapshot_lock: tokio::sync::Mutex<()>,
    /// Held while a received snapshot is completed and installed.
    install_lock: tokio::sync::Mutex<()>,
    /// The index of the last snapshot whose rows have not arrived, and the reason.
    copy_failure: Mutex<Option<(LogIndex, String)>>,
    commits: Mutex<lag::CommitHistory>,
    commit_record: Arc<Mutex<commits::CommitRecord>>,
    sync_delay: Arc<Mutex<SyncDelay>>,
    purged_end: watch::Receiver<LogIndex>,
    /// Notified when the log has accepted entries. They are not durable yet.
    appended: Arc<Notify>,
    /// Held during a membership change.
    membership_lock: tokio::sync::Mutex<()>,
    /// Held while a node joins, and while the keys or the encryption stage change. So the keys and the stage cannot
    /// change after a new node was checked and before it has joined.
    admission_lock: Arc<tokio::sync::Mutex<()>>,
    /// Held while an entry is encoded and handed to the Raft library. A cutover entry (the entry that turns encryption
    /// on) takes the write lock. All other entries take the read lock.
    encoding_lock: tokio::sync::RwLock<()>,
    /// The number of proposed cutover entries whose outcome is not known yet.
    pending_cutovers: Arc<AtomicUsize>,
    config: GroupConfig,
    is_electable: AtomicBool,
    /// If this node is a new member, the minimum index of its first snapshot. 0 means that there is no minimum.
    required_snapshot: AtomicU64,
    quorum: Arc<Quorum>,
    supervisor: Supervisor,
    /// The last node that refused a leadership transfer or was unreachable during a transfer.
    declined_successor: watch::Sender<Option<FullNodeId>>,
    /// Notified when a member needs a snapshot, but the store is too damaged to provide a snapshot.
    snapshot_failed: Arc<Notify>,
    /// See [`GroupHandle::wait_for_lost_entries`].
    lost_entries: Notify,
}

pub(crate) fn not_leader(forward: &ForwardToLeader<TypeConfig>) -> GroupError {
    match forward.reason {
        ForwardReason::LeaseExpired => GroupError::NoQuorum,
        _ => GroupError::NotLeader { leader: forward.leader_id.and_then(FullNodeId::from_u64) },
    }
}

impl GroupHandle {
    pub fn id(&self) -> GroupId {
        self.inner.group
    }

    pub fn me(&self) -> FullNodeId {
        self.inner.me
    }

    pub fn replica(&self) -> &Arc<Replica> {
        &self.inner.replica
    }

    pub(crate) fn current_vote(&self) -> Vote {
        convert::vote(&self.metrics().vote)
    }

    fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.inner.raft.metrics().borrow_watched().clone()
    }

    /// Creates the group with these members as its voters. Only one member needs to call this function.
    pub async fn initialize(&self, members: Vec<Member>) -> Result<(), String> {
        let members: BTreeMap<_, _> = members.into_iter().map(|member| (member.id().get(), member)).collect();
        match self.inner.raft.initialize(members).await {
            // `NotAllowed` means that the group already exists. An earlier run or another member has created it.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Whether the group already has a membership.
    pub async fn is_initialized(&self) -> bool {
        self.inner.raft.is_initialized().await.unwrap_or(false)
    }

    /// Returns the term in which this node is the leader. A new leader first waits until it has applied all entries of
    /// earlier leaders. The call fails if no majority answers.
    pub async fn wait_until_ready_to_lead(&self) -> Result<Term, GroupError> {
        let mut metrics = self.inner.raft.metrics();
        let mut applied_end = self.inner.replica.applied_end();
        let deadline = tokio::time::sleep(self.inner.config.longest_election_timeout());
        tokio::pin!(deadline);
        loop {
            let applied_term = self.inner.replica.applied().last.map(|id| id.term.get());
            let ready = self.ready_term(&metrics.borrow_watched(), applied_term);
            if let Some(ready) = ready {
                return ready;
            }
            tokio::select! {
                _ = metrics.changed() => {}
                _ = applied_end.changed() => {}
                () = &mut deadline => return Err(GroupError::NoQuorum),
            }
        }
    }

    /// Returns `None` while this node is the leader but has not yet applied an entry of its own term.
    fn ready_term(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        applied_term: Option<u64>,
    ) -> Option<Result<Term, GroupError>> {
        if let Err(fatal) = &metrics.running_state {
            return Some(Err(GroupError::Stopped(fatal.to_string())));
        }
        if metrics.state != ServerState::Leader {
            let leader = metrics.current_leader.and_then(FullNodeId::from_u64);
            return Some(Err(GroupError::NotLeader { leader }));
        }
        let ready = applied_term == Some(metrics.current_term) || SafetyRule::LeaderReadiness.is_disabled();
        match (self.inner.quorum.is_reachable(metrics), ready) {
            (_, true) => Some(Ok(Term::new(metrics.current_term))),
            (true, false) => None,
            (false, false) => Some(Err(GroupError::NoQuorum)),
        }
    }

    pub fn applied(&self) -> AppliedState {
        self.inner.replica.applied()
    }

    /// All nodes that have ever been members, according to the applied entries.
    pub fn admitted(&self) -> BTreeSet<FullNodeId> {
        self.inner.replica.membership().admitted
    }

    /// The current term, if this node believes that it is the leader.
    pub fn leading_term(&self) -> Option<Term> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader).then(|| Term::new(metrics.current_term))
    }

    pub fn timestamps(&self) -> GroupTimestamps {
        self.with_state(|&GroupState { last_commit_ts, ceiling, oldest, .. }| GroupTimestamps {
            last_commit_ts,
            ceiling,
            oldest,
        })
    }

    /// Reads the applied state without copying it. `read` must be quick, because it holds a lock.
    pub fn with_state<T>(&self, read: impl FnOnce(&GroupState) -> T) -> T {
        self.inner.replica.with_state(read)
    }

    /// Waits until the applied state meets a condition. The condition is checked after each batch of entries.
    pub async fn wait_for_state(
        &self,
        mut condition: impl FnMut(&GroupState) -> bool,
    ) -> Result<(), GroupError> {
        loop {
            let next = self.applied_end();
            if self.with_state(&mut condition) {
                return Ok(());
            }
            self.wait_applied(next).await?;
        }
    }

    /// The locks of locking transactions in the applied state.
    pub fn locked(&self) -> LockStatistics {
        self.inner.replica.locked()
    }

    pub fn recent_changes(&self) -> &RecentChanges {
        &self.inner.replica.recent_changes
    }

    /// Waits until this node has applied all writes that were acknowledged before this call. A majority confirms that
    /// this node is the leader. Returns the term of that confirmation.
    pub async fn wait_for_acknowledged_writes(&self) -> Result<Term, GroupError> {
        let confirmed = self.read_index(self.inner.read_lease.length()).await?;
        tokio::select! {
            biased;
            applied = self.wait_applied(confirmed.index) => applied?,
            () = self.wait_until_blocked_but_readable() => {}
        }
        Ok(confirmed.term)
    }

    /// Asks a majority to confirm that this node is still the leader. Earlier confirmations are not reused. Returns the
    /// leader's term and a log index. All previously acknowledged writes are at or below that index.
    pub async fn confirm_leadership(&self) -> Result<LogId, GroupError> {
        self.read_index(Duration::ZERO).await
    }

    /// The read index of the Raft paper: a read is linearizable once this entry is applied. The leader asks a majority,
    /// unless a majority has answered within `lease` (ADR 40). Concurrent calls share their messages.
    async fn read_index(&self, lease: Duration) -> Result<LogId, GroupError> {
        let timeout = self.inner.config.longest_election_timeout();
        let option = LinearizerOption::new(Some(lease), true).with_wait_timeout(timeout);
        // The box keeps the futures of all reads small.
        let request =
            tokio::time::timeout(timeout, self.inner.raft.get_local_read_linearizer(option).boxed());
        let linearizer = request.await.map_err(|_| GroupError::NoQuorum)?.map_err(|error| match error {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => not_leader(&forward),
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => GroupError::NoQuorum,
            RaftError::Fatal(fatal) => GroupError::Stopped(fatal.to_string()),
        })?;
        Ok(convert::log_id(linearizer.read_log_id().log_id()))
    }

    /// Returns when the apply loop is waiting for disk space, for a key or for other members.
    pub async fn wait_until_apply_blocks(&self) {
        while self.inner.replica.waiting().is_none() {
            tokio::time::sleep(WAITING_CHECK_INTERVAL).await;
        }
    }

    /// Returns when the apply loop is blocked and all acknowledged writes are applied. Reads are then safe.
    ///
    /// It is enough to check that the leader has applied the first entry of its term. Writes that earlier leaders
    /// acknowledged come before that entry. The current leader acknowledges a write only after applying it.
    async fn wait_until_blocked_but_readable(&self) {
        loop {
            tokio::time::sleep(WAITING_CHECK_INTERVAL).await;
            let metrics = self.metrics();
            let applied_term = self.inner.replica.applied().last.map(|id| id.term.get());
            let applied_own_term =
                metrics.state == ServerState::Leader && applied_term == Some(metrics.current_term);
            if applied_own_term && self.inner.replica.waiting().is_some() {
                return;
            }
        }
    }

    /// A view of the locally applied state.
    pub fn stale_view(&self) -> Result<ReadView, GroupError> {
        elastickv_sys::task::in_place(|| self.view())
    }

    /// Like [`Self::stale_view`], but may block the calling thread while the store writes a batch.
    pub fn view(&self) -> Result<ReadView, GroupError> {
        if self.replica().needs_copy() {
            return Err(GroupError::NotLeader { leader: self.leader() });
        }
        self.inner.replica.read_view().map_err(|error| GroupError::Stopped(error.to_string()))
    }

    /// The index of the next entry that this node will apply.
    pub fn applied_end(&self) -> LogIndex {
        *self.inner.replica.applied_end().borrow()
    }

    /// Waits until the entry at `index` is applied on this node.
    pub async fn wait_applied(&self, index: LogIndex) -> Result<(), GroupError> {
        let mut applied_end = self.inner.replica.applied_end();
        tokio::select! {
            biased;
            Ok(_) = applied_end.wait_for(|end| *end > index) => Ok(()),
            fault = self.supervisor().wait_for_fault() => Err(GroupError::Stopped(fault)),
        }
    }

    pub fn earlier_result(
        &self,
        read: &ReadView,
        request: &RequestId,
    ) -> Result<Option<CommitPosition>, PerformError> {
        let (keyspaces, generation) = (&self.inner.replica.keyspaces, read.applied.generation);
        StoredRequests { keyspaces, generation }.get(&*read.view, request)
    }

    /// How a locking transaction has ended, if that is still stored.
    pub fn transaction_outcome(
        &self,
        read: &ReadView,
        start_ts: Timestamp,
    ) -> Result<Option<TransactionOutcome>, PerformError> {
        let (keyspaces, generation) = (&self.inner.replica.keyspaces, read.applied.generation);
        StoredTransactions { keyspaces, generation }.get(&*read.view, start_ts)
    }

    /// Its tasks end when the group stops. Its fault is the fault of the group.
    pub fn supervisor(&self) -> &Supervisor {
        &self.inner.supervisor
    }

    /// Starts `work` each time this node becomes the leader, and cancels it when the term ends.
    pub fn while_leading<F>(&self, name: &'static str, work: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send,
    {
        let mut metrics = self.inner.raft.server_metrics();
        self.supervisor().start(name, async move {
            while let Ok(elected) = metrics.wait_until(|now| now.state == ServerState::Leader).await {
                let mut ended =
                    pin!(metrics.wait_until(|now| now.state != elected.state || now.vote != elected.vote));
                tokio::select! {
                    () = work() => drop(ended.await),
                    _ = &mut ended => {}
                }
            }
        });
    }

    /// Like [`Supervisor::repeat`], but only while this node is the leader.
    pub fn repeat_while_leading<C, F>(
        &self,
        name: &'static str,
        interval: Duration,
        context: C,
        round: fn(C) -> F,
    ) where
        C: Clone + Send + 'static,
        F: Future<Output = Result<(), WorkerError>> + Send + 'static,
    {
        let supervisor = self.supervisor().clone();
        self.while_leading(name, move || supervisor.worker(name).repeat(interval, context.clone(), round));
    }

    /// Creates a worker of this group, for a task that chooses its own pauses.
    pub fn worker(&self, name: &'static str) -> Worker {
        self.supervisor().worker(name)
    }

    pub fn is_leader(&self) -> bool {
        self.inner.raft.is_leader()
    }

    /// On a leader: the round trip of the network to a majority, if it is so long that commits should overlap (ADR 117).
    pub fn long_round_trip(&self) -> Option<Duration> {
        self.inner.quorum.long_round_trip()
    }

    /// Whether this node believes that it is part of a quorum.
    pub fn has_quorum(&self) -> bool {
        self.inner.quorum.is_reachable(&self.inner.raft.metrics().borrow_watched())
    }

    /// Returns at once if `leader` is not the known leader. Otherwise, waits until its term has ended.
    pub async fn wait_for_leader_change(&self, leader: FullNodeId) {
        let term = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.current_leader != Some(leader.get()) {
                return;
            }
            metrics.current_term
        };
        // The metrics change with every append, so waiting for their changes would be expensive.
        let mut votes = self.inner.raft.watch_vote_progress();
        let _ = votes.wait_until(|vote| vote.is_some_and(|vote| vote.leader_id.term > term)).await;
    }

    pub fn leader(&self) -> Option<FullNodeId> {
        self.inner.raft.metrics().borrow_watched().current_leader.and_then(FullNodeId::from_u64)
    }

    /// Looks up a member in the current membership, which may not be committed yet.
    pub fn member(&self, id: FullNodeId) -> Option<Member> {
        self.inner.raft.metrics().borrow_watched().membership_config.get_node(&id.get()).cloned()
    }

    /// Whether the node is in the current or in the applied membership. These differ during a change.
    pub fn is_member(&self, id: FullNodeId) -> bool {
        self.inner.replica.is_member(id) || self.member(id).is_some()
    }

    /// Whether the node is a former member, according to the applied membership.
    pub fn was_removed(&self, id: FullNodeId) -> bool {
        self.inner.replica.was_removed(id)
    }

    /// A node that is not electable starts no elections, and declines transfers of the leadership.
    pub fn set_electable(&self, is_electable: bool) {
        self.inner.is_electable.store(is_electable, Ordering::SeqCst);
        self.inner.raft.runtime_config().elect(self.is_electable());
    }

    pub fn is_electable(&self) -> bool {
        self.inner.is_electable.load(Ordering::SeqCst)
            && !self.replica().needs_copy()
            && self.lost_records().is_none()
    }

    fn avoid_elections_without_rows(&self) {
        let group = self.clone();
        let mut lacks_rows = self.replica().lacks_rows.subscribe();
        lacks_rows.mark_changed();
        self.supervisor().start("dropped rows", async move {
            while lacks_rows.changed().await.is_ok() {
                group.inner.raft.runtime_config().elect(group.is_electable());
            }
        });
    }

    pub fn config(&self) -> &GroupConfig {
        &self.inner.config
    }

    /// Makes the applied state durable.
    pub async fn persist(&self) -> Result<(), String> {
        let engine = self.inner.replica.engine.clone();
        let persisted = elastickv_sys::task::blocking(move || engine.persist()).await;
        persisted.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Like [`Self::shutdown`], for a process that keeps running. Also ends all waits for the group. They
    /// see the fault "its replica was removed from this node".
    pub async fn close(&self) -> Result<(), String> {
        self.supervisor().fail("its replica was removed from this node".to_owned());
        self.inner.replica.is_closed.store(true, Ordering::Relaxed);
        self.shutdown().await
    }

    /// Stops the group. Persists the store first, so that few entries must be replayed after a restart.
    pub async fn shutdown(&self) -> Result<(), String> {
        self.supervisor().stop().await;
        self.inner.raft.shutdown().await.map_err(|error| error.to_string())?;
        let engine = self.inner.replica.engine.clone();
        let persisted = elastickv_sys::task::blocking(move || engine.persist()).await;
        match persisted.map_err(|error| error.to_string())? {
            Ok(()) => {}
            Err(error @ (EngineError::Full { .. } | EngineError::Unreadable { .. })) => {
                tracing::warn!(
                    group = self.inner.group.get(), %error,
                    "the store was not persisted; the log contains all changes"
                );
            }
            Err(error) => return Err(error.to_string()),
        }
        self.inner.log.clone().close().map_err(|error| error.to_string())
    }
}
