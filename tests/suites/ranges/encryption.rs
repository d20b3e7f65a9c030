//! The whole encryption lifecycle, while clients write and ranges split, merge and move.
//!
//! Canaries are written before and after the cutovers. At first the files contain them, and at the end no file does.
//! The short run has five nodes and twelve ranges. `ELASTICKV_SCALE=full` has nine nodes and fifty ranges.

use std::fs;
use std::path::Path;
use std::process::ExitStatus;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::canaries::{CanarySearch, FoundCanaries};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::nemesis::{Churn, ChurnConfig};
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::verify::verify;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadWriters, WriterConfig, WriterId, fresh_key};
use elastickv_tests::written_canaries::WrittenCanaries;
use elastickv_tests::{scale, test_slots};
use futures_util::future::try_join_all;
use serde_json::Value;

const CONFIRM: &str = "--yes --expect-cluster test";
const WRITERS: usize = 6;
/// The nodes at the start. One more joins when the cluster is partly encrypted.
const NODES: (usize, usize) = (4, 8);
const RANGES: (usize, usize) = (12, 50);
const CANARIES: (usize, usize) = (300, 3_000);
const MIN_FOUND_PERCENT: f64 = 99.0;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_lifecycle_leaves_no_plaintext_while_ranges_split_and_move() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (nodes, canaries) = (scale::pick(NODES.0, NODES.1), scale::pick(CANARIES.0, CANARIES.1));
    let mut cluster = ClusterConfig::for_ranges("encryption").encrypted().start_with_learners(nodes).await?;
    let mut written = WrittenCanaries::of("canary");
    written.write(&clients(&cluster), canaries).await?;
    let churn = spread_ranges(&cluster, canaries).await?;
    let before = stop_and_search(&cluster, &written).await?;
    ensure!(before.per_cent() >= MIN_FOUND_PERCENT, "the search does not find plaintext: {before}");
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    check_member_without_kek_is_named(&cluster).await?;

    cluster.ranges().resume().await?;
    let churn = Churn::start(cluster.ranges(), churn);
    let writers =
        WorkloadWriters::start(&clients(&cluster), WriterConfig { writers: WRITERS, ..Default::default() });
    let progress = writers.progress();
    let step = async |cluster: &Cluster, line: &str| {
        progress.wait_for_acknowledged(20, TIMEOUT).await?;
        let data = encryption(cluster, line).await?;
        println!("{line}: {:?}, {} writes", churn.counts(), progress.acknowledged());
        anyhow::Ok(data)
    };
    step(&cluster, &format!("bootstrap {CONFIRM}")).await?;
    step(&cluster, &format!("enable-storage-envelope {CONFIRM}")).await?;
    check_cutovers(&step(&cluster, &format!("enable-raft-envelope {CONFIRM}")).await?)?;
    cluster.join_node(&[]).await?;
    written.write(&clients(&cluster), canaries / 3).await?;
    step(&cluster, "rewrite").await?;
    let status = step(&cluster, "status --verify").await?;
    ensure!(status["stage"] == "fully-encrypted", "{status}");
    let old_keys = key_ids(&status, "active");
    step(&cluster, "rotate-dek --purpose storage").await?;
    step(&cluster, "rotate-dek --purpose raft").await?;
    restart_with_new_kek(&cluster).await?;
    step(&cluster, &format!("rewrap-deks {CONFIRM}")).await?;
    step(&cluster, &format!("retire-dek --all --prepare {CONFIRM}")).await?;
    let status = step(&cluster, "status --verify").await?;
    ensure!(old_keys.len() == 2 && key_ids(&status, "retired") == old_keys, "{status}");
    churn.wait_for(2, TIMEOUT).await?;

    let (changes, history) = (churn.finish().await, writers.finish().await);
    cluster.ranges().pause().await?;
    let groups = cluster.check_group_digests().await?.len();
    let content = cluster.nodes()[0].client().scan_all(Linearizable).await?;
    let findings = verify(&history, &content);
    ensure!(findings.is_clean(), "{findings}");
    written.check(&content)?;
    let ranges = cluster.ranges().list().await?.len();
    let after = stop_and_search(&cluster, &written).await?;
    println!("{ranges} ranges in {groups} groups, {changes:?}; found {} canaries before", before.canaries());
    println!("at the end: {after}");
    ensure!(after.canaries() == 0, "{after}");
    cluster.finish().await
}

fn clients(cluster: &Cluster) -> Vec<NodeClient> {
    cluster.nodes().iter().map(Node::client).collect()
}

async fn stop_and_search(cluster: &Cluster, written: &WrittenCanaries) -> Result<FoundCanaries> {
    let statuses = try_join_all(cluster.nodes().iter().map(|node| cluster.terminate(node.index))).await?;
    ensure!(statuses.iter().all(ExitStatus::success), "{statuses:?}");
    CanarySearch::of(&written.canaries)?.below(cluster.scratch())
}

async fn encryption(cluster: &Cluster, line: &str) -> Result<Value> {
    Ok(admin_on_cluster(cluster, &format!("encryption {line}")).await?.expect_status(0)?["data"].take())
}

