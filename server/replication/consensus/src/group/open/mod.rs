//! Opens a group. Checks that its log, store and snapshots are consistent before it contacts other members.

use std::iter::successors;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, mpsc};

use elastickv_datadir::log_dir;
use elastickv_engine::{DamageSummary, SharedEngine};
use elastickv_fsm::PerformError;
use elastickv_log::{Log, LogError, LostRecords, Vote};
use elastickv_sys::clock::SharedClock;
use elastickv_sys::files::SharedFiles;
use elastickv_sys::random::SharedRandom;
use elastickv_sys::supervisor::Supervisor;
use elastickv_sys::{periodic, task};
use elastickv_types::{FullNodeId, GroupId, LogId, LogIndex};
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::lost_store::LostStore;
use super::{GroupHandle, GroupInner, claimed_last};
use crate::config::GroupConfig;
use crate::log_repair::DamagedEntries;
use crate::log_store::LogStore;
use crate::node_keys::{NodeKeys, NodeKeysError};
use crate::peer_clients::PeerClients;
use crate::peer_transport::SharedTransport;
use crate::quorum::Quorum;
use crate::read_lease::ReadLease;
use crate::replica::{GroupWaitReason, Replica, ReplicaError};
use crate::snapshots::{self, SnapshotContent, SnapshotError, SnapshotFile, Snapshots};
use crate::state_machine::StateMachine;
use crate::watchdog;

#[derive(Debug)]
pub struct GroupParts {
    pub group: GroupId,
    pub me: FullNodeId,
    /// The directory that contains the log and `snapshots/`.
    pub dir: PathBuf,
    pub engine: SharedEngine,
    /// The result of [`open_log`].
    pub log: Log,
    pub keys: NodeKeys,
    pub files: SharedFiles,
    pub clock: SharedClock,
    pub random: SharedRandom,
    pub transport: SharedTransport,
    pub config: GroupConfig,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenGroupError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Store(#[from] PerformError),
    #[error("the keys of this node do not match its store: {0}")]
    Keys(NodeKeysError),
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    #[error("invalid configuration of the group: {0}")]
    Config(String),
    /// Acknowledged entries are missing in the log.
    #[error(
        "the log in {dir} ends at {last_log}, in {file}, but the store has applied {applied}: acknowledged \
         entries are missing"
    )]
    LogBehindStore { file: String, dir: String, last_log: String, applied: LogId },
    #[error(
        "the log in {dir} starts at index {first}, but the store has applied {applied}: the entries between \
         them are missing; {snapshot}"
    )]
    StoreBehindLog { dir: String, first: LogIndex, applied: String, snapshot: String },
    #[error(
        "the log in {dir} has another entry at index {index} than the store, which has applied {applied}"
    )]
    LogContradictsStore { dir: String, index: LogIndex, applied: LogId },
    #[error("{0}, and the group has no leader that could send the entries")]
    NoOtherCopy(LogError),
    #[error("cannot start the group: {0}")]
    Raft(String),
}

impl From<ReplicaError> for OpenGroupError {
    fn from(error: ReplicaError) -> Self {
        match error {
            ReplicaError::Store(error) => Self::Store(error),
            ReplicaError::Keys(error) => Self::Keys(error),
        }
    }
}

/// A group that has been opened and checked, but does not contact other members yet.
#[derive(Debug)]
pub struct PreparedGroup {
    parts: GroupParts,
    replica: Arc<Replica>,
    snapshots: Arc<Snapshots>,
    raft_config: Arc<openraft::Config>,
    lost_store: Option<LostStore>,
    lost_records: Option<LostRecords>,
}

/// Reports why the startup of a group is blocked, for example by a missing key.
#[derive(Clone, Debug)]
pub struct StartProgress(pub(super) Arc<Replica>);

impl StartProgress {
    pub fn waiting(&self) -> Option<GroupWaitReason> {
        self.0.waiting()
    }
}

fn display_id(id: Option<LogId>) -> String {
    id.map_or_else(|| "nothing".to_owned(), |id| id.to_string())
}

