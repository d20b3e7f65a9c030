//! The actions of a plan, and how they change the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_types::{KeyId, LogIndex, RequestId, Span, Timestamp, TransactionId};

use super::UpkeepChange;
use super::{
    CatalogChange, ClusterVersion, CommitPosition, ControlState, EncryptionStage, GroupState, KeyLock,
    KeyRow, LogEncryption, OperationRecord, Ownership, PreparedTransaction, RangeRecordKey, RewriteJob,
    RunningOperation, StagedTransaction, StateRecordKey, TransactionOutcome, TransactionRecord,
    put_or_remove,
};
use crate::command::{Mutations, UnixMillis, WriterRegistryRow};

/// A planned change of the state or the store.
///
/// The actions of a plan are performed in this order:
///
/// 1. If the plan contains [`PlannedAction::WriteSidecar`], the sidecar (the node's key file) is synced.
/// 2. One batch writes all changes and the applied index.
/// 3. [`PlannedAction::PublishKeyring`] is performed.
/// 4. The proposer gets its answer.
///
/// If a crash loses the batch, the entry is applied again.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// The debug output omits user data, wrapped keys and tokens.
pub enum PlannedAction {
    /// Writes the new keys, encryption stage and cutover indexes to the sidecar.
    WriteSidecar,

    #[debug("PutRows({mutations:?} at {commit_ts})")]
    PutRows {
        commit_ts: Timestamp,
        mutations: Mutations,
    },
    /// Stores the result of a request. If the table is full, the oldest result is removed.
    #[debug("RememberRequest({request} at {}, {})", first.index, first.commit_ts)]
    RememberRequest {
        request: RequestId,
        first: CommitPosition,
    },
    #[debug("PutLocks({mutations:?} by {} until {})", lock.start_ts, lock.expires_at)]
    PutLocks {
        lock: KeyLock,
        mutations: Mutations,
    },
    /// Commits or removes the transaction's locks, and stores how it ended.
    #[debug("EndTransaction({start_ts} {outcome})")]
    EndTransaction {
        start_ts: Timestamp,
        outcome: TransactionOutcome,
    },
    #[debug("AdvanceTimestamp({to})")]
    AdvanceTimestamp {
        to: Timestamp,
    },
    #[debug("RaiseCeiling({to})")]
    RaiseCeiling {
        to: Timestamp,
    },
    #[debug("RaiseOldest({to})")]
    RaiseOldest {
        to: Timestamp,
    },

    #[debug("NoteEncrypted(key {key} at {at})")]
    NoteEncrypted {
        key: KeyId,
        at: LogIndex,
    },
    #[debug("CutOver(at {at})")]
    CutOver {
        at: LogIndex,
    },
    #[debug("RaiseFloor(key {key} at {at})")]
    RaiseFloor {
        key: KeyId,
        at: LogIndex,
    },

    #[debug("RaiseVersion({_0})")]
    RaiseVersion(ClusterVersion),
    ChangeUpkeep(UpkeepChange),
    #[debug("ConfirmFiles(at {at})")]
    ConfirmFiles {
        at: LogIndex,
    },
    #[debug("SetStage({})", _0.as_str())]
    SetStage(EncryptionStage),
    #[debug("PutKey({key} {} {})", row.purpose, row.state)]
    PutKey {
        key: KeyId,
        row: KeyRow,
    },
    #[debug("PutWriter(key {} node {} epoch {})", _0.key, _0.writer.node.short(), _0.writer.epoch)]
    PutWriter(WriterRegistryRow),
    #[debug("DropWriters(key {key})")]
    DropWriters {
        key: KeyId,
    },
    #[debug(
        "SetRunning({})",
        _0.as_ref().map_or("none".to_owned(), |to| format!("{} after {} steps", to.kind, to.steps.len()))
    )]
    SetRunning(Option<Box<RunningOperation>>),
    #[debug("SetJob({:?} at {})", _0.phase, _0.rate.map_or("no limit".to_owned(), |rate| rate.to_string()))]
    SetJob(Box<RewriteJob>),
    #[debug("Remember({} {} at {at})", record.kind, if record.outcome.is_ok() { "done" } else { "refused" })]
    Remember {
        at: LogIndex,
        record: Box<OperationRecord>,
    },
    #[debug("Forget(record of {at})")]
    Forget {
        at: LogIndex,
    },
    #[debug("MoveControlIndex({at})")]
    MoveControlIndex {
        at: LogIndex,
    },
    #[debug("MoveKeyringVersion({at})")]
    MoveKeyringVersion {
        at: LogIndex,
    },

    /// Like `EndTransaction`, for the locks of a prepared transaction. No outcome is stored.
    ReleaseLocks {
        owner: Timestamp,
        commit_ts: Option<Timestamp>,
    },
    SetPrepared(TransactionId, Option<Arc<PreparedTransaction>>),
    SetStaged(TransactionId, Option<Arc<StagedTransaction>>),
    SetRecord(TransactionId, Option<Arc<TransactionRecord>>),
    SetOwnership(Arc<Ownership>),
    /// Removes all versions of these keys.
    DeleteRows(Span),
    RaiseHorizon {
        to: UnixMillis,
    },
    ChangeCatalog(CatalogChange),
    #[debug("SetBackups({} bytes)", _1.len())]
    SetBackups(LogIndex, Bytes),
    /// Switches the node to the new encryption keys.
    PublishKeyring,
}

