//! The RPCs that read and change the catalog, and the checks that protect it.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use elastickv_proto as pb;
use elastickv_proto::v1;
use elastickv_tests::certificates::CertificateSpec;
use elastickv_tests::client::{CallError, NodeClient};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::wait::TIMEOUT;
use pb::catalog_watch_event::Payload;
use pb::distribution_client::DistributionClient;
use tonic::{Code, Status, Streaming};

fn refusal<T>(result: Result<T, Status>) -> Result<CallError> {
    result.err().map(CallError::from).context("the call has succeeded")
}

async fn next_snapshot(events: &mut Streaming<pb::CatalogWatchEvent>) -> Result<pb::CatalogSnapshotReset> {
    match tokio::time::timeout(TIMEOUT, events.message()).await??.and_then(|event| event.payload) {
        Some(Payload::Snapshot(snapshot)) => Ok(snapshot),
        _ => bail!("the stream has no snapshot"),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn older_clients_split_list_and_watch_routes() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("routes").with_tls().start().await?;
    let index = cluster.leader(TIMEOUT).await?;
    let [mut leader, mut follower] = [index, cluster.others(index)[0]]
        .map(|index| DistributionClient::new(cluster.node(index).client().channel()));
    let capabilities =
        follower.get_catalog_capabilities(pb::CatalogCapabilitiesRequest {}).await?.into_inner();
    let watch = pb::CatalogWatchRequest {
        protocol_version: capabilities.supported_protocol_versions[0],
        ..Default::default()
    };
    let mut events = follower.watch_catalog(watch).await?.into_inner();
    let first = next_snapshot(&mut events).await?;
    ensure!((first.version, capabilities.current_version, first.routes.len()) == (1, 1, 1));

    let split = |expected_catalog_version, route_id, key| pb::SplitRangeRequest {
        expected_catalog_version,
        route_id,
        split_key: Bytes::from_static(key),
    };
    ensure!(refusal(follower.split_range(split(1, 1, b"m")).await)?.is("NotLeader"));
    let halves = leader.split_range(split(1, 1, b"m")).await?.into_inner();
    let (version, left, right) =
        (halves.catalog_version, halves.left.context("left")?, halves.right.context("right")?);
    ensure!(left.start.is_empty() && left.end == "m" && right.start == "m" && right.end.is_empty());
    ensure!(version > 1 && right.parent_route_id == 1 && right.split_at_hlc > 0);
    for (request, code) in [
        (split(1, right.route_id, b"t"), Code::Aborted),
        (split(version, 99, b"t"), Code::NotFound),
        (split(version, left.route_id, b"t"), Code::InvalidArgument),
        (split(version, right.route_id, b"m"), Code::InvalidArgument),
    ] {
        ensure!(refusal(leader.split_range(request).await)?.code == code, "expected {code}");
    }

    let second = next_snapshot(&mut events).await?;
    let listed = follower.list_routes(pb::ListRoutesRequest {}).await?.into_inner();
    ensure!(second.version == version && listed.catalog_version == version);
    ensure!(second.routes == [left, right] && listed.routes == second.routes);
    let route = follower.get_route(pb::GetRouteRequest { key: "t".into() }).await?.into_inner();
    ensure!(route.start == "m" && route.end.is_empty() && route.raft_group_id == 1);
    check_boundaries_are_hidden_from_writers(&cluster, index).await?;
    cluster.finish().await
}

async fn check_boundaries_are_hidden_from_writers(cluster: &Cluster, leader: NodeIndex) -> Result<()> {
    let authority = cluster.authority()?;
    authority.allow("  - { name: app, roles: [write, admin] }\n")?;
    let dialer = authority.dialer(Some(&authority.issue("app", &CertificateSpec::client("app"))?))?;
    let client = NodeClient::with_tls(&cluster.node(leader).address.to_string(), &dialer)?;
    let is_admitted =
        || async { client.ranges().get_placement(v1::GetPlacementRequest::default()).await.is_ok() };
    elastickv_tests::wait::until_true("the new access file", TIMEOUT, is_admitted).await?;
    let mut routes = DistributionClient::new(client.channel());
    ensure!(refusal(routes.list_routes(pb::ListRoutesRequest {}).await)?.is("NotPermitted"));
    ensure!(refusal(routes.get_route(pb::GetRouteRequest::default()).await)?.is("NotPermitted"));
    ensure!(refusal(client.ranges().list_ranges(v1::ListRangesRequest::default()).await)?.is("NotPermitted"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn needed_members_cannot_be_removed() -> Result<()> {
    let mut cluster = ClusterConfig::on_tmpfs("members").nodes(1).start().await?;
    let first = NodeIndex(0);
    let current = cluster.join_node(&[]).await?;
    cluster.ranges().move_key("m", &["n2"]).await?;
    check_that_a_lost_empty_group_is_given_up(&mut cluster).await?;
    let refused = cluster.remove(&[first], current).await.err().context("the only replica was removed")?;
    ensure!(format!("{refused:#}").contains("DataQuorumLoss"), "{refused:#}");

    let one_replica =
        v1::ConfigurePlacementRequest { replicas: Some(1), paused: Some(true), ..Default::default() };
    cluster.ranges().configure(one_replica).await?;
    let drain = v1::DrainReplicasRequest { draining: true };
    cluster.node(current).client().ranges().drain_replicas(drain).await?;
    let is_empty = |status: &v1::PlacementStatus| {
        status.nodes.iter().any(|node| node.node == "n2" && node.replicas == 0)
    };
    cluster.ranges().wait_for("n2 to be drained", TIMEOUT, is_empty).await?;
    cluster.remove(&[first], current).await?;

    cluster.ranges().split(&["c", "m"]).await?;
    cluster.ranges().resume().await?;
    let status = cluster.ranges().wait_until_balanced(TIMEOUT).await?;
    ensure!(status.ranges == 3, "the balancer has merged ranges that were split by hand");
    cluster.finish().await
}

/// The only range is on n2 before and after this check.
async fn check_that_a_lost_empty_group_is_given_up(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.join_node(&[]).await?;
    let lost = cluster.ranges().move_key("m", &[&cluster.node(node).name]).await?;
    cluster.ranges().move_key("m", &["n2"]).await?;
    cluster.kill(&[node])?;
    cluster.remove(&[NodeIndex(0)], node).await?;
    let is_gone = |status: &v1::PlacementStatus| status.groups.iter().all(|group| group.group_id != lost);
    let status = cluster.ranges().wait_for("the empty group to be given up", TIMEOUT, is_gone).await?;
    ensure!(
        status.settings.is_some_and(|it| it.paused && it.replicas == 1),
        "a move has not enabled placement"
    );
    Ok(())
}
