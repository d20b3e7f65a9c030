//! A running replica, and the services that all replicas of a node share.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::GroupHandle;
use elastickv_lifecycle::{LocalRewriter, NodeRewrite, RowCounter};
use elastickv_store::{Group, Store};
use elastickv_sys::clock::SharedClock;
use elastickv_txn::{
    AdmissionCheck, Coordinator, CoordinatorParts, HybridClock, Limits, LockWaits, MemoryBudget, ReadPool,
};
use elastickv_types::ReplicaId;

use super::small_files::SmallFiles;

#[derive(Debug)]
pub struct HostedReplica {
    /// `None` for the control group.
    pub id: Option<ReplicaId>,
    pub group: Arc<Group>,
    /// Re-encrypts the rows of this replica during a rewrite job.
    pub rewriter: Arc<LocalRewriter>,
    pub row_counter: Arc<RowCounter>,
    pub small_files: SmallFiles,
}

impl HostedReplica {
    pub fn handle(&self) -> &GroupHandle {
        self.group.handle()
    }
}

#[derive(derive_more::Debug)]
#[debug("ReplicaServices")]
pub struct ReplicaServices {
    pub clock: SharedClock,
    pub hybrid_clock: HybridClock,
    pub admission: AdmissionCheck,
    pub read_pool: ReadPool,
    pub memory: MemoryBudget,
    pub lock_waits: LockWaits,
    pub rewrite: Arc<NodeRewrite>,
    pub retention: Duration,
    pub gc_rate: Option<NonZeroU32>,
}

impl ReplicaServices {
    pub fn coordinator(&self, group: GroupHandle) -> Coordinator {
        Coordinator::start(CoordinatorParts {
            group,
            clock: self.hybrid_clock.clone(),
            limits: Limits::default(),
            admission: self.admission.clone(),
            retention: self.retention,
            gc_rate: self.gc_rate,
            read_pool: self.read_pool.clone(),
            memory: self.memory.clone(),
            lock_waits: self.lock_waits.clone(),
        })
    }

    /// Starts the background work of a replica.
    pub(super) fn replica(
        &self,
        store: &Store,
        id: Option<ReplicaId>,
        group: Arc<Group>,
        small_files: SmallFiles,
    ) -> Arc<HostedReplica> {
        let handle = group.handle();
        let rewriter = Arc::new(LocalRewriter::new(handle.clone(), self.rewrite.clone()));
        handle.supervisor().start("rewrite", rewriter.clone().run());
        store.start_tasks(&group);
        let row_counter = RowCounter::new(handle.clone(), self.clock.clone());
        Arc::new(HostedReplica { id, group, rewriter, row_counter, small_files })
    }
}