impl GroupState {
    /// Applies an action. Adds the keys of the changed records to `touched`.
    pub fn perform(&mut self, action: &PlannedAction, touched: &mut BTreeSet<StateRecordKey>) {
        self.check_invariants(action);
        match action {
            // These actions change only the tables, see [`GroupTables`](super::GroupTables).
            PlannedAction::PutRows { .. }
            | PlannedAction::RememberRequest { .. }
            | PlannedAction::PutLocks { .. }
            | PlannedAction::EndTransaction { .. }
            | PlannedAction::ReleaseLocks { .. }
            | PlannedAction::DeleteRows(_) => {}
            PlannedAction::RaiseHorizon { to } => self.horizon = Some(*to),
            PlannedAction::SetPrepared(id, prepared) => {
                put_or_remove(&mut Arc::make_mut(&mut self.transactions).prepared, *id, prepared.clone());
                touched.insert(StateRecordKey::Ranges(RangeRecordKey::Prepared(*id)));
            }
            PlannedAction::SetStaged(id, staged) => {
                put_or_remove(&mut Arc::make_mut(&mut self.transactions).staged, *id, staged.clone());
                touched.insert(StateRecordKey::Ranges(RangeRecordKey::Staged(*id)));
            }
            PlannedAction::SetRecord(id, record) => {
                put_or_remove(&mut Arc::make_mut(&mut self.transactions).records, *id, record.clone());
                touched.insert(StateRecordKey::Ranges(RangeRecordKey::Transaction(*id)));
            }
            PlannedAction::SetOwnership(ownership) => {
                self.ownership = ownership.clone();
                touched.insert(StateRecordKey::Ranges(RangeRecordKey::Ownership));
            }
            PlannedAction::ChangeCatalog(change) => {
                Arc::make_mut(&mut self.catalog).apply(change);
                touched.insert(StateRecordKey::Ranges(match change {
                    CatalogChange::PutRange(range) => RangeRecordKey::Range(range.id),
                    CatalogChange::RemoveRange(id) => RangeRecordKey::Range(*id),
                    _ => RangeRecordKey::Catalog,
                }));
            }
            PlannedAction::SetBackups(at, state) => {
                self.backups = Some((*at, state.clone()));
                touched.insert(StateRecordKey::Ranges(RangeRecordKey::Backups));
            }
            PlannedAction::WriteSidecar | PlannedAction::PublishKeyring => {}
            PlannedAction::AdvanceTimestamp { to } => self.last_commit_ts = *to,
            PlannedAction::RaiseCeiling { to } => self.ceiling = *to,
            PlannedAction::RaiseOldest { to } => self.oldest = *to,
            PlannedAction::NoteEncrypted { key, at } => {
                self.raft_mut().last_encrypted.insert(*key, *at);
                touched.insert(StateRecordKey::Encrypted(*key));
            }
            PlannedAction::CutOver { at } => {
                self.raft_mut().cutover = Some(*at);
                touched.insert(StateRecordKey::Cutover);
            }
            PlannedAction::RaiseFloor { key, at } => {
                self.raft_mut().floor.insert(*key, *at);
                touched.insert(StateRecordKey::Floor(*key));
            }
            PlannedAction::RaiseVersion(version) => {
                self.control_mut().cluster_version = *version;
                touched.extend([StateRecordKey::Control, StateRecordKey::ClusterVersion]);
            }
            PlannedAction::ConfirmFiles { at } => {
                self.control_mut().files_encrypted = Some(*at);
                touched.insert(StateRecordKey::FilesEncrypted);
            }
            PlannedAction::ChangeUpkeep(change) => {
                let control = self.control_mut();
                match change {
                    UpkeepChange::Policy(policy) => control.upkeep.policy = *policy,
                    UpkeepChange::Leak(leak) => control.upkeep.leak = Some(leak.clone()),
                    UpkeepChange::Goal(goal) => control.goals.goal = Some((**goal).clone()),
                    UpkeepChange::ExposeKek(kek) => control.goals.expose(kek, &control.keys),
                    UpkeepChange::Erasure(erasure) => control.goals.put_erasure(erasure),
                }
                let record = match change {
                    UpkeepChange::Policy(_) | UpkeepChange::Leak(_) => StateRecordKey::Upkeep,
                    _ => StateRecordKey::Goals,
                };
                touched.extend([StateRecordKey::Control, record]);
            }
            PlannedAction::SetStage(stage) => {
                self.control_mut().stage = *stage;
                touched.insert(StateRecordKey::Control);
            }
            PlannedAction::PutKey { key, row } => {
                let control = self.control_mut();
                // A rewrap changes the KEK, and so can a rotation.
                let earlier =
                    control.keys.get(*key).or_else(|| control.keys.get(control.keys.active(row.purpose)?));
                let wrappings = earlier.and_then(|old| old.wrapping.as_ref()).zip(row.wrapping.as_ref());
                if let Some((old, _)) =
                    wrappings.filter(|(old, new)| old.kek().identity() != new.kek().identity())
                {
                    control.upkeep.replaced_kek = Some(old.kek().clone());
                    touched.insert(StateRecordKey::Upkeep);
                }
                if control.goals.observe_key(row) {
                    touched.insert(StateRecordKey::Goals);
                }
                control.keys.put(*key, row.clone());
                touched.insert(StateRecordKey::Key(*key));
            }
            PlannedAction::PutWriter(registration) => {
                let WriterRegistryRow { key, writer } = *registration;
                self.control_mut().writers.put(key, writer);
                touched.insert(StateRecordKey::Writer(key, writer.node.short()));
            }
            PlannedAction::DropWriters { key } => {
                let removed = self.control_mut().writers.remove(*key);
                touched.extend(removed.into_iter().map(|short| StateRecordKey::Writer(*key, short)));
            }
            PlannedAction::SetRunning(running) => {
                self.control_mut().running = running.as_deref().cloned();
                touched.insert(StateRecordKey::Control);
            }
            PlannedAction::SetJob(job) => {
                let control = self.control_mut();
                control.upkeep.rewritten = control.rewritten();
                control.job = Some((**job).clone());
                touched.extend([StateRecordKey::Job, StateRecordKey::Upkeep]);
            }
            PlannedAction::Remember { at, record } => {
                let control = self.control_mut();
                // The operation ends when the data groups have followed.
                if matches!(control.stage, EncryptionStage::FullyEncrypted { .. }) {
                    control.upkeep.encrypted_at.get_or_insert(record.at);
                    touched.insert(StateRecordKey::Upkeep);
                }
                control.history.put(*at, (**record).clone());
                touched.extend([StateRecordKey::Control, StateRecordKey::History(*at)]);
            }
            PlannedAction::Forget { at } => {
                self.control_mut().history.forget(*at);
                touched.extend([StateRecordKey::Control, StateRecordKey::History(*at)]);
            }
            PlannedAction::MoveControlIndex { at } => {
                self.control_mut().control_index = Some(*at);
                touched.insert(StateRecordKey::Control);
            }
            PlannedAction::MoveKeyringVersion { at } => {
                self.control_mut().keyring_version = Some(*at);
                touched.insert(StateRecordKey::Control);
            }
        }
    }

