//! Reads the stored state of a group without opening the group. The checks at startup need this data to decide
//! whether the group may be opened.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use elastickv_crypto::{Dek, EntryContext, KeyMaterial, Raft};
use elastickv_datadir::log_dir;
use elastickv_engine::SharedEngine;
use elastickv_fsm::{
    AppliedState, Command, ControlState, EntryForm, EntryHeader, GroupKeyspaces, GroupState,
    MembershipRecord, NoCommittedData, OperationStep, Payload, PerformError, PlanningRules, SnapshotHead,
    StepCommand, decode_command, plan, read_applied, read_membership, read_snapshot_head,
};
use elastickv_log::{Log, LogEntry, LogError, LostRecords};
use elastickv_sys::files::SharedFiles;
use elastickv_types::{GroupId, LogId, LogIndex};

use crate::log_store::entries_from;
use crate::member::Membership;
use crate::node_keys::NodeKeys;
use crate::{entry, snapshots};

/// The state of a group according to its store and its latest snapshot.
#[derive(Clone, Debug)]
pub struct StoredGroup {
    group: GroupId,
    pub applied: AppliedState,
    pub membership: Membership,
    /// The head of the latest readable snapshot.
    pub snapshot: Option<SnapshotHead>,
}

/// The key state and the membership that the group will have once the whole log is applied.
#[derive(Clone, Debug)]
pub struct ReplayedState {
    pub control: Option<Arc<ControlState>>,
    pub membership: Membership,
}

impl StoredGroup {
    /// Reads the state without changing any file. `dir` is the directory of the group.
    pub fn read(
        group: GroupId,
        engine: &SharedEngine,
        files: &SharedFiles,
        dir: &Path,
    ) -> Result<Self, PerformError> {
        let keyspaces = GroupKeyspaces::new(group);
        let snapshot = newest_snapshot(group, files, dir);
        if !engine.keyspaces()?.contains(keyspaces.meta()) {
            let (applied, membership) = (AppliedState::new(group), Membership::default());
            return Ok(Self { group, applied, membership, snapshot });
        }
        let view = engine.view()?;
        let applied = read_applied(&*view, &keyspaces)?;
        let membership = members(read_membership(&*view, &keyspaces)?)?;
        Ok(Self { group, applied, membership, snapshot })
    }

    /// The last entry that the store or the snapshot has, and the membership at that entry.
    pub(crate) fn newest(&self) -> (Option<LogId>, Membership) {
        match self.snapshot.as_ref().filter(|head| head.applied.last > self.applied.last) {
            Some(head) => (head.applied.last, members(head.membership.clone()).unwrap_or_default()),
            None => (self.applied.last, self.membership.clone()),
        }
    }

    /// Whether the store has lost values, no other member has them, and an intact snapshot or the log does.
    pub fn needs_local_rebuild(
        &self,
        engine: &SharedEngine,
        log: &Log,
        files: &SharedFiles,
        dir: &Path,
    ) -> bool {
        let rows = GroupKeyspaces::new(self.group).rows(self.applied.generation);
        if self.membership.voters.iter().flatten().count() != 1
            || engine.lost_values(&rows, &Bytes::new(), 1).unwrap_or_default().is_empty()
            || LostRecords::read(&**files, &log_dir(dir)) != Ok(None)
        {
            return false;
        }
        let dir = snapshots::dir(dir);
        match files.list(&dir).unwrap_or_default().iter().rfind(|name| snapshots::finished_id(name).is_some())
        {
            Some(name) => {
                name.ends_with(snapshots::FINISHED)
                    && log.purged() <= self.snapshot.as_ref().and_then(|head| head.applied.last)
                    && snapshots::read_all(files, &dir.join(name), self.group).is_ok()
            }
            None => log.purged().is_none(),
        }
    }

    /// Applies the rest of the log to the replicated state, without writing rows. This recovers the latest changes if
    /// the store is lost or outdated. Skips entries that cannot be decoded or cannot be decrypted with `keys`. The
    /// group reports the error later, when it applies these entries.
    pub fn replay_log(&self, log: &Log, keys: &[KeyMaterial]) -> Result<ReplayedState, LogError> {
        let deks: Vec<_> = keys.iter().filter_map(|key| Dek::<Raft>::new(key).ok()).collect();
        let (mut applied, mut membership) = (&self.applied, self.membership.clone());
        if let Some(head) = self.snapshot.as_ref().filter(|head| head.applied.last > applied.last) {
            applied = &head.applied;
            membership = members(head.membership.clone()).unwrap_or(membership);
        }
        let mut state = applied.state.clone();
        // If the log contradicts a received snapshot, the later entries of the log were never committed.
        if applied.last.is_some_and(|last| log.id_at(last.index).is_some_and(|in_log| in_log != last)) {
            return Ok(ReplayedState { control: state.control, membership });
        }
        for entry in entries_from(log, LogIndex::after(applied.last)) {
            let entry = entry?;
            if entry::is_command(&entry.payload) {
                replay(self.group, &mut state, &deks, entry);
            } else if let Ok(changed) = entry::decode_membership(entry.payload) {
                (membership, state.membership) = (changed, Some(entry.id));
            }
        }
        Ok(ReplayedState { control: state.control, membership })
    }
}

