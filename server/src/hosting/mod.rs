//! The replicas of this node: the control group, and the data groups that the catalog assigns to this node.
//!
//! Each replica of a data group has one task (`lifetime`), which opens the replica and later destroys it. The catalog
//! is the only input of these tasks. The balancer never calls a node to create or remove a replica.

pub mod ballast;
mod catalog;
mod catch_up;
mod directory;
pub mod disk_space;
mod founding;
mod held_versions;
mod leadership;
mod lifetime;
mod opener;
mod reads;
mod replica;
mod retries;
mod scrub;
mod slow_disk;
mod small_files;
mod time_sync;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{GroupError, GroupHandle, LeaderTransferError, NodeKeys};
use elastickv_store::Store;
use elastickv_types::{FullNodeId, GroupId, ReplicaId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};

use crate::peers::copies::CopyData;

use elastickv_datadir::OldCopy;
pub use leadership::LeadershipObstacle;
pub use opener::{GroupOpener, OpenedReplica};
pub use replica::{HostedReplica, ReplicaServices};
pub use retries::Retries;
use small_files::{SmallFile, SmallFiles};
use time_sync::TimeSync;

/// A replica that the catalog assigns to this node, but that is missing or cannot be opened.
#[derive(Clone, Debug)]
pub struct ReplicaProblem {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub reason: String,
}

/// The state of this node's replica of a data group.
#[derive(Debug)]
enum ReplicaSlot {
    Opening,
    Running(Arc<HostedReplica>),
    Failed(ReplicaProblem),
    /// The replica was removed from the group, and its files still exist.
    Closing,
}

#[derive(Debug)]
pub struct Hosting {
    store: Store,
    opener: GroupOpener,
    keys: NodeKeys,
    services: ReplicaServices,
    pub time: Arc<TimeSync>,
    control: Arc<HostedReplica>,
    slots: Mutex<BTreeMap<GroupId, ReplicaSlot>>,
    slot_freed: Notify,
    /// Locked before `slots`, so that a replica that starts meanwhile cannot miss a change.
    obstacles: Arc<leadership::Obstacles>,
    /// Set once this node has applied all entries that the control group had committed when the process started.
    catalog_confirmed: OnceCell<()>,
    /// The groups for which a starting node waits.
    catching_up: Mutex<BTreeSet<GroupId>>,
    comparison_pacing: Arc<tokio::sync::Mutex<()>>,
    /// The time of a sync, while the disks of other members are much faster.
    slower_than_others: Mutex<Option<Duration>>,
    old_copies: Mutex<Vec<OldCopy>>,
}

/// What [`Hosting::start`] needs from the disk.
#[derive(Debug)]
pub struct FoundFiles {
    data_groups: Vec<GroupId>,
    small_files: Vec<SmallFile>,
}

impl FoundFiles {
    pub fn read(opener: &GroupOpener, keys: &NodeKeys) -> std::io::Result<Self> {
        let files = &opener.environment.files;
        let mut small_files = vec![SmallFile::Identity(opener.peers.identity.clone())];
        if let Some(keys) = keys.store() {
            let mark = elastickv_datadir::log_load_mark_path(&opener.dir(GroupId::CONTROL));
            small_files.extend(SmallFile::load_mark(files, mark)?);
            small_files.push(SmallFile::Sidecar(keys.clone()));
            small_files.push(SmallFile::KeyHints(opener.file_keys.clone()));
        }
        Ok(Self { data_groups: directory::clean_and_list(&**files, &opener.config.data_dir)?, small_files })
    }
}

impl Hosting {
    /// Opens the existing replicas in the background, and then follows the catalog.
    pub fn start(
        store: Store,
        opener: GroupOpener,
        keys: NodeKeys,
        services: ReplicaServices,
        found: FoundFiles,
    ) -> Arc<Self> {
        store.register(Arc::new(catalog::CommittedIndex));
        store.register(Arc::new(CopyData));
        store.register(Arc::new(slow_disk::LatestSync));
        let small_files = SmallFiles::new(
            opener.environment.files.clone(),
            opener.dir(GroupId::CONTROL),
            found.small_files,
        );

        let hosting = Arc::new(Self {
            control: services.replica(&store, None, store.groups().control().clone(), small_files),
            time: TimeSync::new(store.clone(), services.clock.clone(), opener.config.dev_dir.is_some()),
            store,
            opener,
            keys,
            services,
            slots: Mutex::default(),
            catching_up: Mutex::default(),
            comparison_pacing: Arc::default(),
            slower_than_others: Mutex::default(),
            old_copies: Mutex::default(),
            slot_freed: Notify::new(),
            obstacles: Arc::default(),
            catalog_confirmed: OnceCell::new(),
        });
        found.data_groups.into_iter().for_each(|group| hosting.ensure_task(group));
        hosting.store.register(hosting.obstacles.clone());
        let supervisor = hosting.store.supervisor();
        supervisor.start("catalog", hosting.clone().follow_catalog());
        supervisor.start("writer failures", hosting.clone().follow_writer_failures());
        supervisor.start("unfit leader", hosting.clone().step_down_while_unfit());
        supervisor.start("control group", hosting.clone().report_control_fault());
        supervisor.start("scrub", hosting.clone().scrub());
        supervisor.start("disk problems", hosting.clone().follow_disk_problems());
        supervisor.start("failed reads", hosting.clone().follow_reads());
        supervisor.start("disk comparison", hosting.clone().compare_disks());
        hosting.start_comparisons(hosting.control.handle());
        hosting.time.start(&hosting);
        hosting
    }

