//! Collects the effects of several entries in one atomic batch.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use elastickv_engine::{Batch, BatchOp, Direction, Engine, KeyspaceName, View};
use elastickv_mvcc::{
    DecryptedRow, LockKey, RecentChanges, RowCipher, RowDraft, RowError, RowKey, first_newer_version,
    newer_version,
};
use elastickv_sys::task;
use elastickv_types::{LogId, RequestId, Span, Timestamp};

use super::locks::StoredTransactions;
use super::requests::StoredRequests;
use super::{AppliedState, MembershipRecord, PerformError, stored};
use crate::command::{KeySpan, Mutation, Mutations, request_created_at};
use crate::encoding::encode;
use crate::keyspaces::GroupKeyspaces;
use crate::plan::{ChangedKey, CommittedData, UnwrittenVersions, smaller_key};
use crate::state::{
    CommitPosition, GroupState, GroupTables, KeyLock, LockTable, PlannedAction, RangeRecordKey,
    StateRecordKey, TransactionOutcome,
};

/// This many locks are read directly on a worker of the runtime. They are new, so they are usually in memory.
const QUICK_LOCKS: usize = 32;

/// Says how the node must update its encryption keys for a batch. An entry that changes the keys must be the last entry
/// of its batch, because later entries need the new keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KeyringUpdates {
    /// Whether the sidecar (the node's key file) has to be updated and synced before the batch is written. In
    /// this case, the batch also has to be durable before any answer is sent.
    pub sidecar: bool,
    /// Whether the node has to switch to the new keys after the batch is written.
    pub keyring: bool,
}

/// The storage of a group's state.
#[derive(Clone, Copy, Debug)]
pub struct GroupStore<'a> {
    pub keyspaces: &'a GroupKeyspaces,
    pub engine: &'a dyn Engine,
    pub cipher: &'a dyn RowCipher,
}

#[derive(Debug)]
pub struct ApplyBatch<'a> {
    store: GroupStore<'a>,
    rows: KeyspaceName,
    locks: KeyspaceName,
    applied: AppliedState,
    tables: GroupTables,
    batch: Batch,
    /// The rows of an entry share one buffer for keys and one for values. So if a key stays in memory for long, the
    /// values can still be freed.
    row_keys: BytesMut,
    row_values: BytesMut,
    /// The values of the locks that this batch writes, indexed by lock key. They are not visible in the
    /// engine's view yet.
    prewritten: BTreeMap<Bytes, DecryptedRow>,
    pending_view: OnceCell<PendingView>,
    recent_changes: Option<&'a RecentChanges>,
    touched: BTreeSet<StateRecordKey>,
    keyring_updates: KeyringUpdates,
}

/// A view of the stored rows and the rows of this batch. Most batches read no rows, so the view is created on
/// first use.
#[derive(Debug)]
struct PendingView {
    stored: Arc<dyn View>,
    unwritten: UnwrittenVersions,
}

/// The complete batch, and the state after it is written.
#[derive(Debug)]
pub struct FinishedBatch {
    pub batch: Batch,
    pub applied: AppliedState,
    pub tables: GroupTables,
}

impl<'a> ApplyBatch<'a> {
    pub fn new(store: GroupStore<'a>, applied: AppliedState, tables: GroupTables) -> Self {
        let rows = store.keyspaces.rows(applied.generation);
        let locks = store.keyspaces.locks(applied.generation);
        Self {
            store,
            rows,
            locks,
            applied,
            tables,
            batch: Default::default(),
            row_keys: BytesMut::new(),
            row_values: BytesMut::new(),
            prewritten: Default::default(),
            pending_view: Default::default(),
            recent_changes: None,
            touched: Default::default(),
            keyring_updates: Default::default(),
        }
    }

    /// Lets most conflict checks skip the store. The index must contain the rows of all earlier batches.
    pub fn with_recent_changes(self, index: &'a RecentChanges) -> Self {
        Self { recent_changes: Some(index), ..self }
    }

