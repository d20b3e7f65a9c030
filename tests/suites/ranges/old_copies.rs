//! An old copy of the directory of a data group is put back. The node must not use it.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_sys::dir_tree;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

const KEY: Bytes = Bytes::from_static(b"key");

/// Three nodes with all keys in one data group.
struct CopiedGroup {
    cluster: Cluster,
    id: u64,
}

impl CopiedGroup {
    fn dir(&self, node: NodeIndex) -> PathBuf {
        self.cluster.node(node).data_dir.join(format!("groups/{}", self.id))
    }

    fn copy(&self, node: NodeIndex) -> Result<()> {
        dir_tree::copy(&self.dir(node), &self.cluster.scratch().join("copy"))
            .map_err(|failed| anyhow!("{}: {}", failed.path.display(), failed.error))
    }

    fn put_back(&self, node: NodeIndex) -> Result<()> {
        fs::remove_dir_all(self.dir(node))?;
        Ok(fs::rename(self.cluster.scratch().join("copy"), self.dir(node))?)
    }

    async fn write(&self, node: NodeIndex, value: &'static str) -> Result<()> {
        self.cluster.node(node).retrying_client()?.put(KEY, value).await?;
        Ok(())
    }

    async fn read(&self, node: NodeIndex) -> Result<Bytes> {
        let entry = self.cluster.node(node).retrying_client()?.get(KEY).await?;
        Ok(entry.context("the key is missing")?.value)
    }

    /// Two nodes acknowledge the value "new". Then one of them stops, and the other gets a copy from its earlier start.
    /// Returns the stopped node and the node with the copy.
    async fn lose_a_write(&self, arguments: &[&str]) -> Result<(NodeIndex, NodeIndex)> {
        let [witness, victim, behind] = [0, 1, 2].map(NodeIndex);
        self.write(witness, "old").await?;
        self.cluster.check_group_digests().await?;
        self.cluster.kill(&[victim, behind])?;
        self.copy(victim)?;
        self.cluster.start(victim)?;
        self.write(witness, "new").await?;
        self.cluster.kill(&[witness, victim])?;
        self.put_back(victim)?;
        self.cluster
            .node(victim)
            .process
            .change(|config| config.arguments.extend(arguments.iter().map(Into::into)));
        self.cluster.start(victim)?;
        self.cluster.start(behind)?;
        Ok((witness, victim))
    }

    async fn wait_for_status(
        &self,
        what: &str,
        condition: impl Fn(&v1::GroupPlacement) -> bool,
    ) -> Result<()> {
        wait::until(what, TIMEOUT, async || {
            let groups = self.cluster.ranges().status().await?.groups;
            ensure!(groups.iter().any(|group| group.group_id == self.id && condition(group)), "not yet");
            Ok(())
        })
        .await
    }

    async fn wait_for_problem(&self, text: &str, health: v1::GroupHealth) -> Result<()> {
        self.wait_for_status(text, |group| {
            group.health() == health && group.replicas.iter().any(|replica| replica.problem.contains(text))
        })
        .await
    }

    /// All nodes must be running.
    async fn wait_for_repair(&self) -> Result<()> {
        let dead_after = |ms| v1::ConfigurePlacementRequest { dead_after_ms: Some(ms), ..Default::default() };
        self.cluster.settle(TIMEOUT).await?;
        self.cluster
            .ranges()
            .configure(dead_after(self.cluster.election_timeout().as_millis().try_into()?))
            .await?;
        self.wait_for_status("the repair", |group| group.health() == v1::GroupHealth::Healthy).await?;
        self.cluster.ranges().configure(dead_after(600_000)).await?;
        self.cluster.check_group_digests().await.map(drop)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn an_old_copy_of_a_replica_is_refused_and_replaced() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::on_tmpfs("old-copies").start().await?;
    cluster.ranges().pause().await?;
    let id = cluster.ranges().move_key(KEY, &["n1", "n2", "n3"]).await?;
    let group = CopiedGroup { cluster, id };
    let cluster = &group.cluster;

    let (witness, victim) = group.lose_a_write(&[]).await?;
    group.wait_for_problem("is an old copy", v1::GroupHealth::Unavailable).await?;
    cluster.start(witness)?;
    ensure!(group.read(victim).await? == "new", "an acknowledged write was lost");
    group.wait_for_repair().await?;

    // This copy has the load mark of the last start, so only the leader can notice it.
    let leader = cluster.group_leader(id).await?;
    let follower = cluster.node(cluster.others(leader)[0]);
    follower.process.suspend()?;
    group.copy(follower.index)?;
    follower.process.resume()?;
    group.write(leader, "newer").await?;
    wait::until("the leader to get the acknowledgement", TIMEOUT, async || {
        let (_, replica) = cluster.replicas_among(id, &[leader]).await.pop().context("no replica")?;
        ensure!(replica.members.iter().all(|member| member.matched_index == Some(replica.last_log_index)));
        Ok(())
    })
    .await?;
    cluster.kill(&[follower.index])?;
    group.put_back(follower.index)?;
    cluster.start(follower.index)?;
    group.wait_for_problem("lacks log entries", v1::GroupHealth::UnderReplicated).await?;
    group.wait_for_repair().await?;

    // Control: without the load marks, the old copy helps to elect a leader that lacks the write.
    let (_, victim) = group.lose_a_write(&["--testing-without=data-group-marks"]).await?;
    ensure!(group.read(victim).await? == "old", "the control run lost no write");
    group.cluster.abandon();
    Ok(())
}
