//! A move ends by itself if its target group is lost.

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_sys::failpoints::PausePoint;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_move_ends_without_its_target() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start(ClusterConfig::for_ranges("lost-target")).await?;
    let error = move_to_stopped_node(&cluster).await?;
    ensure!(cluster.ranges().status().await?.running.is_empty(), "the move still runs after: {error}");

    // While the keys are frozen, the target may have adopted them. So the move ends only when that group is gone.
    let (target, source) = (cluster.named("n4")?, cluster.named("n1")?);
    cluster.start(target.index)?;
    cluster.settle(TIMEOUT).await?;
    let point = PausePoint::RangeFrozen.name();
    source.fault_points.pause_at(point, 1)?;
    let admin = cluster.ranges();
    let lose_target = async {
        source.fault_points.wait_for_pause(point, 1, TIMEOUT).await?;
        cluster.kill(&[target.index])?;
        source.fault_points.release(point).map(drop)
    };
    tokio::select! {
        moved = admin.move_key("key", &["n4"]) => anyhow::bail!("the move has ended early: {moved:?}"),
        lost = lose_target => lost?,
    }
    admin_on_cluster(&cluster, "cluster remove n4 --yes --expect-cluster test").await?.expect_status(0)?;
    let value = wait::until("the keys to return", TIMEOUT, || async {
        Ok(source.client().get("key".into(), Linearizable).await?)
    });
    ensure!(value.await? == Some("value".into()), "the value is lost");
    admin.move_key("key", &["n2"]).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_move_that_needs_its_target_blocks_its_source() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("needed-target").setting("testing-without", "source-ends-move");
    let cluster = start(config).await?;
    move_to_stopped_node(&cluster).await?;
    ensure!(!cluster.ranges().status().await?.running.is_empty(), "the normal test proves nothing");
    cluster.finish().await
}

/// All keys are on `n1`, and `n4` has an empty group.
async fn start(config: ClusterConfig) -> Result<Cluster> {
    let cluster = config.setting("request-timeout", "3s").with_fault_points().start_with_learners(4).await?;
    cluster.move_all_keys_to(cluster.named("n4")?).await?;
    cluster.nodes()[0].client().put("key".into(), "value".into(), request_id()).await?;
    cluster.ranges().move_key("key", &["n1"]).await?;
    Ok(cluster)
}

async fn move_to_stopped_node(cluster: &Cluster) -> Result<tonic::Status> {
    cluster.kill(&[cluster.named("n4")?.index])?;
    let range_id = cluster.ranges().range_of("key").await?.range_id;
    let request = v1::MoveRangeRequest { range_id, nodes: vec!["n4".to_owned()], group_id: 0 };
    let leader = cluster.node(cluster.leader(TIMEOUT).await?).client().with_deadline(TIMEOUT);
    leader.ranges().move_range(request).await.err().context("the move has succeeded")
}
