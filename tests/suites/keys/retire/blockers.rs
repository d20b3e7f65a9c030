//! Tests every condition that can prevent the retirement of a storage key.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, control_group};
use elastickv_tests::wait::{self, TIMEOUT};
use tokio::task::JoinHandle;

use super::{
    FILES_CHECK, LEADER, PAUSED, RetirementTest, WITH_LEFTOVERS, on_all_members, on_member, problems_in,
    union,
};
use crate::keys::admin::{CONFIRM_FLAGS, admin, admin_command, blocker, encryption, only_key, output_of};
use crate::keys::common::start_and_settle;

/// At this failpoint, the content of a snapshot is fixed, but no row is written yet.
const SNAPSHOT_BEGUN: &str = "snapshot-begun";
const ROWS_CHECK: &str = "no-row-under-it";
const READS_CHECK: &str = "no-older-read";
const REWRITE_CHECK: &str = "no-rewrite-at-work";
const SNAPSHOT_CHECK: &str = "snapshot-from-since";
const LEFTOVERS_CHECK: &str = "nothing-set-aside";

/// Files that earlier failures could have left behind. The test puts them into the data directory of one member.
const LEFTOVER_FILES: [&str; 4] = [
    "encryption/keys.json.aside-1",
    "groups/1/snapshots/0123456789abcdef0123456789abcdef.incoming",
    "groups/1/snapshots/0000000000000001-0123456789abcdef0123456789abcdef.snap.damaged",
    "groups/1/state.aside-1/old",
];

pub async fn storage(test: &mut RetirementTest) -> Result<()> {
    let old = only_key(&test.cluster, "storage", "retiring").await?;
    let active = only_key(&test.cluster, "storage", "active").await?;
    check_unknown_and_active_keys(test, active).await?;
    let not_counted = on_all_members(ROWS_CHECK, "NotCounted");
    let not_closed = on_member("", "key-closed", "KeyNotClosed");
    // The members may have counted their files before the rotation, or after it.
    let (files, others): (BTreeSet<_>, _) =
        test.simulate(old).await?.into_iter().partition(|(_, check, _)| check == FILES_CHECK);
    ensure!(files.len() == 3 && others == union([not_closed, not_counted]), "before any preparation");

    let backup = test.cluster.scratch().join("backup");
    admin(&test.cluster, &format!("backup create {}", backup.display()), 0).await?;
    let snapshot_task = check_all_problems(test, old).await?;
    check_simulation(test, old).await?;
    solve_problems(test, snapshot_task, old).await?;

    let secret = test.secret(old)?;
    test.check_in_memory(&secret).await?;
    test.run("rewrite --reason old").await?;
    test.run("status --verify").await?;
    let passed = test.run(&format!("retire-dek --key-id {old} --dry-run")).await?;
    ensure!(passed["data"]["passed"] == true && problems_in(&passed)?.is_empty(), "{passed}");
    install_snapshot(test, old).await?;
    test.retire(old, " --prepare --deadline 180s").await?;
    test.check_not_in_memory(&secret).await?;
    test.check_all_values().await
}

async fn check_unknown_and_active_keys(test: &RetirementTest, active: u32) -> Result<()> {
    for unknown in [0, active ^ 1] {
        for flags in ["--dry-run", CONFIRM_FLAGS] {
            encryption(&test.cluster, &format!("retire-dek --key-id {unknown} {flags}"), 2).await?;
        }
    }
    let in_use = union([
        on_member("", "key-closed", "KeyInUse"),
        on_all_members("not-the-encrypting-key", "EncryptsUnderKey"),
    ]);
    let simulated = test.simulate(active).await?;
    ensure!(simulated.is_superset(&in_use), "{simulated:?}");
    // The command waits for a while before it refuses, because the members might switch to another key soon.
    ensure!(test.try_retire(active).await? == in_use);
    Ok(())
}

