//! A raft key is retired while a leader still holds writes that were encrypted with it.
//!
//! The key floor makes this safe: an entry that was encrypted with the retired key is rejected because of its header,
//! which can be read without the key. The entry is then encrypted with another key and proposed again.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;

use super::{
    IN_SYNC_CHECK, LEADER, PAUSED, RetireBlockers, RetirementTest, on_all_members, on_member, pair, union,
};
use crate::admin::{CONFIRM_FLAGS, only_key};
use crate::common::{replace_flags, start_and_settle};

/// At this point, a leader has encrypted writes, but no other node has received them.
const WRITES_ENCRYPTED: &str = "writes-sealed";
const COMMITTED: &str = "entry-committed";
const STEP_DUE: &str = "step-due";
const WRONG_FORM: &str = "misfit-met";
const LOG_CHECK: &str = "log-from-since";
/// The exit status of a server after a fault.
const EXIT_FAULT: i32 = 4;

pub async fn raft(test: &mut RetirementTest) -> Result<()> {
    test.write().await?;
    let old = only_key(&test.cluster, "raft", "active").await?;
    let secret = test.secret(old)?;
    test.check_in_memory(&secret).await?;
    let paused_write = pause_write(test).await?;

    test.run("rotate-dek --purpose raft").await?;
    let found = test.simulate(old).await?;
    let old_logs = on_all_members(LOG_CHECK, "LogFromBefore");
    let expected = union([on_member("", "key-closed", "KeyNotClosed"), old_logs]);
    ensure!(found == expected, "found {found:?}, expected {expected:?}");

    let mut found = check_key_floor(test, old).await?;
    found.retain(|(_, check, _)| check != IN_SYNC_CHECK);
    // The other follower may also lag by one entry.
    let expected = ["LogFromBefore", "BeforeKeyFloor"].map(|other| {
        let paused = on_member("n3", LOG_CHECK, "BeforeKeyFloor");
        union([on_member("n1", LOG_CHECK, "LogFromBefore"), on_member("n2", LOG_CHECK, other), paused])
    });
    ensure!(expected.contains(&found), "found {found:?}, expected one of {expected:?}");

    test.retire(old, " --prepare --deadline 180s").await?;
    test.check_not_in_memory(&secret).await?;
    release_write(test, paused_write).await?;
    // A restarted node applies this entry again.
    test.cluster.kill(&[PAUSED])?;
    start_and_settle(&test.cluster, PAUSED).await?;
    test.cluster.transfer_leadership(LEADER, TIMEOUT).await?;
    test.write().await?;
    test.check_all_values().await
}

/// Try to retire the key; the attempt closes the key. At first, the key floor does not cover the key. Then the leader
/// raises the floor, but one member is paused before it applies the new floor. Returns the problems that the attempt
/// reports while this member is paused.
async fn check_key_floor(test: &RetirementTest, old: u32) -> Result<RetireBlockers> {
    let (leader, paused) = (&test.cluster.node(LEADER).fault_points, &test.cluster.node(PAUSED).fault_points);
    let before = (leader.count(STEP_DUE, "held")?, paused.count(COMMITTED, "held")?);
    // The first step closes the key, the second one raises the key floor.
    leader.pause_at(STEP_DUE, 2)?;
    // The entries that begin the operation, close the key, and raise the key floor.
    paused.pause_at(COMMITTED, 3)?;
    let expected =
        union([on_member("", "key-closed", "NotInKeyFloor"), on_all_members(LOG_CHECK, "LogFromBefore")]);
    let missing_in_floor = async {
        leader.wait_for_pause(STEP_DUE, before.0 + 1, TIMEOUT).await?;
        // A member may lag by one entry.
        let result = test.wait_for_problems(old, &expected).await;
        leader.release(STEP_DUE)?;
        result
    };
    let (found, missing_in_floor) = tokio::join!(test.problems(old, CONFIRM_FLAGS), missing_in_floor);
    paused.release(COMMITTED)?;
    missing_in_floor?;
    ensure!(paused.count(COMMITTED, "held")? == before.1 + 1, "the member was not paused");
    found
}

pub type PausedWrite = tokio::task::JoinHandle<Result<()>>;

/// Start a write, and pause the leader when it has encrypted the write with the active key.
pub async fn pause_write(test: &mut RetirementTest) -> Result<PausedWrite> {
    let node = test.cluster.node(LEADER);
    let before = node.fault_points.count(WRITES_ENCRYPTED, "held")?;
    node.fault_points.pause_at(WRITES_ENCRYPTED, 1)?;
    let client = node.client().with_deadline(TIMEOUT * 4);
    let (key, value) = pair(test.values);
    test.values += 1;
    let paused_write = tokio::spawn(async move { Ok(client.put(key, value, Bytes::new()).await.map(drop)?) });
    node.fault_points.wait_for_pause(WRITES_ENCRYPTED, before + 1, TIMEOUT).await?;
    Ok(paused_write)
}

/// Let the paused write enter the log, although the cluster no longer has the key that encrypted it.
pub async fn release_write(test: &mut RetirementTest, paused_write: PausedWrite) -> Result<()> {
    let nodes = test.cluster.nodes();
    let count_wrong_forms =
        || nodes.iter().map(|node| node.fault_points.count(WRONG_FORM, "passed")).collect::<Result<Vec<_>>>();
    let before = count_wrong_forms()?;
    test.cluster.node(LEADER).fault_points.release(WRITES_ENCRYPTED)?;
    paused_write.await?.context("the late write")?;
    test.cluster.settle(TIMEOUT).await?;
    let after = count_wrong_forms()?;
    ensure!(
        after.iter().zip(&before).all(|(after, before)| after > before),
        "a member has applied no late entry"
    );
    test.check_all_values().await
}

/// The control run has no key floor. The node cannot decrypt the entry, and stops without applying it. After a restart
/// with the key floor enabled, the node handles the entry correctly.
#[tokio::test(flavor = "multi_thread")]
async fn control_without_a_key_floor_a_late_entry_stops_the_node() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::new("no-floor").nodes(1).setting("testing-without", "key-floor");
    let mut test = RetirementTest::start_encrypted(config).await?;
    let old = only_key(&test.cluster, "raft", "active").await?;
    let paused_write = pause_write(&mut test).await?;
    test.run("rotate-dek --purpose raft").await?;
    test.retire(old, " --prepare --deadline 180s").await?;
    let node = test.cluster.node(LEADER);
    node.fault_points.release(WRITES_ENCRYPTED)?;
    let status = node.process.wait_for_exit(TIMEOUT).await?;
    ensure!(status.code() == Some(EXIT_FAULT), "the node ended with {status:?}");
    ensure!(node.process.log().contains(&format!("key {old}")), "the node stopped for another reason");
    ensure!(paused_write.await?.is_err(), "the write must not succeed");
    let wrong_form_count = node.fault_points.count(WRONG_FORM, "passed")?;
    replace_flags(&node.process, &["--testing-without"], Vec::new());
    start_and_settle(&test.cluster, LEADER).await?;
    ensure!(node.fault_points.count(WRONG_FORM, "passed")? > wrong_form_count, "the entry was not applied");
    test.write().await?;
    test.cluster.finish().await
}
