//! The interface between client protocols and the replicated data (ADR 42).
//!
//! A [`Store`] finds the group of a request, forwards the request to the leader of that group, and retries if that is
//! safe. It also checks the roles and grants of callers. This crate knows no client protocol and no RPC message.

mod access;
#[path = "kv/across_groups/mod.rs"]
mod across_groups;
#[path = "access/requester.rs"]
mod client_keys;
#[path = "kv/cluster_clock.rs"]
mod cluster_clock;
mod entries;
mod error;
mod executor;
#[path = "access/grants.rs"]
mod grants;
mod groups;
#[path = "calls/leaders.rs"]
mod leaders;
#[path = "kv/locking.rs"]
mod locking;
#[path = "executor/transaction/meter.rs"]
mod meter;
mod names;
#[path = "groups/log_encryption.rs"]
mod new_group_encryption;
#[path = "calls/procedure.rs"]
mod procedure;
#[path = "kv/reads.rs"]
mod reads;
#[path = "calls/route.rs"]
mod routing;
#[path = "kv/scans.rs"]
mod scans;
#[path = "executor/transaction/snapshot.rs"]
mod snapshot;
#[path = "executor/transaction/mod.rs"]
mod transaction;
mod users;
#[path = "kv/watch/mod.rs"]
mod watch;
#[path = "kv/writes.rs"]
mod writes;

use std::fmt::Debug;
use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use elastickv_consensus::Member;
use elastickv_sys::random::SharedRandom;
use elastickv_sys::supervisor::Supervisor;
use elastickv_types::{FullNodeId, NodeName, Term};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

pub use elastickv_engine::Direction;
pub use elastickv_fsm::{
    CommittedWrite, KeySpan, Mutation, Mutations, MutationsBuilder, ReadSet, record, serialized,
};
pub use elastickv_mvcc::{ChangedVersion, KeyHistory, KeyVersion, ReadValue, ScanToken, ScannedPair};
pub use elastickv_tls::PresentedCertificate;
pub use elastickv_txn::{
    Consistency, DeleteRangeResult, ExpectedKeyState, HoldId, KeyCondition, LimitError, MEMORY_UNIT_BYTES,
    MemoryAccount, MemoryBudget, MemoryCharge, MemoryExhausted, RangeScan, ReadAt, ReadOutput, ScanPage,
};

pub use access::{
    AUDIT_TARGET, AccessError, AccessKey, AuditLine, AuthenticationError, Authenticator, Credentials,
    Identity, Requester, Role, Roles,
};
pub use entries::{EntryContent, EntryError, EntryName, EntryPage, EntryQuery, ListedEntry, entry_of};
pub use error::{ErrorKind, StoreError};
pub use executor::{
    Batch, Executor, Home, Job, MAX_AWAITED_KEYS, Progress, ReadPace, RequestNumber, Wait, Work,
    WriterFailure, WriterFailures,
};
pub use grants::{Action, Grant, Permissions, Resource, ResourceKind, UNRESTRICTED};
pub use groups::{Access, Group, Groups, MAX_ACCESS_KEY_BYTES, SAMPLE_EVERY, Sample, replica_store_id};
pub use locking::StepRejection;
pub use meter::Meter;
pub use names::{NameHash, NameHasher};
pub use procedure::{Call, EncodedCall, Procedure, Transport, TransportError};
pub use routing::{CallKind, CallOrigin, REPEAT_WINDOW};
pub use transaction::{Freshness, Row, RowPage, Transaction, WriteSize};
pub use users::{
    ActiveUser, ChangedUser, ConnectionSlot, NewSecrets, Privileges, Secrets, User, UserChange, UserError,
    UserLimits, Users,
};
pub use watch::ChangeBatch;
pub use writes::{Change, Expiry, Write};

/// The state of the node that runs the store.
pub trait NodeState: Debug + Send + Sync {
    /// `None` until the node has created or joined a cluster.
    fn cluster_name(&self) -> Option<String>;
    fn is_stopping(&self) -> bool;
}

#[derive(Debug)]
pub struct StoreParts {
    pub groups: Groups,
    /// Runs the background tasks of the node.
    pub supervisor: Supervisor,
    pub node: Arc<dyn NodeState>,
    pub transport: Arc<dyn Transport>,
    pub authenticator: Arc<dyn Authenticator>,
    pub random: SharedRandom,
    /// The time limit for a read or a write, and for the search for a leader.
    pub request_timeout: Duration,
    /// How long old versions stay readable.
    pub retention: Duration,
}

#[derive(Clone, derive_more::Debug)]
#[debug("Store({:?})", _0.parts.groups)]
pub struct Store(Arc<StoreState>);

impl Deref for Store {
    type Target = StoreState;

    fn deref(&self) -> &StoreState {
        &self.0
    }
}

