//! Applies committed log entries to the store. This module implements openraft's state machine traits.
//!
//! Several entries share one write to the store. Their proposers get the answers after that write.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use elastickv_engine::EngineError;
use elastickv_fsm::{
    ApplyBatch, Command, Decision, EntryForm, EntryHeader, FinishedBatch, GroupState, KeyringUpdates,
    LogEncryption, MembershipRecord, Payload, PerformError, PlanningRules, SupportedVersions,
    check_entry_header, decode_command, plan,
};
use elastickv_log::{Log, LogSpace};
use elastickv_sys::latency::{Stopwatch, WriteStage};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::{failpoint, pause_point, task};
use elastickv_types::{FullNodeId, LogId, LogIndex};
use futures_util::{Stream, TryStreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};

use crate::config::GroupConfig;
use crate::convert::{self, ApplyResult, RaftEntry, RaftLogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::entry;
use crate::log_store::{DurableEnd, LogStore};
use crate::member::Membership;
use crate::node_keys::{NodeKeys, NodeKeysError};
use crate::replica::{GroupWaitReason, Replica};
use crate::snapshots::{SnapshotFile, Snapshots};

type Responder = openraft::storage::ApplyResponder<TypeConfig>;
type RaftSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// A batch is written when it reaches the reserve divided by this number, within the two limits below. On a full disk,
/// the log can only be purged if the flush of the last batch fits into the reserve.
const BATCHES_PER_RESERVE: u64 = 16;
const MIN_BATCH_BYTES: u64 = 256 << 10;
const MAX_BATCH_BYTES: u64 = 4 << 20;
const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct StateMachine {
    pub replica: Arc<Replica>,
    pub snapshots: Arc<Snapshots>,
    pub durable_end: DurableEnd,
    pub log: Log,
    pub rules: PlanningRules,
    pub versions: SupportedVersions,
    pub stopwatch: Stopwatch,
}

/// Entries that are applied to the batch but not written yet.
struct PendingBatch<'a> {
    batch: ApplyBatch<'a>,
    rules: PlanningRules,
    membership: Option<MembershipRecord>,
    admitted: BTreeSet<FullNodeId>,
    responders: Vec<(Responder, ApplyResult)>,
    last: Option<LogIndex>,
    /// Whether some rows were encrypted with a replaced key.
    uses_replaced_key: bool,
}

impl<'a> PendingBatch<'a> {
    fn begin(replica: &'a Replica, rules: PlanningRules) -> io::Result<Self> {
        let aborted = || io::Error::other("an earlier apply was aborted");
        Ok(Self {
            batch: replica.begin_batch().ok_or_else(aborted)?,
            rules,
            membership: None,
            admitted: replica.membership().admitted,
            responders: Vec::new(),
            last: None,
            uses_replaced_key: false,
        })
    }

    fn decide(&self, id: LogId, form: EntryForm, command: Command) -> Result<Decision, PerformError> {
        let header = EntryHeader { index: id.index, form };
        Ok(plan(self.batch.state(), &self.batch, self.rules, header, command)?)
    }

    /// An elected leader begins its term with a blank entry. Only a recovery begins one with a membership.
    fn is_forced_membership(&self, id: LogId) -> bool {
        self.batch.last_applied().is_some_and(|last| last.term < id.term)
            && !SafetyRule::StaleKeys.is_disabled()
    }

    fn add_membership(&mut self, id: LogId, membership: &Membership) {
        let body = entry::encode_membership(membership);
        self.admitted.extend(membership.members.keys());
        let record = MembershipRecord { id: Some(id), body, admitted: self.admitted.clone() };
        self.batch.set_membership(&record);
        self.membership = Some(record);
    }

    fn mark_applied(&mut self, id: LogId, responder: Option<Responder>, result: ApplyResult) {
        let previous = self.batch.last_applied();
        assert!(
            id.index == LogIndex::after(previous) && Some(id) > previous,
            "each entry must be applied once, and in order"
        );
        self.batch.mark_applied(id);
        self.last = Some(id.index);
        self.responders.extend(responder.map(|responder| (responder, result)));
    }

    /// Whether to write the batch now. A change of keys, cutovers or ownership is written at once, because later
    /// entries depend on it.
    fn should_flush(&self, reserve: u64) -> bool {
        self.batch.bytes() as u64 >= (reserve / BATCHES_PER_RESERVE).clamp(MIN_BATCH_BYTES, MAX_BATCH_BYTES)
            || self.batch.changes_ownership()
            || self.batch.keyring_updates() != KeyringUpdates::default()
    }
}

