//! The checks before a key is retired: no member may refer to the key anymore.
//!
//! A key is first *closed*. After that, no member encrypts with the key, and no member sends rows that use the key. If
//! a member still receives such rows, it re-encrypts them.
//!
//! Until the key is closed, new rows can use it. So the checks accept only row counts and snapshots from after the key
//! was closed. A row count also becomes invalid when a snapshot replaces the rows.
//!
//! Conditions for a storage key, on every member:
//!
//! - a row count began after the key was closed, and found no row that uses the key
//! - a count of the files found none that uses the key, and new files get a newer key
//! - no open read is older than this count
//! - no rewrite is running
//! - the snapshot was created after the key was closed, and no older snapshot is being built or sent
//!
//! Conditions for a raft key:
//!
//! - every group rejects new entries with the key (the *key floor*), and every member has applied this change
//! - on every member, the log and the snapshot begin after the last entry that is encrypted with the key
//!
//! Both kinds of key have two more conditions. No member encrypts with the key, and no member has leftover files.
//!
//! These conditions apply to every replica of a member. A data group proves "after the key was closed" with key
//! versions (ADR 50). Its replica needs no count if all its rows were written after the key was closed. So a replica
//! that is added during a retirement does not block it.

use std::collections::BTreeMap;

use elastickv_fsm::{ControlState, KeyState};
use elastickv_types::{GroupId, KeyId, LogIndex, Purpose};

use super::{GateCheck, GateProblem};
use crate::member_report::{MemberCapabilities, MemberReport, ReplicaReport};
use crate::ports::ClusterView;

/// Checks the state of the key itself, independently of the members.
pub(super) fn key_problem(view: &ClusterView, key: KeyId) -> Option<GateProblem> {
    let Some(row) = view.control.keys.get(key) else { return Some(GateProblem::UnknownKey { key }) };
    match row.state {
        KeyState::Installed | KeyState::Active => Some(GateProblem::KeyInUse { key, state: row.state }),
        KeyState::Retiring => Some(GateProblem::NotClosed { key }),
        KeyState::Closed { .. } | KeyState::Retired { .. } => {
            let is_accepted = row.purpose == Purpose::Raft && !view.raft.floor.contains_key(&key);
            is_accepted.then_some(GateProblem::NotInFloor { key, group: GroupId::CONTROL })
        }
    }
}

/// Returns for each group the index of the last entry that is encrypted with a raft key. A lagging member may not have
/// seen that entry yet, so this function takes the maximum over all members.
pub(super) fn last_encrypted(reports: &[&MemberReport], key: KeyId) -> BTreeMap<GroupId, LogIndex> {
    let answers = reports.iter().filter_map(|report| report.answer.as_ref().ok());
    let replicas = answers.flat_map(MemberCapabilities::replicas);
    let mut found: Vec<_> =
        replicas.filter_map(|it| Some((it.group, *it.last_encrypted.get(&key)?))).collect();
    // The map keeps the last value of each group.
    found.sort_unstable();
    found.into_iter().collect()
}

/// A problem, and the group whose replica has it.
type ReplicaProblem = (Option<GroupId>, GateProblem);

/// Runs the checks for one member, and returns one problem per check. A lasting problem has priority, because it
/// decides whether waiting makes sense. `last` is the result of [`last_encrypted`].
pub(super) fn member_problems(
    view: &ClusterView,
    facts: &MemberCapabilities,
    key: KeyId,
    last: &BTreeMap<GroupId, LogIndex>,
) -> Vec<(GateCheck, Option<ReplicaProblem>)> {
    let worst = |check: &dyn Fn(&ReplicaReport) -> Option<GateProblem>| {
        let problems = facts.replicas().filter_map(|replica| Some((Some(replica.group), check(replica)?)));
        problems.min_by_key(|(_, problem)| problem.is_transient())
    };
    let mut found = if view.control.keys.get(key).is_some_and(|row| row.purpose == Purpose::Raft) {
        let entries = |it: &ReplicaReport| {
            before_floor(view, it, key).or_else(|| log(it, last.get(&it.group).copied()))
        };
        vec![(GateCheck::Log, worst(&|it| entries(it).filter(|_| !it.is_empty)))]
    } else {
        let closed = closed_at(&view.control, key);
        vec![
            (GateCheck::Rows, worst(&|it| rows(it, key, closed))),
            (GateCheck::Files, worst(&|it| files(&view.control, it, key))),
            (GateCheck::Reads, worst(&reads)),
            (GateCheck::Rewrite, worst(&|it| rewrite(it).filter(|_| may_have_rows(it, closed)))),
            (GateCheck::Snapshot, worst(&|it| snapshot(it, closed))),
        ]
    };
    found.push((GateCheck::Leftovers, worst(&leftovers).or_else(|| Some((None, closed_replicas(facts)?)))));
    found
}

