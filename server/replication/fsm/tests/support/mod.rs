//! A replica without consensus: the tests pass entries to it, and it stores its state in an engine.

use std::path::Path;

use bytes::Bytes;
use elastickv_engine::model::ModelEngine;
use elastickv_engine::{Batch, Direction, Engine, KeyRange, KeyspaceName};
use elastickv_fsm::*;
use elastickv_mvcc::CleartextCipher;
use elastickv_test_support::memory_files::MemoryFiles;
use elastickv_types::*;

use random::HiddenState;

pub mod invariants;
pub mod random;
pub mod script;
mod show;
pub mod writes;

pub fn key(raw: u32) -> KeyId {
    KeyId::from_u32(raw).unwrap()
}

/// A UUIDv7. `tail` distinguishes ids of the same millisecond.
pub fn operation(created_ms: u64, tail: u64) -> OperationId {
    let mut raw = [0; 16];
    raw[..6].copy_from_slice(&created_ms.to_be_bytes()[2..]);
    raw[6] = 0x70;
    raw[8..].copy_from_slice(&(1 << 63 | tail).to_be_bytes());
    OperationId::from_bytes(raw)
}

pub fn origin(operation: OperationId, at_ms: u64) -> CommandOrigin {
    let (actor, reason) = (ActorName::truncated("ops"), ReasonText::truncated("because"));
    CommandOrigin { operation, actor, reason, at: UnixMillis::new(at_ms) }
}

pub fn new_key(id: KeyId, cohort: Cohort, created: UnixMillis) -> NewKey {
    NewKey { id, wrapping: wrapping("old"), commitment: commitment(id), created, cohort }
}

pub fn refused(text: &str) -> OperationEnd {
    OperationEnd::Refused { name: RefusalName::truncated("GateRefused"), text: ReasonText::truncated(text) }
}

pub fn commitment(of: KeyId) -> Commitment {
    Commitment::new([of.get() as u8; 32])
}

pub fn wrapping(by: &str) -> KeyWrapping {
    let kek = KekLabel { provider: "file".to_owned(), key: by.to_owned(), version: "1".to_owned() };
    KeyWrapping::new(WrappedKey::new(Bytes::from_static(&[0xcc; 60])).unwrap(), kek).unwrap()
}

/// An entry of the log with its answer.
#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "almost all entries are commands")]
pub enum Logged {
    Membership,
    /// Adds records of past operations to the history, one second apart. Each record uses one log index.
    Past {
        operations: u64,
        from_ms: u64,
    },
    Command(EntryForm, Command, CommandAnswer),
}

pub struct TestReplica {
    log: Vec<Logged>,
    keyspaces: GroupKeyspaces,
    engine: ModelEngine,
    pub applied: AppliedState,
    pub tables: GroupTables,
}

fn log_id(index: u64) -> LogId {
    LogId::new(Term::new(2), LogIndex::new(index))
}

fn membership(id: Option<LogId>) -> MembershipRecord {
    MembershipRecord { id, body: Bytes::from_static(b"members"), ..MembershipRecord::default() }
}

fn perform(
    batch: &mut ApplyBatch<'_>,
    header: EntryHeader,
    command: &Command,
    hidden: HiddenState,
) -> Decision {
    let visible = hidden.apply_to(batch.state(), command);
    let decision = plan(&visible, batch, PlanningRules::default(), header, command.clone()).unwrap();
    batch.perform(decision.actions.clone()).unwrap();
    decision
}

fn past(index: u64, number: u64, ms: u64) -> PlannedAction {
    let first = LogIndex::new(index);
    let CommandOrigin { operation, actor, reason, at } = origin(operation(ms, number), ms);
    let outcome = Ok(ChangeResult { changed: true, first, key: None });
    let record = OperationRecord { operation, kind: OperationKind::Rewrap, at, actor, reason, outcome };
    PlannedAction::Remember { at: first, record: Box::new(record) }
}

impl Default for TestReplica {
    fn default() -> Self {
        Self::new(GroupId::CONTROL)
    }
}

impl TestReplica {
    /// A replica whose first entry is a membership.
    pub fn new(group: GroupId) -> Self {
        let (keyspaces, engine) = (GroupKeyspaces::new(group), ModelEngine::new());
        for keyspace in
            [keyspaces.meta(), &keyspaces.rows(Generation::FIRST), &keyspaces.locks(Generation::FIRST)]
        {
            engine.create_keyspace(keyspace).unwrap();
        }
        let (log, tables) = Default::default();
        let mut replica = Self { log, keyspaces, engine, applied: AppliedState::new(group), tables };
        if group != GroupId::CONTROL {
            // A new data group owns no keys, so it would reject all writes.
            let ownership = Ownership { last_move: Some(MoveId::new(1)), ..Ownership::default() };
            let mut batch = ApplyBatch::new(replica.store(), replica.applied.clone(), GroupTables::default());
            batch.perform(vec![PlannedAction::SetOwnership(ownership.into())]).unwrap();
            let ready = batch.finish();
            replica.write(ready);
        }
        replica.append(Logged::Membership);
        replica
    }

