//! Backups between the commits of one transaction in two groups, and restores during moves.

use anyhow::{Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::large_data::LargeData;
use elastickv_tests::scale;
use elastickv_tests::wait::TIMEOUT;

use super::{YES, content, put, run_on, start_with_data_group};

const DECIDED: &str = "transaction-decided";

/// Returns how many of the two keys of an acknowledged transaction are in a backup.
async fn keys_in_backup(cluster: &Cluster, round: usize) -> Result<usize> {
    let node = &cluster.nodes()[0];
    let mutation = |prefix: &str| v1::Mutation {
        key: format!("{prefix}/{round}").into(),
        change: Some(v1::mutation::Change::Put("value".into())),
        ..Default::default()
    };
    node.fault_points.pause_at(DECIDED, 1)?;
    node.client()
        .commit(v1::CommitRequest { mutations: vec![mutation("a"), mutation("z")], ..Default::default() })
        .await?;
    node.fault_points.wait_for_pause(DECIDED, round + 1, TIMEOUT).await?;
    let dir = cluster.scratch().join("backups");
    run_on(cluster, &format!("backup create {}", dir.display())).await?;
    node.fault_points.release(DECIDED)?;
    run_on(cluster, &format!("backup restore {} {YES}", dir.display())).await?;
    Ok(content(cluster)
        .await?
        .iter()
        .filter(|(key, _)| key.ends_with(format!("/{round}").as_bytes()))
        .count())
}

fn config(label: &str) -> ClusterConfig {
    ClusterConfig::on_tmpfs(label).nodes(1).with_fault_points().setting("worker-threads", 4)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_backup_has_all_keys_of_a_transaction() -> Result<()> {
    let cluster = start_with_data_group(config("whole-transactions")).await?;
    for round in 0..3 {
        ensure!(keys_in_backup(&cluster, round).await? == 2, "round {round}");
    }
    cluster.finish().await
}

/// A group asks for a missing outcome after a short time. The backup must come first, so the test may need some rounds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_a_backup_that_ignores_prepared_transactions_has_half_of_one() -> Result<()> {
    let config = config("half-transactions").setting("testing-without", "backup-after-prepared");
    let cluster = start_with_data_group(config).await?;
    let mut round = 0;
    while keys_in_backup(&cluster, round).await? == 2 {
        round += 1;
        ensure!(round < 30, "every backup has the whole transaction");
    }
    cluster.finish().await
}

/// A move copies a range in rounds. A restore between two rounds writes below the timestamp of the second one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_move_loses_no_restored_values() -> Result<()> {
    let cluster = ClusterConfig::for_ranges("moving-restores").encrypted().start().await?;
    cluster.encrypt().await?;
    run_on(&cluster, &format!("cluster rebalance --replicas 1 --pause {YES}")).await?;
    cluster.ranges().spread(&["bulk/".into()], &[["n1"]]).await?;
    LargeData::of_mib(2).write(&cluster.nodes()[0]).await?;
    let target = format!("file://{}", cluster.scratch().join("backups").display());
    put(&cluster, "z", "backed up").await?;
    run_on(&cluster, &format!("backup create {target}")).await?;
    let restore = format!("backup restore {target} --prefix z --at newest {YES}");
    for node in ["n2", "n1"].into_iter().cycle().take(scale::pick(8, 100)) {
        put(&cluster, "z", "overwritten").await?;
        let (ranges, nodes) = (cluster.ranges(), [node]);
        tokio::try_join!(ranges.move_key("z", &nodes), run_on(&cluster, &restore))?;
        ensure!(
            content(&cluster).await?.last() == Some(&("z".into(), "backed up".into())),
            "the restore was lost"
        );
    }
    cluster.finish().await
}
