//! The catalog, moves of keys, and transactions across groups. Each step also checks that a restart keeps the state.

use bytes::Bytes;
use elastickv_engine::model::ModelEngine;
use elastickv_engine::test_support::TestEngine;
use elastickv_engine::{Direction, KeyRange};
use elastickv_mvcc::RowKey;
use elastickv_types::*;

use super::fixtures::{documented, request, timestamp};
use super::replica::TestReplica;
use crate::*;

const MOVE: MoveId = MoveId::new(9);
const TRANSACTION: TransactionId = TransactionId::new(5);

struct Group(TestReplica<ModelEngine>);

fn data_group() -> GroupId {
    GroupId::CONTROL.next()
}

fn span(start: &'static str, end: &'static str) -> Span {
    Span { start: start.into(), end: end.into() }
}

fn put(key: &str) -> Mutations {
    Mutations::of([Mutation::Put { key: key.as_bytes(), value: b"v", expire_at: 0 }]).unwrap()
}

fn read(key: &str, at: u64) -> Option<ReadSet> {
    let mut reads = ReadSet::builder(timestamp(at))?;
    reads.key(key.as_bytes()).unwrap();
    Some(reads.build())
}

fn write(key: &str, at: u64) -> Write {
    Write { commit_ts: timestamp(at), request_id: None, reads: None, mutations: put(key) }
}

fn part(reads: Option<ReadSet>, key: &str) -> TransactionPart {
    TransactionPart::Write { request_id: None, reads, mutations: put(key) }
}

fn prepare(at: u64, part: TransactionPart) -> TransactionCommand {
    TransactionCommand::Prepare { id: TRANSACTION, at: timestamp(at), coordinator: data_group(), part }
}

fn stage(at: u64, part: TransactionPart) -> TransactionCommand {
    let (id, at, deadline) = (TRANSACTION, timestamp(at), timestamp(at + 100));
    let (coordinator, participants) = (GroupId::CONTROL, vec![data_group()]);
    TransactionCommand::Stage { id, at, coordinator, part, participants, deadline }
}

fn settle(at: u64, commit_ts: Option<u64>) -> TransactionCommand {
    TransactionCommand::Settle { id: TRANSACTION, at: timestamp(at), commit_ts: commit_ts.map(timestamp) }
}

fn split(key: &'static str, expected_version: Option<LogIndex>) -> CatalogCommand {
    CatalogCommand::Split { key: key.into(), at: Timestamp::ZERO, expected_version }
}

