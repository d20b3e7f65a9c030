//! The Raft groups that this node hosts.
//!
//! Every node has a replica of the control group. Replicas of data groups come and go as the balancer moves them. This
//! module knows only local replicas, and never calls another member.

mod gate;
mod leader_tasks;
mod log_encryption;
mod replica;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{Catalog, ClusterVersion};
use elastickv_txn::Coordinator;
use elastickv_types::GroupId;
use parking_lot::{Mutex, RwLock};

use leader_tasks::LeaderTasks;

pub(crate) use gate::{TURN_TIME, TurnId};
pub(crate) use replica::is_sampled;
pub use replica::{Group, KeyAccess, MAX_ACCESS_KEY_BYTES, SAMPLE_EVERY, Sample, replica_store_id};

/// The replicas on this node, by group.
#[derive(Debug)]
pub struct Groups {
    control: Arc<Group>,
    data: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    leader_tasks: Mutex<LeaderTasks>,
}

impl Groups {
    pub fn start(control: Coordinator) -> Self {
        Self { control: Group::start(control), data: RwLock::default(), leader_tasks: Mutex::default() }
    }

    /// The group that stores the membership, the encryption state and the catalog of the cluster.
    pub fn control(&self) -> &Arc<Group> {
        &self.control
    }

    /// Whether this node may use the formats and calls of a cluster version (ADR 74).
    pub fn has_version(&self, version: ClusterVersion) -> bool {
        self.control.handle().with_state(|state| state.cluster_version()) >= version
    }

    /// False until this node has applied the first entry of its cluster, or a snapshot.
    pub fn has_cluster(&self) -> bool {
        self.control.handle().with_state(|state| state.membership.is_some())
    }

    pub fn by_id(&self, id: GroupId) -> Option<Arc<Group>> {
        if id == GroupId::CONTROL { Some(self.control.clone()) } else { self.data.read().get(&id).cloned() }
    }

    /// The control group first, then the data groups.
    pub fn all(&self) -> Vec<Arc<Group>> {
        [&self.control].into_iter().chain(self.data.read().values()).cloned().collect()
    }

    pub fn insert(&self, data_group: Coordinator) -> Arc<Group> {
        let group = Group::start(data_group);
        self.data.write().insert(group.id(), group.clone());
        group
    }

    pub fn remove(&self, id: GroupId) -> Option<Arc<Group>> {
        self.data.write().remove(&id)
    }

    /// Starts the background work for a replica. `timeout` limits each of its proposals.
    pub(crate) fn start_tasks(self: &Arc<Self>, group: &Arc<Group>, timeout: Duration) {
        self.leader_tasks.lock().add_group(group);
        log_encryption::start(self, group, timeout);
    }

    /// Starts `work` each time this node becomes the leader of any group, and cancels it when that term ends.
    pub(crate) fn while_leading<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        work: impl Fn(Arc<Group>) -> F + Send + Sync + 'static,
    ) {
        self.leader_tasks.lock().add_task(name, Arc::new(move |group| Box::pin(work(group))));
    }

    /// The catalog as far as this node has applied it. It may be outdated.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.control.handle().with_state(|state| state.catalog.clone())
    }
}
