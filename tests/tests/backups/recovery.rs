//! A cluster loses two of its three disks, and a new cluster is created from the third disk.
//!
//! The surviving member has acknowledged some writes but has not applied them. All of these writes must be recovered.
//! The test creates several new clusters, some from the survivor and some from a lagging member. These clusters must
//! reject each other's members. The test makes the random salt of all nonces identical, so that a reused epoch causes
//! repeated nonces.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_kek::{Kek, KekUri};
use elastickv_offline::backup::{EmptyDir, RestoredNode};
use elastickv_offline::{DataDir, ProgressCounter, Survivor};
use elastickv_sys::files::SystemFiles;
use elastickv_sys::random::SystemRandom;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_test_support::nonce_recorder;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::nonces;
use elastickv_tests::operator::admin;
use elastickv_tests::restored::RestoredCluster;
use elastickv_tests::wait::TIMEOUT;
use serde_json::Value;

use crate::backups::lifecycle::{copy, key_ids};

/// Two members of a stopped cluster: one has all acknowledged writes, and the other lacks some.
struct SurvivingMembers {
    survivor: NodeIndex,
    lagging: NodeIndex,
    content: Vec<(Bytes, Bytes)>,
    /// A copy of the survivor's data directory from before its last start. The copy exists only if the cluster has
    /// keys.
    earlier_copy: PathBuf,
}

/// Write data that only the leader and one follower receive, and kill these two nodes. If `with_keys` is set, the
/// follower is unable to unwrap its keys. So the follower acknowledges entries but does not apply them.
async fn lose_a_majority(cluster: &Cluster, prefix: &str, with_keys: bool) -> Result<SurvivingMembers> {
    let leader = cluster.settle(TIMEOUT).await?;
    let [survivor, lagging] = cluster.others(leader)[..] else { anyhow::bail!("expected three nodes") };
    let earlier_copy = cluster.scratch().join("earlier");
    if with_keys {
        ensure!(cluster.terminate(survivor).await?.success());
        copy(&cluster.node(survivor).data_dir, &earlier_copy)?;
        cluster.set_kek_fault(survivor, Some("fail"))?;
        cluster.start(survivor)?;
        cluster.wait_for_answer(survivor, TIMEOUT).await?;
    }
    ensure!(cluster.kill(&[lagging])? == 1);
    let client = cluster.node(leader).client().with_deadline(TIMEOUT);
    for number in 0..50 {
        let value = format!("{prefix} {number}");
        client.put(format!("{prefix}/{number:03}").into(), value.into(), Bytes::new()).await?;
    }
    let content = client.scan_all(Linearizable).await?;
    ensure!(cluster.kill(&[leader, survivor])? == 2);
    cluster.set_kek_fault(survivor, None)?;
    Ok(SurvivingMembers { survivor, lagging, content, earlier_copy })
}

/// Run `elastickv-admin recover` and start the new node.
async fn recover(
    cluster: &Cluster,
    survivors: &[NodeIndex],
    name: &str,
    label: &str,
) -> Result<(RestoredCluster, Value)> {
    let recovered = RestoredCluster::prepare(cluster, name, label)?;
    let mut line = format!("recover --data-dir {} --node-name {name}", recovered.data_dir.display());
    line += &format!(" --address {} --cluster-name restored", recovered.address);
    line += &format!(" --kek {} --yes --expect-cluster test", kek::uri(&cluster.kek_file()));
    for &survivor in survivors {
        line += &format!(" {}", cluster.node(survivor).data_dir.display());
    }
    let report = admin(&line).await?.expect_status(0)?;
    recovered.start().await?;
    Ok((recovered, report))
}

