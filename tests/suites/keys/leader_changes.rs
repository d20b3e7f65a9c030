//! Leader changes during encryption operations, while transactions run. The leader changes at every failpoint of both
//! cutovers and of a rotation. One further case has a new leader that has not applied the cutover yet. Another case has
//! a plaintext entry after the cutover. No node may stop, and no write may be lost or applied twice. No new user data
//! may be stored as plaintext.
//!
//! Each control run disables one safety rule, to show that the test detects the resulting problem. By default, only a
//! few failpoints are tested. `ELASTICKV_SCALE=full` tests all failpoints.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use elastickv_proto::EnableRaftEnvelopeRequest;
use elastickv_proto::v1::Role as RaftRole;
use elastickv_proto::v1::encryption_stage::Name;
use elastickv_sys::failpoints::{Failpoint, Misbehavior};
use elastickv_tests::canaries::{Canary, CanarySearch, FoundCanaries};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, control_group};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::summary::RequiredMinimums;
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use elastickv_tests::{nemesis, scale, test_slots};
use elastickv_types::Timestamp;

use crate::keys::common::{leader_client, stop_all};
use crate::keys::failpoints::cluster_under_load::{ClusterUnderLoad, FailureKind, NodeFailure};
use crate::keys::failpoints::command::{KeyCommand, run_once_commands};
use crate::keys::failpoints::encryption_state::wait_for_same_state;
use crate::keys::failpoints::failures_at_each_hit;
use crate::keys::failpoints::table::NodeRole;

const COMMANDS: [KeyCommand; 4] =
    [KeyCommand::EnableStorage, KeyCommand::EnableRaft, KeyCommand::RotateStorage, KeyCommand::RotateRaft];
/// The maximum number of attempts to run a read just before a concurrent write.
const ATTEMPTS: usize = 50;
/// While a node is paused at one of these failpoints, it does not answer requests about keys. So the test can kill the
/// node, but cannot query its state.
const UNDER_LOCK: [Failpoint; 4] =
    [Failpoint::FileWritten, Failpoint::FileSynced, Failpoint::FileRenamed, Failpoint::NameSynced];
/// The failpoints that are tested by default.
const DEFAULT_FAILURES: [(KeyCommand, Failpoint, usize, FailureKind); 4] = [
    (KeyCommand::EnableStorage, Failpoint::SidecarDurable, 1, FailureKind::ChangeLeader),
    // The first log entry starts the operation, and the second entry is the cutover.
    (KeyCommand::EnableRaft, Failpoint::EntryHanded, 2, FailureKind::ChangeLeader),
    (KeyCommand::RotateStorage, Failpoint::KeyHeld, 1, FailureKind::ChangeLeader),
    (KeyCommand::RotateRaft, Failpoint::BatchDurable, 2, FailureKind::Kill),
];

const CANARIES: usize = 24;
/// How many times an entry is proposed as plaintext while transactions run.
const PLAINTEXT_ENTRIES: usize = 5;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn cutovers_and_rotations_survive_a_leader_change_at_every_point() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let seed = nemesis::seed();
    let failures = if scale::is_full() { all_failures().await? } else { default_failures() };
    let (mut remaining, mut hits) = (failures.clone(), 0);
    while !remaining.is_empty() {
        let mut running = ClusterUnderLoad::start_with_transactions("leaders", seed).await?;
        KeyCommand::Bootstrap.run_until_done(&running.cluster).await?;
        running.inject_one_per_command(&COMMANDS, &mut remaining).await?;
        let summary = running.finish().await?;
        println!("{summary}");
        summary.require(&RequiredMinimums {
            acknowledged_share: 30.0,
            overlapping_share: 1.0,
            ..Default::default()
        })?;
        hits += summary.effective_failures;
    }

    ensure!(hits == failures.len(), "only {hits} of {} failures took effect", failures.len());
    Ok(())
}

fn default_failures() -> Vec<NodeFailure> {
    let failure =
        |(command, point, nth, kind)| NodeFailure { kind, command, role: NodeRole::Leader, point, nth };
    DEFAULT_FAILURES.map(failure).into()
}