/// Create many problems at once. The row counts and snapshots are too old, because the key was closed after them. Also,
/// a snapshot is being created, leftover files exist, and a rewrite is paused.
async fn check_all_problems(test: &RetirementTest, old: u32) -> Result<JoinHandle<Result<()>>> {
    let cluster = &test.cluster;
    admin(cluster, "cluster snapshot --all", 0).await?;
    test.run("status --verify").await?;
    create_leftovers(cluster)?;
    let paused = cluster.node(PAUSED);
    paused.fault_points.pause_at(SNAPSHOT_BEGUN, 1)?;
    let client = paused.client().with_deadline(TIMEOUT * 4);
    let snapshot_task = tokio::spawn(async move { Ok(client.snapshot(false).await.map(drop)?) });
    paused.fault_points.wait_for_pause(SNAPSHOT_BEGUN, 1, TIMEOUT).await?;

    let expected = union([
        on_all_members(ROWS_CHECK, "CountedBefore"),
        on_all_members(FILES_CHECK, "FilesLeft"),
        on_member("n1", SNAPSHOT_CHECK, "SnapshotFromBefore"),
        on_member("n2", SNAPSHOT_CHECK, "SnapshotFromBefore"),
        on_member("n3", SNAPSHOT_CHECK, "SnapshotUnderWay"),
        on_member("n2", LEFTOVERS_CHECK, "Leftovers"),
    ]);
    let found = test.try_retire(old).await?;
    ensure!(found == expected, "found {found:?}, expected {expected:?}");
    check_text_output(cluster, old, &found).await?;

    // The key is now closed, so no new data uses it. The next row count still finds old values with this key. The
    // paused snapshot is a problem too, because it reads an older version of the rows.
    test.run("status --verify").await?;
    let found = test.try_retire(old).await?;
    let older = on_member("n3", READS_CHECK, "OlderReads");
    let counted = on_all_members(ROWS_CHECK, "RowsLeft");
    let before: BTreeSet<_> = expected.into_iter().filter(|(_, check, _)| check != ROWS_CHECK).collect();
    let expected = union([before, counted, older]);
    ensure!(found == expected, "found {found:?}, expected {expected:?}");

    // Each member makes a different amount of progress before the pause. At least one member has not finished.
    encryption(cluster, "rewrite --rate 1KiB/s --no-wait --reason rest", 8).await?;
    test.run("rewrite pause").await?;
    // A member that completes its part before the pause removes its leftover files.
    wait::until("n2 to pause or complete its part", TIMEOUT, || async {
        let status = test.run("rewrite status").await?;
        let members = status["data"]["job"]["members"].as_array().context("no members")?;
        let part = members.iter().find(|part| part["member"] == "n2").context("no n2")?;
        ensure!(part["done"] == true || part["activity"] == "paused", "{part}");
        Ok(())
    })
    .await?;
    create_leftovers(cluster)?;
    let working = on_all_members(REWRITE_CHECK, "RewriteAtWork");
    // A member that completes its part also takes a new snapshot, which is a problem of its own while it is written.
    wait::until("the members to pause or complete their parts", TIMEOUT, || async {
        let found = test.simulate(old).await?;
        let others: BTreeSet<_> = found.difference(&working).cloned().collect();
        let missing_is_erased = expected
            .difference(&others)
            .all(|(_, _, problem)| problem == "SnapshotFromBefore" || problem == "FilesLeft");
        ensure!(
            others.is_subset(&expected) && missing_is_erased,
            "found {found:?}, expected {expected:?} and the rewrite"
        );
        ensure!(found.len() > others.len(), "the rewrite is not reported");
        Ok(())
    })
    .await?;
    Ok(snapshot_task)
}

fn create_leftovers(cluster: &Cluster) -> Result<()> {
    for file in LEFTOVER_FILES {
        let path = cluster.node(WITH_LEFTOVERS).data_dir.join(file);
        fs::create_dir_all(path.parent().context("the file has no parent directory")?)?;
        fs::write(path, "old")?;
    }
    Ok(())
}

async fn check_text_output(cluster: &Cluster, key: u32, found: &super::RetireBlockers) -> Result<()> {
    let line = format!("encryption retire-dek --dry-run --key-id {key}");
    let mut command = admin_command(&cluster.node(LEADER).address.to_string(), &line)?;
    command.env("COLUMNS", "160");
    let output = output_of(command).await?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(output.status.code() == Some(3), "the exit status is {:?}: {text}", output.status);
    for name in ["n1", "n2", "n3"] {
        let reported = found.iter().filter(|(member, ..)| member == name).count();
        let shown = text.matches(&format!("FAIL {name}: ")).count();
        ensure!(reported == shown, "{shown} of {reported} problems of {name} are shown:\n{text}");
    }
    let is_shown = |file| shown_name(file).is_some_and(|name| text.contains(name));
    ensure!(LEFTOVER_FILES.into_iter().all(is_shown), "{text}");
    Ok(())
}

/// The name that is shown for a leftover file: the file's own name, or the name of its directory.
fn shown_name(file: &str) -> Option<&str> {
    file.split('/').find(|part| part.contains("aside") || part.contains("0123456789abcdef"))
}