/// Fails if the log, the store and the snapshots contradict each other.
pub(super) fn check_consistency(
    log_dir: &Path,
    log: &Log,
    replica: &Replica,
    snapshots: &Snapshots,
) -> Result<(), OpenGroupError> {
    let applied = replica.applied().last;
    let dir = log_dir.display().to_string();
    let snapshot = snapshots.current().and_then(|file| file.last());
    let store_behind = |dir| {
        let (first, applied, snapshot) = (log.first_index(), display_id(applied), snapshots.describe());
        OpenGroupError::StoreBehindLog { dir, first, applied, snapshot }
    };
    // The log may still have all entries, but they may need a key that is retired.
    if snapshot > applied && snapshots.current().is_some_and(|file| !file.has_rows()) {
        return Err(store_behind(dir));
    }
    // After the installation of a snapshot, the store may be ahead of the log.
    let covered = applied.max(snapshot);
    let next = LogIndex::after(covered);
    if next < log.first_index() {
        return Err(store_behind(dir));
    }
    if let Some(applied) = covered.filter(|_| log.vote().is_none()) {
        // A node always saves a vote before it writes to its store. So a log without a vote has lost data.
        return Err(log_behind(&dir, log, applied));
    }
    let Some(applied) = applied else { return Ok(()) };
    if Some(applied) > log.last_id() && snapshot < Some(applied) {
        return Err(log_behind(&dir, log, applied));
    }
    match log.id_at(applied.index) {
        Some(in_log) if in_log != applied => {
            Err(OpenGroupError::LogContradictsStore { dir, index: applied.index, applied })
        }
        _ => Ok(()),
    }
}

/// A snapshot from another member may have a later term than this node has seen. A leader of an earlier term must not
/// get an acknowledgement for entries that the snapshot contradicts.
fn adopt_term(log: &Log, snapshots: &Snapshots) -> Result<(), LogError> {
    let last = snapshots.current().and_then(|file| file.last());
    let Some(last) = last.filter(|last| log.vote().is_some_and(|vote| vote.term < last.term)) else {
        return Ok(());
    };
    let (done, answer) = mpsc::channel();
    let vote = Vote { term: last.term, voted_for: None, committed: false };
    log.save_vote(vote, Box::new(move |result| drop(done.send(result))));
    answer.recv().unwrap_or(Err(LogError::Closed))
}

/// Removes the log entries that contradict the latest snapshot.
///
/// A received snapshot is saved first, and then the Raft library truncates the log. If the node crashes between these
/// two steps, the log can contradict the snapshot, and the library cannot start. Removing the conflicting entries is
/// safe: the snapshot contains only committed entries, so the conflicting entries were never committed.
pub(super) fn truncate_conflicting(
    log: &Log,
    replica: &Replica,
    snapshots: &Snapshots,
) -> Result<(), LogError> {
    let Some(snapshot) = snapshots.current().and_then(|file| file.last()) else { return Ok(()) };
    if Some(snapshot) < replica.applied().last || log.id_at(snapshot.index) == Some(snapshot) {
        return Ok(());
    }
    let previous = |id: &LogId| log.id_at(LogIndex::new(id.index.get().checked_sub(1)?));
    let precedes = |id: &LogId| id.index < snapshot.index && id.term <= snapshot.term;
    let last = log.last_id();
    let kept = successors(last, previous).find(precedes);
    if kept == last {
        return Ok(());
    }
    let (group, kept_up_to) = (replica.group.get(), display_id(kept));
    tracing::warn!(group, %snapshot, %kept_up_to, "removing log entries that contradict the snapshot");
    let (done, answer) = mpsc::channel();
    log.truncate_after(kept.map(|id| id.index), Box::new(move |result| drop(done.send(result))));
    answer.recv().unwrap_or(Err(LogError::Closed))
}

fn log_behind(dir: &str, log: &Log, applied: LogId) -> OpenGroupError {
    let file = log.current_file().map_or_default(|path| path.display().to_string());
    OpenGroupError::LogBehindStore { file, dir: dir.to_owned(), last_log: display_id(log.last_id()), applied }
}

/// Opens the log of a group. This is a separate step, because the startup checks must read the log first.
pub fn open_log(
    files: &SharedFiles,
    group_dir: &Path,
    group: GroupId,
    config: &GroupConfig,
) -> Result<Log, OpenGroupError> {
    Ok(Log::open(files.clone(), &log_dir(group_dir), group, config.log.clone())?)
}

impl PreparedGroup {
    pub fn open(parts: GroupParts) -> Result<Self, OpenGroupError> {
        let raft_config = parts.config.to_raft().map_err(OpenGroupError::Config)?;
        let GroupParts { group, dir, engine, keys, files, clock, random, config, .. } = &parts;
        let replica = Arc::new(Replica::open(*group, engine.clone(), keys.clone(), clock.clone())?);
        let snapshots = Snapshots::open(
            *group,
            &snapshots::dir(dir),
            files.clone(),
            random.clone(),
            config.storage_reserve,
        )?;
        let lost_store = LostStore::find(&parts, &replica, &snapshots);
        let lost_records = LostRecords::read(&**files, &log_dir(dir))?;
        let prepared =
            Self { parts, replica, snapshots: Arc::new(snapshots), raft_config, lost_store, lost_records };
        if prepared.lost_store.is_none() {
            check_consistency(
                &log_dir(&prepared.parts.dir),
                &prepared.parts.log,
                &prepared.replica,
                &prepared.snapshots,
            )?;
            prepared.adjust_log_to_snapshot()?;
        }
        Ok(prepared)
    }

