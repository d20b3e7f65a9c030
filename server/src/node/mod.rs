//! The state that all services of a node share.

mod availability;
pub mod ranges;
mod readiness;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use elastickv_consensus::GroupHandle;
use elastickv_datadir::GROUPS_DIR;
use elastickv_fsm::{ControlState, UnixMillis};
use elastickv_health::Health;
use elastickv_lifecycle::exposure::Exposure;
use elastickv_proto::v1;
use elastickv_ranges::Balancer;
use elastickv_store::{Group, HostNode, Store, StoreError};
use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::random::SharedRandom;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerStatus;
use elastickv_txn::{AdmissionCheck, AdmissionError};
use elastickv_types::{ClusterId, FullNodeId, GroupId, Term};
use parking_lot::Mutex;
use tonic::Status;

use crate::config::Config;
use crate::environment::Environment;
use crate::error_response::ErrorResponse;
use crate::hosting::disk_space::DiskSpaceMonitor;
use crate::hosting::{HostedReplica, Hosting};
use crate::identity::LocalIdentity;
use crate::keys::KeyManager;
use crate::listener::Authorizer;
use crate::logging::LogLimit;
use crate::peers::Peers;
use crate::quotas::QuotaAccounting;
use crate::recorder::MetricsRecorder;

pub use readiness::{NotReadyKind, NotReadyReason};

/// Whether the node accepts requests. This is a separate type, because the write path needs it before `Node` exists.
#[derive(Debug, Default)]
pub struct ServingState {
    serving: AtomicBool,
    draining: AtomicBool,
    drains_replicas: AtomicBool,
    /// The node has been asked to stop, but still serves.
    leaving: AtomicBool,
    stopping: AtomicBool,
    /// When `/readyz` was last requested.
    pub last_probe: Mutex<Option<MonotonicTime>>,
    awaits_encryption: AtomicBool,
}

#[derive(Debug)]
pub struct Node {
    pub config: Config,
    pub identity: Arc<LocalIdentity>,
    pub peers: Arc<Peers>,
    /// `None` on a node without encryption.
    pub keys: Option<KeyManager>,
    pub store: Store,
    pub quotas: Arc<QuotaAccounting>,
    pub environment: Environment,
    pub hosting: Arc<Hosting>,
    pub balancer: Arc<Balancer>,
    /// The last judgement, and the term in which this node has made it as the leader of the control group.
    pub health: Mutex<Option<(Term, Arc<Health>)>>,
    /// The last judgement for a request, and when it began. Locked while the members are asked.
    pub requested_health: tokio::sync::Mutex<Option<(tokio::time::Instant, Arc<Health>)>>,
    /// Like `health`.
    pub exposure: Mutex<Option<(Term, Exposure)>>,
    pub space: Arc<DiskSpaceMonitor>,
    pub metrics: Arc<MetricsRecorder>,
    /// Limits the log lines about slow requests.
    pub slow_request_log: LogLimit,
    pub authorizer: Arc<Authorizer>,
    pub clock: SharedClock,
    pub random: SharedRandom,
    pub started: MonotonicTime,
    pub serving_state: Arc<ServingState>,
}

/// What the store needs to know about its node.
#[derive(Debug)]
pub struct StoreHost {
    pub identity: Arc<LocalIdentity>,
    pub serving_state: Arc<ServingState>,
    pub space: Arc<DiskSpaceMonitor>,
}

impl HostNode for StoreHost {
    fn disk_room(&self) -> u64 {
        self.space.room()
    }

    fn cluster_name(&self) -> Option<String> {
        self.identity.cluster().map(|cluster| cluster.name.to_string())
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.identity.cluster_id()
    }

    fn is_stopping(&self) -> bool {
        self.serving_state.is_stopping()
    }
}

impl ServingState {
    /// Returns a function that decides whether a write is accepted.
    pub fn admission(self: &Arc<Self>, space: &Arc<DiskSpaceMonitor>) -> AdmissionCheck {
        let (serving_state, space) = (self.clone(), space.clone());
        Arc::new(move |disk_use| match (serving_state.is_stopping(), space.admits(disk_use)) {
            (true, _) => Err(AdmissionError::Draining),
            (_, false) => Err(AdmissionError::StorageFull),
            _ if serving_state.awaits_encryption() => Err(AdmissionError::NotEncrypted),
            _ => Ok(()),
        })
    }