/// A log entry after decryption and decoding.
enum DecodedEntry {
    Command(EntryForm, Command),
    /// The entry was rejected without decryption, because its header names a key that is not allowed at this point.
    Decided(Decision),
}

fn fault(id: LogId, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("entry {id}: {error}"))
}

impl StateMachine {
    pub fn new(
        replica: Arc<Replica>,
        snapshots: Arc<Snapshots>,
        store: &LogStore,
        config: &GroupConfig,
    ) -> Self {
        let (log, durable_end) = (store.log.clone(), store.durable_end());
        Self {
            replica,
            snapshots,
            durable_end,
            log,
            rules: config.rules,
            versions: SupportedVersions::of_this_build(),
            stopwatch: config.stopwatch.clone(),
        }
    }

    /// Fails if the cluster has moved on to a version that this build does not know.
    fn check_version(&self, state: &GroupState) -> io::Result<()> {
        let checked = self.versions.check_stored(state.cluster_version());
        checked.map_err(|error| io::Error::other(format!("this build {error}; {}", error.remedy())))
    }

    /// Waits until an entry is durable on this node. A majority can commit the entry earlier than that. This wait
    /// ensures that the store is never ahead of the log. If the store is ahead at startup, the node therefore knows
    /// that the log has lost entries.
    async fn wait_until_durable(&mut self, index: LogIndex) -> io::Result<()> {
        let closed = |_| io::Error::other("the log was closed before the entry was durable");
        loop {
            let durable = self.durable_end.wait_for(|end| *end > index);
            match tokio::time::timeout(SPACE_RETRY_INTERVAL, durable).await {
                Ok(reached) => return reached.map(|_| ()).map_err(closed),
                // The log may be waiting for the space of these rows.
                Err(_) if self.replica.lacks_rows() => return Err(io::Error::other("the rows are dropped")),
                Err(_) if self.log.space() != LogSpace::Available => {
                    self.replica.set_waiting(Some(GroupWaitReason::DiskSpace))
                }
                Err(_) => {}
            }
        }
    }

    async fn add(
        &mut self,
        pending: &mut PendingBatch<'_>,
        entry: RaftEntry,
        responder: Option<Responder>,
    ) -> io::Result<()> {
        let id = convert::log_id(&entry.log_id);
        let result = match entry.payload {
            EntryPayload::Blank => ApplyResult::default(),
            EntryPayload::Normal(proposal) => {
                let decision = self.decide(pending, id, proposal.0).await?;

                failpoint!(MisfitMet, if matches!(decision.answer, elastickv_fsm::CommandAnswer::WrongForm(_)));
                if decision.writes_rows() {
                    self.wait_for_key(id, |_| self.replica.can_write_rows(None)).await?;
                    let open_locks = || pending.batch.open_locks(&decision.actions);
                    self.retry(open_locks, GroupWaitReason::of).await?.map_err(|error| fault(id, error))?;

                    pending.uses_replaced_key |= self.replica.uses_replaced_key();
                }
                pending.batch.perform(decision.actions).map_err(|error| fault(id, error))?;
                self.check_version(pending.batch.state())?;
                decision.answer
            }
            EntryPayload::Membership(membership) => {
                if pending.is_forced_membership(id) {
                    let actions = pending.batch.state().plan_forced_membership();
                    pending.batch.perform(actions).map_err(|error| fault(id, error))?;
                }
                let version = membership.nodes().find_map(|(_, member)| member.founding_version);
                let actions = pending.batch.state().plan_founding(version);
                pending.batch.perform(actions).map_err(|error| fault(id, error))?;
                self.check_version(pending.batch.state())?;
                pending.add_membership(id, &convert::membership(&membership));
                ApplyResult::default()
            }
        };
        pending.mark_applied(id, responder, result);
        Ok(())
    }

