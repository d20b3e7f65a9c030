//! A node creates, opens and deletes its replicas as the catalog says.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::{Consistency, KeyValue};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

const FIRST: NodeIndex = NodeIndex(0);
const SECOND: NodeIndex = NodeIndex(1);
const THIRD: NodeIndex = NodeIndex(2);

/// Four nodes with all keys in one data group, which starts on the first three nodes.
struct HostedGroup {
    cluster: Cluster,
    id: u64,
    written: Vec<KeyValue>,
}

impl HostedGroup {
    async fn start() -> Result<Self> {
        let cluster = ClusterConfig::for_ranges("hosting").start_with_learners(4).await?;
        cluster.ranges().pause().await?;
        let names = [FIRST, SECOND, THIRD].map(|index| &cluster.node(index).name);
        let id = cluster.ranges().move_key("key", &names).await?;
        Ok(Self { cluster, id, written: Vec::new() })
    }

    fn dir(&self, node: NodeIndex) -> PathBuf {
        self.cluster.node(node).data_dir.join(format!("groups/{}", self.id))
    }

    /// The file that identifies the replica of a node.
    fn replica_id(&self, node: NodeIndex) -> Option<Vec<u8>> {
        fs::read(self.dir(node).join("replica")).ok()
    }

    async fn write_and_check(&mut self) -> Result<()> {
        let key = Bytes::from(format!("key {}", self.written.len()));
        let client = self.cluster.node(FIRST).client();
        self.cluster.node(FIRST).retrying_client()?.put(&key, &key).await?;
        self.written.push((key.clone(), key));
        let scan = || async { Ok(client.scan_all(Consistency::Linearizable).await?) };
        ensure!(wait::until("a scan", TIMEOUT, scan).await? == self.written, "keys were lost");
        self.cluster.check_group_digests().await.map(drop)
    }

    async fn set_draining(&self, node: NodeIndex, draining: bool) -> Result<()> {
        self.cluster
            .node(node)
            .client()
            .ranges()
            .drain_replicas(v1::DrainReplicasRequest { draining })
            .await?;
        Ok(())
    }

    /// Move the replica of a node to the only node that has none. The directory disappears only after all tasks of the
    /// replica have ended.
    async fn move_replica_from(&self, node: NodeIndex) -> Result<()> {
        self.set_draining(node, true).await?;
        self.wait_until_gone(node, self.replica_id(node)).await?;
        wait::until("the files of the replica to be closed", TIMEOUT, || async { self.check_closed(node) })
            .await?;
        self.set_draining(node, false).await
    }

    fn check_closed(&self, node: NodeIndex) -> Result<()> {
        let process = self.cluster.node(node).process.id().context("the node has stopped")?;
        let open = fs::read_dir(format!("/proc/{process}/fd"))?.flatten();
        let dir = self.dir(node).display().to_string();
        let mut paths = open.filter_map(|entry| fs::read_link(entry.path()).ok());
        let leaked = paths.find(|path| path.display().to_string().starts_with(&dir));
        ensure!(leaked.is_none(), "{leaked:?} is still open");
        Ok(())
    }

    async fn check_that_a_drain_moves_the_leader(&self) -> Result<()> {
        let leader = self.cluster.group_leader(self.id).await?;
        self.cluster.node(leader).client().cluster().drain(v1::DrainRequest::default()).await?;
        ensure!(self.cluster.group_leader(self.id).await? != leader, "the drained node still leads");
        Ok(())
    }

    /// The node keeps running, and does not hand over its leadership.
    async fn check_that_a_removed_leader_is_replaced(&self) -> Result<()> {
        let leader = self.cluster.group_leader(self.id).await?;
        let others = self.cluster.others(leader);
        self.cluster.remove(&self.cluster.node_indexes(), leader).await?;
        self.cluster.group_leader_among(self.id, &others).await?;
        let client = self.cluster.node(others[0]).client();
        let scan = || async { Ok(client.scan_all(Consistency::Linearizable).await?) };
        ensure!(wait::until("a scan", TIMEOUT, scan).await? == self.written, "keys were lost");
        Ok(())
    }

    /// Wait until the group is healthy without this replica.
    async fn wait_until_gone(&self, node: NodeIndex, old: Option<Vec<u8>>) -> Result<()> {
        let is_healthy = |group: &v1::GroupPlacement| {
            let is_active = |replica: &v1::ReplicaPlacement| {
                replica.state() == v1::ReplicaState::Active && replica.problem.is_empty()
            };
            group.group_id == self.id && group.replicas.len() == 3 && group.replicas.iter().all(is_active)
        };
        wait::until("the replica to be replaced", TIMEOUT, || async {
            let running = self.cluster.replicas_among(self.id, &self.cluster.node_indexes()).await;
            ensure!(running.len() == 3, "{} replicas are running", running.len());
            ensure!(self.replica_id(node) != old, "the directory of the old replica exists");
            let groups = self.cluster.ranges().status().await?.groups;
            ensure!(groups.iter().any(is_healthy), "the catalog does not list three active replicas");
            Ok(())
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn replicas_leave_return_and_are_replaced_if_their_directory_is_lost() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut group = HostedGroup::start().await?;
    group.write_and_check().await?;

    let founder = group.replica_id(THIRD);
    group.move_replica_from(THIRD).await?;
    group.write_and_check().await?;
    group.move_replica_from(FIRST).await?;
    ensure!(group.replica_id(THIRD).is_some_and(|id| Some(id) != founder), "the node has no new replica");
    group.write_and_check().await?;

    group.cluster.kill(&group.cluster.node_indexes())?;
    let lost = group.replica_id(SECOND);
    fs::remove_dir_all(group.dir(SECOND))?;
    group.cluster.start_all()?;
    // The balancer treats a replica that does not work like one on a silent node.
    let dead_after_ms = Some(group.cluster.election_timeout().as_millis().try_into()?);
    let soon = v1::ConfigurePlacementRequest { dead_after_ms, ..Default::default() };
    group.cluster.ranges().configure(soon).await?;
    group.wait_until_gone(SECOND, lost).await?;
    let log = group.cluster.node(SECOND).process.log();
    ensure!(
        log.contains(&format!("{} is missing", group.dir(SECOND).display())),
        "the loss was not reported"
    );
    group.write_and_check().await?;
    group.check_that_a_drain_moves_the_leader().await?;
    group.check_that_a_removed_leader_is_replaced().await?;
    group.cluster.finish().await
}