    /// Starts a batch that replaces the whole state, for example to install a snapshot. The batch deletes all records
    /// of the old state. The caller must already have stored the new [`GroupTables`].
    pub fn replacing(
        store: GroupStore<'a>,
        replaced: &GroupState,
        applied: AppliedState,
        tables: GroupTables,
    ) -> Self {
        let mut batch = Self::new(store, applied, tables);
        batch.touched.extend(replaced.record_keys());
        batch.touched.extend(batch.applied.state.record_keys());
        batch
    }

    /// The state after all collected entries. The next entry is planned against it.
    pub fn state(&self) -> &GroupState {
        &self.applied.state
    }

    /// Whether the batch changes the ownership of keys. Such a batch must be written before the next entry is planned,
    /// and while the row latch is held.
    pub fn changes_ownership(&self) -> bool {
        self.touched.contains(&StateRecordKey::Ranges(RangeRecordKey::Ownership))
    }

    pub fn changes_cluster_version(&self) -> bool {
        self.touched.contains(&StateRecordKey::ClusterVersion)
    }

    pub fn keyring_updates(&self) -> KeyringUpdates {
        self.keyring_updates
    }

    pub fn perform(&mut self, actions: Vec<PlannedAction>) -> Result<(), PerformError> {
        self.reserve_rows(&actions);
        for action in actions {
            self.applied.state.perform(&action, &mut self.touched);
            match action {
                PlannedAction::PutRows { commit_ts, mutations } => {
                    mutations
                        .iter()
                        .try_for_each(|change| self.put_row(change.key(), commit_ts, draft_of(change)))?;
                    if let Some(pending_view) = self.pending_view.get_mut() {
                        pending_view.unwritten.add_all(&mutations, commit_ts);
                    }
                }
                PlannedAction::RememberRequest { request, first } => self.store_request(request, first),
                PlannedAction::PutLocks { lock, mutations } => self.put_locks(lock, &mutations)?,
                PlannedAction::EndTransaction { start_ts, outcome } => {
                    self.end_transaction(start_ts, outcome)?
                }
                PlannedAction::ReleaseLocks { owner, commit_ts } => self.release_locks(owner, commit_ts)?,
                PlannedAction::DeleteRows(span) => self.delete_rows(&span)?,
                PlannedAction::WriteSidecar => self.keyring_updates.sidecar = true,
                PlannedAction::PublishKeyring => self.keyring_updates.keyring = true,
                // The other actions change only the state.
                _ => {}
            }
        }
        Ok(())
    }

    fn reserve_rows(&mut self, actions: &[PlannedAction]) {
        let (mut key_bytes, mut value_bytes) = (0, 0);
        for action in actions {
            let PlannedAction::PutRows { mutations, .. } = action else { continue };
            for mutation in mutations.iter() {
                key_bytes += RowKey::encoded_len(mutation.key());
                value_bytes += draft_of(mutation).max_stored_len();
            }
        }
        reserve_exact(&mut self.row_keys, key_bytes);
        reserve_exact(&mut self.row_values, value_bytes);
    }

    fn put_row(&mut self, key: &[u8], commit_ts: Timestamp, draft: RowDraft<'_>) -> Result<(), PerformError> {
        reserve_exact(&mut self.row_keys, RowKey::encoded_len(key));
        reserve_exact(&mut self.row_values, draft.max_stored_len());
        RowKey::encode_into(key, commit_ts, &mut self.row_keys);
        self.store.cipher.encrypt_into(&self.row_keys, draft, &mut self.row_values)?;
        self.batch.put(&self.rows, self.row_keys.split(), self.row_values.split());
        Ok(())
    }

    fn put_locks(&mut self, lock: KeyLock, mutations: &Mutations) -> Result<(), PerformError> {
        for mutation in mutations.iter() {
            let key = Bytes::copy_from_slice(mutation.key());
            let (draft, lock_key) = (draft_of(mutation), lock_key(&key, lock));
            if let Some(before) = self.tables.locks.put(key.clone(), lock) {
                self.batch.delete(&self.locks, self::lock_key(&key, before));
            }
            let value = self.store.cipher.encrypt(&lock_key, draft)?;
            self.batch.put(&self.locks, lock_key.clone(), value);
            let RowDraft { tombstone, expire_at, body } = draft;
            let body = Bytes::copy_from_slice(body);
            self.prewritten.insert(lock_key, DecryptedRow { tombstone, expire_at, body });
        }
        Ok(())
    }