    /// Planning reads the store. It consumes the command, so each attempt decodes the entry again.
    async fn decide(
        &self,
        pending: &mut PendingBatch<'_>,
        id: LogId,
        payload: Bytes,
    ) -> io::Result<Decision> {
        let raft = pending.batch.state().raft.clone();
        loop {
            let (form, command) = match self.decode(&raft, id, payload.clone()).await? {
                DecodedEntry::Decided(decision) => return Ok(decision),
                DecodedEntry::Command(form, command) => (form, command),
            };
            failpoint!(EntryCommitted, if command.concerns_keys());
            failpoint!(MarkerCommitted, if command.is_marker());
            match pending.decide(id, form, command) {
                Err(error) if GroupWaitReason::of(&error) == Some(GroupWaitReason::Reads) => {
                    self.pause(GroupWaitReason::Reads).await?;
                    self.replica.set_waiting(None);
                }
                decided => return decided.map_err(|error| fault(id, error)),
            }
        }
    }

    /// Decrypts and decodes an entry. The header is checked first, and an invalid entry is rejected without decryption.
    /// This order matters, because this node may no longer have the key of an invalid entry.
    async fn decode(&self, raft: &LogEncryption, id: LogId, payload: Bytes) -> io::Result<DecodedEntry> {
        let (form, command) = match Payload::split(payload).map_err(|error| fault(id, error))? {
            Payload::Clear(command) => (EntryForm::Clear, command),
            Payload::Encrypted(envelope) => {
                let key = NodeKeys::key_id_of(&envelope).map_err(|error| fault(id, error))?;
                let form = EntryForm::Encrypted(key);
                if let Err(wrong_form) =
                    check_entry_header(raft, self.rules, EntryHeader { index: id.index, form })
                {
                    return Ok(DecodedEntry::Decided(Decision::wrong_form(wrong_form)));
                }
                (form, self.wait_for_key(id, |keys| keys.decrypt(self.replica.group, &envelope)).await?)
            }
        };
        Ok(DecodedEntry::Command(form, decode_command(command).map_err(|error| fault(id, error))?))
    }

    /// Retries while a key is known but not unwrapped yet.
    async fn wait_for_key<T>(
        &self,
        id: LogId,
        mut attempt: impl FnMut(&NodeKeys) -> Result<T, NodeKeysError>,
    ) -> io::Result<T> {
        let reason = |error: &NodeKeysError| error.waits_for().map(GroupWaitReason::Key);
        self.retry(|| attempt(&self.replica.keys), reason).await?.map_err(|error| fault(id, error))
    }

    /// Repeats an attempt while its error gives a reason to wait. Meanwhile, the entry is safe in the log.
    async fn retry<T, E>(
        &self,
        mut attempt: impl FnMut() -> Result<T, E>,
        reason: impl Fn(&E) -> Option<GroupWaitReason>,
    ) -> io::Result<Result<T, E>> {
        let mut has_waited = false;
        loop {
            let result = attempt();
            let Some(reason) = result.as_ref().err().and_then(&reason) else {
                if has_waited {
                    self.replica.set_waiting(None);
                }
                return Ok(result);
            };
            drop(result);
            has_waited = true;
            self.pause(reason).await?;
        }
    }

