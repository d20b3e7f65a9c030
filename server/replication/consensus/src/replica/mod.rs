//! The state of a group on this node: its rows, the applied index, and what the state machine is currently waiting
//! for.
//!
//! The state machine writes this state; readers and snapshots read it. Each installed snapshot starts a new
//! *generation* of rows. A reader gets its view and the number of the generation in one atomic step. So the two are
//! consistent, even while a snapshot is being installed.

mod gc;
mod key_version;
mod lost_rows;
mod open_reads;
mod rewrite;
mod scrub;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use elastickv_engine::{Batch, EngineError, KeyspaceName, SharedEngine, View};
use elastickv_fsm::{
    AppliedState, ApplyBatch, GroupKeyspaces, GroupState, GroupStore, GroupTables, LockStatistics,
    MembershipRecord, PerformError, drop_other_tables, read_applied, read_membership, read_tables,
};
use elastickv_keyring::KeyLookupError;
use elastickv_mvcc::{AddedRows, EncryptedOnly, RecentChanges, RowLatch, SharedRowCipher};
use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::task;
use elastickv_types::{FullNodeId, GroupId, LogId, LogIndex, Purpose, Timestamp};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::watch;

use crate::member::Member;
use crate::node_keys::{NodeKeys, NodeKeysError};
use elastickv_mvcc::RowError;
use gc::{GcFindings, GcProgress};
use key_version::KeyVersions;
use lost_rows::CipherWithCopies;
use open_reads::{Era, OpenReads};
use rewrite::{RECORD, RunningCompaction, read_encrypted_only};

pub use gc::GcStepResult;
pub(crate) use lost_rows::CopyRequests;
pub use lost_rows::{CopiedRow, LostRows};
pub use rewrite::{
    CompactionPacer, CompactionRewrite, KeyScan, RewriteError, RewritePhase, RewriteProgress,
    RewriteStepResult,
};

/// Memory for the index of recent changes. It covers about 70,000 short keys.
const RECENT_CHANGES_BYTES: usize = 8 << 20;

/// Why the state machine is blocked while it applies an entry. The state machine must report every wait. A long wait
/// that is not reported looks like a hang, and stops the node with a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum GroupWaitReason {
    #[display("waiting for free disk space")]
    DiskSpace,
    /// A key that is known but not unwrapped yet.
    #[display("waiting for a key: {_0}")]
    Key(KeyLookupError),
    /// The node must rebuild its store. It first waits until a majority of the members has acknowledged its restart.
    #[display("waiting for a majority of the members, in order to rebuild the store")]
    Majority,
    #[display(
        "waiting for a copy of the data from another member, because the store is lost, unreadable or outdated"
    )]
    Copy,
    #[display("waiting for other members, because they may have the entries that its damaged log lacks")]
    LogEntries,
    #[display("waiting until the files of its store are readable")]
    Reads,
}

impl GroupWaitReason {
    /// `None` if waiting does not end the error.
    pub(crate) fn of(error: &PerformError) -> Option<Self> {
        match error {
            PerformError::Engine(error) | PerformError::Row(RowError::Engine(error)) => {
                Self::of_engine(error)
            }
            PerformError::Row(error) => error.waits_for().map(Self::Key),
            PerformError::Record { .. } | PerformError::State(_) => None,
        }
    }

    pub(crate) fn of_engine(error: &EngineError) -> Option<Self> {
        match error {
            EngineError::Full { .. } => Some(Self::DiskSpace),
            EngineError::Unreadable { .. } => Some(Self::Reads),
            _ => None,
        }
    }

    pub(crate) fn retry_interval(self) -> Duration {
        Duration::from_millis(match self {
            Self::Key(_) => 20,
            // Each attempt reads whole tables.
            Self::Reads => 250,
            _ => 50,
        })
    }
}

/// A consistent view of the group's rows.
#[derive(Clone, Debug)]
pub struct ReadView {
    pub view: Arc<dyn View>,
    pub rows: KeyspaceName,
    pub applied: AppliedState,
    pub cipher: SharedRowCipher,
    #[expect(dead_code, reason = "only kept alive")]
    era: Era,
}