/// The command names the data that needs the DEK, and the KEK that the backup needs instead.
async fn check_simulation(test: &RetirementTest, old: u32) -> Result<()> {
    let document = encryption(&test.cluster, &format!("retire-dek --key-id {old} --dry-run"), 3).await?;
    let need = &document["data"]["backup_keks"][0];
    ensure!(need["unmanaged"][0].is_string() && need["kek"]["provider"] == "file", "{document}");
    let unreadable = document["data"]["unreadable"].as_array().context("no list of unreadable data")?;
    for (member, what) in [("n1", "values"), ("n2", "set-aside"), ("n3", "reads"), ("n3", "snapshot")] {
        let is_listed = unreadable.iter().any(|entry| entry["member"] == member && entry["what"] == what);
        ensure!(is_listed, "the {what} of {member} are missing: {document}");
    }
    Ok(())
}

/// Solve one problem after the other. The remaining problems must still be reported.
async fn solve_problems(
    test: &RetirementTest,
    snapshot_task: JoinHandle<Result<()>>,
    old: u32,
) -> Result<()> {
    let cluster = &test.cluster;
    cluster.node(PAUSED).fault_points.release(SNAPSHOT_BEGUN)?;
    snapshot_task.await??;
    test.run("rewrite cancel").await?;
    // The paused snapshot began before the key was closed, so another snapshot is needed.
    admin(cluster, "cluster snapshot --all", 0).await?;
    let expected =
        union([on_all_members(ROWS_CHECK, "RowsLeft"), on_member("n2", LEFTOVERS_CHECK, "Leftovers")]);
    // Members check only from time to time whether the rewrite was canceled.
    test.wait_for_problems(old, &expected).await?;

    cluster.kill(&[WITH_LEFTOVERS])?;
    let found = test.simulate(old).await?;
    ensure!(found.contains(&blocker("n2", "reachable", "Unreachable")), "{found:?}");
    let refused = encryption(cluster, &format!("retire-dek --key-id {old} {CONFIRM_FLAGS}"), 3).await?;
    let blocking = refused["error"]["blocking"].as_array().context("the error contains no problems")?;
    ensure!(blocking.iter().any(|problem| problem["member"] == "n2"), "{refused}");
    start_and_settle(cluster, WITH_LEFTOVERS).await?;
    cluster.transfer_leadership(LEADER, TIMEOUT).await?;
    let expected = union([
        on_member("n1", ROWS_CHECK, "RowsLeft"),
        on_member("n2", ROWS_CHECK, "NotCounted"),
        on_member("n3", ROWS_CHECK, "RowsLeft"),
        on_member("n2", LEFTOVERS_CHECK, "Leftovers"),
    ]);
    test.wait_for_problems(old, &expected).await
}

/// After all preparations for the retirement, a member installs a snapshot. The snapshot replaces the member's rows, so
/// its row count is no longer valid.
async fn install_snapshot(test: &mut RetirementTest, old: u32) -> Result<()> {
    let process_id = test.cluster.node(PAUSED).process.id().context("the member is not running")?;
    test.cluster.node(PAUSED).process.suspend()?;
    let purged = purge_needed_log(test).await;
    test.cluster.node(PAUSED).process.resume()?;
    let first_log_index = purged?;
    let cluster = &test.cluster;
    wait::until("the snapshot to be installed", TIMEOUT, || async {
        let response = cluster.node(PAUSED).client().describe().await?;
        let snapshot = control_group(&response)?.snapshot_index;
        ensure!(snapshot + 1 >= first_log_index);
        Ok(())
    })
    .await?;
    cluster.settle(TIMEOUT).await?;
    ensure!(cluster.node(PAUSED).process.id() == Some(process_id), "the member was restarted");
    let found = test.try_retire(old).await?;
    let not_counted = blocker("n3", ROWS_CHECK, "NotCounted");
    let others = found.iter().filter(|(member, ..)| member != "n3").count();
    ensure!(found.contains(&not_counted) && others == 0, "{found:?}");
    // The suspended member may have started an election.
    cluster.transfer_leadership(LEADER, TIMEOUT).await
}

/// While one member is suspended, the other members write. Then they purge the log entries that the suspended member
/// needs.
async fn purge_needed_log(test: &mut RetirementTest) -> Result<u64> {
    test.write().await?;
    let cluster = &test.cluster;
    admin(cluster, "cluster snapshot --purge --member n1 --member n2", 0).await?;
    wait::until("the log to start after the last entry of the suspended member", TIMEOUT, || async {
        let response = cluster.node(LEADER).client().describe().await?;
        let group = control_group(&response)?;
        ensure!(group.first_log_index > group.snapshot_index, "the log starts at {}", group.first_log_index);
        Ok(group.first_log_index)
    })
    .await
}
