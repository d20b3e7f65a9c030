//! The life of one replica of a data group.
//!
//! ```text
//! opening ──▶ running ──┐
//!    │           ▼      │
//!    ├──────▶ failed ───┼── the catalog no longer lists the replica ──▶ closing ──▶ deleted
//!    └──────────────────┘
//! ```
//!
//! A replica without log entries may start only while it is joining. Any other replica may have voted and acknowledged
//! entries. If it came back empty, the group could lose committed writes. Such a replica fails instead, and the
//! balancer replaces it. The same holds for an old copy of a replica (ADR 69).

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::GroupHandle;
use elastickv_fsm::ReplicaState;
use elastickv_store::replica_store_id;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::in_place;
use elastickv_sys::worker::WorkerError;
use elastickv_types::{GroupId, LoadToken, LogIndex, ReplicaId};
use tokio::time::Instant;

use super::directory::ReplicaDirectory;
use super::founding::is_founder;
use super::small_files::SmallFiles;
use super::{HostedReplica, Hosting, ReplicaProblem, ReplicaSlot, Retries};
use crate::exit::{REJOIN, StopReason};
use crate::refusal;

/// After this time, the balancer may replace a replica whose error may still pass. That needs a majority without it.
const FAILING_TIME: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The first attempts often fail, because a request still uses the store.
const DELETE_ATTEMPTS_PER_ROUND: u64 = 200;

impl Hosting {
    pub(super) async fn host(self: Arc<Self>, group: GroupId) {
        let dir = self.directory(group);
        let id = match in_place(|| dir.read_id()) {
            Ok(id) => Some(id),
            Err(_) => self.confirmed_replica(group).await.map(|replica| replica.id),
        };
        if let Some(id) = id {
            tokio::select! {
                biased;
                () = self.wait_until_removed(group, id) => {}
                never = self.open_and_run(&dir, id) => match never {},
            }
        }
        self.close(group).await;
        // Keep a directory that has nothing to do with this cluster, such as an operator's copy.
        if id.is_some() || self.store.groups().catalog().groups.contains_key(&group) {
            self.delete(&dir).await;
        }
        self.slots.lock().remove(&group);
        self.slot_freed.notify_one();
    }

    async fn open_and_run(&self, dir: &ReplicaDirectory, id: ReplicaId) -> Infallible {
        let group = dir.group;
        let began = Instant::now();
        let mut retries = Retries::new(&self.opener.disk);
        let mut last_error = String::new();
        let (handle, small_files) = loop {
            let error = match self.open(dir, id).await {
                Ok(Some(opened)) => break opened,
                Ok(None) => continue,
                Err(error) => error,
            };
            let is_waiting = retries.may_pass(&error) && began.elapsed() < FAILING_TIME;
            if !is_waiting && error.name != refusal::DISK_FULL {
                self.set_failed(ReplicaProblem { group, replica: id, reason: error.what.clone() });
            } else if error.what != last_error {
                tracing::warn!(%group, error = error.what, "cannot open a replica yet");
            }
            retries.pause(&error).await;
            last_error = error.what;
        };
        let reason = self.run_until_lost(dir, self.publish(handle, id, small_files), id).await;
        self.set_failed(ReplicaProblem { group, replica: id, reason });
        pending().await
    }

    fn set_failed(&self, problem: ReplicaProblem) {
        let ReplicaProblem { group, reason, .. } = problem.clone();
        let before = self.slots.lock().insert(group, ReplicaSlot::Failed(problem));
        if !matches!(before, Some(ReplicaSlot::Failed(known)) if known.reason == reason) {
            tracing::error!(
                %group, reason,
                "cannot use a replica; the balancer will replace it if the group has a majority. Otherwise, put the \
                 current directory back or run `elastickv-admin cluster recover --dry-run`"
            );
        }
    }

    /// Runs a replica, and stops it for good if it has lost acknowledged entries. Returns the problem.
    async fn run_until_lost(
        &self,
        dir: &ReplicaDirectory,
        replica: Arc<HostedReplica>,
        id: ReplicaId,
    ) -> String {
        tokio::select! {
            never = self.run(&replica, id) => match never {},
            () = replica.handle().wait_for_lost_entries() => {}
        }
        replica.small_files.release();
        if let Err(error) = in_place(|| dir.remove_load_mark()) {
            tracing::warn!(group = %dir.group, %error, "cannot remove the load mark of a replica");
        }
        self.close(dir.group).await;
        format!("{} lacks log entries that this node has acknowledged", dir.path.display())
    }

    pub(super) fn directory(&self, group: GroupId) -> ReplicaDirectory {
        ReplicaDirectory::new(self.opener.environment.files.clone(), &self.opener.config.data_dir, group)
    }

    pub(super) fn renew_load_marks(&self, dir: &ReplicaDirectory) -> Result<(), StopReason> {
        let renewed = in_place(|| dir.renew_load_marks(LoadToken::new(self.opener.environment.random.u64())));
        if renewed.map_err(|error| refusal::replica_dir(&dir.path, &error))?
            || SafetyRule::DataGroupMarks.is_disabled()
        {
            return Ok(());
        }
        let what = format!("{} is an old copy: its load mark does not match", dir.path.display());
        Err(StopReason::refused("DataDirRolledBack", what, REJOIN))
    }

