//! Takes snapshots, regularly or on request, and then purges the log.

use std::time::Duration;

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerError;
use elastickv_sys::{periodic, task};
use elastickv_types::{LogId, LogIndex};
use openraft::async_runtime::WatchReceiver;

use super::GroupHandle;
use crate::snapshots::{CHUNK_BYTES, LogHold, SnapshotContent, SnapshotError};

/// How often to check whether a snapshot is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A copy of a large store is removed after this many checks without a reader. Until then, a transfer can continue.
const COPY_IDLE_CHECKS: u64 = 300;
/// How often the content of a snapshot is reconsidered in an idle group, in checks.
const CONTENT_CHECKS: u64 = 60;
/// The log may grow to the size of the store divided by this number. So a member that restarts needs no snapshot.
const STORE_PER_LOG: u64 = 10;
/// The entries between two snapshots, and the copy in a snapshot, may use the spare space divided by these numbers.
const SPARE_PER_LOG: u64 = 8;
const SPARE_PER_COPY: u64 = 8;
/// Even on a full disk, the entries may use the reserve divided by this number.
const RESERVE_PER_LOG: u64 = 16;
/// How long to wait for the Raft library to accept a snapshot, before the request is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for a purge. After the timeout, an unfinished purge no longer delays the next snapshot.
const PURGE_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, thiserror::Error)]
pub enum TakeSnapshotError {
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    #[error("the group has stopped: {0}")]
    Stopped(String),
}

