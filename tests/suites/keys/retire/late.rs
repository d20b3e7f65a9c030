//! A raft key is retired while a leader still holds writes that were encrypted with this key.
//!
//! The *key floor* is the set of keys that new log entries must not use. Nodes reject an entry that uses one of these
//! keys. They do not need the key for this check, because the plaintext header of the entry contains the key id. The
//! leader then encrypts the entry with another key and proposes it again.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;

use super::{
    IN_SYNC_CHECK, LEADER, PAUSED, RetireBlockers, RetirementTest, on_all_members, on_member, pair, union,
};
use crate::keys::admin::only_key;
use crate::keys::common::{replace_flags, start_and_settle};

/// At this failpoint, the leader has encrypted some writes but has not sent them to any other node.
const WRITES_ENCRYPTED: &str = "writes-encrypted";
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
    test.cluster.kill(&[PAUSED])?;
    start_and_settle(&test.cluster, PAUSED).await?;
    test.cluster.transfer_leadership(LEADER, TIMEOUT).await?;
    test.write().await?;
    test.check_all_values().await
}

/// Try to retire the key. The leader first closes the key, and then adds it to the key floor. One member is paused
/// before it applies the second step. Returns the problems that the command reports during this pause.
async fn check_key_floor(test: &RetirementTest, old: u32) -> Result<RetireBlockers> {
    let (leader, paused) = (&test.cluster.node(LEADER).fault_points, &test.cluster.node(PAUSED).fault_points);
    let before = (leader.count(STEP_DUE, "held")?, paused.count(COMMITTED, "held")?);
    // The first step closes the key, and the second step adds the key to the key floor.
    leader.pause_at(STEP_DUE, 2)?;
    // Pause at the third entry, which adds the key to the key floor. The first two begin the operation and close the
    // key.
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
    let (found, missing_in_floor) = tokio::join!(test.attempt_once(old), missing_in_floor);
    paused.release(COMMITTED)?;
    missing_in_floor?;
    ensure!(paused.count(COMMITTED, "held")? == before.1 + 1, "the member was not paused");
    found
}

pub type PausedWrite = tokio::task::JoinHandle<Result<()>>;

/// Start a write, and pause the leader after it has encrypted the write with the active key.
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

/// Let the leader append the paused write to the log. The write is encrypted with a key that the cluster no longer has.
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
#[ignore = "gate: real processes"]
async fn control_without_a_key_floor_an_entry_with_an_old_key_stops_the_node() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::on_tmpfs("no-floor").nodes(1).setting("testing-without", "key-floor");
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
