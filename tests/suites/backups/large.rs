//! A restore of more data than any node of the new cluster can store.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::large_data::LargeData;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{scale, test_slots};

use super::{YES, content, number, run_on};

const DISK_MIB: u64 = 64;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn three_times_the_size_of_a_disk_is_restored_onto_new_nodes() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let (replicas, nodes) = scale::pick((1, 12), (3, 36));
    let data = LargeData::of_mib(3 * DISK_MIB);
    let source = ClusterConfig::on_tmpfs("large-source").nodes(1).encrypted().start().await?;
    source.encrypt().await?;
    run_on(&source, &format!("cluster rebalance --replicas 1 --range-size 8MiB --pause {YES}")).await?;
    data.write(&source.nodes()[0]).await?;
    let target = format!("file://{}", source.scratch().join("backups").display());
    let created = run_on(&source, &format!("backup create {target}")).await?;
    ensure!(number(&created["full_bytes"])? >= data.bytes(), "{created}");
    source.terminate(source.nodes()[0].index).await?;

    let disks = (0..nodes).map(|_| Tmpfs::mount("restored", DISK_MIB << 20)).collect::<Result<Vec<_>>>()?;
    let config = ClusterConfig::for_ranges("large-restore").with_kek_of(&source).storage_reserve("2MiB");
    // The defaults are meant for disks that are a thousand times larger.
    let config = config.setting("snapshot-log-size", "2MiB").setting("snapshot-copy-limit", 0);
    // All nodes share the memory of one machine.
    let mut cluster = config.setting("memory", "512MiB").prepare().await?;
    let voters = cluster.node_indexes();
    while cluster.nodes().len() < nodes {
        cluster.add_joining_node().await?;
    }
    for (node, disk) in cluster.nodes().iter().zip(&disks) {
        node.process.change(|config| {
            config.arguments.retain(|flag| !flag.to_string_lossy().starts_with("--data-dir"));
            config.arguments.push(format!("--data-dir={}/data", disk.dir().display()).into());
        });
    }
    cluster.start_all()?;
    for learner in cluster.node_indexes().into_iter().skip(voters.len()) {
        cluster.add_learner(&voters, learner).await?;
    }
    cluster.settle(TIMEOUT).await?;
    if replicas > 1 {
        run_on(&cluster, &format!("cluster rebalance --replicas {replicas} --range-size 8MiB {YES}")).await?;
    }
    let restored = run_on(&cluster, &format!("backup restore {target} {YES}")).await?;
    data.check(&content(&cluster).await?)?;
    let used = disks.iter().map(|disk| Ok(DISK_MIB - (disk.free()? >> 20))).collect::<Result<Vec<_>>>()?;
    println!(
        "{} MiB were restored by {} groups with {replicas} replicas; disks of {DISK_MIB} MiB now hold {used:?} MiB",
        data.bytes() >> 20,
        restored["groups"]
    );
    cluster.finish().await?;
    source.finish().await
}