/// Whether the replica may ever have had rows that use the key.
fn may_have_rows(facts: &ReplicaReport, closed: Option<LogIndex>) -> bool {
    !facts.is_empty && closed.is_none_or(|closed| facts.rows_key_version < closed)
}

fn closed_replicas(facts: &MemberCapabilities) -> Option<GateProblem> {
    let names = &facts.closed_replicas;
    (!names.is_empty()).then(|| GateProblem::ClosedReplicas { names: names.join(", ") })
}

fn closed_at(control: &ControlState, key: KeyId) -> Option<LogIndex> {
    match control.keys.get(key)?.state {
        KeyState::Closed { at } => Some(at),
        KeyState::Retired { closed, .. } => Some(closed),
        KeyState::Installed | KeyState::Active | KeyState::Retiring => None,
    }
}

pub(super) fn encrypts_under(facts: &MemberCapabilities, key: KeyId) -> Option<GateProblem> {
    let encrypts = facts.key(key).is_some_and(|held| held.encrypting_key);
    encrypts.then_some(GateProblem::EncryptsUnder { key })
}

fn rows(facts: &ReplicaReport, key: KeyId, closed: Option<LogIndex>) -> Option<GateProblem> {
    let Some(count) = &facts.counted else {
        return may_have_rows(facts, closed).then_some(GateProblem::NotCounted);
    };
    if let Some(closed) = closed
        && count.begun < closed
        && may_have_rows(facts, Some(closed))
    {
        return Some(GateProblem::CountedBefore { begun: count.begun, closed });
    }
    let rows = count.keys.get(&key).copied().unwrap_or_default();
    match (rows, count.malformed) {
        (0, 0) => None,
        (0, rows) => Some(GateProblem::MalformedRows { rows }),
        (rows, _) => Some(GateProblem::RowsLeft { rows }),
    }
}

fn files(control: &ControlState, facts: &ReplicaReport, key: KeyId) -> Option<GateProblem> {
    let created = |key: KeyId| control.keys.get(key).map(|row| row.created);
    let is_newer = |other: KeyId| created(other) > created(key);
    let Some(counts) = facts.files.as_ref().filter(|counts| is_newer(counts.current)) else {
        return control.encrypts_files().then_some(GateProblem::NotCounted);
    };
    // A file that counts as plaintext may have any key, if it is provisional or its first page is damaged.
    let older = counts.keys.iter().filter(|(key, _)| !is_newer(**key)).map(|(_, files)| files);
    let files = counts.plaintext + older.sum::<u64>();
    (files > 0).then_some(GateProblem::FilesLeft { files })
}

/// A read that started before the count may still see a row encrypted with the key.
fn reads(facts: &ReplicaReport) -> Option<GateProblem> {
    let reads = facts.older_reads;
    (reads > 0).then_some(GateProblem::OlderReads { reads })
}

fn rewrite(facts: &ReplicaReport) -> Option<GateProblem> {
    let part = facts.rewrite.as_ref().filter(|part| !part.done && part.activity != "cancelled")?;
    Some(GateProblem::RewriteAtWork { activity: part.activity.clone() })
}