/// Splits the keys of the canaries and of the writers into ranges, and moves some of them to data groups.
async fn spread_ranges(cluster: &Cluster, canaries: usize) -> Result<ChurnConfig> {
    let per_method = (scale::pick(RANGES.0, RANGES.1) - WRITERS) / 2;
    let canary_key = |method, part| format!("canary/{method}/{:06}", part * canaries / per_method).into();
    let keys = (0..per_method).flat_map(|part| [canary_key("Large", part), canary_key("Small", part)]);
    let mut split_keys: Vec<Bytes> =
        keys.chain((0..WRITERS as u32).map(|id| fresh_key(WriterId(id), 0))).collect();
    let names: Vec<_> = cluster.nodes().iter().map(|node| node.name.clone()).collect();
    let destinations: Vec<_> = names.windows(3).map(<[String]>::to_vec).collect();
    let admin = cluster.ranges();
    admin
        .configure(v1::ConfigurePlacementRequest {
            replicas: Some(3),
            paused: Some(true),
            ..Default::default()
        })
        .await?;
    admin.split(&split_keys).await?;
    for (key, nodes) in split_keys.iter().step_by(3).zip(destinations.iter().cycle()) {
        admin.move_key(key, nodes).await?;
    }
    split_keys.extend((0..WRITERS as u32).map(|id| fresh_key(WriterId(id), 50)));
    Ok(ChurnConfig { seed: rand::random(), split_keys, destinations })
}

async fn check_member_without_kek_is_named(cluster: &Cluster) -> Result<()> {
    let node = cluster.nodes().last().context("no nodes")?;
    let status = cluster.ranges().status().await?;
    let hosts = |group: &&v1::GroupPlacement| group.replicas.iter().any(|replica| replica.node == node.name);
    let group =
        status.groups.iter().rfind(hosts).filter(|group| group.group_id > 1).context("no data group")?;
    let ranges = cluster.ranges().list().await?;
    let range = ranges.iter().find(|range| range.group_id == group.group_id).context("the group is empty")?;

    restart(cluster, node, None).await?;
    let refused = admin_on_cluster(cluster, &format!("encryption bootstrap {CONFIRM}")).await?;
    let blocking = &refused.document["error"]["blocking"];
    let named = format!("group {} with range", group.group_id);
    let reason = blocking[0]["reason"].as_str().and_then(|reason| reason.split_once(&named));
    let first_range =
        reason.and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).find(|id| !id.is_empty()));
    ensure!(
        blocking[0]["member"] == node.name
            && blocking[1].is_null()
            && first_range == Some(&range.range_id.to_string()),
        "{} must be named with range {}: {}",
        node.name,
        range.range_id,
        refused.document
    );
    println!("refused: {blocking}");
    restart(cluster, node, Some((&cluster.kek_file(), None))).await
}

fn check_cutovers(operation: &Value) -> Result<()> {
    let cutovers = operation["cutovers"].as_array().context("no cutovers")?;
    let reached = cutovers.iter().filter(|cutover| !cutover["index"].is_null()).count();
    ensure!(reached >= 3, "the control group and the data groups must have a cutover: {operation}");
    Ok(())
}

fn key_ids(status: &Value, state: &str) -> Vec<Value> {
    let keys = status["keys"].as_array().into_iter().flatten();
    keys.filter(|key| key["state"] == state).map(|key| key["key_id"].clone()).collect()
}

/// One node also loses the store of its control group, so that its data groups are ahead of that group.
async fn restart_with_new_kek(cluster: &Cluster) -> Result<()> {
    let (old, new) = (cluster.kek_file(), cluster.scratch().join("new-kek.bin"));
    kek::create(&new)?;
    let rebuilt = &cluster.nodes()[1];
    cluster.terminate(rebuilt.index).await?;
    fs::remove_dir_all(rebuilt.data_dir.join("groups/1/state"))?;
    for node in [rebuilt].into_iter().chain(cluster.nodes().iter().filter(|node| node.index != rebuilt.index))
    {
        restart(cluster, node, Some((&new, Some(&old)))).await?;
    }
    Ok(())
}

/// Restarts a node with a current and a previous KEK, or without encryption.
async fn restart(cluster: &Cluster, node: &Node, keks: Option<(&Path, Option<&Path>)>) -> Result<()> {
    if node.is_running() {
        cluster.terminate(node.index).await?;
    }
    node.process.change(|config| {
        let is_encryption = |flag: &str| flag.starts_with("--kek") || flag == "--encryption-enabled";
        config.arguments.retain(|flag| !is_encryption(&flag.to_string_lossy()));
        if let Some((current, previous)) = keks {
            config.arguments.extend(kek::arguments(current));
            config.arguments.extend(previous.map(|path| format!("--kek-previous={}", kek::uri(path)).into()));
        }
    });
    cluster.start(node.index)?;
    cluster.settle(TIMEOUT).await?;
    wait::until("the replicas to run", TIMEOUT, || async {
        let closed = node.client().encryption_status().await?.facts.unwrap_or_default().closed_replicas;
        ensure!(closed.is_empty(), "{closed:?}");
        Ok(())
    })
    .await
}