    fn adjust_log_to_snapshot(&self) -> Result<(), LogError> {
        self.parts.log.end_file().start()?;
        truncate_conflicting(&self.parts.log, &self.replica, &self.snapshots)?;
        adopt_term(&self.parts.log, &self.snapshots)
    }

    fn adopt_copy(&self, file: SnapshotFile) -> Result<(), OpenGroupError> {
        self.snapshots.make_current(file)?;
        Ok(self.adjust_log_to_snapshot()?)
    }

    /// Fills a store that replaces another one, until the log has all that it still lacks. Then closes the group.
    /// Returns the damage that it has found, or `None` if `old_store_opens` ends while it waits for a copy.
    pub async fn complete_store(
        mut self,
        old_store_opens: impl Future<Output = ()>,
    ) -> Result<Option<DamageSummary>, OpenGroupError> {
        task::in_place(|| self.verify_needed_snapshot())?;
        if let Some(lost) = &self.lost_store {
            tokio::select! {
                biased;
                () = old_store_opens => return Ok(None),
                file = lost.download(&self.parts, &self.replica, &self.snapshots) => {
                    task::in_place(|| self.adopt_copy(file?))?;
                }
            }
        }
        let Self { replica, snapshots, .. } = self;
        let damage = replica.damaged_files();
        if let Some(file) = snapshots.current().filter(|file| file.last() > replica.applied().last) {
            let installed = task::blocking(move || snapshots.install(&replica, file)).await;
            installed.map_err(|error| OpenGroupError::Raft(error.to_string()))??;
        }
        Ok(Some(damage))
    }

    pub fn progress(&self) -> StartProgress {
        StartProgress(self.replica.clone())
    }

    /// See [`claimed_last`].
    pub fn last_log(&self) -> Option<LogId> {
        claimed_last(self.parts.log.last_id(), self.lost_records)
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The Raft library needs a snapshot of all purged entries. Damage to the log or to the snapshot breaks that.
    async fn cover_purged_entries(&self) -> Result<(), OpenGroupError> {
        if self.parts.log.purged() > self.snapshots.current().and_then(|file| file.last()) {
            let snapshots = self.snapshots.clone();
            let replica = self.replica.clone();
            let built = task::blocking(move || {
                // The only voter of a group builds no snapshot while it has lost rows.
                if replica.has_one_voter() {
                    super::repair::repair_all_from_old_files(&replica)?;
                }
                snapshots.build_with(&replica, 0, SnapshotContent::HeadOnly)
            })
            .await;
            built.map_err(|error| OpenGroupError::Raft(error.to_string()))??;
        }
        Ok(())
    }

    /// Starts the group. Returns after it has applied all entries that are known to be committed.
    ///
    /// The future is boxed, because otherwise each crate that awaits it would compile the Raft library again.
    pub fn start(self) -> BoxFuture<'static, Result<GroupHandle, OpenGroupError>> {
        Box::pin(self.start_raft())
    }

    /// Verifies the snapshot from which the store would be rebuilt. By now, the members have told this node whether the
    /// cluster has plaintext rows.
    fn verify_needed_snapshot(&mut self) -> Result<(), SnapshotError> {
        let is_needed = |file: SnapshotFile| file.has_rows() && file.last() > self.replica.applied().last;
        if self.snapshots.current().is_some_and(is_needed) {
            self.snapshots.scrub(&self.replica)?;
            self.lost_store = LostStore::find(&self.parts, &self.replica, &self.snapshots);
        }
        Ok(())
    }

