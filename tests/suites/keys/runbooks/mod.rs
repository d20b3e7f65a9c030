//! Run every runbook to its successful end on a cluster of real processes. For two runbooks, a member fails in the
//! middle, and the runbook is then run again.
//!
//! The cluster starts with plaintext. The runbooks encrypt the cluster and recover a lost sidecar. They replace the
//! keys, the KEK and a node. They also restart all nodes. At the end, the cluster must still have
//! the data from the beginning.

pub mod node_control;
mod style;
mod upgrade;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek, remove_copies};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{operator, ports, test_slots, workspace};

use crate::keys::admin::{admin, check_stage, listed_keys, only_key};
use crate::keys::common::restart;
use crate::keys::common::{
    ENCRYPTION_FLAGS, EXIT_START_REFUSED, any_follower, leader_client, put, refused_start, replace_flags,
};
use crate::keys::rewrite::setup::RowCounts;
use node_control::{LONG_TIMEOUT, NodeControl, SHORT_TIMEOUT, text, wait_until_ready};

const CLUSTER: &str = "test";
const KEYS: usize = 50;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn runbooks_succeed_and_can_be_repeated_after_a_failure() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut cluster = ClusterConfig::on_tmpfs("runbooks").encrypted().with_fault_points().start().await?;
    let new_node = cluster.add_joining_node().await?;
    for number in 0..KEYS {
        put(&cluster, &format!("k{number}"), &format!("v{number}")).await?;
    }
    let mut control = NodeControl::on(&cluster)?;
    check_invalid_arguments(&control).await?;
    encrypt_with_killed_member(&cluster, &control).await?;
    check_settings(&cluster, &control).await?;
    recover_sidecar(&cluster, &control).await?;
    rotate_key(&cluster, &control).await?;
    replace_leaked_kek(&cluster, &control).await?;
    replace_node(&cluster, &control, new_node).await?;
    upgrade_with_hanging_member(&cluster, &control).await?;
    use_restored_node(&cluster, &mut control).await?;
    control.check_all_succeeded()?;
    check_all_pairs(&leader_client(&cluster).await?).await?;
    drop(control);
    cluster.finish().await
}

async fn check_all_pairs(client: &NodeClient) -> Result<()> {
    let pairs = client.scan_all(Linearizable).await?.len();
    ensure!(pairs == KEYS, "{pairs} pairs are left");
    Ok(())
}

async fn check_invalid_arguments(control: &NodeControl<'_>) -> Result<()> {
    control.run("enable-encryption.sh", &[], 2).await?;
    control.check_refused("enable-encryption.sh", &["another"], "refused: this is the cluster test").await?;
    let help = control.run("rotate.sh", &["--help"], 0).await?;
    ensure!(help.starts_with("rotate.sh CLUSTER KEY_ID"), "{help}");
    Ok(())
}

async fn check_settings(cluster: &Cluster, control: &NodeControl<'_>) -> Result<()> {
    let file = cluster.scratch().join("settings.yaml");
    fs::write(&file, "key-policy: {max-age: 30d}\n")?;
    control.run("check-settings.sh", &[CLUSTER, text(&file), "review"], 0).await?;
    control.run("check-settings.sh", &[CLUSTER, text(&file), "drift"], 9).await.map(drop)
}

/// The member is killed after the first cutover has started.
async fn encrypt_with_killed_member(cluster: &Cluster, control: &NodeControl<'_>) -> Result<()> {
    let leader = cluster.leader(TIMEOUT).await?;
    let victim = cluster.others(leader)[0];
    let points = &cluster.node(leader).fault_points;
    points.pause_at("step-due", 1)?;
    control.timeout.set(SHORT_TIMEOUT);
    tokio::try_join!(control.run_with_statuses("enable-encryption.sh", &[CLUSTER], &[3, 7, 8]), async {
        points.wait_for_pause("step-due", 1, TIMEOUT).await?;
        ensure!(cluster.kill(&[victim])? == 1, "no node was killed");
        ensure!(points.release("step-due")?, "no node was paused");
        anyhow::Ok(())
    })?;
    control.timeout.set(LONG_TIMEOUT);
    cluster.start(victim)?;
    wait_until_ready(cluster.node(victim)).await?;
    control.run("enable-encryption.sh", &[CLUSTER], 0).await?;
    check_stage(cluster, "fully-encrypted").await?;
    let members = RowCounts::all(cluster).await?;
    ensure!(members.len() == 3 && members.iter().all(|member| member.clear().ok() == Some(0)), "{members:?}");
    control.run("enable-encryption.sh", &[CLUSTER], 0).await.map(drop)
}

/// Stop a node and damage its sidecar, so that it refuses to start.
async fn damage_sidecar(process: &Process, data_dir: &Path) -> Result<()> {
    ensure!(process.terminate(TIMEOUT).await?.success());
    fs::write(data_dir.join("encryption/keys.json"), "{")?;
    remove_copies(data_dir)?;
    refused_start(process, EXIT_START_REFUSED, "SidecarDamaged").await.map(drop)
}