    /// These are debug assertions, because a panic would stop all replicas at the same entry, also after a restart.
    fn check_invariants(&self, action: &PlannedAction) {
        match action {
            PlannedAction::AdvanceTimestamp { to } => {
                debug_assert!(*to >= self.last_commit_ts, "the last commit timestamp must not decrease");
            }
            PlannedAction::RaiseCeiling { to } => {
                debug_assert!(*to >= self.ceiling, "the ceiling must not decrease");
            }
            PlannedAction::RaiseOldest { to } => {
                debug_assert!(*to >= self.oldest, "the watermark must not decrease");
            }
            PlannedAction::RaiseHorizon { to } => {
                debug_assert!(Some(*to) >= self.horizon, "a forgotten request must not count as new");
            }
            PlannedAction::SetOwnership(next) => debug_assert!(
                next.last_move >= self.ownership.last_move
                    && next.last_restore >= self.ownership.last_restore,
                "a move or a restore that has ended must not begin again"
            ),
            PlannedAction::DeleteRows(span) => {
                debug_assert!(
                    !self.ownership.owned.overlaps(span.keys()),
                    "a group must keep the rows that it owns"
                );
            }
            _ => {}
        }
    }

    pub(super) fn raft_mut(&mut self) -> &mut LogEncryption {
        Arc::make_mut(&mut self.raft)
    }

    /// Only the control group calls this function.
    fn control_mut(&mut self) -> &mut ControlState {
        Arc::make_mut(self.control.get_or_insert_default())
    }
}
