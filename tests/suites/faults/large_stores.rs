//! Stores whose snapshots have no rows, and whose values have files of their own (ADR 81 and 82). The keys before `m`
//! are in the control group, and the others in a data group.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, anyhow, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::{Linearizable, Stale};
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const CANARY: &str = "a plaintext that must leave all value files";
const KEYS: [&str; 4] = ["a", "b", "y", "z"];
const RECEIVED: &str = "received the rows of a lost store";

/// It does not compress, so it stays large after its encryption.
fn value(key: &str, version: u8) -> Bytes {
    let mut value = vec![0; 300 << 10];
    StdRng::from_seed([key.as_bytes()[0] ^ version; 32]).fill_bytes(&mut value);
    [CANARY.as_bytes(), &value].concat().into()
}

async fn write(node: &Node, version: u8) -> Result<()> {
    for key in KEYS {
        node.client().put(key.into(), value(key, version), request_id()).await?;
    }
    Ok(())
}

/// Each node must have the values in its own stores.
async fn check_values(cluster: &Cluster, version: u8) -> Result<()> {
    for (node, key) in cluster.nodes().iter().flat_map(|node| KEYS.map(|key| (node, key))) {
        wait::until_true(&format!("{key} on {}", node.name), TIMEOUT, || async {
            node.client().get(key.into(), Stale).await.is_ok_and(|found| found == Some(value(key, version)))
        })
        .await?;
    }
    cluster.check_group_digests().await.map(drop)
}

async fn admin(cluster: &Cluster, line: &str) -> Result<()> {
    let result = admin_on_cluster(cluster, line).await?;
    ensure!(result.status == 0, "{line}: {}", result.document);
    Ok(())
}

/// The files in a directory of each group that has this directory.
fn files(node: &Node, dir: &str) -> Result<Vec<Vec<PathBuf>>> {
    let mut groups = Vec::new();
    for group in fs::read_dir(node.data_dir.join("groups"))? {
        let all = elastickv_sys::dir_tree::list(&group?.path())
            .map_err(|error| anyhow!("{error:?}"))?
            .into_iter()
            .map(|entry| entry.path);
        groups.push(Vec::from_iter(
            all.filter(|path| path.parent().is_some_and(|parent| parent.ends_with(dir))),
        ));
    }
    Ok(groups)
}

async fn start(label: &str) -> Result<Cluster> {
    let config = ClusterConfig::for_ranges(label).encrypted().setting("snapshot-copy-limit", 0);
    let cluster = config.start().await?;
    cluster.ranges().pause().await?;
    cluster.ranges().spread(&["m".into()], &[["n1", "n2", "n3"]]).await?;
    write(&cluster.nodes()[0], 0).await?;
    check_values(&cluster, 0).await?;
    admin(&cluster, "cluster snapshot --all --purge").await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn value_files_are_encrypted_erased_and_backed_up() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("value-files").await?;
    let node = &cluster.nodes()[0];
    let values = files(node, "large")?;
    ensure!(values.len() == 2 && values.iter().all(|group| group.len() == 2), "{values:?}");
    let snapshots = files(node, "snapshots")?.concat();
    ensure!(
        snapshots.len() == 2 && snapshots.iter().all(|path| path.extension() == Some("head".as_ref())),
        "{snapshots:?}"
    );
    ensure!(fs::read(&values[0][0])?.windows(CANARY.len()).any(|part| part == CANARY.as_bytes()));

    admin(&cluster, "encryption enable --yes --expect-cluster test").await?;
    admin(&cluster, "encryption replace-deks --yes --expect-cluster test").await?;
    let backup = cluster.scratch().join("backup");
    admin(&cluster, &format!("backup create {}", backup.display())).await?;
    write(node, 1).await?;
    admin(&cluster, &format!("backup restore {} --yes --expect-cluster test", backup.display())).await?;
    cluster.kill(&cluster.node_indexes())?;
    for node in cluster.nodes() {
        ensure!(!node.disk_contains(CANARY)?, "{} has the plaintext", node.name);
    }
    cluster.start_all()?;
    check_values(&cluster, 0).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_member_catches_up_and_a_damaged_store_is_repaired_from_another() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("repair").await?;
    admin(&cluster, "encryption enable --yes --expect-cluster test").await?;
    let (healthy, node) = (cluster.named("n1")?, cluster.named("n3")?);
    cluster.terminate(node.index).await?;
    wait::until("the other members to lead", TIMEOUT, || write(healthy, 1)).await?;
    admin(&cluster, "cluster snapshot --purge --member n1 --member n2").await?;
    cluster.start(node.index)?;
    check_values(&cluster, 1).await?;
    ensure!(node.process.log().contains("receiving a snapshot") && !node.process.log().contains(RECEIVED));

    admin(&cluster, "cluster snapshot --all --purge").await?;
    cluster.kill(&cluster.node_indexes())?;
    for manifest in files(node, "state")?.concat().iter().filter(|path| path.ends_with("manifest")) {
        fs::write(manifest, "")?;
    }
    cluster.start(node.index)?;
    wait::until_true("the node to wait for the others", TIMEOUT, || async {
        node.http("/readyz").await.is_ok_and(|page| page.body.contains("in order to rebuild the store"))
    })
    .await?;
    cluster.others(node.index).into_iter().try_for_each(|other| cluster.start(other))?;
    check_values(&cluster, 1).await?;
    ensure!(node.process.log().matches(RECEIVED).count() == 2, "{}", node.process.log_tail());

    // The repaired replicas are part of the majority.
    cluster.kill(&[healthy.index])?;
    wait::until("writes without n1", TIMEOUT, || write(node, 2)).await?;
    ensure!(node.client().get("z".into(), Linearizable).await? == Some(value("z", 2)));
    cluster.finish().await
}