/// Returns one leadership transfer for each failpoint that a leader reaches. ([`crate::keys::failpoints`] kills the leader at
/// the same failpoints.)
async fn all_failures() -> Result<Vec<NodeFailure>> {
    let running = ClusterUnderLoad::start("leaders-watched").await?;
    KeyCommand::Bootstrap.run_until_done(&running.cluster).await?;
    let mut failures = Vec::new();
    for command in COMMANDS {
        let hits = failures_at_each_hit(command, NodeRole::Leader, &running.count_failpoints(command).await?);
        let observable = hits.into_iter().filter(|hit| !UNDER_LOCK.contains(&hit.point));
        failures.extend(observable.map(|hit| NodeFailure { kind: FailureKind::ChangeLeader, ..hit }));
    }
    running.finish().await?;
    Ok(failures)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_new_leader_applies_the_cutover_before_it_proposes() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("late-marker").encrypted().with_fault_points().start().await?;
    let found = write_to_lagging_leader(&cluster, TIMEOUT).await?;
    ensure!(found.canaries() == 0, "plaintext after the cutover: {found}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_the_readiness_wait_a_new_leader_writes_plaintext() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("no-readiness").setting("testing-without", "leader-readiness");
    let cluster = config.encrypted().with_fault_points().start().await?;
    let found = write_to_lagging_leader(&cluster, TIMEOUT).await?;
    ensure!(found.canaries() > 0, "the control run must write plaintext: {found}");
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_the_cutover_never_completes_if_its_own_entry_must_be_encrypted() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("not-strictly").setting("testing-without", "strictly-above");
    let cluster = config.encrypted().with_fault_points().start().await?;
    let result = write_to_lagging_leader(&cluster, CONTROL_TIMEOUT).await;
    cluster.abandon();
    let error = result.err().context("the control run must not reach the cutover")?;
    ensure!(format!("{error:#}").contains(NO_CUTOVER_MESSAGE), "{error:#}");
    Ok(())
}

const NO_CUTOVER_MESSAGE: &str = "the cutover did not happen";
/// How long the control run waits for the cutover.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause a follower before it applies the cutover, make it the leader, and send writes to it. Then search all files for
/// the written values.
async fn write_to_lagging_leader(cluster: &Cluster, limit: Duration) -> Result<FoundCanaries> {
    KeyCommand::EnableStorage.run_until_done(cluster).await?;
    let leader = cluster.settle(TIMEOUT).await?;
    let lagging = cluster.others(leader)[0];
    let (point, wrong_form) = (Failpoint::MarkerCommitted.name(), Failpoint::MisfitMet.name());
    cluster.node(lagging).fault_points.pause_at(point, 1)?;
    let client = cluster.node(leader).client();
    let limit_ms = u64::try_from(limit.as_millis())?;
    let request = EnableRaftEnvelopeRequest { limit_ms, detach: true, ..Default::default() };
    client.enable_raft_with(request).await?;
    cluster.node(lagging).fault_points.wait_for_pause(point, 1, TIMEOUT).await?;
    wait_for_cutover(cluster.node(leader)).await?;

    make_leader(cluster, leader, lagging).await?;
    let canaries: Vec<Canary> = (0..CANARIES).map(|_| rand::random()).collect();
    let rejected = AtomicUsize::new(0);
    let write = |(number, canary)| write_canary(cluster.node(lagging), number, canary, &rejected);
    let written = futures_util::future::try_join_all(canaries.iter().enumerate().map(write));
    let released = async {
        wait::until("the new leader to reject or propose a write", TIMEOUT, || async {
            let mut count = rejected.load(Ordering::Relaxed);
            for index in cluster.others(lagging) {
                count += cluster.node(index).fault_points.count(wrong_form, "passed")?;
            }
            ensure!(count > 0, "no write was rejected or proposed");
            Ok(())
        })
        .await?;
        cluster.node(lagging).fault_points.release(point)
    };
    let (written, released) = tokio::join!(written, released);
    released?;
    written?;
    cluster.settle(TIMEOUT).await?;
    let encryption_state = wait_for_same_state(cluster).await?;
    ensure!(encryption_state.stage == Name::FullyEncrypted, "the stage is {encryption_state:?}");
    for (number, canary) in canaries.iter().enumerate() {
        let stored = leader_client(cluster).await?.get(key_of(number), Linearizable).await?;
        ensure!(stored.as_deref() == Some(canary.as_slice()), "write {number} is lost");
    }
    cluster.check_digests().await?;
    stop_all(cluster).await?;
    CanarySearch::of(&canaries)?.below(cluster.scratch())
}

/// Wait until the leader has applied the cutover. Fails if the operation ends without a cutover.
async fn wait_for_cutover(leader: &Node) -> Result<()> {
    let cutover = wait::until("the leader to apply the cutover", TIMEOUT, || async {
        let status = leader.client().encryption_status().await?;
        let stage = status.facts.and_then(|facts| facts.stage).unwrap_or_default().name();
        let is_done = stage == Name::FullyEncrypted;
        ensure!(is_done || status.running.is_some(), PermanentError("the operation has ended".to_owned()));
        ensure!(is_done, "the stage is {}", stage.as_str_name());
        Ok(())
    });
    cutover.await.context(NO_CUTOVER_MESSAGE)
}

/// Transfer the leadership to a node that cannot apply entries.
async fn make_leader(cluster: &Cluster, from: NodeIndex, to: NodeIndex) -> Result<()> {
    wait::until("the paused node to become the leader", TIMEOUT, || async {
        let role = control_group(&cluster.node(to).client().describe().await?)?.role();
        if role != RaftRole::Leader {
            drop(cluster.node(from).client().transfer_leadership(&cluster.node(to).name).await);
        }
        ensure!(role == RaftRole::Leader, "its role is {}", role.as_str_name());
        Ok(())
    })
    .await
}

fn key_of(number: usize) -> Bytes {
    format!("late/{number:03}").into()
}

/// Write a value through one node, and repeat the request with the same id until it is acknowledged.
async fn write_canary(via: &Node, number: usize, canary: &Canary, rejected: &AtomicUsize) -> Result<()> {
    let client = via.new_client()?;
    let id = request_id();
    wait::until("the value to be acknowledged", TIMEOUT, || async {
        let put = client.put(key_of(number), Bytes::copy_from_slice(canary), id.clone()).await;
        if put.is_err() {
            rejected.fetch_add(1, Ordering::Relaxed);
        }
        put?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_plaintext_entry_after_the_cutover_is_encrypted_and_proposed_again() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let running = ClusterUnderLoad::start_with_transactions("forced-clear", nemesis::seed()).await?;
    run_once_commands(&running.cluster).await?;
    for round in 1..=PLAINTEXT_ENTRIES {
        let leader = running.cluster.settle(TIMEOUT).await?;
        propose_plaintext(&running.cluster, leader).await?;
        running.wait_for_progress().await?;
        wait_for_wrong_forms(&running.cluster, round).await?;
    }
    let leader = running.cluster.leader(TIMEOUT).await?;
    let (client, id) = (running.cluster.node(leader).client(), request_id());
    running.cluster.node(leader).fault_points.misbehave_once(Misbehavior::ProposeClear.name())?;
    let first = client.put("once".into(), "only".into(), id.clone()).await?;
    let again = client.put("once".into(), "only".into(), id).await?;
    ensure!(!first.already_applied && again.already_applied, "the repeated request was applied again");
    ensure!(first.commit_ts == again.commit_ts, "{} and {}", first.commit_ts, again.commit_ts);
    let versions = client.history("once".into()).await?.versions;
    let timestamps: Vec<u64> = versions.iter().map(|version| version.commit_ts).collect();
    ensure!(timestamps == [first.commit_ts], "the write took effect at {timestamps:?}");
    wait_for_wrong_forms(&running.cluster, PLAINTEXT_ENTRIES + 1).await?;
    for node in running.cluster.nodes() {
        let group = control_group(&node.client().describe().await?)?;
        ensure!([RaftRole::Leader, RaftRole::Follower].contains(&group.role()), "{} has stopped", node.name);
    }
    let minimums = RequiredMinimums { acknowledged: 50, acknowledged_share: 90.0, ..Default::default() };
    running.finish().await?.require(&minimums)
}

/// A client may read while the leader proposes a rejected entry again. The entry must then get a new timestamp. With
/// its old timestamp, the write could appear before that read and change its result.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_write_that_is_proposed_again_gets_a_timestamp_after_concurrent_reads() -> Result<()> {
    // Use a single node, so that timestamps follow the clock of this machine. A leader change would move them ahead.
    let cluster =
        ClusterConfig::on_tmpfs("turned-away").nodes(1).encrypted().with_fault_points().start().await?;
    run_once_commands(&cluster).await?;
    for attempt in 1..=ATTEMPTS {
        if read_first(&cluster.nodes()[0], attempt).await? {
            return cluster.finish().await;
        }
    }
    bail!("the read was never first in {ATTEMPTS} attempts")
}

/// Start a write and pause it. Then start a read and resume the write at the same moment. Returns whether the read came
/// first. In both cases, a repeated read at the same timestamp must return the same result.
async fn read_first(node: &Node, attempt: usize) -> Result<bool> {
    let (client, wrong_form, key) =
        (node.client(), Failpoint::MisfitMet.name(), Bytes::from(format!("key {attempt}")));
    let read = |at: Timestamp| client.read(at.get(), vec![key.clone()]);
    node.fault_points.pause_at(wrong_form, 1)?;
    node.fault_points.misbehave_once(Misbehavior::ProposeClear.name())?;
    let reading = async {
        node.fault_points.wait_for_pause(wrong_form, attempt, TIMEOUT).await?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let at = Timestamp::from_unix_ms(u64::try_from(now.as_millis())?);
        // The node answers the read only after the write has completed. So the test must resume the write while the
        // read is waiting.
        let (found, released) = tokio::join!(read(at), async { node.fault_points.release(wrong_form) });
        ensure!(released?, "no entry was paused");
        anyhow::Ok((at, found?.results))
    };
    let (written, reading) = tokio::join!(client.put(key.clone(), "late".into(), request_id()), reading);
    let (written, (at, first)) = (written?, reading?);
    let found = first.iter().any(|result| result.found);
    let at_or_before = written.commit_ts <= at.get();
    ensure!(found == at_or_before, "written at {}, read at {at}, and found: {found}", written.commit_ts);
    ensure!(read(at).await?.results == first, "a repeated read at {at} returned another result");
    ensure!(client.get(key, Linearizable).await?.is_some(), "the write is lost");
    Ok(!found)
}

/// Make the leader skip the encryption of the next entry that contains user data.
async fn propose_plaintext(cluster: &Cluster, leader: NodeIndex) -> Result<()> {
    let (points, misbehavior) = (&cluster.node(leader).fault_points, Misbehavior::ProposeClear.name());
    let before = points.count(misbehavior, "done")?;
    points.misbehave_once(misbehavior)?;
    wait::until("an entry to be proposed as plaintext", TIMEOUT, || async {
        ensure!(points.count(misbehavior, "done")? > before, "no entry was proposed as plaintext");
        Ok(())
    })
    .await
}

/// Wait until all nodes have applied `expected` entries that the leader wrongly proposed as plaintext.
async fn wait_for_wrong_forms(cluster: &Cluster, expected: usize) -> Result<()> {
    for node in cluster.nodes() {
        wait::until(&format!("{} to apply the entry in the wrong form", node.name), TIMEOUT, || async {
            let count = node.fault_points.count(Failpoint::MisfitMet.name(), "passed")?;
            ensure!(count == expected, "{count} entries in the wrong form, expected {expected}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