async fn recover_sidecar(cluster: &Cluster, control: &NodeControl<'_>) -> Result<()> {
    let victim = &cluster.nodes()[0];
    damage_sidecar(&victim.process, &victim.data_dir).await?;
    let line = [CLUSTER, &victim.name, text(&victim.data_dir)];
    control.run("lost-sidecar.sh", &line, 0).await?;
    control.run("lost-sidecar.sh", &line, 0).await.map(drop)
}

/// The only node of a cluster does not start, so there is no leader. The runbook must print how to continue.
async fn recover_sidecar_offline(control: &NodeControl<'_>, data_dir: &Path) -> Result<()> {
    damage_sidecar(control.other.as_ref().context("there is no other node")?, data_dir).await?;
    let requests = control.requests.borrow().clone();
    let output = control.run("lost-sidecar.sh", &["copy", "r1", text(data_dir)], 5).await?;
    ensure!(output.contains("lost-sidecar.sh --offline copy r1 "), "{output}");
    for [cluster, name] in [["test", "r1"], ["copy", "r2"]] {
        control.run("lost-sidecar.sh", &["--offline", cluster, name, text(data_dir)], 3).await?;
    }
    ensure!(*control.requests.borrow() == requests, "the runbook has changed a node");
    control.run("lost-sidecar.sh", &["--offline", "copy", "r1", text(data_dir)], 0).await?;
    let client = NodeClient::new(&control.endpoints)?;
    wait::until("the node to serve", TIMEOUT, || check_all_pairs(&client)).await
}

async fn keys(cluster: &Cluster) -> Result<BTreeMap<String, String>> {
    let keys = listed_keys(cluster).await?;
    Ok(keys.iter().map(|key| (key["key_id"].to_string(), key["state"].to_string())).collect())
}

async fn rotate_key(cluster: &Cluster, control: &NodeControl<'_>) -> Result<()> {
    let key = &only_key(cluster, "storage", "active").await?.to_string();
    control.run("rotate.sh", &[CLUSTER, key], 0).await?;
    let after = keys(cluster).await?;
    ensure!(after.len() == 2 && !after.contains_key(key), "{after:?}");
    let again = control.run("rotate.sh", &[CLUSTER, key], 0).await?;
    ensure!(keys(cluster).await? == after, "the key was rotated twice: {again}");
    control.run("rotate.sh", &[CLUSTER, "1"], 3).await.map(drop)
}

async fn replace_leaked_kek(cluster: &Cluster, control: &NodeControl<'_>) -> Result<()> {
    control.use_configuration_files()?;
    for node in &cluster.nodes()[..3] {
        restart(cluster, node.index).await?;
    }
    let second = cluster.scratch().join("kek-2");
    kek::create(&second)?;
    let (new, old) = (kek::uri(&second), kek::uri(&cluster.kek_file()));
    let before = keys(cluster).await?;
    let copy = cluster.scratch().join("kek-copy");
    fs::copy(cluster.kek_file(), &copy)?;
    for same in [&old, &kek::uri(&copy)] {
        control.check_refused("kek-rotation.sh", &[CLUSTER, same, &old], "are the same key").await?;
    }
    // With swapped arguments, the leaked KEK would stay in use.
    control.check_refused("kek-leak.sh", &[CLUSTER, &old, &new], "already in use").await?;
    // Simulate an earlier run that was aborted while a node was down.
    cluster.kill(&[any_follower(cluster).await?])?;
    let leaked = control.run("kek-leak.sh", &[CLUSTER, &new, &old], 0).await?;
    ensure!(leaked.contains("The old KEK can be destroyed"), "{leaked}");
    let after = keys(cluster).await?;
    let kept = after.keys().filter(|id| before.contains_key(*id)).count();
    ensure!(after.len() == 2 && kept == 0, "{after:?} after {before:?}");
    let again = control.run("kek-rotation.sh", &[CLUSTER, &new, &old], 0).await?;
    ensure!(control.restarts() == 0, "a change of the KEK has restarted nodes");
    ensure!(again.ends_with(&format!("every data key needs {new}: KEEP IT\n")), "{again}");
    Ok(())
}