pub(crate) fn samples() -> [(&'static str, Command); 4] {
    [
        ("split", Command::Catalog(split("m", Some(LogIndex::new(7))))),
        ("freeze", Command::Ownership(OwnershipCommand::Freeze { id: MOVE, span: span("m", "") })),
        ("prepare", Command::Transaction(prepare(300, part(None, "k")))),
        ("stage", Command::Transaction(stage(300, part(None, "k")))),
    ]
}

impl Group {
    fn new(id: GroupId) -> Self {
        let mut group = Self(TestReplica::new(id, PlanningRules::default()));
        // In a real log, the entry with index 0 is a membership.
        group.apply(Command::Ceiling(TimestampBounds::default()));
        group
    }

    fn state(&self) -> &GroupState {
        &self.0.applied.state
    }

    fn apply(&mut self, command: Command) -> CommandAnswer {
        assert_eq!(decode_payload(encode_payload(&command)).as_ref(), Ok(&command));
        let answer = self.0.apply(&[command]).remove(0);
        self.0.restart();
        answer
    }

    fn change(&mut self, command: Command) -> Result<bool, RangeRejection> {
        let CommandAnswer::Ranges(result) = self.apply(command) else { panic!("unexpected answer") };
        result.map(|done| done.changed)
    }

    fn catalog(&mut self, command: CatalogCommand) -> Result<bool, RangeRejection> {
        self.change(Command::Catalog(command))
    }

    fn own(&mut self, command: OwnershipCommand) -> Result<bool, RangeRejection> {
        self.change(Command::Ownership(command))
    }

    fn write(&mut self, write: Write) -> Result<CommittedWrite, WriteRejection> {
        let batch = WriteBatch { writes: Writes::of(&[write]), ..WriteBatch::default() };
        let CommandAnswer::Writes(mut results) = self.apply(Command::WriteBatch(batch)) else {
            panic!("unexpected answer")
        };
        results.remove(0)
    }

    fn step(&mut self, command: TransactionCommand) -> Result<Option<CommittedWrite>, LockRejection> {
        let CommandAnswer::Transaction(result) = self.apply(Command::Transaction(command)) else {
            panic!("unexpected answer")
        };
        result
    }

    fn lock(&mut self, key: &str, start_ts: u64, at: u64) {
        let (at, start_ts, expires_at) = (timestamp(at), timestamp(start_ts), UnixMillis::new(1_000));
        let command = Command::PreWrite(PreWriteCommand { at, start_ts, expires_at, mutations: put(key) });
        assert_eq!(self.apply(command), CommandAnswer::PreWritten(Ok(())));
    }

    fn resolve(&mut self, start_ts: u64, at: u64, commit: bool) -> CommandAnswer {
        let (start_ts, at, keys) = (timestamp(start_ts), timestamp(at), KeyList::default());
        self.apply(Command::Resolve(ResolveCommand { start_ts, at, commit, keys }))
    }

    /// All stored versions, as "key@timestamp".
    fn rows(&self) -> Vec<String> {
        let view = self.0.store.engine().view().unwrap();
        let rows = view.range(&self.0.rows, KeyRange::ALL, Direction::Forward).unwrap();
        let keys = rows.map(|row| RowKey::decode(&row.unwrap().0).unwrap());
        keys.map(|key| format!("{}@{}", key.user_key.escape_ascii(), key.commit_ts)).collect()
    }

    /// All ranges, as "start:group".
    fn ranges(&self) -> Vec<String> {
        let describe =
            |range: &RangeDescriptor| format!("{}:{}", range.span.start.escape_ascii(), range.group);
        self.state().catalog.ranges().map(describe).collect()
    }
}

fn is_range_record(key: &[u8]) -> bool {
    matches!(StateRecordKey::decode(key), Some(StateRecordKey::Ranges(_)))
}

#[test]
fn commands_and_records_match_the_documented_bytes() {
    for (name, command) in samples() {
        assert_eq!(encode_payload(&command), documented(name), "{name}");
        assert!(decode_payload([&documented(name)[..], &[0]].concat().into()).is_err(), "{name}");
    }
    let mut control = Group::new(GroupId::CONTROL);
    assert!(
        control.state().records().all(|(key, _)| !is_range_record(&key)),
        "an unchanged catalog has no records"
    );
    control.catalog(split("m", None)).unwrap();
    control.step(stage(300, part(None, "k"))).unwrap();
    let record = |key| control.state().record(StateRecordKey::Ranges(key));
    assert_eq!(record(RangeRecordKey::Catalog), Some(documented("catalog")));
    assert_eq!(record(RangeRecordKey::Range(RangeId::new(2))), Some(documented("range")));
    assert_eq!(record(RangeRecordKey::Staged(TransactionId::new(5))), Some(documented("staged")));
}

#[test]
fn a_catalog_that_has_lost_a_range_is_rejected() {
    let mut control = Group::new(GroupId::CONTROL);
    control.catalog(split("m", None)).unwrap();
    let records: Vec<(Bytes, Bytes)> = control.state().records().collect();
    assert!(GroupState::from_records(GroupId::CONTROL, records.clone()).is_ok());
    for (lost, _) in records.iter().filter(|(key, _)| is_range_record(key)) {
        let rest = records.iter().filter(|(key, _)| key != lost).cloned();
        assert!(GroupState::from_records(GroupId::CONTROL, rest).is_err(), "{lost:?}");
    }
}

#[test]
fn ranges_split_move_and_merge() {
    let (mut control, to) = (Group::new(GroupId::CONTROL), data_group());
    let [first, from_m, from_t] = [1, 2, 3].map(RangeId::new);
    for (key, changed) in [("m", true), ("t", true), ("m", false)] {
        assert_eq!(control.catalog(split(key, None)), Ok(changed));
    }
    assert!(matches!(
        control.catalog(split("c", Some(LogIndex::new(1)))),
        Err(RangeRejection::CatalogChanged { .. })
    ));
    let create = CatalogCommand::CreateGroup { group: to, nodes: vec![FullNodeId::of_name("n1")] };
    assert_eq!(control.catalog(create.clone()), Ok(true));
    assert_eq!(control.catalog(create), Err(RangeRejection::InvalidNewGroup(to)));

    let begin = |span| CatalogCommand::BeginMove { span, to };
    assert_eq!(control.catalog(begin(span("m", "s"))), Err(RangeRejection::InvalidMove));
    assert_eq!(control.catalog(begin(span("m", ""))), Ok(true));
    assert_eq!(control.catalog(begin(span("", "m"))), Err(RangeRejection::GroupBusy(GroupId::CONTROL)));
    assert_eq!(control.catalog(split("p", None)), Err(RangeRejection::RangeMoving(from_m)));
    let id = *control.state().catalog.moves.keys().next().unwrap();
    assert_eq!(control.catalog(CatalogCommand::EndMove { id, moved: true }), Ok(true));
    assert_eq!(control.ranges(), [":1", "m:2", "t:2"]);
    let segments = [(span("c", "m"), GroupId::CONTROL), (span("m", "x"), to)]
        .map(|(span, group)| Segment { span, group });
    assert_eq!(control.state().catalog.segments(span("c", "x").keys()), segments);

    let merge = |left, right| CatalogCommand::Merge { left, right };
    assert!(matches!(control.catalog(merge(first, from_m)), Err(RangeRejection::DifferentGroups { .. })));
    assert!(matches!(control.catalog(merge(from_t, first)), Err(RangeRejection::NotAdjacent { .. })));
    assert_eq!(control.catalog(merge(from_m, from_t)), Ok(true));
    assert_eq!(control.ranges(), [":1", "m:2"]);
    assert_eq!(control.state().catalog.groups[&to].ranges, 1);
}

#[test]
fn at_most_one_group_serves_a_key_during_a_move() {
    use OwnershipCommand::*;
    let (mut source, mut target, keys) =
        (Group::new(GroupId::CONTROL), Group::new(data_group()), span("m", ""));
    let moved_write = Write { request_id: Some(request(1)), ..write("x", 1 << 60) };
    let import = |write: &Write| Import { id: MOVE, writes: Writes::of(std::slice::from_ref(write)) };
    let now = moved_write.commit_ts.get();
    source.write(write("a", 1)).unwrap();
    source.write(moved_write.clone()).unwrap();

    target.own(BeginImport { id: MOVE, span: keys.clone() }).unwrap();
    assert_eq!(target.own(import(&write("a", 1))), Err(RangeRejection::WrongKeys));
    target.own(import(&moved_write)).unwrap();
    source.own(Freeze { id: MOVE, span: keys.clone() }).unwrap();
    for group in [&mut source, &mut target] {
        assert_eq!(group.write(write("x", now + 1)), Err(WriteRejection::NotOwner));
    }
    let depends_on_moved_key = Write { reads: read("x", now), ..write("a", now + 1) };
    assert_eq!(source.write(depends_on_moved_key), Err(WriteRejection::NotOwner));

    target.own(Adopt { id: MOVE, up_to: timestamp(now + 5), oldest: timestamp(1), horizon: None }).unwrap();
    assert_eq!(target.own(CancelImport { id: MOVE, span: keys.clone() }), Err(RangeRejection::Adopted));
    assert!(matches!(target.write(write("x", now + 5)), Err(WriteRejection::StaleTimestamp { .. })));
    assert!(target.write(moved_write).unwrap().repeated);
    target.write(write("x", now + 6)).unwrap();

    assert_eq!(source.own(Clear { span: keys.clone() }), Err(RangeRejection::WrongKeys));
    let cancel = OwnershipCommand::CancelExport { id: MOVE, span: keys.clone() };
    assert_eq!(source.own(cancel.clone()), Err(RangeRejection::Frozen));
    source.own(EndExport { id: MOVE, span: keys.clone(), moved: true }).unwrap();
    for late in [cancel, EndExport { id: MOVE, span: keys.clone(), moved: false }] {
        assert_eq!(source.own(late), Err(RangeRejection::Adopted));
    }
    let back = BeginImport { id: MoveId::new(10), span: keys.clone() };
    assert_eq!(source.own(back.clone()), Err(RangeRejection::NotCleared));
    source.own(Clear { span: keys }).unwrap();
    assert_eq!(source.rows(), ["a@1"]);
    assert_eq!(source.own(back), Ok(true));
}

#[test]
fn delayed_commands_cannot_continue_a_cancelled_move() {
    use OwnershipCommand::*;
    let (mut source, mut target, span) = (Group::new(GroupId::CONTROL), Group::new(data_group()), Span::ALL);
    let ended = Err(RangeRejection::MoveNotRunning(MOVE));
    target.own(CancelImport { id: MOVE, span: span.clone() }).unwrap();
    source.own(EndExport { id: MOVE, span: span.clone(), moved: false }).unwrap();
    assert_eq!(target.own(BeginImport { id: MOVE, span: span.clone() }), ended);
    assert_eq!(
        target.own(Adopt { id: MOVE, up_to: timestamp(1), oldest: timestamp(1), horizon: None }),
        ended
    );
    assert_eq!(source.own(Freeze { id: MOVE, span }), ended);
    source.write(write("a", 1)).unwrap();
}

#[test]
fn a_prepared_transaction_protects_its_keys_until_it_is_settled() {
    let (mut group, blocked) = (Group::new(GroupId::CONTROL), WriteRejection::Prepared(TRANSACTION));
    group.lock("read", 1, 2);
    group.step(prepare(10, part(read("read", 5), "written"))).unwrap();
    assert_eq!(group.write(write("written", 11)), Err(blocked.clone()));
    assert_eq!(group.write(write("read", 11)), Err(blocked.clone()));
    assert_eq!(group.write(Write { reads: read("written", 10), ..write("other", 11) }), Err(blocked.clone()));
    assert_eq!(group.resolve(1, 11, true), CommandAnswer::Resolved(Err(blocked.into())));
    group.write(Write { reads: read("read", 10), ..write("other", 20) }).unwrap();
    assert_eq!(group.state().applied_up_to(), timestamp(10));

    group.step(settle(21, Some(15))).unwrap();
    assert_eq!(group.rows(), ["other@20", "written@15"]);
    assert_eq!(group.state().applied_up_to(), timestamp(21));
    let outdated = Write { reads: read("written", 14), ..write("other", 22) };
    assert!(matches!(group.write(outdated), Err(WriteRejection::Conflict { .. })));

    // The network has duplicated both commands.
    group.step(prepare(30, part(None, "duplicate"))).unwrap();
    group.step(settle(31, Some(15))).unwrap();
    assert_eq!(group.rows(), ["other@20", "written@15"]);
    group.write(write("duplicate", 32)).unwrap();
}

#[test]
fn a_staged_transaction_gets_a_record_and_a_result_only_if_it_commits() {
    let (mut group, now) = (Group::new(GroupId::CONTROL), 1 << 60);
    let part = || TransactionPart::Write { request_id: Some(request(1)), reads: None, mutations: put("k") };
    group.step(stage(now, part())).unwrap();
    group.step(settle(now + 1, None)).unwrap();
    // Recovery may decide again. Only the first outcome counts.
    group.step(settle(now + 2, Some(now + 1))).unwrap();
    assert_eq!(*group.state().transactions, CrossGroupTransactions::default());

    let staged = group.step(stage(now + 10, part())).unwrap().unwrap();
    assert_eq!(group.write(write("k", now + 11)), Err(WriteRejection::Prepared(TRANSACTION)));
    group.step(settle(now + 20, Some(now + 15))).unwrap();
    group.step(settle(now + 21, None)).unwrap();
    let commit_ts = timestamp(now + 15);
    let record = TransactionRecord { commit_ts, participants: vec![data_group()] };
    assert_eq!(*group.state().transactions.records[&TRANSACTION], record);

    let repeated = CommittedWrite { commit_ts, repeated: true, ..staged };
    assert_eq!(group.step(stage(now + 30, part())), Ok(Some(repeated)));
    assert!(group.state().transactions.staged.is_empty() && group.state().transactions.prepared.is_empty());
    assert_eq!(group.rows(), [format!("k@{commit_ts}")]);
}

#[test]
fn only_the_coordinator_ends_prepared_locks() {
    let mut group = Group::new(GroupId::CONTROL);
    let locks = || TransactionPart::Locks { start_ts: timestamp(1), keys: KeyList::default() };
    assert!(matches!(group.step(prepare(2, locks())), Err(LockRejection::NotUnderWay { .. })));
    group.lock("k", 1, 3);
    group.step(prepare(4, locks())).unwrap();
    assert_eq!(
        group.resolve(1, 5, false),
        CommandAnswer::Resolved(Err(WriteRejection::Prepared(TRANSACTION).into()))
    );
    let after_expiry = Timestamp::from_unix_ms(2_000).get();
    assert_eq!(group.write(write("k", after_expiry)), Err(WriteRejection::Prepared(TRANSACTION)));
    group.step(settle(7, Some(6))).unwrap();
    assert_eq!(group.rows(), ["k@6"]);
}

#[test]
fn only_the_first_attempt_of_a_request_gets_a_record() {
    let mut group = Group::new(GroupId::CONTROL);
    for (id, repeated) in [(1, false), (2, true)] {
        let part = TransactionPart::Write { request_id: Some(request(1)), reads: None, mutations: put("k") };
        let (id, at, participants) = (TransactionId::new(id), timestamp((1 << 60) + id), vec![data_group()]);
        let done = group.step(TransactionCommand::Commit { id, at, participants, part }).unwrap().unwrap();
        assert_eq!(
            (done.repeated, group.state().transactions.records.contains_key(&id)),
            (repeated, !repeated)
        );
    }
    group.step(TransactionCommand::Forget { ids: vec![TransactionId::new(1)] }).unwrap();
    assert!(group.state().transactions.records.is_empty());
}

#[test]
fn a_group_that_was_given_up_gets_no_replica_and_no_move() {
    let mut control = Group::new(GroupId::CONTROL);
    let node = FullNodeId::of_name("n1");
    let lost = data_group();
    for group in [lost, lost.next()] {
        control.catalog(CatalogCommand::CreateGroup { group, nodes: vec![node] }).unwrap();
    }
    control.catalog(CatalogCommand::Assign { span: span("", ""), group: lost }).unwrap();
    let replica = control.state().catalog.replica(lost, node).unwrap().id;
    control.catalog(CatalogCommand::RemoveReplica { group: lost, node, replica }).unwrap();
    for command in [
        CatalogCommand::AddReplica { group: lost, node },
        CatalogCommand::BeginMove { span: span("", ""), to: lost.next() },
    ] {
        assert_eq!(control.catalog(command), Err(RangeRejection::UnknownGroup(lost)));
    }
}

#[test]
fn only_the_group_that_serves_a_key_reports_its_missing_lock() {
    let mut group = Group::new(GroupId::CONTROL);
    let keys = KeyList::of([&b"n"[..]]).unwrap();
    let commit = prepare(300, TransactionPart::Locks { start_ts: timestamp(100), keys });
    assert_eq!(group.step(commit.clone()), Err(LockRejection::NotLocked { key: "n".into() }));
    group.own(OwnershipCommand::Freeze { id: MOVE, span: span("m", "") }).unwrap();
    assert_eq!(group.step(commit), Err(WriteRejection::NotOwner.into()));
}