/// A lack of space is permanent here: the disk can be too full for a snapshot while it still accepts writes.
impl From<TakeSnapshotError> for WorkerError {
    fn from(error: TakeSnapshotError) -> Self {
        Self { message: error.to_string(), is_transient: matches!(error, TakeSnapshotError::Stopped(_)) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotTaken {
    pub last: LogId,
    pub bytes: u64,
}

fn stopped(error: impl std::fmt::Display) -> TakeSnapshotError {
    TakeSnapshotError::Stopped(error.to_string())
}

impl GroupHandle {
    /// Takes a snapshot of the current state. The file is written before the Raft library is involved. So a full disk
    /// only makes this call fail, and the group keeps running.
    pub async fn take_snapshot(&self) -> Result<SnapshotTaken, TakeSnapshotError> {
        self.build_snapshot(self.inner.snapshots.reserve, self.usual_content()).await
    }

    /// Like [`Self::take_snapshot`], but always with the rows.
    pub(super) async fn take_snapshot_to_send(&self) -> Result<SnapshotTaken, TakeSnapshotError> {
        self.build_snapshot(self.inner.snapshots.reserve, self.content_to_send()).await
    }

    pub(super) fn spare_bytes(&self) -> u64 {
        self.inner.snapshots.free_bytes().saturating_sub(self.inner.snapshots.reserve)
    }

    fn is_small(&self, store_bytes: u64) -> bool {
        store_bytes < self.config().snapshot_copy_limit.min(self.spare_bytes() / SPARE_PER_COPY)
            && !self.inner.snapshots.full_members.need_streams()
    }

    /// A copy of the rows is worth its cost if the store is small, or if no other voter has them and there is room.
    fn usual_content(&self) -> SnapshotContent {
        let is_alone = self.metrics().membership_config.voter_ids().count() <= 1;
        let bytes = self.store_bytes().unwrap_or(0);
        // A first copy needs room for its successor too.
        let copies =
            if self.inner.snapshots.current().is_some_and(|current| current.has_rows()) { 1 } else { 3 };
        if self.is_small(bytes) || (is_alone && copies * bytes < self.spare_bytes()) {
            SnapshotContent::Rows
        } else {
            SnapshotContent::HeadOnly
        }
    }

    pub(super) fn content_to_send(&self) -> SnapshotContent {
        if self.is_small(self.store_bytes().unwrap_or(0)) || SafetyRule::StreamedCopies.is_disabled() {
            SnapshotContent::Rows
        } else {
            SnapshotContent::Streamed
        }
    }

    /// Takes a snapshot so that the log can be purged. The purge will free disk space, so this snapshot only has to
    /// leave `reserve` bytes free. If a new snapshot still does not fit, this method returns the existing snapshot. The
    /// caller can then purge the log up to the existing snapshot.
    pub async fn take_snapshot_to_purge(&self, reserve: u64) -> Result<SnapshotTaken, TakeSnapshotError> {
        match self.build_snapshot(reserve, self.usual_content()).await {
            Err(TakeSnapshotError::Snapshots(error)) if error.is_full() => {
                let current = self.inner.snapshots.current();
                let taken =
                    current.and_then(|file| Some(SnapshotTaken { last: file.last()?, bytes: file.bytes }));
                taken.ok_or(TakeSnapshotError::Snapshots(error))
            }
            taken => taken,
        }
    }

    async fn build_snapshot(
        &self,
        reserve: u64,
        content: SnapshotContent,
    ) -> Result<SnapshotTaken, TakeSnapshotError> {
        let _guard = self.inner.snapshot_lock.lock().await;
        let (replica, snapshots) = (self.inner.replica.clone(), self.inner.snapshots.clone());
        let build = move || snapshots.build_with(&replica, reserve, content);
        let file = task::blocking(build).await.map_err(stopped)??;
        let last = file.last().ok_or(SnapshotError::Nothing)?;
        let taken = SnapshotTaken { last, bytes: file.bytes };
        self.inner.snapshots.set_ready(file);
        self.hand_to_library(last).await?;
        Ok(taken)
    }

    /// A lower bound for the index of the snapshot that is being built.
    pub fn building_snapshot(&self) -> Option<LogIndex> {
        self.inner.snapshots.building()
    }

    /// For a data group: the lowest key version of its snapshots, including unfinished ones. Reads files.
    pub fn snapshot_key_version(&self) -> Option<LogIndex> {
        self.inner.snapshots.oldest_key_version()
    }

    /// The index of the oldest snapshot that is being sent to another member or into a backup.
    pub fn oldest_sent_snapshot(&self) -> Option<LogIndex> {
        self.inner.snapshots.oldest_sent()
    }

    /// Hands a snapshot to the Raft library. The library ignores the request while it is still busy with an earlier
    /// snapshot, so the request is repeated until it succeeds.
    async fn hand_to_library(&self, last: LogId) -> Result<(), TakeSnapshotError> {
        let taken_over = self
            .wait_metrics(|metrics| metrics.snapshot.as_ref().is_some_and(|id| id.index >= last.index.get()));
        tokio::pin!(taken_over);
        loop {
            if self.inner.snapshots.has_ready() {
                self.inner.raft.trigger().snapshot().await.map_err(stopped)?;
            }
            tokio::select! {
                done = &mut taken_over => return done,
                () = tokio::time::sleep(RETRY_INTERVAL) => {}
            }
        }
    }

    /// Purges the log up to the snapshot, and waits until the purge is done. Keeps the last `keep` entries up to the
    /// snapshot. If a member is receiving an older snapshot, this method also keeps all entries after that snapshot.
    ///
    /// The snapshot has persisted the store. On a full disk, a second flush may only fit after the purge.
    pub async fn purge(&self, snapshot: LogId, keep: u64) -> Result<LogIndex, TakeSnapshotError> {
        let current_index =
            self.inner.snapshots.current().and_then(|file| file.last()).map_or(0, |last| last.index.get());
        let end = snapshot.index.get().min(current_index).checked_sub(keep);
        if let Some(upto) = end.map(|end| end.min(self.purge_limit_of_transfers().get()))
            && upto >= self.inner.log.first_index().get()
        {
            self.inner.raft.trigger().purge_log(upto).await.map_err(stopped)?;
            self.wait_metrics(|metrics| metrics.purged.as_ref().is_some_and(|id| id.index >= upto)).await?;
            // The Raft library has not waited for the disk.
            self.inner.purged_end.clone().wait_for(|end| end.get() > upto).await.map_err(stopped)?;
        }
        Ok(self.inner.log.first_index())
    }

    /// The highest index that may be purged while members receive snapshots. A member needs the entries after the
    /// snapshot that it is receiving. If these entries have become larger than a snapshot, they may be purged anyway.
    fn purge_limit_of_transfers(&self) -> LogIndex {
        let log = &self.inner.log;
        let last = LogIndex::of(log.last_id());
        let limit = |hold: &LogHold| {
            hold.bytes.max(self.inner.config.snapshot_bytes).min(self.room_for_lagging_members())
        };
        let holds = self.inner.snapshots.log_holds().into_iter();
        let relevant = holds.filter(|hold| log.bytes_between(hold.snapshot, last) <= limit(hold));
        relevant.map(|hold| hold.snapshot).min().unwrap_or(LogIndex::new(u64::MAX))
    }

    async fn wait_metrics(
        &self,
        reached: impl Fn(&openraft::RaftMetrics<crate::convert::TypeConfig>) -> bool + Sync,
    ) -> Result<(), TakeSnapshotError> {
        let mut metrics = self.inner.raft.metrics();
        let last = metrics.wait_until(|now| reached(now) || now.running_state.is_err()).await;
        let last = last.map_err(|_| stopped("it was closed"))?;
        if reached(&last) { Ok(()) } else { last.running_state.map_err(stopped) }
    }

    pub(super) fn start_periodic_snapshots(&self) {
        let group = self.clone();
        let worker = self.worker("snapshots");
        self.supervisor().start("snapshots", async move {
            loop {
                periodic::sleep(CHECK_INTERVAL).await;
                if let Some(index) = group.inner.snapshots.full_members.take_entry_to_purge()
                    && group.is_leader()
                    && index < group.applied_end()
                {
                    worker.record_round(group.purge_for_full_member(index).await);
                }
                if group.inner.snapshots.is_current_damaged() {
                    worker.record_round(group.take_snapshot().await);
                }
                let Some(max_entries) = group.config().snapshot_entries else { continue };
                group.purge_if_disk_is_full().await;
                // Only an attempt is a round. In a quiet group, the checks between two failures would hide them.
                if group.is_snapshot_due(max_entries) {
                    let keep = group.config().keep_log_entries;
                    worker.record_round(group.snapshot_and_purge(keep, group.usual_content()).await);
                }
            }
        });
    }

    /// The last purge may have kept many entries, because the disk had room then. Now, a new snapshot may fit only
    /// without them.
    async fn purge_if_disk_is_full(&self) {
        let Some(snapshot) = self.inner.snapshots.current().and_then(|file| file.last()) else { return };
        let has_older_entries = self.inner.log.first_index() <= snapshot.index;
        if has_older_entries && self.spare_bytes() == 0 && !SafetyRule::PurgeWhenFull.is_disabled() {
            let keep = self.entries_to_keep(snapshot.index, self.config().keep_log_entries);
            // The next check repeats a purge that was delayed.
            drop(tokio::time::timeout(CHECK_INTERVAL, self.purge(snapshot, keep)).await);
        }
    }

    async fn purge_for_full_member(&self, index: LogIndex) -> Result<(), TakeSnapshotError> {
        let last = self.take_snapshot().await?.last;
        let purged = self.purge(last, last.index.get().saturating_sub(index.get()));
        tokio::time::timeout(PURGE_TIMEOUT, purged).await.map_err(stopped)?.map(drop)
    }

    fn is_snapshot_due(&self, max_entries: u64) -> bool {
        let snapshots = &self.inner.snapshots;
        let min_bytes = self.config().snapshot_bytes.min(self.room_for_log());
        // A new snapshot would replace the one that is being built for a member.
        if self.inner.snapshot_lock.try_lock().is_err() || self.replica().lacks_rows() {
            return false;
        }
        let (current, idle_checks) = (snapshots.current(), snapshots.count_idle_check());
        let taken = LogIndex::of(current.as_ref().and_then(|file| file.last()));
        let applied = LogIndex::of(self.inner.replica.applied().last);
        let has_enough_entries = applied.get().saturating_sub(taken.get()) >= max_entries;
        let new_bytes = self.inner.log.bytes_between(taken, applied);
        // The size of the store is measured only if it matters.
        if !has_enough_entries && new_bytes < min_bytes && !(idle_checks + 1).is_multiple_of(CONTENT_CHECKS) {
            return false;
        }
        let Some(copy) = current.as_ref().filter(|file| file.has_rows()) else {
            let lacks_copy = current.is_some() && self.usual_content() == SnapshotContent::Rows;
            return lacks_copy || has_enough_entries || new_bytes >= self.log_limit();
        };
        // Before the new entries are as large as a copy, the next copy would cost more than the purge frees.
        let has_outgrown_copy = new_bytes >= min_bytes.max(copy.bytes);
        match self.usual_content() {
            SnapshotContent::Rows => has_outgrown_copy || has_enough_entries,
            SnapshotContent::HeadOnly | SnapshotContent::Streamed => {
                has_outgrown_copy
                    || copy.bytes > self.spare_bytes()
                    || idle_checks >= COPY_IDLE_CHECKS
                    || (has_enough_entries && copy.bytes < min_bytes)
            }
        }
    }

    /// The size of the entries between two snapshots.
    fn log_limit(&self) -> u64 {
        self.config()
            .snapshot_bytes
            .max(self.store_bytes().unwrap_or(0) / STORE_PER_LOG)
            .min(self.room_for_log())
    }

    fn room_for_log(&self) -> u64 {
        (self.spare_bytes() / SPARE_PER_LOG)
            .max(self.inner.snapshots.reserve / RESERVE_PER_LOG)
            .max(CHUNK_BYTES)
    }

    /// The entries that a member still needs must not fill the disk of the leader.
    fn room_for_lagging_members(&self) -> u64 {
        self.room_for_log() * SPARE_PER_LOG
    }

    /// The number of entries up to `snapshot` that lie within the last `bytes` bytes of the log.
    fn entries_within(&self, bytes: u64, snapshot: LogIndex) -> u64 {
        let first = self.inner.log.first_within(bytes);
        (snapshot.get() + 1).saturating_sub(first.get())
    }

    /// How many entries the slowest reachable member is behind the snapshot. Ignores members that are too far behind to
    /// catch up from this log. A follower returns zero, because it does not know the progress of other members.
    fn needed_by_followers(&self, snapshot: LogIndex) -> u64 {
        let status = self.status();
        let max_age = self.inner.config.longest_election_timeout();
        let reachable =
            status.progress.iter().filter(|member| member.last_contact.is_some_and(|age| age <= max_age));
        let ends = reachable.filter_map(|member| member.matched);
        let ends = ends.filter(|end| end.next() >= status.first_log_index);
        ends.map(|end| snapshot.get().saturating_sub(end.get())).max().unwrap_or(0)
    }

    /// Keeps the `wanted` entries if they fit, and those that slow members need while these are smaller than the store.
    fn entries_to_keep(&self, snapshot: LogIndex, wanted: u64) -> u64 {
        let bytes = self.log_limit();
        let for_members = self.store_bytes().unwrap_or(0).max(bytes).min(self.room_for_lagging_members());
        let missing = self.needed_by_followers(snapshot).min(self.entries_within(for_members, snapshot));
        wanted.min(self.entries_within(bytes, snapshot)).max(missing)
    }

    /// Succeeds if a snapshot was taken. The purge may not have happened yet.
    pub(super) async fn snapshot_and_purge(
        &self,
        keep: u64,
        content: SnapshotContent,
    ) -> Result<(), TakeSnapshotError> {
        let group = self.id().get();
        let taken = self.build_snapshot(self.inner.snapshots.reserve, content).await?;
        let keep = self.entries_to_keep(taken.last.index, keep);
        // The Raft library delays a purge while it sends the affected entries to a member. If the leader changes,
        // the library may drop the purge.
        match tokio::time::timeout(PURGE_TIMEOUT, self.purge(taken.last, keep)).await {
            Ok(Ok(first)) => {
                tracing::info!(group, index = taken.last.index.get(), first = first.get(), "took a snapshot")
            }
            Ok(Err(error)) => tracing::warn!(group, %error, "cannot purge the log; trying again later"),
            Err(_) => tracing::info!(group, "the log is in use and will be purged with the next snapshot"),
        }
        Ok(())
    }
}