    async fn follow_catalog(self: Arc<Self>) {
        let control = self.control.handle();
        loop {
            let catalog = self.store.groups().catalog();
            let own = catalog.groups.iter().filter(|(_, group)| group.replicas.contains_key(&control.me()));
            own.for_each(|(group, _)| self.ensure_task(*group));
            tokio::select! {
                () = self.wait_for_catalog(|newer| newer.version != catalog.version) => {}
                () = self.slot_freed.notified() => {}
            }
        }
    }

    fn ensure_task(self: &Arc<Self>, group: GroupId) {
        self.slots.lock().entry(group).or_insert_with(|| {
            self.store.supervisor().start("replica", self.clone().host(group));
            ReplicaSlot::Opening
        });
    }

    pub fn control(&self) -> &Arc<HostedReplica> {
        &self.control
    }

    /// The running replicas, with the control group first. Do not keep them: the files of a removed replica stay on the
    /// disk while the replica is in use.
    pub fn replicas(&self) -> Vec<Arc<HostedReplica>> {
        let running = self.select(|_, slot| match slot {
            ReplicaSlot::Running(replica) => Some(replica.clone()),
            _ => None,
        });
        [self.control.clone()].into_iter().chain(running).collect()
    }

    pub fn replica(&self, group: GroupId) -> Option<Arc<HostedReplica>> {
        if group == GroupId::CONTROL {
            return Some(self.control.clone());
        }
        match self.slots.lock().get(&group)? {
            ReplicaSlot::Running(replica) => Some(replica.clone()),
            _ => None,
        }
    }

    pub fn problems(&self) -> Vec<ReplicaProblem> {
        self.select(|_, slot| match slot {
            ReplicaSlot::Failed(problem) => Some(problem.clone()),
            _ => None,
        })
    }

    pub fn opening(&self) -> Vec<GroupId> {
        self.select(|group, slot| matches!(slot, ReplicaSlot::Opening).then_some(group))
    }

    /// The directories of all groups, including those that are being created or deleted.
    pub fn directory_names(&self) -> std::io::Result<Vec<String>> {
        self.opener.environment.files.list(&self.opener.config.data_dir.join(elastickv_datadir::GROUPS_DIR))
    }

    fn select<T>(&self, pick: impl Fn(GroupId, &ReplicaSlot) -> Option<T>) -> Vec<T> {
        self.slots.lock().iter().filter_map(|(group, slot)| pick(*group, slot)).collect()
    }

    /// Starts draining, and hands over the leadership of all groups in parallel. Returns the result for each group that
    /// this node led.
    pub(crate) async fn drain(&self) -> Vec<(GroupHandle, Result<FullNodeId, LeaderTransferError>)> {
        self.set_obstacle(LeadershipObstacle::Draining, true);
        let transfer = |replica: Arc<HostedReplica>| async move {
            let (group, is_control) = (replica.handle(), replica.id.is_none());
            let result = group.transfer_leadership().await;
            // The balancer may have moved the leadership meanwhile.
            let has_moved = matches!(result, Err(LeaderTransferError::Group(GroupError::NotLeader { .. })));
            (is_control || !has_moved).then(|| (group.clone(), result))
        };
        join_all(self.groups_to_hand_over().into_iter().map(transfer)).await.into_iter().flatten().collect()
    }

    /// The groups that this node leads. A data group with a single voter is omitted, because only the balancer can give
    /// it a successor.
    pub(crate) fn groups_to_hand_over(&self) -> Vec<Arc<HostedReplica>> {
        let must_hand_over = |replica: &Arc<HostedReplica>| {
            let is_alone = replica.handle().status().membership.voters.iter().all(|voters| voters.len() == 1);
            replica.handle().is_leader() && (replica.id.is_none() || !is_alone)
        };
        self.replicas().into_iter().filter(must_hand_over).collect()
    }

    /// Stops all running groups and persists their stores.
    pub(crate) async fn shut_down(&self) -> Result<(), String> {
        let replicas = self.replicas();
        let results = join_all(replicas.iter().map(|replica| replica.handle().shutdown())).await;
        for (replica, result) in replicas.iter().zip(&results) {
            replica.small_files.release();
            if result.is_ok()
                && let Err(error) = replica.handle().record_log_end()
            {
                tracing::warn!(group = %replica.handle().id(), %error, "cannot record the end of a log");
            }
        }
        // A copy that was taken while this process ran must not match the marks.
        for group in
            replicas.iter().filter(|replica| replica.id.is_some()).map(|replica| replica.handle().id())
        {
            if let Err(error) = self.renew_load_marks(&self.directory(group)) {
                tracing::warn!(%group, error = error.what, "cannot renew the load marks of a replica");
            }
        }
        results.into_iter().collect()
    }

    async fn report_control_fault(self: Arc<Self>) {
        self.store.supervisor().fail(self.control.handle().supervisor().wait_for_fault().await);
    }
}