    /// Returns `None` if the store has been exchanged, so that the replica must be opened again.
    async fn open(
        &self,
        dir: &ReplicaDirectory,
        id: ReplicaId,
    ) -> Result<Option<(GroupHandle, SmallFiles)>, StopReason> {
        let confirmed = self.opener.environment.files.confirm_reads(&dir.path);
        let (group, unusable) = (dir.group, |error| refusal::replica_dir(&dir.path, &error));
        if !dir.exists().map_err(unusable)? {
            self.require_joining(dir, id, "is missing").await?;
            in_place(|| dir.create(id)).map_err(unusable)?;
        }
        let found = in_place(|| dir.read_id()).map_err(unusable)?;
        if found != id {
            return Err(unusable(std::io::Error::other(format!("it belongs to replica {found}, not {id}"))));
        }
        self.renew_load_marks(dir)?;
        let small_files = in_place(|| dir.small_files(id)).map_err(unusable)?;
        let store = in_place(|| self.opener.open_store(group))?;
        let (log, log_damage) = self.opener.open_log(group, &store, || {}).await?;
        let is_empty = log.last_id().is_none();
        if is_empty {
            self.require_joining(dir, id, "has no log entries").await?;
        }
        let store = in_place(|| self.opener.rebuild_if_only_copy(group, store, &log))?;
        self.opener.peers.replica_stores.lock().insert(group, replica_store_id(group, id));
        let opened = in_place(|| self.opener.prepare(group, store, log, log_damage, self.keys.clone()))?;
        drop(confirmed);
        let Some(handle) = self.opener.start(opened, |_| {}).await? else { return Ok(None) };
        let catalog = self.store.groups().catalog();
        if is_empty && !catalog.groups.get(&group).is_some_and(|listed| is_founder(listed, id)) {
            handle.require_snapshot(LogIndex::new(1));
        }
        tracing::info!(%group, replica = %id, "opened a replica");
        Ok(Some((
            handle,
            SmallFiles::new(self.opener.environment.files.clone(), dir.path.clone(), small_files),
        )))
    }

    async fn require_joining(
        &self,
        dir: &ReplicaDirectory,
        id: ReplicaId,
        lack: &str,
    ) -> Result<(), StopReason> {
        match self.confirmed_replica(dir.group).await {
            Some(own) if own.id == id && own.state == ReplicaState::Joining => Ok(()),
            _ => Err(StopReason::refused("ReplicaLost", format!("{} {lack}", dir.path.display()), REJOIN)),
        }
    }

    /// Lets peers and clients reach the replica.
    fn publish(&self, handle: GroupHandle, id: ReplicaId, small_files: SmallFiles) -> Arc<HostedReplica> {
        let obstacles = self.obstacles.0.borrow();
        handle.set_electable(super::leadership::is_electable(&obstacles));
        let group = self.store.groups().insert(self.services.coordinator(handle));
        let replica = self.services.replica(&self.store, Some(id), group, small_files);
        self.start_comparisons(replica.handle());
        self.slots.lock().insert(replica.handle().id(), ReplicaSlot::Running(replica.clone()));
        replica
    }

    /// Initializes a new group, and reports the fault of a replica.
    async fn run(&self, replica: &HostedReplica, id: ReplicaId) -> Infallible {
        let handle = replica.handle();
        let report_fault = async {
            let fault = handle.supervisor().wait_for_fault().await;
            self.store.supervisor().fail(format!("group {}: {fault}", handle.id()));
        };
        tokio::join!(report_fault, self.found_group(handle, id));
        pending().await
    }

    async fn close(&self, group: GroupId) {
        let slot = self.slots.lock().insert(group, ReplicaSlot::Closing);
        let Some(ReplicaSlot::Running(replica)) = slot else { return };
        self.store.groups().remove(group);
        replica.small_files.release();
        if let Err(error) = replica.handle().close().await {
            tracing::warn!(%group, error, "a removed replica did not stop cleanly");
        }
    }

    async fn delete(&self, dir: &ReplicaDirectory) {
        let group = dir.group;
        // After a crash, the catalog should not list the deleted replica again. A failure must not prevent the
        // deletion, because the disk may be full. `confirmed_replica` covers that case.
        if let Err(error) = self.control.handle().persist().await {
            tracing::warn!(%group, error, "cannot persist the catalog before a replica is deleted");
        }
        let worker = self.store.supervisor().worker("replica deletion");
        for attempt in 1_u64.. {
            let Err(error) = in_place(|| dir.delete()) else { break };
            if attempt % DELETE_ATTEMPTS_PER_ROUND == 0 {
                worker.record_round::<()>(Err(WorkerError::permanent(error).context(dir.path.display())));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        tracing::info!(%group, "deleted a removed replica");
    }
}