/// Requires a snapshot from after the key was closed. A lost store is rebuilt from the snapshot and the log. With an
/// older snapshot, the rebuilt store would contain rows that use the key.
fn snapshot(facts: &ReplicaReport, closed: Option<LogIndex>) -> Option<GateProblem> {
    let closed = closed?;
    if facts.group != GroupId::CONTROL {
        // Without a snapshot, the log is applied again. A data group then encrypts the rows with the current key.
        let version = facts.snapshot_key_version.filter(|version| *version < closed)?;
        return Some(GateProblem::SnapshotKeyVersion { version, closed });
    }
    if let Some(begun) = facts.building.filter(|begun| *begun <= closed) {
        return Some(GateProblem::SnapshotUnderWay { begun, closed });
    }
    let snapshot = facts.snapshot.unwrap_or_default();
    (snapshot <= closed).then_some(GateProblem::SnapshotFromBefore { snapshot, needed: closed })
}

/// Checks that the member has applied the key floor. Before that, it can still get entries that need the key.
fn before_floor(view: &ClusterView, facts: &ReplicaReport, key: KeyId) -> Option<GateProblem> {
    let (floor, group) = (*view.raft.floor.get(&key)?, facts.group);
    if group != GroupId::CONTROL {
        // Without the cutover of the control group, no data group encrypts its log.
        let is_accepted = view.raft.cutover.is_some() && !facts.floor.contains(&key);
        return is_accepted.then_some(GateProblem::NotInFloor { key, group });
    }
    let applied = facts.applied;
    (applied < floor).then_some(GateProblem::BeforeFloor { applied, floor })
}

fn log(facts: &ReplicaReport, last: Option<LogIndex>) -> Option<GateProblem> {
    let last = last?;
    if facts.first_log <= last {
        return Some(GateProblem::LogFromBefore { first: facts.first_log, last });
    }
    let snapshot = facts.snapshot.unwrap_or_default();
    (snapshot <= last).then_some(GateProblem::SnapshotFromBefore { snapshot, needed: last })
}

fn leftovers(facts: &ReplicaReport) -> Option<GateProblem> {
    let names = &facts.leftovers;
    (!names.is_empty()).then(|| GateProblem::Leftovers { names: names.join(", ") })
}

#[cfg(test)]
mod tests {
    use elastickv_consensus::FileCounts;
    use elastickv_fsm::{EncryptionStage, KeyRow, UnixMillis};
    use elastickv_types::Commitment;

    use super::*;
    use crate::member_report::MemberRowCount;
    use crate::tests::facts;

    fn key(raw: u32) -> KeyId {
        KeyId::from_u32(raw).unwrap()
    }

    fn at(raw: u64) -> LogIndex {
        LogIndex::new(raw)
    }

    #[test]
    fn a_row_count_is_accepted_only_if_it_began_after_the_key_was_closed() {
        let mut facts = facts::replica(1);
        let check = |facts: &ReplicaReport| rows(facts, key(7), Some(at(20)));
        assert_eq!(check(&facts), Some(GateProblem::NotCounted));
        let count = |begun, rows| facts::count(at(begun), [(key(7), rows)]);
        facts.counted = Some(count(19, 0));
        assert_eq!(check(&facts), Some(GateProblem::CountedBefore { begun: at(19), closed: at(20) }));
        facts.counted = Some(count(20, 3));
        assert_eq!(check(&facts), Some(GateProblem::RowsLeft { rows: 3 }));
        facts.counted = Some(count(20, 0));
        assert_eq!(check(&facts), None);
        facts.counted = Some(MemberRowCount { malformed: 1, ..count(20, 0) });
        assert_eq!(check(&facts), Some(GateProblem::MalformedRows { rows: 1 }));
    }