fn number(value: &Value) -> Result<u64> {
    Ok(value.as_str().context("no number")?.parse()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_majority_is_recovered_from_one_member() -> Result<()> {
    let config = ClusterConfig::new("lost-majority").encrypted().setting("testing-without", "fresh-salts");
    let cluster = config.start().await?;
    let members = lose_a_majority(&cluster, "clear", false).await?;
    let (recovered, _) = recover(&cluster, &[members.survivor], "r1", "of-clear").await?;
    recovered.check_content(&members.content).await.context("plaintext data")?;
    recovered.stop().await?;

    // The recovery has not changed the old members, so they can continue as the old cluster.
    cluster.start_all()?;
    let leader = cluster.node(cluster.settle(TIMEOUT).await?).client();
    ensure!(leader.scan_all(Linearizable).await? == members.content);
    leader.enable_storage().await?;
    leader.enable_raft().await?;
    let old_keys = key_ids(&leader, |_| true).await?;
    let members = lose_a_majority(&cluster, "encrypted", true).await?;
    // The command must choose the member with the most recent data by itself.
    let (recovered, report) =
        recover(&cluster, &[members.lagging, members.survivor], "r1", "of-encrypted").await?;
    let best = &report["data"]["survivors"][0];
    ensure!(best["node"] == cluster.node(members.survivor).name.as_str(), "{report}");
    let unapplied = number(&best["last_index"])? - number(&best["applied_index"])?;
    ensure!(unapplied >= 50, "only {unapplied} entries were not applied");
    recovered.check_content(&members.content).await.context("encrypted data")?;
    let new_keys = key_ids(&recovered.client, |state| state == elastickv_proto::v1::KeyState::Active).await?;
    ensure!(new_keys.len() == 2 && new_keys.is_disjoint(&old_keys), "{new_keys:?} after {old_keys:?}");

    check_foreign_nodes(&cluster, &members, &recovered).await?;
    check_reused_epochs(&cluster, &members).await?;
    check_repeated_recoveries(&cluster, members.survivor).await?;
    recovered.stop().await?;
    cluster.finish().await
}

/// Check that two recovered clusters with the same name reject each other's nodes. They must also reject the nodes of
/// the lost cluster.
async fn check_foreign_nodes(
    cluster: &Cluster,
    members: &SurvivingMembers,
    recovered: &RestoredCluster,
) -> Result<()> {
    let (second, _) = recover(cluster, &[members.lagging], "r2", "second").await?;
    cluster.start(members.lagging)?;
    cluster.wait_for_answer(members.lagging, TIMEOUT).await?;
    let old = cluster.node(members.lagging);
    for (endpoint, name, address) in [
        (recovered.address, "r2", second.address),
        (second.address, "r1", recovered.address),
        (recovered.address, &old.name, old.address),
        (second.address, &old.name, old.address),
    ] {
        let invite = format!("cluster add-learner {name} {address} --endpoint {endpoint}");
        let report = admin(&invite).await?.expect_error(3, "InvitationRefused")?;
        ensure!(report["error"]["message"].to_string().contains("ForeignCluster"), "{report}");
    }
    second.stop().await
}

/// Run two more recoveries from the same member. The recoveries run in this process, which records the nonces. Nonces
/// would repeat if both recoveries used the same epoch.
async fn check_repeated_recoveries(cluster: &Cluster, survivor: NodeIndex) -> Result<()> {
    let nonce_file = cluster.scratch().join("recoveries").with_extension(nonces::SUFFIX);
    nonce_recorder::record_nonces(&SystemFiles::shared(), &nonce_file)?;
    SafetyRule::FreshSalts.disable();
    let uri = KekUri::File(cluster.kek_file());
    for label in ["third", "fourth"] {
        let before = fs::metadata(&nonce_file)?.len();
        let (from, to) = (cluster.node(survivor).data_dir.clone(), cluster.scratch().join(label));
        let kek = Kek::open(&uri, SystemRandom::shared())?;
        tokio::task::spawn_blocking(move || recover_in_process(&from, to, &kek)).await??;
        let encrypted_rows = (fs::metadata(&nonce_file)?.len() - before) / 16;
        ensure!(encrypted_rows >= 50, "only {encrypted_rows} rows were encrypted by a recovery");
    }
    let tally = cluster.nonces()?;
    ensure!(tally.repeats == 0, "{tally}");
    Ok(())
}

/// Check that recovery rejects a member with inconsistent files. The member's log is current, but its other files are
/// old copies. These copies do not record the epochs of the member's last run, so a recovery would reuse those epochs.
async fn check_reused_epochs(cluster: &Cluster, members: &SurvivingMembers) -> Result<()> {
    let log = Path::new("groups/1/log");
    fs::remove_dir_all(members.earlier_copy.join(log))?;
    copy(&cluster.node(members.survivor).data_dir.join(log), &members.earlier_copy.join(log))?;
    let (from, to) = (members.earlier_copy.clone(), cluster.scratch().join("put-back"));
    let kek = Kek::open(&KekUri::File(cluster.kek_file()), SystemRandom::shared())?;
    let recovered = tokio::task::spawn_blocking(move || recover_in_process(&from, to, &kek)).await?;
    let error = recovered.err().context("a member was recovered in epochs that it had used")?;
    ensure!(error.to_string().contains("a later start"), "{error}");
    Ok(())
}

fn recover_in_process(from: &Path, to: PathBuf, kek: &Kek) -> Result<()> {
    let survivor = Survivor::read(DataDir::open(SystemFiles::shared(), from)?)?;
    let node = RestoredNode {
        name: "r1".parse()?,
        address: "127.0.0.1:1".parse()?,
        cluster: "restored".parse()?,
        unix_ms: 1,
    };
    let target = EmptyDir::open(SystemFiles::shared(), &to)?;
    let (random, progress) = (SystemRandom::shared(), ProgressCounter::default());
    survivor.recover(target, &node, Some(kek), "now".to_owned(), &random, &progress)?;
    Ok(())
}
