//! Kills the leader or a follower at every failpoint of every command that changes keys. Running the command again must
//! complete the change, without any manual repair.
//!
//! First, all commands run without failures, and the test compares the failpoints that were reached with [`table`].
//! Then a node is killed at each failpoint. By default, one failpoint of each step is tested. `ELASTICKV_SCALE=full`
//! tests all failpoints.

pub mod cluster_under_load;
pub mod command;
pub mod encryption_state;
mod random_kills;
pub mod table;

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use elastickv_sys::failpoints::Failpoint;
use elastickv_tests::summary::RequiredMinimums;
use elastickv_tests::{scale, test_slots};

use cluster_under_load::{ClusterUnderLoad, FailpointCounts, FailureKind, NodeFailure};
use command::KeyCommand;
use table::{NodeRole, Occurrence, TABLE, points_of};

/// One failure for each step of a command, alternately on the leader and on a follower.
const DEFAULT_FAILURES: &[(KeyCommand, NodeRole, Failpoint)] = &[
    (KeyCommand::Bootstrap, NodeRole::Leader, Failpoint::KeysMade),
    (KeyCommand::EnableStorage, NodeRole::Follower, Failpoint::SidecarDurable),
    (KeyCommand::EnableRaft, NodeRole::Leader, Failpoint::MarkerCommitted),
    (KeyCommand::RotateStorage, NodeRole::Leader, Failpoint::BatchWritten),
    (KeyCommand::RotateRaft, NodeRole::Follower, Failpoint::FileSynced),
    (KeyCommand::Rewrap, NodeRole::Leader, Failpoint::GateJudged),
    (KeyCommand::Restart, NodeRole::Follower, Failpoint::StoreTold),
    (KeyCommand::Snapshot, NodeRole::Follower, Failpoint::SnapshotKeysAdopted),
];

/// A cluster has at least one storage key and one raft key.
const MIN_KEYS: usize = 2;
/// Commands that are possible only once in a cluster, in their order.
const ONCE_IN_ORDER: [KeyCommand; 4] =
    [KeyCommand::RestartClear, KeyCommand::Bootstrap, KeyCommand::EnableStorage, KeyCommand::EnableRaft];
/// This limit keeps restarts fast. Each failure during a rotation adds up to two keys, and a starting node must
/// register for all keys.
const MAX_FAILURES_PER_CLUSTER: usize = 24;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: slow"]
async fn commands_can_be_repeated_after_a_kill_at_any_failpoint() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let running = ClusterUnderLoad::start("points").await?;
    let mut passed = Vec::new();
    for command in KeyCommand::ALL {
        let counts = running.count_failpoints(command).await?;
        compare_with_table(command, &counts)?;
        passed.push((command, counts));
    }
    let failures = scale::pick(default_failures(), all_failures(&passed));
    let (mut once, repeatable): (Vec<_>, Vec<_>) =
        failures.iter().copied().partition(|failure| ONCE_IN_ORDER.contains(&failure.command));
    let (mut running, mut summaries) = (Some(running), Vec::new());
    for part in repeatable.chunks(MAX_FAILURES_PER_CLUSTER) {
        let mut running = match running.take() {
            Some(running) => running,
            None => ClusterUnderLoad::start_encrypted("points").await?,
        };
        for failure in part {
            running.inject(*failure).await?;
        }
        summaries.push(running.finish().await?);
    }
    while !once.is_empty() {
        let mut running = ClusterUnderLoad::start("points-once").await?;
        running.inject_one_per_command(&ONCE_IN_ORDER, &mut once).await?;
        summaries.push(running.finish().await?);
    }

    let effective: usize = summaries.iter().map(|summary| summary.effective_failures).sum();
    for summary in &summaries {
        println!("  {summary}");
        summary.require(&RequiredMinimums {
            acknowledged_share: 50.0,
            overlapping_share: 1.0,
            ..Default::default()
        })?;
    }
    ensure!(effective == failures.len(), "only {effective} of {} failures took effect", failures.len());
    scale::pick(Ok(()), check_all_tested(&failures))
}

fn default_failures() -> Vec<NodeFailure> {
    let kind = FailureKind::Kill;
    let failure = |&(command, role, point)| NodeFailure { kind, command, role, point, nth: 1 };
    DEFAULT_FAILURES.iter().map(failure).collect()
}

fn all_failures(passed: &[(KeyCommand, FailpointCounts)]) -> Vec<NodeFailure> {
    let failures_of = |(command, counts): &(KeyCommand, FailpointCounts)| {
        NodeRole::ALL.map(|role| failures_at_each_hit(*command, role, counts)).concat()
    };
    passed.iter().flat_map(failures_of).collect()
}

/// Returns one failure for each time that the command reached a failpoint. Failpoints that are not in the table are
/// ignored.
pub fn failures_at_each_hit(
    command: KeyCommand,
    role: NodeRole,
    counts: &FailpointCounts,
) -> Vec<NodeFailure> {
    let hits = |point| {
        let times = counts.get(&(role, point)).copied().unwrap_or_default();
        // Some failpoints are reached once per key, because a starting node registers for each key. `counts` comes from
        // another cluster, which may have more keys. So limit the count to the minimum number of keys.
        let per_key = command == KeyCommand::Restart
            && points_of(command, NodeRole::Leader).any(|other| other == point);
        let times = if per_key { times.min(MIN_KEYS) } else { times };
        (1..=times).map(move |nth| NodeFailure { kind: FailureKind::Kill, command, role, point, nth })
    };
    points_of(command, role).flat_map(hits).collect()
}

/// A node that starts or installs a snapshot may reach more failpoints than the table lists. The node replays log
/// entries, and their number differs between runs.
fn compare_with_table(command: KeyCommand, counts: &FailpointCounts) -> Result<()> {
    for role in NodeRole::ALL {
        let expected: BTreeSet<_> = points_of(command, role).collect();
        let passed = counts.keys().filter(|(hit_role, _)| *hit_role == role).map(|(_, point)| *point);
        let passed: BTreeSet<_> = passed.collect();
        let missing: Vec<_> = expected.difference(&passed).collect();
        ensure!(missing.is_empty(), "{command:?} on {role:?} did not pass {missing:?}");
        let unexpected: Vec<_> = passed.difference(&expected).collect();
        let exact = command.is_operation();
        ensure!(!exact || unexpected.is_empty(), "{command:?} on {role:?} passed {unexpected:?}");
    }
    Ok(())
}

/// Check that each failpoint was tested in each role. A role is skipped if the table says that it never reaches the
/// failpoint.
fn check_all_tested(tested: &[NodeFailure]) -> Result<()> {
    for row in TABLE {
        for role in NodeRole::ALL {
            let hits =
                tested.iter().filter(|failure| (failure.point, failure.role) == (row.point, role)).count();
            match row.of(role) {
                Occurrence::By(_) => ensure!(hits > 0, "{:?} was never tested on {role:?}", row.point),
                Occurrence::Never(reason) => println!("{:?} on {role:?}: {reason}", row.point),
            }
        }
    }
    Ok(())
}