/// Applies an entry to the state if the entry contains a key command, or changes the rewrite job.
fn replay(group: GroupId, state: &mut GroupState, deks: &[Dek<Raft>], entry: LogEntry) {
    let (form, command) = match Payload::split(entry.payload) {
        Ok(Payload::Clear(command)) => (EntryForm::Clear, command),
        Ok(Payload::Encrypted(envelope)) => {
            let Ok(key) = NodeKeys::key_id_of(&envelope) else { return };
            let Some(dek) = deks.iter().find(|dek| dek.id() == key) else { return };
            let mut command = BytesMut::new();
            if dek.decrypt(EntryContext { group }, &envelope, &mut command).is_err() {
                return;
            }
            (EntryForm::Encrypted(key), command.freeze())
        }
        Err(_) => return,
    };
    let is_relevant = |command: &Command| command.concerns_keys() || matches!(command, Command::Job(_));
    let Some(command) = decode_command(command).ok().filter(is_relevant) else { return };
    let header = EntryHeader { index: entry.id.index, form };
    if let Ok(decision) = plan(state, &NoCommittedData, PlanningRules::default(), header, command) {
        decision.actions.iter().for_each(|action| state.perform(action, &mut BTreeSet::new()));
    }
}

/// Compares the cutovers (the log indexes at which encryption began) of a store and a snapshot. A cutover happens only
/// once per cluster, so different cutovers mean different clusters. A missing cutover is not a difference.
pub fn differing_cutovers(store: &GroupState, snapshot: &GroupState) -> Option<String> {
    let rows = |state: &GroupState| state.control.as_deref().and_then(|control| control.stage.storage());
    let entries = |state: &GroupState| state.raft.cutover;
    let pairs = [("rows", rows(store), rows(snapshot)), ("entries", entries(store), entries(snapshot))];
    pairs.into_iter().find_map(|(what, store, snapshot)| {
        let (store, snapshot) = (store?, snapshot?);
        (store != snapshot).then(|| {
            format!("the store encrypts {what} since index {store}, but the last snapshot since {snapshot}")
        })
    })
}

/// Whether the log contains an encrypted entry or the command that created the first keys. Ignores entries that cannot
/// be decoded. The group reports the error when it applies these entries.
pub fn log_shows_keys(log: &Log) -> Result<bool, LogError> {
    for entry in entries_from(log, LogIndex::default()) {
        if implies_keys(entry?) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn implies_keys(entry: LogEntry) -> bool {
    if !entry::is_command(&entry.payload) {
        return false;
    }
    match Payload::split(entry.payload) {
        Ok(Payload::Encrypted(_)) => true,
        Ok(Payload::Clear(command)) => decode_command(command).is_ok_and(|command| {
            matches!(command, Command::Step(StepCommand { step: OperationStep::Bootstrap(_), .. }))
        }),
        Err(_) => false,
    }
}

fn members(record: MembershipRecord) -> Result<Membership, PerformError> {
    if record.body.is_empty() {
        return Ok(Membership::default());
    }
    let undecodable =
        |error: std::io::Error| PerformError::Record { record: "membership", reason: error.to_string() };
    entry::decode_membership(record.body).map_err(undecodable)
}

/// Ignores unreadable snapshots. Opening the group reports the error.
fn newest_snapshot(group: GroupId, files: &SharedFiles, dir: &Path) -> Option<SnapshotHead> {
    let dir = snapshots::dir(dir);
    let names = files.list(&dir).unwrap_or_default();
    let finished = names.iter().filter(|name| snapshots::finished_id(name).is_some());
    let heads = finished.filter_map(|name| read_snapshot_head(&**files, &dir.join(name), group).ok());
    heads.max_by_key(|head| head.applied.last)
}

#[cfg(test)]
mod tests {

    use elastickv_fsm::TimestampBounds;
    use elastickv_log::LogOptions;
    use elastickv_test_support::memory_files::MemoryFiles;
    use elastickv_test_support::test_keys;

    use super::*;
    use crate::tests::{log_id, member, node_keys, single_member_record};

    /// A log with a blank entry and an entry with this payload.
    fn log_with(payload: Bytes) -> Log {
        let files = MemoryFiles::shared();
        let log = Log::open(files, Path::new("/log"), GroupId::CONTROL, LogOptions::default()).unwrap();
        let entry = |at, payload| LogEntry { id: log_id(1, at), payload };
        log.append(vec![entry(0, Bytes::new()), entry(1, payload)], Box::new(drop)).unwrap();
        log
    }

    /// An encrypted entry alone must be enough evidence, because the entry that created the keys may have been purged.
    #[test]
    fn an_encrypted_entry_shows_that_the_group_has_keys() {
        let keystore = test_keys::keystore("n1");
        test_keys::adopt(&keystore, &test_keys::table(keystore.load_token(), None));
        let keys = node_keys(keystore, "n1");
        for encrypted in [false, true] {
            let command = Command::Ceiling(TimestampBounds::default());
            let log = log_with(keys.payload(GroupId::CONTROL, &command, encrypted).unwrap());
            assert_eq!(log_shows_keys(&log).unwrap(), encrypted);
        }
    }

    #[test]
    fn entries_that_contradict_a_received_snapshot_are_not_replayed() {
        let member = member("n1");
        let log = log_with(single_member_record(&member, log_id(1, 1)).body);
        for (term, is_replayed) in [(1, true), (2, false)] {
            let last = Some(log_id(term, 0));
            let head = SnapshotHead {
                group: GroupId::CONTROL,
                applied: AppliedState { last, ..AppliedState::new(GroupId::CONTROL) },
                membership: MembershipRecord::default(),
                keyring_version: None,
            };
            let stored = StoredGroup {
                group: GroupId::CONTROL,
                applied: AppliedState::new(GroupId::CONTROL),
                membership: Membership::default(),
                snapshot: Some(head),
            };
            let replayed = stored.replay_log(&log, &[]).unwrap();
            assert_eq!(replayed.membership.members.contains_key(&member.id()), is_replayed, "term {term}");
        }
    }
}