    #[test]
    fn all_counted_files_and_all_later_ones_must_have_newer_keys() {
        let row = |id: u32| KeyRow {
            purpose: Purpose::Storage,
            state: KeyState::Retiring,
            created: at(id.into()),
            created_at: UnixMillis::new(0),
            commitment: Commitment::new([0; 32]),
            wrapping: None,
        };
        let control = ControlState {
            stage: EncryptionStage::StorageEncrypted { bootstrap: at(1), storage: at(2) },
            keys: [6, 7, 8].into_iter().map(|id| (key(id), row(id))).collect(),
            ..ControlState::default()
        };
        let check = |counts: Option<(u32, u32)>| {
            let counts = counts.map(|(current, found)| FileCounts {
                current: key(current),
                plaintext: 0,
                keys: [(key(found), 2)].into(),
            });
            files(&control, &ReplicaReport { files: counts, ..facts::replica(1) }, key(7))
        };
        assert_eq!(check(Some((8, 8))), None);
        for outdated in [None, Some((6, 6)), Some((7, 8))] {
            assert_eq!(check(outdated), Some(GateProblem::NotCounted));
        }
        for found in [6, 7, 99] {
            assert_eq!(check(Some((8, found))), Some(GateProblem::FilesLeft { files: 2 }));
        }
    }

    #[test]
    fn a_snapshot_is_accepted_only_if_it_was_taken_after_the_key_was_closed() {
        let mut facts = facts::replica(1);
        facts.snapshot = Some(at(20));
        let needed = at(20);
        let too_old = GateProblem::SnapshotFromBefore { snapshot: at(20), needed };
        assert_eq!(snapshot(&facts, Some(needed)), Some(too_old));
        facts.snapshot = Some(at(21));
        assert_eq!(snapshot(&facts, Some(needed)), None);
        facts.snapshot = None;
        let none = GateProblem::SnapshotFromBefore { snapshot: at(0), needed };
        assert_eq!(snapshot(&facts, Some(needed)), Some(none), "the whole log would be replayed");
        facts.building = Some(at(20));
        let in_progress = GateProblem::SnapshotUnderWay { begun: at(20), closed: needed };
        assert_eq!(snapshot(&facts, Some(needed)), Some(in_progress), "an old snapshot will appear");
        (facts.building, facts.snapshot) = (Some(at(22)), Some(at(21)));
        assert_eq!(snapshot(&facts, Some(needed)), None);
    }

    #[test]
    fn log_and_snapshot_must_begin_after_the_last_entry_that_uses_the_key() {
        let mut facts = facts::replica(1);
        assert_eq!(log(&facts, None), None, "nothing was encrypted under the key");
        let last = Some(at(30));
        facts.first_log = at(30);
        assert_eq!(log(&facts, last), Some(GateProblem::LogFromBefore { first: at(30), last: at(30) }));
        facts.first_log = at(31);
        facts.snapshot = Some(at(30));
        let too_old = GateProblem::SnapshotFromBefore { snapshot: at(30), needed: at(30) };
        assert_eq!(log(&facts, last), Some(too_old));
        facts.snapshot = Some(at(31));
        assert_eq!(log(&facts, last), None);
    }

    /// A member that lags behind has not seen all entries that are encrypted with the key.
    #[test]
    fn the_last_use_of_a_key_is_the_highest_index_that_any_member_reports() {
        let report = |encrypted: Option<u64>| {
            let mut facts = facts::sample();
            facts.control.last_encrypted = encrypted.into_iter().map(|index| (key(7), at(index))).collect();
            facts::report(facts)
        };
        let reports = [report(Some(12)), report(None), report(Some(30)), report(Some(29))];
        let reports: Vec<_> = reports.iter().collect();
        assert_eq!(last_encrypted(&reports, key(7)), [(GroupId::CONTROL, at(30))].into());
        assert_eq!(last_encrypted(&reports, key(8)), [].into());
    }

    #[test]
    fn retirement_is_blocked_by_old_reads_leftover_files_or_a_key_in_use() {
        let mut facts = facts::sample();
        assert_eq!(
            (rewrite(&facts.control), leftovers(&facts.control), encrypts_under(&facts, key(7))),
            (None, None, None)
        );
        facts.control.leftovers = vec!["state.aside-1".to_owned()];
        facts.control.older_reads = 2;
        assert_eq!(reads(&facts.control), Some(GateProblem::OlderReads { reads: 2 }));
        facts.keys = vec![facts::held(key(7), true)];
        assert!(leftovers(&facts.control).is_some() && encrypts_under(&facts, key(7)).is_some());
        assert_eq!(encrypts_under(&facts, key(8)), None);
    }
}