    /// While this is set, the node accepts no writes.
    pub fn set_awaits_encryption(&self, awaits: bool) {
        self.awaits_encryption
            .store(awaits && !SafetyRule::RequiredEncryption.is_disabled(), Ordering::SeqCst);
    }

    pub fn awaits_encryption(&self) -> bool {
        self.awaits_encryption.load(Ordering::SeqCst)
    }

    pub fn set_serving(&self) {
        self.serving.store(true, Ordering::SeqCst);
    }

    pub fn is_serving(&self) -> bool {
        self.serving.load(Ordering::SeqCst)
    }

    pub fn set_leaving(&self) {
        self.leaving.store(true, Ordering::SeqCst);
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst)
    }

    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::SeqCst);
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Returns the previous value.
    pub fn set_draining(&self, draining: bool) -> bool {
        self.draining.swap(draining, Ordering::SeqCst)
    }

    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Asks the balancer to move the replicas of this node away. Returns the previous value.
    pub fn set_drains_replicas(&self, drains: bool) -> bool {
        self.drains_replicas.swap(drains, Ordering::SeqCst)
    }

    pub fn drains_replicas(&self) -> bool {
        self.drains_replicas.load(Ordering::SeqCst)
    }
}

impl Node {
    /// The background workers of this node and of its replicas.
    pub fn workers(&self) -> Vec<WorkerStatus> {
        let mut workers = self.store.supervisor().workers();
        for replica in self.store.groups().all() {
            workers.extend(replica.handle().supervisor().workers());
        }
        workers
    }

    /// The last regular judgement of the cluster. Only the leader of the control group has one.
    pub fn current_health(&self) -> Option<Arc<Health>> {
        let (term, health) = self.health.lock().clone()?;
        (Some(term) == self.control_group().leading_term()).then_some(health)
    }

    pub fn me(&self) -> FullNodeId {
        self.config.node_name.full_id()
    }

    /// The group that stores the membership and the encryption state of the cluster.
    pub fn control_group(&self) -> &GroupHandle {
        self.store.groups().control().handle()
    }

    /// The encryption state, as far as this node has applied it.
    pub fn control_state(&self) -> Arc<ControlState> {
        self.control_group().with_state(|state| state.control.clone()).unwrap_or_default()
    }

    /// The time of the majority.
    pub fn wall_time(&self) -> UnixMillis {
        UnixMillis::new(self.store.groups().control().clock().wall_time().unix_ms())
    }

    pub fn refusal(&self, error: StoreError) -> Status {
        ErrorResponse::store(self.control_group(), error).into()
    }

    /// The invitation to the cluster can require that this node starts from a snapshot. If so, this function makes the
    /// group reject log entries until the snapshot has arrived.
    pub fn require_first_snapshot(&self) {
        if let Some(&min_index) = self.identity.required_snapshots().get(&GroupId::CONTROL)
            && !SafetyRule::FirstSnapshot.is_disabled()
        {
            self.control_group().require_snapshot(min_index);
        }
    }

    /// Finds a group by its id. Zero means the control group.
    pub fn group_named(&self, raw: u64) -> Option<Arc<Group>> {
        self.store.groups().by_id(GroupId::from_u64(raw).unwrap_or(GroupId::CONTROL))
    }

    /// When the node's certificate expires, or zero without TLS.
    pub fn certificate_expiry_ms(&self) -> u64 {
        self.authorizer.certificates().map_or(0, |certificates| certificates.not_after_ms())
    }

    pub fn disk(&self) -> v1::Disk {
        v1::Disk {
            free_bytes: self.space.space().free,
            total_bytes: self.space.space().total,
            reserve_bytes: self.space.reserve,
            full: self.space.is_full(),
            used_bytes: self
                .hosting
                .replicas()
                .iter()
                .filter_map(|replica| replica.handle().store_bytes())
                .sum(),
        }
    }

    /// Lists the directories that belong to none of the `running` replicas. If the listing fails, the error is the result.
    pub(crate) fn closed_replicas(&self, running: &[Arc<HostedReplica>]) -> Vec<String> {
        if !elastickv_lifecycle::has_placement(&self.store.groups().catalog()) {
            return Vec::new();
        }
        let is_running =
            |name: &String| running.iter().any(|replica| replica.handle().id().to_string() == *name);
        match self.hosting.directory_names() {
            Ok(names) => names
                .iter()
                .filter(|name| !is_running(name))
                .map(|name| format!("{GROUPS_DIR}/{name}"))
                .collect(),
            Err(error) => vec![error.to_string()],
        }
    }
}