    /// Decrypts the stored locks of each transaction that one of the `actions` commits. Fails if the node has not
    /// loaded the encryption key of a lock yet. The caller then waits for the key and tries again.
    pub fn open_locks(&mut self, actions: &[PlannedAction]) -> Result<(), PerformError> {
        for action in actions {
            let (PlannedAction::EndTransaction { start_ts, outcome: TransactionOutcome::Committed(_) }
            | PlannedAction::ReleaseLocks { owner: start_ts, commit_ts: Some(_) }) = action
            else {
                continue;
            };
            let held = self.tables.locks.held_by(*start_ts).map(|(key, lock)| lock_key(key, lock));
            let stored: Vec<_> = held.filter(|lock_key| !self.prewritten.contains_key(lock_key)).collect();
            let is_quick = stored.len() <= QUICK_LOCKS;
            let open = || {
                stored.into_iter().try_for_each(|lock_key| {
                    let opened = self.stored_lock(&lock_key)?;
                    self.prewritten.insert(lock_key, opened);
                    Ok::<_, PerformError>(())
                })
            };
            if is_quick { open() } else { task::in_place(open) }?;
        }
        Ok(())
    }

    /// Removes the locks of an owner. With a commit timestamp, their values become rows.
    fn release_locks(&mut self, owner: Timestamp, commit_ts: Option<Timestamp>) -> Result<(), PerformError> {
        for (key, lock) in self.tables.locks.take(owner) {
            let lock_key = lock_key(&key, lock);
            let prewritten = self.prewritten.remove(&lock_key);
            if let Some(commit_ts) = commit_ts {
                let row = prewritten.map_or_else(|| self.stored_lock(&lock_key), Ok)?;
                self.put_row(&key, commit_ts, row.draft())?;
                if let Some(pending_view) = self.pending_view.get_mut() {
                    pending_view.unwritten.add(key, commit_ts);
                }
            }
            self.batch.delete(&self.locks, lock_key);
        }
        Ok(())
    }

    /// The rows are in the store already, because each change of the ownership ends its batch.
    fn delete_rows(&mut self, span: &Span) -> Result<(), PerformError> {
        let view = self.store.engine.view()?;
        task::in_place(|| {
            for row in view.range(&self.rows, RowKey::range(&span.start, &span.end), Direction::Forward)? {
                self.batch.delete(&self.rows, Bytes::copy_from_slice(&row?.0));
            }
            Ok(())
        })
    }

    fn end_transaction(
        &mut self,
        start_ts: Timestamp,
        outcome: TransactionOutcome,
    ) -> Result<(), PerformError> {
        let commit_ts = match outcome {
            TransactionOutcome::Committed(position) => Some(position.commit_ts),
            TransactionOutcome::RolledBack => None,
        };
        self.release_locks(start_ts, commit_ts)?;
        let transactions =
            StoredTransactions { keyspaces: self.store.keyspaces, generation: self.applied.generation };
        transactions.put(&mut self.batch, start_ts, outcome);
        if let Some(evicted) = self.tables.locks.record_outcome(start_ts, outcome) {
            transactions.delete(&mut self.batch, evicted);
            let horizon = &mut self.applied.state.transaction_horizon;
            *horizon = Some(evicted).max(*horizon);
        }
        Ok(())
    }

    fn stored_lock(&self, lock_key: &Bytes) -> Result<DecryptedRow, PerformError> {
        let value = self.pending_view()?.stored.get(&self.locks, lock_key)?;
        let missing = || PerformError::Record { record: "lock", reason: "it is missing".to_owned() };
        Ok(self.store.cipher.decrypt(lock_key, value.ok_or_else(missing)?)?)
    }

    pub fn set_membership(&mut self, record: &MembershipRecord) {
        self.batch.put(self.store.keyspaces.meta(), stored::MEMBERSHIP, encode(record));
        self.applied.state.membership = record.id;
    }

