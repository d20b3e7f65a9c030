//! Lists the failpoints that each command reaches on the leader and on a follower. If no command reaches a failpoint,
//! the table gives the reason.

use elastickv_sys::failpoints::Failpoint;

use super::command::KeyCommand::{self, *};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum NodeRole {
    Leader,
    /// A node that is not the leader. If a command restarts a node, it restarts this follower.
    Follower,
}

impl NodeRole {
    pub const ALL: [NodeRole; 2] = [NodeRole::Leader, NodeRole::Follower];
}

#[derive(Clone, Copy, Debug)]
pub enum Occurrence {
    By(&'static [KeyCommand]),
    Never(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub struct FailpointRow {
    pub point: Failpoint,
    pub leader: Occurrence,
    pub follower: Occurrence,
}

impl FailpointRow {
    pub fn of(self, role: NodeRole) -> Occurrence {
        match role {
            NodeRole::Leader => self.leader,
            NodeRole::Follower => self.follower,
        }
    }
}

/// Commands that are encryption operations.
const OPERATIONS: &[KeyCommand] = &[Bootstrap, EnableStorage, EnableRaft, RotateStorage, RotateRaft, Rewrap];
/// Commands that write log entries. These are all operations and the restart, because a restarted node registers as a
/// writer.
const WRITE_ENTRIES: &[KeyCommand] =
    &[Bootstrap, EnableStorage, EnableRaft, RotateStorage, RotateRaft, Rewrap, Restart];
/// Commands that write small files on a follower.
const REPLACE_FILES: &[KeyCommand] =
    &[RestartClear, Bootstrap, EnableStorage, EnableRaft, RotateStorage, RotateRaft, Rewrap, Restart];
const WRAP_KEYS: &[KeyCommand] = &[Bootstrap, RotateStorage, RotateRaft, Rewrap];
const ADD_KEYS: &[KeyCommand] = &[Bootstrap, RotateStorage, RotateRaft];
const ROTATIONS: &[KeyCommand] = &[RotateStorage, RotateRaft];

const NOT_EXECUTED: Occurrence = Occurrence::Never("only the leader executes operations");
const NOT_LEADING: Occurrence = Occurrence::Never("a node that starts is not the leader");
const NO_SNAPSHOT: Occurrence = Occurrence::Never("a leader receives no snapshots");
const WRONG_FORM: Occurrence = Occurrence::Never("only leader changes cause entries in the wrong form");
const ONLY_FOUNDING: Occurrence = Occurrence::Never("the founding of a cluster has its own test");
const ONLY_REWRITES: Occurrence =
    Occurrence::Never("only rewrites pass this failpoint; they have their own test");

/// A failpoint that only the leader reaches.
const fn leader_only(point: Failpoint, commands: &'static [KeyCommand]) -> FailpointRow {
    FailpointRow { point, leader: Occurrence::By(commands), follower: NOT_EXECUTED }
}

/// A failpoint that all nodes reach when they apply entries.
const fn on_apply(point: Failpoint, commands: &'static [KeyCommand]) -> FailpointRow {
    FailpointRow { point, leader: Occurrence::By(commands), follower: Occurrence::By(commands) }
}

const fn on_start(point: Failpoint) -> FailpointRow {
    FailpointRow { point, leader: NOT_LEADING, follower: Occurrence::By(&[RestartClear, Restart]) }
}

/// A failpoint that a node reaches when it starts with keys.
const fn on_start_with_keys(point: Failpoint) -> FailpointRow {
    FailpointRow { point, leader: NOT_LEADING, follower: Occurrence::By(&[Restart]) }
}

const fn on_snapshot_install(point: Failpoint) -> FailpointRow {
    FailpointRow { point, leader: NO_SNAPSHOT, follower: Occurrence::By(&[Snapshot]) }
}

/// A failpoint that a node reaches when it applies entries, and when it writes files during startup.
const fn on_file_replace(point: Failpoint) -> FailpointRow {
    FailpointRow { point, leader: Occurrence::By(OPERATIONS), follower: Occurrence::By(REPLACE_FILES) }
}

pub const TABLE: &[FailpointRow] = &[
    leader_only(Failpoint::BeginDue, OPERATIONS),
    leader_only(Failpoint::BeginAnswered, OPERATIONS),
    leader_only(Failpoint::GateJudged, OPERATIONS),
    leader_only(Failpoint::KeysMade, WRAP_KEYS),
    leader_only(Failpoint::KeyHeld, ROTATIONS),
    leader_only(Failpoint::StepDue, OPERATIONS),
    leader_only(Failpoint::StepAnswered, OPERATIONS),
    leader_only(Failpoint::RowDue, &[Restart]),
    leader_only(Failpoint::RowAnswered, &[Restart]),
    leader_only(Failpoint::AnswerDue, OPERATIONS),
    leader_only(Failpoint::WrappingsProven, &[Rewrap]),
    leader_only(Failpoint::EntryHanded, WRITE_ENTRIES),
    on_apply(Failpoint::EntryCommitted, WRITE_ENTRIES),
    on_apply(Failpoint::MarkerCommitted, &[EnableRaft]),
    FailpointRow { point: Failpoint::MisfitMet, leader: WRONG_FORM, follower: WRONG_FORM },
    on_apply(Failpoint::SidecarDue, OPERATIONS),
    on_file_replace(Failpoint::FileWritten),
    on_file_replace(Failpoint::FileSynced),
    on_file_replace(Failpoint::FileRenamed),
    on_file_replace(Failpoint::NameSynced),
    on_apply(Failpoint::SidecarDurable, OPERATIONS),
    on_apply(Failpoint::BatchWritten, WRITE_ENTRIES),
    on_apply(Failpoint::BatchDurable, OPERATIONS),
    on_apply(Failpoint::KeyringPublished, WRITE_ENTRIES),
    on_apply(Failpoint::EntriesAnswered, WRITE_ENTRIES),
    on_apply(Failpoint::KeyUnwrapped, ADD_KEYS),
    on_apply(Failpoint::PendingKeyUnwrapped, ADD_KEYS),
    on_start(Failpoint::StartChecked),
    on_start_with_keys(Failpoint::StartRecorded),
    on_start(Failpoint::StoreTold),
    on_start(Failpoint::LogTold),
    on_start(Failpoint::StartSettled),
    on_start_with_keys(Failpoint::LoadDue),
    on_start_with_keys(Failpoint::LoadAccepted),
    on_snapshot_install(Failpoint::SnapshotKeysAdopted),
    on_snapshot_install(Failpoint::SnapshotFilled),
    on_snapshot_install(Failpoint::SnapshotSwitched),
    on_snapshot_install(Failpoint::SnapshotDurable),
    FailpointRow { point: Failpoint::EraseDue, leader: ONLY_REWRITES, follower: ONLY_REWRITES },
    FailpointRow { point: Failpoint::StoreErased, leader: ONLY_REWRITES, follower: ONLY_REWRITES },
    FailpointRow { point: Failpoint::FoundersInvited, leader: ONLY_FOUNDING, follower: ONLY_FOUNDING },
    FailpointRow { point: Failpoint::ClusterCreated, leader: ONLY_FOUNDING, follower: ONLY_FOUNDING },
];

/// The failpoints that a command reaches on a node in this role.
pub fn points_of(command: KeyCommand, role: NodeRole) -> impl Iterator<Item = Failpoint> {
    let is_hit = move |row: &&FailpointRow| match row.of(role) {
        Occurrence::By(commands) => commands.contains(&command),
        Occurrence::Never(_) => false,
    };
    TABLE.iter().filter(is_hit).map(|row| row.point)
}

#[test]
fn each_failpoint_is_in_the_table_once() {
    let points: Vec<_> = TABLE.iter().map(|row| row.point).collect();
    assert_eq!(points, Failpoint::ALL);
    for occurrence in TABLE.iter().flat_map(|row| NodeRole::ALL.map(|role| row.of(role))) {
        match occurrence {
            Occurrence::By(commands) => assert!(!commands.is_empty()),
            Occurrence::Never(reason) => assert!(!reason.is_empty()),
        }
    }
}