    pub fn state(&self) -> &GroupState {
        &self.applied.state
    }

    pub fn control(&self) -> &ControlState {
        self.state().control.as_deref().expect("this is the control group")
    }

    pub fn next_index(&self) -> LogIndex {
        self.applied.last.map_or(LogIndex::default(), |id| id.index.next())
    }

    fn store(&self) -> GroupStore<'_> {
        GroupStore { keyspaces: &self.keyspaces, engine: &self.engine, cipher: &CleartextCipher }
    }

    pub fn append(&mut self, entry: Logged) {
        self.apply_all(std::slice::from_ref(&entry));
        self.log.push(entry);
    }

    pub fn apply(&mut self, form: EntryForm, command: &Command) -> Decision {
        self.apply_hiding(HiddenState::Nothing, form, command)
    }

    /// Encodes, decodes and applies a command. The planner does not see the part of the state given by `hidden`. The
    /// command is planned and performed twice, to check that the results are equal.
    pub fn apply_hiding(&mut self, hidden: HiddenState, form: EntryForm, command: &Command) -> Decision {
        let command = decode_command(encode_command(command)).unwrap();
        let header = EntryHeader { index: self.next_index(), form };
        let attempt = || {
            let mut batch = ApplyBatch::new(self.store(), self.applied.clone(), self.tables.clone());
            let decision = perform(&mut batch, header, &command, hidden);
            batch.mark_applied(log_id(header.index.get()));
            (decision, batch.finish())
        };
        let ((expected, tried), (decision, ready)) = (attempt(), attempt());
        assert_eq!(decision, expected, "{command:?} has a nondeterministic decision");
        assert_eq!(tried.batch, ready.batch, "{command:?} has a nondeterministic batch");
        assert_eq!(tried.applied, ready.applied, "{command:?} has a nondeterministic state");
        assert_eq!(tried.tables, ready.tables, "{command:?} has nondeterministic tables");
        self.write(ready);
        self.log.push(Logged::Command(form, command, decision.answer.clone()));
        decision
    }

    /// Applies entries in one batch. Each command must get the same answer as the first time.
    fn apply_all(&mut self, entries: &[Logged]) {
        let tables = std::mem::take(&mut self.tables);
        let mut batch = ApplyBatch::new(self.store(), self.applied.clone(), tables);
        let mut index = self.next_index().get();
        for entry in entries {
            match entry {
                Logged::Membership => batch.set_membership(&membership(Some(log_id(index)))),
                Logged::Past { operations, from_ms } => {
                    let record = |number| past(index + number, number, from_ms + number * 1000);
                    batch.perform((0..*operations).map(record).collect()).unwrap();
                    index += operations - 1;
                }
                Logged::Command(form, command, expected) => {
                    let header = EntryHeader { index: LogIndex::new(index), form: *form };
                    let decision = perform(&mut batch, header, command, HiddenState::Nothing);
                    assert_eq!(decision.answer, *expected, "entry {index} has another answer in the replay");
                }
            }
            batch.mark_applied(log_id(index));
            index += 1;
        }
        let ready = batch.finish();
        self.write(ready);
    }

    fn write(&mut self, ready: FinishedBatch) {
        self.engine.write(ready.batch).unwrap();
        (self.applied, self.tables) = (ready.applied, ready.tables);
    }

    /// Replays the whole log on a new store in batches of this size. Both stores must end up equal.
    pub fn check_replay(&self, batch_size: usize) {
        let mut other = TestReplica::new(self.keyspaces.group());
        self.log[1..].chunks(batch_size).for_each(|entries| other.apply_all(entries));
        let generation = self.applied.generation;
        let applied = AppliedState { generation, ..other.applied.clone() };
        assert_eq!(applied, self.applied, "{batch_size} at once");
        assert_eq!(other.tables, self.tables, "{batch_size} at once");
        assert_eq!(other.rows(), self.rows(), "{batch_size} at once");
        assert_eq!(other.locks(), self.locks(), "{batch_size} at once");
    }

    fn pairs(&self, keyspace: &KeyspaceName) -> Vec<(Bytes, Bytes)> {
        let view = self.engine.view().unwrap();
        view.range(keyspace, KeyRange::ALL, Direction::Forward).unwrap().map(Result::unwrap).collect()
    }

    pub fn locks(&self) -> Vec<(Bytes, Bytes)> {
        self.pairs(&self.keyspaces.locks(self.applied.generation))
    }

    pub fn rows(&self) -> Vec<(Bytes, Bytes)> {
        self.pairs(&self.keyspaces.rows(self.applied.generation))
    }

    /// Reads the state from the store, as a starting process does.
    pub fn stored(&self) -> (AppliedState, GroupTables) {
        let view = self.engine.view().unwrap();
        let applied = read_applied(&*view, &self.keyspaces).unwrap();
        let tables = read_tables(&*view, &self.keyspaces, applied.generation).unwrap();
        (applied, tables)
    }

    pub fn restart(&mut self) {
        (self.applied, self.tables) = self.stored();
    }

    pub fn persist(&self) {
        self.engine.persist().unwrap();
    }

    /// Simulates a power loss in which only `share` percent of the unpersisted writes survive. Then replays
    /// the lost entries from the log.
    pub fn crash(&mut self, share: u64) {
        let left = self.engine.unpersisted() * share as usize / 100;
        self.engine = self.engine.crash(left);
        self.restart();
        let from = self.next_index().get() as usize;
        let lost: Vec<_> = self.log.iter().skip(from).cloned().collect();
        lost.chunks(3).for_each(|entries| self.apply_all(entries));
    }

    /// Writes a snapshot and installs it on another replica of the group.
    pub fn install_into(&self, other: &mut TestReplica) {
        let files = MemoryFiles::shared();
        let path = Path::new("/snapshot");
        let head = SnapshotHead {
            group: self.keyspaces.group(),
            applied: AppliedState { generation: Generation::FIRST, ..self.applied.clone() },
            membership: membership(self.state().membership),
            keyring_version: self.state().control.as_ref().and_then(|control| control.keyring_version),
        };
        let mut writer = SnapshotWriter::create(&*files, path, &head).unwrap();
        let view = self.engine.view().unwrap();
        let (keyspaces, generation) = (&self.keyspaces, self.applied.generation);
        for pair in (StoredRequests { keyspaces, generation }).read(&*view).unwrap() {
            let (request, first) = pair.unwrap();
            writer.request(&request, first).unwrap();
        }
        for pair in (StoredTransactions { keyspaces, generation }).read(&*view).unwrap() {
            let (start_ts, outcome) = pair.unwrap();
            writer.transaction(start_ts, outcome).unwrap();
        }
        self.locks().iter().for_each(|(key, value)| writer.lock(key, value).unwrap());
        self.rows().iter().for_each(|(key, value)| writer.row(key, value).unwrap());
        writer.finish().unwrap();
        let mut reader = SnapshotReader::open(&*files, path, self.keyspaces.group()).unwrap();
        assert_eq!(*reader.head(), head);

        let generation = other.applied.generation.next();
        let keyspaces = other.keyspaces.clone();
        let (rows, locks) = (keyspaces.rows(generation), keyspaces.locks(generation));
        [&rows, &locks].into_iter().for_each(|keyspace| other.engine.create_keyspace(keyspace).unwrap());
        let requests = StoredRequests { keyspaces: &keyspaces, generation };
        let transactions = StoredTransactions { keyspaces: &keyspaces, generation };
        let mut batch = Batch::default();
        while let Some(section) = reader.next_section().unwrap() {
            match section {
                SnapshotSection::Requests(found) => {
                    found.iter().for_each(|(request, first)| requests.put(&mut batch, request, *first));
                }
                SnapshotSection::Transactions(found) => {
                    found.iter().for_each(|(start, outcome)| transactions.put(&mut batch, *start, *outcome));
                }
                SnapshotSection::Locks(found) => found.for_each(|(key, value)| batch.put(&locks, key, value)),
                SnapshotSection::Rows(found) => found.for_each(|(key, value)| batch.put(&rows, key, value)),
            }
        }
        other.engine.write(batch).unwrap();
        let tables = read_tables(&*other.engine.view().unwrap(), &keyspaces, generation).unwrap();
        let applied = AppliedState { generation, ..head.applied };
        let mut batch = ApplyBatch::replacing(other.store(), other.state(), applied, tables);
        batch.set_membership(&head.membership);
        let ready = batch.finish();
        other.write(ready);
        drop_other_tables(&other.engine, &keyspaces, generation).unwrap();
        other.log = self.log.clone();
    }
}
