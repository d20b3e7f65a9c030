//! Errors of a member whose store was modified while it was stopped.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use elastickv_fsm::{ControlState, EncryptionStage, StateRecordKey};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::LogIndex;

use super::stopped_store::{RowId, while_stopped};
use super::{YES, finish, run_until_successful};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn errors_of_a_modified_store_match_their_transcripts() -> Result<()> {
    let config = ClusterConfig::new("forged").encrypted().election_timeout(Duration::from_secs(3));
    // This test needs a membership change that cannot be committed, and a modified store that stays.
    let mut cluster =
        config.setting("testing-without", "reconfiguration-check,replica-comparison").start().await?;
    let (first, victim) = (cluster.node_indexes()[0], cluster.node_indexes()[2]);
    cluster.transfer_leadership(first, TIMEOUT).await?;
    let mut operator = Operator::of(&cluster)?;
    uncommitted_change(&mut operator, &mut cluster).await?;
    let early = put(&operator, "early")?;
    let clear = while_stopped(&cluster, victim, |store| store.get(early)).await?;
    let clear = clear.context("no row")?;
    operator.run_successfully(&format!("encryption enable-storage-envelope {YES}"))?;
    operator.run_successfully(&format!("encryption enable-raft-envelope {YES}"))?;
    different_cutover(&mut operator, &cluster, victim).await?;
    operator.run_successfully("encryption rewrite")?;
    let (late, deleted) = (put(&operator, "late")?, put(&operator, "gone")?);

    while_stopped(&cluster, victim, |store| store.put(deleted, None)).await?;
    operator.expect_error("EK-2001", "cluster digest", 9)?;
    operator.advice("EK-2001").shows("n3");
    let encrypted = while_stopped(&cluster, victim, |store| {
        let encrypted = store.get(early)?;
        store.put(early, Some(clear.clone()))?;
        let mut damaged = store.get(late)?.context("no row")?.to_vec();
        *damaged.last_mut().context("an empty row")? ^= 1;
        store.put(late, Some(damaged.into()))?;
        Ok(encrypted)
    })
    .await?;
    let on_victim = format!("--context none --endpoint {}", cluster.node(victim).address);
    operator.expect_error("EK-1313", &format!("{on_victim} kv get early --stale"), 9)?;
    operator.expect_error("EK-1013", &format!("{on_victim} kv get late --stale"), 1)?;
    operator.advice("EK-1013").shows("n3");
    operator.expect_error("EK-1315", "encryption status --verify", 9)?;
    operator.advice("EK-1313").shows("n3");
    // The error must still be reported after a rewrite was started and cancelled.
    let started = operator.run("encryption rewrite --rate 1KiB/s --no-wait", "", &[])?;
    ensure!(started.status.code() == Some(8), "{started:?}");
    operator.run_successfully("encryption rewrite cancel")?;
    let counted = operator.run("encryption status --verify", "", &[])?;
    ensure!(counted.status.code() == Some(9), "{counted:?}");
    // Restore the encrypted row. With the plaintext row, the member can neither rewrite rows nor take a snapshot.
    while_stopped(&cluster, victim, |store| store.put(early, encrypted)).await?;
    check_backup_by_another_member(&operator, &cluster, victim).await?;
    cluster.transfer_leadership(first, TIMEOUT).await?;
    operator.run_successfully("encryption rotate-dek --purpose storage")?;
    operator.expect_error("EK-1314", "encryption rewrite", 0)?;
    operator.advice("EK-1314").shows("n3");
    while_stopped(&cluster, victim, |store| store.put(early, Some(clear))).await?;
    operator.advice("EK-1315").printed_by("encryption status --verify").resolves();
    cluster.kill(&[victim])?;
    finish(&operator, cluster).await
}

/// A leader with a damaged value hands the backup over to another member.
async fn check_backup_by_another_member(
    operator: &Operator,
    cluster: &Cluster,
    damaged: NodeIndex,
) -> Result<()> {
    cluster.transfer_leadership(damaged, TIMEOUT).await?;
    operator.run_successfully("backup create sound.backup")?;
    cluster.leader_among(&cluster.others(damaged), TIMEOUT).await.map(drop)
}