async fn replace_node(cluster: &Cluster, control: &NodeControl<'_>, new_node: NodeIndex) -> Result<()> {
    let lost = any_follower(cluster).await?;
    cluster.kill(&[lost])?;
    let new_node = cluster.node(new_node);
    replace_flags(&new_node.process, ENCRYPTION_FLAGS, kek::arguments(&cluster.scratch().join("kek-2")));
    let address = new_node.address.to_string();
    let mistyped = [CLUSTER, "n77", &new_node.name, &address];
    control.check_refused("replace-node.sh", &mistyped, "neither n77 nor").await?;
    let (lost, other) = (&cluster.node(lost).name, &cluster.node(any_follower(cluster).await?).name);
    for (replacement, message) in [(lost, "cannot replace itself"), (other, "is already a member")] {
        control.check_refused("replace-node.sh", &[CLUSTER, lost, replacement, &address], message).await?;
    }
    let line = [CLUSTER, lost, &new_node.name, &address];
    control.runbooks.set_unreachable(true)?;
    control.check_refused("replace-node.sh", &line, "--dir DIR --no-wait").await?;
    control.runbooks.set_unreachable(false)?;
    let output = control.run("replace-node.sh", &line, 0).await?;
    ensure!(!output.contains("error EK-"), "a successful run has printed errors:\n{output}");
    let report = admin(cluster, "cluster status", 0).await?;
    let members = report["data"]["members"].as_array().context("no members")?;
    let names: Vec<&str> = members.iter().filter_map(|argument| argument["name"].as_str()).collect();
    ensure!(names.len() == 3 && names.contains(&new_node.name.as_str()), "{names:?}");
    // Run the runbook again. This time, the machine of the replaced node is unreachable.
    control.runbooks.set_unreachable(true)?;
    let result = control.run("replace-node.sh", &line, 0).await?;
    ensure!(result.contains("could not be stopped"), "{result}");
    control.runbooks.set_unreachable(false)
}

/// After the first member was restarted, another member hangs. The runbook must not stop any further member.
async fn upgrade_with_hanging_member(cluster: &Cluster, control: &NodeControl<'_>) -> Result<()> {
    // If the runbook cannot restart a drained node, the node must become available again.
    control.runbooks.set_unreachable(true)?;
    let result = control.run("rolling-upgrade.sh", &[CLUSTER], 255).await?;
    control.runbooks.set_unreachable(false)?;
    ensure!(result.contains("may still be drained"), "{result}");
    admin(cluster, "cluster wait --for ready --deadline 60s", 0).await?;

    let hanging = cluster.leader(TIMEOUT).await?;
    let before = control.restarts();
    control.suspend_next.set(Some(hanging));
    control.timeout.set(SHORT_TIMEOUT);
    control.run_with_statuses("rolling-upgrade.sh", &[CLUSTER], &[5, 8]).await?;
    control.timeout.set(LONG_TIMEOUT);
    ensure!(control.restarts() == before + 1, "{:?}", control.requests.borrow());
    cluster.node(hanging).process.resume()?;
    wait_until_ready(cluster.node(hanging)).await?;
    // Simulate an earlier run that was killed after it had drained a node.
    let drained = &cluster.node(any_follower(cluster).await?).name;
    admin(cluster, &format!("cluster drain {drained}"), 0).await?;
    control.run("rolling-upgrade.sh", &[CLUSTER], 0).await?;
    ensure!(control.restarts() == before + 4, "{:?}", control.requests.borrow());
    let status = admin(cluster, "cluster status", 0).await?;
    let build = status["data"]["members"][0]["build"]["sha"].as_str().unwrap_or_default();
    control.run("rolling-upgrade.sh", &[CLUSTER, build], 0).await?;
    ensure!(control.restarts() == before + 4, "members with the right build were restarted");
    Ok(())
}

/// Restore a backup into a cluster of one node, and make the runbooks connect to this node.
async fn use_restored_node(cluster: &Cluster, control: &mut NodeControl<'_>) -> Result<()> {
    let backup = cluster.scratch().join("backup");
    admin(cluster, &format!("backup create {}", text(&backup)), 0).await?;
    let (data_dir, address) = (cluster.scratch().join("r1"), ports::free()?);
    let flags = format!(
        "--node-name=r1 --data-dir={} --listen={address} --cluster-name=copy --bootstrap --encryption-enabled \
         --require-encryption --storage-reserve=16MiB --kek={}",
        text(&data_dir),
        kek::uri(&cluster.scratch().join("kek-2"))
    );
    let process = Process::new(ProcessConfig {
        name: "r1".to_owned(),
        binary: workspace::testing_server()?,
        arguments: flags.split(' ').map(Into::into).collect(),
        environment: Vec::new(),
        log: cluster.scratch().join("r1.log"),
    });
    process.start()?;
    control.endpoints = address.to_string();
    control.other = Some(process);
    let restore = format!("backup restore {} --yes --expect-cluster copy", text(&backup));
    for line in ["cluster wait --for ready", &restore] {
        operator::admin(&format!("{line} --endpoint {address}")).await?.expect_status(0)?;
    }
    recover_sidecar_offline(control, &data_dir).await?;
    let process = control.other.take().context("there is no other node")?;
    ensure!(process.terminate(TIMEOUT).await?.success(), "{}", process.log_tail());
    Ok(())
}