/// What the clones of a [`Store`] share.
#[derive(derive_more::Debug)]
#[debug("StoreState")]
pub struct StoreState {
    parts: StoreParts,
    procedures: procedure::Procedures,
    leaders: leaders::Leaders,
    cluster_clock: cluster_clock::ClusterClock,
    read_changes: Arc<watch::ReadChanges>,
    await_change: Arc<executor::AwaitChange>,
    name_secret: Arc<names::NameSecret>,
    read_queues: executor::ReadQueues,
    outcome_batches: across_groups::OutcomeBatches,
    writer_failures: tokio::sync::watch::Sender<WriterFailures>,
    leader_tasks: Mutex<LeaderTasks>,
}

type LeaderTask = Arc<dyn Fn(Arc<Group>) -> BoxFuture<'static, ()> + Send + Sync>;

/// The work that runs on the leader of each group, and the replicas that have started it.
#[derive(Default)]
struct LeaderTasks {
    tasks: Vec<(&'static str, LeaderTask)>,
    groups: Vec<Weak<Group>>,
}

fn start_while_leading(group: &Arc<Group>, (name, task): (&'static str, LeaderTask)) {
    let its_group = group.clone();
    group.group().while_leading(name, move || task(its_group.clone()));
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberInfo {
    pub id: FullNodeId,
    pub name: NodeName,
    pub is_leader: bool,
    pub is_me: bool,
    pub is_voter: bool,
}

impl Store {
    pub fn new(parts: StoreParts) -> Self {
        let (procedures, leaders, cluster_clock, read_changes, await_change, name_secret) =
            Default::default();
        let (read_queues, outcome_batches, writer_failures, leader_tasks) = Default::default();
        let store = Self(Arc::new(StoreState {
            parts,
            procedures,
            leaders,
            cluster_clock,
            read_changes,
            await_change,
            name_secret,
            read_queues,
            outcome_batches,
            writer_failures,
            leader_tasks,
        }));
        store.register_leader_calls();
        store.register_clock_calls();
        reads::register(&store);
        scans::register(&store);
        writes::register(&store);
        locking::register(&store);
        store.register(store.read_changes.clone());
        names::register(&store);
        snapshot::register(&store);
        executor::register(&store);
        users::start(&store);
        store.start_transactions();
        store
    }

    /// Starts the background work for a replica on this node. It ends when the replica stops.
    pub fn start_tasks(&self, group: &Arc<Group>) {
        let LeaderTasks { tasks, groups } = &mut *self.leader_tasks.lock();
        tasks.iter().for_each(|task| start_while_leading(group, task.clone()));
        groups.retain(|group| group.strong_count() > 0);
        groups.push(Arc::downgrade(group));
        new_group_encryption::start(self, group);
    }

    /// Starts `work` each time this node becomes the leader of any group, and cancels it when that term ends.
    pub fn while_leading<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        work: impl Fn(Arc<Group>) -> F + Send + Sync + 'static,
    ) {
        let task: LeaderTask = Arc::new(move |group| Box::pin(work(group)));
        let LeaderTasks { tasks, groups } = &mut *self.leader_tasks.lock();
        groups
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|group| start_while_leading(&group, (name, task.clone())));
        tasks.push((name, task));
    }

    pub fn supervisor(&self) -> &Supervisor {
        &self.parts.supervisor
    }

    pub fn groups(&self) -> &Groups {
        &self.parts.groups
    }

    /// The memory budget of this node.
    pub fn memory(&self) -> &MemoryBudget {
        self.groups().control().memory()
    }

    pub fn request_timeout(&self) -> Duration {
        self.parts.request_timeout
    }

    pub fn cluster_name(&self) -> Option<String> {
        self.parts.node.cluster_name()
    }

    /// Whether keys may be stored in data groups.
    pub fn is_distributed(&self) -> bool {
        self.groups().catalog().is_distributed()
    }

    /// Whether new values and new log entries are encrypted, as far as this node knows.
    pub fn encrypts_new_data(&self) -> bool {
        let control = self.groups().control().group().applied().state.control.clone();
        control.is_some_and(|control| control.stage.storage().is_some() && control.stage.raft().is_some())
    }

    pub fn is_stopping(&self) -> bool {
        self.parts.node.is_stopping()
    }

    /// The current term, if this node believes that it is the leader of the control group.
    pub fn leading_term(&self) -> Option<Term> {
        self.groups().control().group().leading_term()
    }

    /// The members of the control group.
    pub fn members(&self) -> Vec<MemberInfo> {
        let group = self.groups().control().group();
        let status = group.status();
        let info = |member: &Member| MemberInfo {
            is_leader: status.leader == Some(member.id()),
            is_me: member.id() == group.me(),
            is_voter: status.membership.is_voter(member.id()),
            name: member.name.clone(),
            id: member.id(),
        };
        status.membership.members.values().map(info).collect()
    }
}