    /// Writes a batch to the store and answers the proposers. A batch that changes keys or cutovers needs three syncs,
    /// in this order: the earlier writes, the sidecar (the local key file), and the batch. The new keys are used only
    /// after these syncs.
    async fn flush(&mut self, pending: PendingBatch<'_>) -> io::Result<()> {
        let PendingBatch { batch, membership, responders, last, uses_replaced_key, .. } = pending;
        let Some(last) = last else {
            self.replica.return_tables(batch.finish().tables);
            return Ok(());
        };
        self.replica.begin_writing();
        self.wait_until_durable(last).await?;
        let started = self.stopwatch.now();
        let updates = batch.keyring_updates();
        let is_read_at_startup = membership.is_some() || batch.changes_cluster_version();
        let write = match (uses_replaced_key, batch.changes_ownership()) {
            (true, _) => Replica::write_under_replaced_key,
            (false, true) => Replica::write_with_latch,
            (false, false) => Replica::write,
        };
        let FinishedBatch { batch, applied, tables } = batch.finish();
        let state = applied.state.clone();
        let persist = |replica: &Replica| task::in_place(|| replica.engine.persist());
        if updates.sidecar {
            // The update of the sidecar may remove a replaced key. So all re-encrypted rows must be durable first.
            self.wait_for_disk(persist).await?;
            failpoint!(SidecarDue);
            let record = || self.replica.keys.record(self.replica.group, &state);
            task::in_place(record).map_err(io::Error::other)?;
            failpoint!(SidecarDurable);
        }
        self.wait_for_disk(|replica| write(replica, batch.clone(), applied.clone(), membership.clone()))
            .await?;
        failpoint!(BatchWritten, if updates != KeyringUpdates::default());
        if updates.sidecar {
            self.wait_for_disk(persist).await?;
            failpoint!(BatchDurable);
        } else if is_read_at_startup {
            // The startup checks and the offline commands read the members and the cluster version from the store.
            // However, a full disk must not block a change of the members.
            match persist(&self.replica) {
                Ok(()) | Err(EngineError::Full { .. } | EngineError::Unreadable { .. }) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        if updates.keyring {
            self.replica.keys.publish(&state).map_err(io::Error::other)?;
            failpoint!(KeyringPublished);
        }
        self.replica.return_tables(tables);
        self.stopwatch.record_since(WriteStage::Apply, started);
        self.replica.set_applying(true);
        for (responder, result) in responders {
            responder.send(result);
        }
        failpoint!(EntriesAnswered, if updates != KeyringUpdates::default());
        Ok(())
    }

    /// Retries while the disk is full, or the store is unreadable.
    async fn wait_for_disk(&self, attempt: impl Fn(&Replica) -> Result<(), EngineError>) -> io::Result<()> {
        self.retry(|| attempt(&self.replica), GroupWaitReason::of_engine).await?.map_err(io::Error::other)
    }

    /// Waits before a retry. Fails if the group was closed, or if its rows are dropped.
    async fn pause(&self, reason: GroupWaitReason) -> io::Result<()> {
        self.replica.set_waiting(Some(reason));
        tokio::time::sleep(reason.retry_interval()).await;

        match self.replica.is_closed.load(Ordering::Relaxed) || self.replica.lacks_rows() {
            true => Err(io::Error::other("the group was closed")),
            false => Ok(()),
        }
    }

    async fn apply_all<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let replica = self.replica.clone();
        let mut pending = PendingBatch::begin(&replica, self.rules)?;
        while let Some((entry, responder)) = entries.try_next().await? {
            self.add(&mut pending, entry, responder).await?;
            if pending.should_flush(self.snapshots.reserve) {
                self.flush(pending).await?;
                pending = PendingBatch::begin(&replica, self.rules)?;
            }
        }
        self.flush(pending).await
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        let last = self.replica.applied().last.map(convert::raft_log_id);
        Ok((last, stored_membership(&self.replica.membership())?))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        pause_point!(ApplyDue);
        let replica = self.replica.clone();
        let _applying = replica.applying.lock().await;
        replica.set_applying(true);
        let result = if replica.lacks_rows() { Ok(()) } else { self.apply_all(&mut entries).await };
        replica.set_applying(false);
        if replica.lacks_rows() {
            // The next snapshot has the effects of these entries.
            while entries.try_next().await?.is_some() {}
            return Ok(());
        }
        if let Err(error) = &result {
            tracing::error!(group = self.replica.group.get(), %error, "stopped applying entries");
        }
        result
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let (replica, snapshots) = (self.replica.clone(), self.snapshots.clone());
        let install = move || snapshots.install(&replica, snapshot);
        task::blocking(install).await.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        self.snapshots.current().map(raft_snapshot).transpose()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;

    /// Returns the snapshot that was prepared for this request, or else the current snapshot. If neither exists, this
    /// method builds a new snapshot.
    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        if let Some(ready) = self.snapshots.take_ready().or_else(|| self.snapshots.current()) {
            return raft_snapshot(ready);
        }
        let (replica, snapshots) = (self.replica.clone(), self.snapshots.clone());
        let build = move || snapshots.build(&replica, snapshots.reserve);
        let file = task::blocking(build).await.map_err(io::Error::other)?;
        raft_snapshot(file.map_err(io::Error::other)?)
    }
}

fn stored_membership(record: &MembershipRecord) -> io::Result<StoredMembership> {
    if record.id.is_none() && record.body.is_empty() {
        return Ok(StoredMembership::default());
    }
    let membership = convert::raft_membership(&entry::decode_membership(record.body.clone())?)?;
    Ok(StoredMembership::new(record.id.map(convert::raft_log_id), membership))
}

pub fn raft_snapshot(file: SnapshotFile) -> io::Result<RaftSnapshot> {
    let meta = SnapshotMeta {
        last_log_id: file.head.applied.last.map(convert::raft_log_id),
        last_membership: stored_membership(&file.head.membership)?,
    };
    Ok(RaftSnapshot { meta, snapshot: file })
}

#[cfg(test)]
mod tests;