async fn different_cutover(operator: &mut Operator, cluster: &Cluster, victim: NodeIndex) -> Result<()> {
    let record = while_stopped(cluster, victim, |store| {
        let mut state = store.applied.state.clone();
        let control = state.control.as_deref().context("no keys")?;
        let EncryptionStage::FullyEncrypted { bootstrap, storage, raft } = control.stage else {
            bail!("{control:?}")
        };
        let stage =
            EncryptionStage::FullyEncrypted { bootstrap, storage: LogIndex::new(storage.get() + 1), raft };
        state.control = Some(Arc::new(ControlState { stage, ..control.clone() }));
        let record = state.record(StateRecordKey::Control).context("no record")?;
        store.replace_record(StateRecordKey::Control, record)?.context("no previous record")
    })
    .await?;
    operator.expect_error("EK-1404", "encryption status", 9)?;
    while_stopped(cluster, victim, |store| store.replace_record(StateRecordKey::Control, record))
        .await
        .map(drop)
}

async fn uncommitted_change(operator: &mut Operator, cluster: &mut Cluster) -> Result<()> {
    let learner = cluster.add_joining_node().await?;
    cluster.start(learner)?;
    let (name, address) = (cluster.node(learner).name.clone(), cluster.node(learner).address);
    operator.add_node_placeholders(learner.0, address, cluster.node(learner).http_address);
    cluster.wait_for_answer(learner, TIMEOUT).await?;
    operator.expect_error("EK-1205", &format!("cluster add n9={address} --no-wait"), 3)?;
    let voters = cluster.node_indexes()[..3].to_vec();
    cluster.add_learner(&voters, learner).await?;
    operator.run_successfully(&format!("cluster wait --for learner-caught-up={name}"))?;
    let leader = cluster.node(cluster.leader(TIMEOUT).await?);
    let others: Vec<_> = cluster.nodes().iter().filter(|node| node.index != leader.index).collect();
    others.iter().try_for_each(|node| node.process.suspend())?;
    let remove = format!("cluster remove {name} {YES}");
    // The command would first wait for the suspended members. By then, the leader may no longer accept a change.
    let request = elastickv_proto::RaftAdminRemoveServerRequest { id: name, previous_index: 0 };
    let mut admin = leader.client().raft_admin();
    let removal = tokio::spawn(async move { admin.remove_server(request).await });
    wait::until("the change to be in the leader's log", TIMEOUT, async || {
        ensure!(leader.client().status().await?.pending_conf_change, "the change is not pending");
        Ok(())
    })
    .await?;
    operator.expect_error_concurrently("EK-1223", "cluster status", 7)?;
    others.iter().try_for_each(|node| node.process.resume())?;
    operator.advice("EK-1223").resolves_soon().await;
    drop(removal.await?);
    run_until_successful(operator, &remove).await?;
    cluster.kill(&[learner])?;
    cluster.transfer_leadership(voters[0], TIMEOUT).await
}

fn put(operator: &Operator, key: &'static str) -> Result<RowId> {
    let document = operator.run_json(&format!("kv put {key} blue"))?;
    let ts = document["data"]["commit_ts"].as_str().with_context(|| format!("no timestamp: {document}"))?;
    Ok((key, ts.parse()?))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn errors_of_a_damaged_file_match_their_transcripts() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("damaged").nodes(1).start().await?;
    let node = &cluster.nodes()[0];
    let mut operator = Operator::of(&cluster)?;
    node.client().put("photo".into(), vec![1; 300 << 10].into(), Default::default()).await?;
    operator.run_successfully("cluster snapshot")?;
    std::fs::write(node.data_dir.join("groups/1/state/keyspaces/2/large/0"), "damaged")?;
    ensure!(!operator.run("kv get photo", "", &[])?.status.success());
    super::wait_for_json(&operator, "the lost row", "doctor", |document| {
        document.to_string().contains("EK-2022")
    })
    .await?;
    operator.expect_error("EK-2022", "doctor", 9)?;
    operator.advice("EK-2022").shows("--at");
    operator.expect_error("EK-2023", "doctor", 9)?;
    cluster.terminate(node.index).await?;
    cluster.start(node.index)?;
    cluster.settle(TIMEOUT).await?;
    operator.run_successfully("cluster digest")?;
    finish(&operator, cluster).await
}
