//! The interface between client protocols and the replicated data (ADR 42).
//!
//! A [`Store`] finds the group of a request, forwards the request to the leader of that group, and retries if that is
//! safe. It also checks the roles of callers. This crate knows no client protocol and no RPC message.

mod access;
mod across_groups;
mod cluster_clock;
mod error;
mod groups;
mod leaders;
mod locking;
mod new_group_encryption;
mod procedure;
mod read_limits;
mod reads;
mod reserved_keys;
mod responses;
mod routing;
mod scans;
mod snapshot;
mod transaction;
mod watch;
mod writers;
mod writes;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::Member;
use elastickv_sys::supervisor::Supervisor;
use elastickv_types::{GroupId, NodeName, Term};

pub use elastickv_engine::Direction;
pub use elastickv_fsm::{CommittedWrite, KeySpan, Mutation, Mutations, MutationsBuilder, ReadSet};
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
pub use error::{ErrorKind, StoreError};
pub use groups::{Group, Groups, SAMPLE_EVERY, Sample, replica_store_id};
pub use locking::StepRejection;
pub use procedure::{Call, EncodedCall, Procedure, Transport, TransportError};
pub use read_limits::Meter;
pub use responses::EarlierResponse;
pub use routing::{CallKind, CallOrigin, REPEAT_WINDOW};
pub use transaction::{Freshness, PendingTransaction, Row, RowPage, Transaction, WriteSize};
pub use watch::ChangeBatch;
pub use writers::{SupervisedWriter, WriterFailure, WriterFailures, supervise};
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
    /// The time limit for a read or a write, and for the search for a leader.
    pub request_timeout: Duration,
    /// How long old versions stay readable.
    pub retention: Duration,
}

#[derive(Clone, derive_more::Debug)]
#[debug("Store({:?})", parts.groups)]
pub struct Store {
    parts: Arc<StoreParts>,
    procedures: Arc<procedure::Procedures>,
    leader_hints: Arc<leaders::LeaderHints>,
    cluster_clock: Arc<cluster_clock::ClusterClock>,
    read_changes: Arc<watch::ReadChanges>,
    read_queues: Arc<read_limits::ReadQueues>,
    outcome_batches: across_groups::OutcomeBatches,
    writer_failures: tokio::sync::watch::Sender<WriterFailures>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberInfo {
    pub name: NodeName,
    pub is_leader: bool,
    pub is_me: bool,
    pub is_voter: bool,
}

impl Store {
    pub fn new(parts: StoreParts) -> Self {
        let (procedures, leader_hints, cluster_clock, read_changes, outcome_batches) = Default::default();
        let parts = Arc::new(parts);
        let store = Self {
            parts,
            read_queues: Arc::default(),
            procedures,
            leader_hints,
            cluster_clock,
            read_changes,
            outcome_batches,
            writer_failures: Default::default(),
        };
        store.register_leader_calls();
        store.register_clock_calls();
        reads::register(&store);
        scans::register(&store);
        writes::register(&store);
        locking::register(&store);
        store.register(store.read_changes.clone());
        store.start_transactions();
        store
    }

    /// Starts the background work for a replica on this node. It ends when the replica stops.
    pub fn start_tasks(&self, group: &Arc<Group>) {
        let (store, its_group) = (self.clone(), group.clone());
        let recover = move || across_groups::recover_transactions(store.clone(), its_group.clone());
        group.group().while_leading("transaction recovery", recover);
        new_group_encryption::start(self, group);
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

    pub fn is_stopping(&self) -> bool {
        self.parts.node.is_stopping()
    }

    /// The current term, if this node believes that it is the leader of the control group.
    pub fn leading_term(&self) -> Option<Term> {
        self.groups().control().group().leading_term()
    }

    /// Waits until this node no longer leads the control group in this term.
    pub async fn leadership_ended(&self, term: Term) {
        if self.leading_term() == Some(term) {
            self.leader_replaced(GroupId::CONTROL, self.me()).await;
        }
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
        };
        status.membership.members.values().map(info).collect()
    }
}