    pub fn last_applied(&self) -> Option<LogId> {
        self.applied.last
    }

    /// Marks an entry as applied. This has to be the last call for the entry.
    pub fn mark_applied(&mut self, id: LogId) {
        self.applied.last = Some(id);
    }

    pub fn bytes(&self) -> usize {
        self.batch.bytes()
    }

    fn store_request(&mut self, request: RequestId, first: CommitPosition) {
        let requests =
            StoredRequests { keyspaces: self.store.keyspaces, generation: self.applied.generation };
        requests.put(&mut self.batch, &request, first);
        if let Some(evicted) = self.tables.requests.insert(request, first) {
            requests.delete(&mut self.batch, &evicted);
            let horizon = &mut self.applied.state.horizon;
            *horizon = request_created_at(&evicted).max(*horizon);
        }
    }

    fn pending_view(&self) -> Result<&PendingView, RowError> {
        if let Some(pending_view) = self.pending_view.get() {
            return Ok(pending_view);
        }
        let mut unwritten = UnwrittenVersions::default();
        for op in self.batch.ops() {
            if let BatchOp::Put { keyspace, key, .. } = op
                && *keyspace == self.rows
            {
                let key = RowKey::decode(key)
                    .map_err(|reason| RowError::RowKey { keyspace: keyspace.to_string(), reason })?;
                unwritten.add(key.user_key, key.commit_ts);
            }
        }
        let stored = self.store.engine.view()?;
        Ok(self.pending_view.get_or_init(|| PendingView { stored, unwritten }))
    }

    /// Adds the changed records and the applied index, and returns the batch.
    pub fn finish(mut self) -> FinishedBatch {
        let meta = self.store.keyspaces.meta();
        for key in std::mem::take(&mut self.touched) {
            match self.applied.state.record(key) {
                Some(value) => self.batch.put(meta, key.encode(), value),
                None => self.batch.delete(meta, key.encode()),
            }
        }
        self.batch.put(meta, stored::APPLIED, encode(&self.applied));
        FinishedBatch { batch: self.batch, applied: self.applied, tables: self.tables }
    }
}

/// Replaces an empty buffer if it is too small. `BytesMut::reserve` could allocate much more than needed.
fn reserve_exact(buffer: &mut BytesMut, bytes: usize) {
    if buffer.capacity() < bytes {
        *buffer = BytesMut::with_capacity(bytes);
    }
}

fn draft_of(mutation: Mutation<'_>) -> RowDraft<'_> {
    match mutation {
        Mutation::Put { value, expire_at, .. } => RowDraft { tombstone: false, expire_at, body: value },
        Mutation::Delete { .. } => RowDraft { tombstone: true, expire_at: 0, body: &[] },
    }
}

fn lock_key(key: &[u8], lock: KeyLock) -> Bytes {
    LockKey::encode(key, lock.start_ts, lock.expires_at.get())
}

impl CommittedData for ApplyBatch<'_> {
    fn commit_position(&self, request: &RequestId) -> Option<CommitPosition> {
        self.tables.requests.commit_position(request)
    }

    fn locks(&self) -> &LockTable {
        &self.tables.locks
    }

    fn newer(&self, key: &[u8], than: Timestamp) -> Result<Option<Timestamp>, RowError> {
        let PendingView { stored, unwritten } = self.pending_view()?;
        let search = || task::in_place(|| newer_version(&**stored, &self.rows, key, than));
        match unwritten.newer(key, than) {
            None if self.recent_changes.is_some_and(|index| !index.may_have_changed(key, than)) => {
                debug_assert!(!matches!(search(), Ok(Some(_))), "the index of recent changes lacks a commit");
                Ok(None)
            }
            None => search(),
            newest => Ok(newest),
        }
    }

    fn first_newer(&self, span: KeySpan<'_>, than: Timestamp) -> Result<Option<ChangedKey>, RowError> {
        let PendingView { stored, unwritten } = self.pending_view()?;
        let stored =
            task::in_place(|| first_newer_version(&**stored, &self.rows, (span.start, span.end), than))?;
        Ok(smaller_key(unwritten.first_newer(span, than), stored))
    }
}