#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    #[error(transparent)]
    Store(#[from] PerformError),
    #[error(transparent)]
    Keys(#[from] NodeKeysError),
}

impl From<EngineError> for ReplicaError {
    fn from(error: EngineError) -> Self {
        Self::Store(error.into())
    }
}

#[derive(Debug, Default)]
struct ApplyActivity {
    applying_since: Option<MonotonicTime>,
    is_writing: bool,
    waiting: Option<GroupWaitReason>,
}

#[derive(Debug)]
pub struct Replica {
    pub(crate) group: GroupId,
    pub(crate) keyspaces: GroupKeyspaces,
    pub(crate) engine: SharedEngine,
    pub(crate) keys: NodeKeys,
    pub(crate) cipher: SharedRowCipher,
    pub(crate) clock: SharedClock,
    /// This latch is held by every task that changes existing rows: garbage collection, rewrite and snapshot
    /// installation.
    pub(crate) latch: RowLatch,
    gc_progress: Mutex<GcProgress>,
    gc_findings: Mutex<GcFindings>,
    pub(crate) copy_requests: Arc<CopyRequests>,
    pub(crate) lost_rows: Mutex<LostRows>,
    /// The damaged files outside of the store.
    other_damage: Mutex<elastickv_engine::DamageSummary>,
    /// A copy of the stored value. Reports of health must not wait for the disk.
    scrubbed_ms: Mutex<Option<u64>>,
    /// The rows were dropped to make room for a copy. No entry is applied until that copy is installed.
    pub(crate) lacks_rows: watch::Sender<bool>,
    /// A majority has other rows. Nobody may read these rows, but entries are still applied.
    pub(crate) is_outvoted: AtomicBool,
    /// A voter has other rows, and no majority has confirmed these rows since.
    pub(crate) is_disputed: AtomicBool,
    /// Held while entries are applied.
    pub(crate) applying: tokio::sync::Mutex<()>,
    written_rows: AtomicU64,
    /// `written_rows` may lack the rows up to this timestamp. They come from an earlier process or from a snapshot.
    uncounted_until: Mutex<Timestamp>,
    /// Progress of the last rewrite job. It may belong to an older generation of rows.
    rewrite_progress: Mutex<Option<RewriteProgress>>,
    compaction: RunningCompaction,
    open_reads: OpenReads,
    key_versions: Mutex<KeyVersions>,
    pub(crate) recent_changes: RecentChanges,
    /// Whether all rows of the current generation are known to be encrypted.
    encrypted_only: EncryptedOnly,
    /// Readers take the read lock to open a view. Writers take the write lock to change the state and the rows
    /// together.
    state: RwLock<AppliedState>,
    /// A copy of `state` for callers that need no view. Reading the copy never waits for a slow write to the store.
    published: Mutex<AppliedState>,
    /// While a batch is being filled, the batch owns the tables, and this field is `None`. If the batch is abandoned,
    /// the tables are lost and no further entry can be applied.
    tables: Mutex<Option<GroupTables>>,
    /// Statistics of the transaction locks, updated after each batch.
    locked: Mutex<LockStatistics>,
    membership: RwLock<MembershipRecord>,
    members: RwLock<BTreeSet<FullNodeId>>,
    applied_end: watch::Sender<LogIndex>,
    activity: Mutex<ApplyActivity>,
    /// Tells a blocked state machine to give up.
    pub(crate) is_closed: AtomicBool,
}

/// The member ids in a record. If the record is invalid, the set is empty, and opening the group reports the error.
fn members_of(record: &MembershipRecord) -> BTreeSet<FullNodeId> {
    let membership = crate::entry::decode_membership(record.body.clone());
    membership.map_or_default(|membership| membership.members.into_keys().collect())
}

impl Replica {
    /// Reads the applied state from the store, and removes the leftovers of an interrupted snapshot installation.
    pub(crate) fn open(
        group: GroupId,
        engine: SharedEngine,
        keys: NodeKeys,
        clock: SharedClock,
    ) -> Result<Self, ReplicaError> {
        let keyspaces = GroupKeyspaces::new(group);
        engine.create_keyspace(keyspaces.meta())?;
        let view = engine.view()?;
        let applied = read_applied(&*view, &keyspaces)?;
        keys.publish(&applied.state)?;
        let membership = read_membership(&*view, &keyspaces)?;
        let gc_progress = GcProgress::read(&*view, &keyspaces, applied.generation, applied.state.oldest)?;
        let rewrite_progress = RewriteProgress::read(&*view, &keyspaces, applied.generation)?;
        let encrypted_only = EncryptedOnly::default();
        encrypted_only.set(read_encrypted_only(&*view, &keyspaces, applied.generation)?);
        drop(view);
        if applied.last.is_none() {
            engine.create_keyspace(&keyspaces.rows(applied.generation))?;
        }
        let lacks_rows = !engine.keyspaces()?.contains(&keyspaces.rows(applied.generation));
        let copy_requests = Arc::<CopyRequests>::default();
        engine.create_keyspace(&keyspaces.locks(applied.generation))?;
        let tables = read_tables(&*engine.view()?, &keyspaces, applied.generation)?;
        let (applied_end, _) = watch::channel(LogIndex::after(applied.last));
        let generation = keys.version().filter(|_| applied.last.is_none()).unwrap_or_default();
        let replica = Self {
            members: RwLock::new(members_of(&membership)),
            group,
            keyspaces,
            engine,
            cipher: Arc::new(CipherWithCopies {
                local: keys.cipher(encrypted_only.clone()),
                requests: copy_requests.clone(),
            }),
            copy_requests,
            lost_rows: Mutex::default(),
            other_damage: Mutex::default(),
            scrubbed_ms: Mutex::default(),
            lacks_rows: watch::Sender::new(lacks_rows),
            is_outvoted: AtomicBool::new(false),
            is_disputed: AtomicBool::new(false),
            applying: tokio::sync::Mutex::default(),
            gc_findings: Mutex::new(GcFindings::new(applied.state.oldest)),
            keys,
            clock,
            latch: RowLatch::default(),
            gc_progress: Mutex::new(gc_progress),
            written_rows: AtomicU64::default(),
            uncounted_until: Mutex::new(applied.state.last_commit_ts),
            rewrite_progress: Mutex::new(rewrite_progress),
            compaction: RunningCompaction::default(),
            open_reads: OpenReads::default(),
            key_versions: Mutex::new(KeyVersions { batch: None, generation }),
            recent_changes: RecentChanges::new(applied.state.last_commit_ts, RECENT_CHANGES_BYTES),
            encrypted_only,
            published: Mutex::new(applied.clone()),
            locked: Mutex::new(tables.locks.statistics()),
            tables: Mutex::new(Some(tables)),
            state: RwLock::new(applied),
            membership: RwLock::new(membership),
            applied_end,
            activity: Mutex::default(),
            is_closed: AtomicBool::new(false),
        };
        replica.drop_other_generations()?;
        replica.load_scrubbed_ms();
        Ok(replica)
    }

    pub(crate) fn applied(&self) -> AppliedState {
        self.published.lock().clone()
    }

    pub(crate) fn applied_id(&self) -> Option<LogId> {
        self.published.lock().last
    }

    pub(crate) fn with_state<T>(&self, read: impl FnOnce(&GroupState) -> T) -> T {
        read(&self.published.lock().state)
    }

    pub(crate) fn locked(&self) -> LockStatistics {
        *self.locked.lock()
    }

    pub(crate) fn membership(&self) -> MembershipRecord {
        self.membership.read().clone()
    }

    /// Looks up a member in the applied membership.
    pub fn member(&self, id: FullNodeId) -> Option<Member> {
        crate::entry::decode_membership(self.membership.read().body.clone()).ok()?.members.remove(&id)
    }

    pub(crate) fn has_one_voter(&self) -> bool {
        crate::entry::decode_membership(self.membership().body)
            .is_ok_and(|membership| membership.voters.iter().all(|voters| voters.len() == 1))
    }

    pub fn lacks_rows(&self) -> bool {
        *self.lacks_rows.borrow()
    }

    /// Such rows must not be copied to another replica, because they would then be the majority.
    pub fn is_disputed(&self) -> bool {
        self.is_disputed.load(Ordering::SeqCst)
    }

    /// Whether the rows are missing or wrong.
    pub fn needs_copy(&self) -> bool {
        self.is_outvoted.load(Ordering::SeqCst) || self.lacks_rows()
    }

    /// Also true after [`Self::drop_rows`] has failed.
    pub(crate) fn has_rows_to_drop(&self) -> Result<bool, EngineError> {
        let applied = self.applied();
        Ok(applied.last.is_some()
            && self.engine.keyspaces()?.contains(&self.keyspaces.rows(applied.generation)))
    }

    /// Drops the rows, but keeps the rest of the store. After a restart, the missing keyspace shows this state.
    pub(crate) async fn drop_rows(&self) -> Result<(), EngineError> {
        self.lacks_rows.send_replace(true);
        let _applying = self.applying.lock().await;
        task::in_place(|| {
            let _latch = self.latch.hold();
            self.engine.drop_keyspace(&self.keyspaces.rows(self.applied().generation))
        })
    }

    pub(crate) fn is_member(&self, id: FullNodeId) -> bool {
        self.members.read().contains(&id)
    }

    pub(crate) fn was_removed(&self, id: FullNodeId) -> bool {
        !self.is_member(id) && self.membership.read().admitted.contains(&id)
    }

    /// The next index to apply.
    pub(crate) fn applied_end(&self) -> watch::Receiver<LogIndex> {
        self.applied_end.subscribe()
    }

    pub(crate) fn read_view(&self) -> Result<ReadView, EngineError> {
        let era = self.open_reads.begin();
        let applied = self.state.read();
        let view = self.engine.view()?;
        let rows = self.keyspaces.rows(applied.generation);
        Ok(ReadView { view, rows, applied: applied.clone(), cipher: self.cipher.clone(), era })
    }

    /// A view, and the membership that is stored in that view.
    pub(crate) fn consistent_view(&self) -> Result<(ReadView, MembershipRecord), PerformError> {
        let read = self.read_view()?;
        let membership = read_membership(&*read.view, &self.keyspaces)?;
        Ok((read, membership))
    }

    fn store(&self) -> GroupStore<'_> {
        GroupStore { keyspaces: &self.keyspaces, engine: &*self.engine, cipher: &*self.cipher }
    }

    /// Stores and activates the keys of a state that is not applied yet. Using the keys early is safe for two reasons.
    /// First, a row is still valid if it is encrypted earlier than required. Second, nonces stay unique, because they
    /// contain an epoch that changes at every restart of the node.
    pub(crate) fn adopt_keys(&self, state: &GroupState) -> Result<(), NodeKeysError> {
        if state.control.as_deref().is_some_and(|control| control.control_index.is_some()) {
            self.keys.record(self.group, state)?;
            self.keys.publish(state)?;
        }
        Ok(())
    }

    /// Replaces the rows and the state of the group with a new generation. The tables of the new generation must
    /// already be in the store.
    pub(crate) fn switch(
        &self,
        applied: AppliedState,
        membership: MembershipRecord,
        tables: GroupTables,
    ) -> Result<(), EngineError> {
        let replaced = self.applied().state;
        let mut batch = ApplyBatch::replacing(self.store(), &replaced, applied, tables);
        batch.set_membership(&membership);
        let ready = batch.finish();
        // The new rows may contain plaintext.
        self.encrypted_only.set(false);
        *self.uncounted_until.lock() = ready.applied.state.last_commit_ts;
        self.write(ready.batch, ready.applied, Some(membership))?;
        self.return_tables(ready.tables);
        self.is_outvoted.store(false, Ordering::SeqCst);
        self.is_disputed.store(false, Ordering::SeqCst);
        self.lacks_rows.send_replace(false);
        Ok(())
    }

    /// While the returned guard is held, no batch is written. New entries can still be added to a batch.
    pub(crate) fn hold_applying(&self) -> RwLockReadGuard<'_, AppliedState> {
        self.state.read()
    }

    /// Returns `None` if an earlier batch was abandoned.
    pub(crate) fn begin_batch(&self) -> Option<ApplyBatch<'_>> {
        let tables = self.tables.lock().take()?;
        self.key_versions.lock().batch = Some(self.node_key_version());
        Some(ApplyBatch::new(self.store(), self.applied(), tables).with_recent_changes(&self.recent_changes))
    }

    /// Takes the tables back from a batch that was written.
    pub(crate) fn return_tables(&self, tables: GroupTables) {
        *self.locked.lock() = tables.locks.statistics();
        self.key_versions.lock().batch = None;
        *self.tables.lock() = Some(tables);
    }

    /// Writes a batch and publishes the new state. Can be called from an async task.
    pub(crate) fn write(
        &self,
        batch: Batch,
        applied: AppliedState,
        membership: Option<MembershipRecord>,
    ) -> Result<(), EngineError> {
        let end = LogIndex::after(applied.last);
        let rows = self.keyspaces.rows(applied.generation);
        let (mut added, written_rows) = (AddedRows::of(&batch, &rows), gc::count_rows(&batch, &rows));
        let ownership = &applied.state.ownership;
        // Imported and restored rows are old versions, not new changes.
        if let Some(import) = &ownership.import {
            added.remove(&import.span, ..);
        }
        // A transaction across groups may still settle on the keys of a restore. The next backup needs its rows.
        if let Some(restore) = &ownership.restore
            && let Some(restored_at) = restore.commit_ts
        {
            restore.spans.iter().for_each(|span| added.remove(span, restored_at..=restored_at));
        }
        {
            let mut state = self.state.try_write().unwrap_or_else(|| task::in_place(|| self.state.write()));
            self.engine.write(batch)?;
            self.written_rows.fetch_add(written_rows, Ordering::Relaxed);
            let before = &state.state.ownership;
            let has_adopted = (before.import.is_some() && ownership.import.is_none())
                || (before.restore.is_some() && before.last_restore != ownership.last_restore);
            match applied.generation == state.generation && !has_adopted {
                true => self.recent_changes.record(added),
                false => self.recent_changes.skip_to(applied.state.last_commit_ts),
            }
            self.keys.follow_rewrite(&applied.state);
            *self.published.lock() = applied.clone();
            *state = applied;
        }
        if let Some(record) = membership {
            *self.members.write() = members_of(&record);
            *self.membership.write() = record;
        }
        self.applied_end.send_replace(end);
        Ok(())
    }

    /// Like [`Self::write`], for a batch that may remove rows.
    pub(crate) fn write_with_latch(
        &self,
        batch: Batch,
        applied: AppliedState,
        membership: Option<MembershipRecord>,
    ) -> Result<(), EngineError> {
        let _latch = task::in_place(|| self.latch.hold());
        self.write(batch, applied, membership)
    }

    /// Whether new rows are still encrypted with a replaced key, because this node has not unwrapped the active key
    /// yet.
    pub(crate) fn uses_replaced_key(&self) -> bool {
        self.keys.store().is_some_and(|store| store.encrypts_rows()) && self.rewrite_key().is_none()
    }

    /// Like [`Self::write`], for rows that were encrypted with a replaced key. A running rewrite job could miss these
    /// rows, because it may already have passed their position. So this function resets the progress of the job.
    pub(crate) fn write_under_replaced_key(
        &self,
        mut batch: Batch,
        applied: AppliedState,
        membership: Option<MembershipRecord>,
    ) -> Result<(), EngineError> {
        let _latch = task::in_place(|| self.latch.hold());
        // Reset the job only if it uses the active key. A job with an older key has either ended, or will start again
        // anyway.
        let active = self.keys.store().and_then(|store| store.keyring().active(Purpose::Storage));
        let rewrite_would_miss_rows =
            self.rewrite_progress.lock().as_ref().is_some_and(|at| Some(at.under) == active);
        if !rewrite_would_miss_rows {
            return self.write(batch, applied, membership);
        }
        batch.delete(self.keyspaces.meta(), RECORD);
        self.write(batch, applied, membership)?;
        *self.rewrite_progress.lock() = None;
        Ok(())
    }

    /// Removes the keyspaces of all generations except the current generation.
    pub(crate) fn drop_other_generations(&self) -> Result<(), PerformError> {
        let current = self.applied().generation;
        drop_other_tables(&*self.engine, &self.keyspaces, current)?;
        for keyspace in self.engine.keyspaces()? {
            let stale = self.keyspaces.generation_of(&keyspace).is_some_and(|found| found != current);
            if stale {
                self.engine.drop_keyspace(&keyspace)?;
            }
        }
        Ok(())
    }

    pub(crate) fn set_applying(&self, busy: bool) {
        let mut activity = self.activity.lock();
        activity.applying_since = busy.then(|| self.clock.now());
        activity.is_writing = false;
        activity.waiting = None;
    }

    /// A slow disk is no hang. It makes a leader step down, and shows as lag.
    pub(crate) fn begin_writing(&self) {
        *self.activity.lock() =
            ApplyActivity { applying_since: Some(self.clock.now()), is_writing: true, waiting: None };
    }

    /// How long the current batch has waited for the disk.
    pub(crate) fn write_delay(&self) -> Option<Duration> {
        let activity = self.activity.lock();
        let since = activity.applying_since.filter(|_| activity.is_writing && activity.waiting.is_none())?;
        Some(self.clock.now().since(since))
    }

    pub(crate) fn set_waiting(&self, waiting: Option<GroupWaitReason>) {
        let mut activity = self.activity.lock();
        activity.waiting = waiting;
        // The watchdog must not count the time spent waiting.
        activity.applying_since = activity.applying_since.map(|_| self.clock.now());
    }

    pub(crate) fn waiting(&self) -> Option<GroupWaitReason> {
        self.activity.lock().waiting.or(self.needs_copy().then_some(GroupWaitReason::Copy))
    }

    /// Since when the state machine has been applying entries without reporting a wait.
    pub(crate) fn applying_since(&self) -> Option<MonotonicTime> {
        let activity = self.activity.lock();
        activity.applying_since.filter(|_| !activity.is_writing && activity.waiting.is_none())
    }
}