    async fn start_raft(mut self) -> Result<GroupHandle, OpenGroupError> {
        task::in_place(|| self.verify_needed_snapshot())?;
        if let Some(lost) = &self.lost_store {
            let file = lost.download(&self.parts, &self.replica, &self.snapshots).await?;
            // The Raft library installs the snapshot, because it is newer than the store.
            task::in_place(|| self.adopt_copy(file))?;
        }
        task::in_place(|| self.snapshots.set_unreadable_aside())?;
        self.cover_purged_entries().await?;
        let Self { parts, replica, snapshots, mut raft_config, lost_records, .. } = self;
        let GroupParts { group, me, dir, files, log, transport, config, .. } = parts;
        Arc::make_mut(&mut raft_config).enable_elect = lost_records.is_none();
        let damaged_entries =
            Arc::new(DamagedEntries::new(log.clone(), me, replica.clone(), transport.clone()));
        let quorum = Arc::new(Quorum::new(&config));
        let mut log_store = LogStore::new(log.clone());
        log_store.damaged_entries = Some(damaged_entries.clone());
        let sync_delay = log_store.sync_delay.clone();
        let purged_end = log_store.purged_end.subscribe();
        let appended = log_store.appended.clone();
        let state_machine = StateMachine::new(replica.clone(), snapshots.clone(), &log_store, &config);
        let (snapshot_wanted, snapshot_failed) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let declined_successor = watch::Sender::new(None);
        let peers = PeerClients {
            group,
            transport: transport.clone(),
            snapshots: snapshots.clone(),
            replica: replica.clone(),
            damaged_entries: damaged_entries.clone(),
            snapshot_wanted: snapshot_wanted.clone(),
            snapshot_failed: snapshot_failed.clone(),
            quorum: quorum.clone(),
            append_timeout: config.longest_election_timeout(),
            declined_successor: declined_successor.clone(),
        };
        let raft = openraft::Raft::new(me.get(), raft_config, peers, log_store, state_machine)
            .await
            .map_err(|error| OpenGroupError::Raft(error.to_string()))?;
        quorum.watch(raft.metrics());
        let supervisor = Supervisor::of_group(group.get());
        let read_lease = ReadLease::new(config.safe_read_lease(), replica.clock.clone());
        watchdog::start(&replica, config.apply_deadline, supervisor.clone());
        let handle = GroupHandle {
            inner: Arc::new(GroupInner {
                group,
                me,
                raft,
                sync_delay,
                purged_end,
                appended,
                commits: Mutex::default(),
                commit_record: Arc::new(Mutex::new(super::commits::CommitRecord::new())),
                install_lock: tokio::sync::Mutex::default(),
                copy_failure: Mutex::default(),
                transport,
                files,
                log,
                log_dir: log_dir(&dir),
                damaged_entries,
                lost_records: Mutex::new(lost_records),
                lost_records_lock: tokio::sync::Mutex::default(),
                has_used_old_log: AtomicBool::new(false),
                read_lease,
                file_counts: Mutex::default(),
                scrub_stage: Mutex::default(),
                comparison: Mutex::default(),
                is_spared: AtomicBool::new(false),
                spared_member: Mutex::default(),
                replica,
                snapshots,
                snapshot_lock: tokio::sync::Mutex::default(),
                membership_lock: tokio::sync::Mutex::default(),
                admission_lock: Arc::default(),
                encoding_lock: tokio::sync::RwLock::default(),
                pending_cutovers: Arc::default(),
                config,
                is_electable: AtomicBool::new(true),
                required_snapshot: AtomicU64::new(0),
                quorum,
                supervisor,
                declined_successor,
                snapshot_failed,
                lost_entries: Notify::new(),
            }),
        };
        handle.watch_for_faults();
        handle.start_periodic_snapshots();
        handle.start_log_repairs();
        handle.start_syncing_log_end();
        handle.start_regaining_records();
        handle.snapshot_for_new_members(snapshot_wanted);
        handle.finish_changes();
        handle.start_measuring_lag();
        handle.start_checking_commits();
        handle.avoid_elections_without_rows();
        handle.step_down_while_waiting_for_a_key();
        handle.step_down_if_snapshots_fail();
        Ok(handle)
    }
}

impl GroupHandle {
    /// Reports a fault when the Raft library stops, or a write of the store has failed. If the log has failed, this method
    /// reports the error of the log as the root cause.
    fn watch_for_faults(&self) {
        // The metrics change with every append. The channel of votes rarely changes, and closes when the library stops.
        let (metrics, mut votes) = (self.inner.raft.metrics(), self.inner.raft.watch_vote_progress());
        let (interval, mut is_closed) = (self.inner.config.heartbeat, false);
        let (supervisor, log) = (self.supervisor().clone(), self.inner.log.clone());
        let engine = Arc::downgrade(&self.replica().engine);
        self.supervisor().start("faults", async move {
            let fault = loop {
                let stopped = metrics.borrow_watched().running_state.clone().err();
                match (stopped, log.fault()) {
                    // A regular shutdown is not a fault.
                    (Some(openraft::errors::Fatal::Stopped), None) => return,
                    (_, Some(error)) => break error.to_string(),
                    (Some(error), None) => break error.to_string(),
                    (None, None) if is_closed => return,
                    (None, None) => {}
                }
                // A replica that waits for a snapshot applies no entry, so the Raft library would not notice.
                if let Some(Err(error)) = engine.upgrade().map(|engine| engine.check_fault()) {
                    break error.to_string();
                }
                is_closed = tokio::select! {
                    changed = votes.changed() => changed.is_err(),
                    () = periodic::sleep(interval) => false,
                };
            };
            supervisor.fail(fault);
        });
    }
}

#[cfg(test)]
mod tests;
