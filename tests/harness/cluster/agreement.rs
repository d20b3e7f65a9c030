//! Wait for agreement between the nodes of a cluster, and compare their data.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use elastickv_proto::v1::{DescribeResponse, DigestRequest, DigestResponse, Group, Role};
use futures_util::future::join_all;

use super::{Cluster, Node};
use crate::client::CONTROL_GROUP;
use crate::links::NodeIndex;
use crate::process::describe_exit;
use crate::wait;

impl Cluster {
    /// Wait until a node answers, even if it is not ready. Fails immediately if its process has ended.
    pub async fn wait_for_answer(&self, index: NodeIndex, limit: Duration) -> Result<DescribeResponse> {
        let node = self.node(index);
        wait::until(&format!("{} to answer", node.name), limit, || async { describe(node).await }).await
    }

    /// Wait until one node of `indexes` is the leader and has a quorum. All other running nodes of `indexes` must
    /// follow that leader.
    pub async fn leader_among(&self, indexes: &[NodeIndex], limit: Duration) -> Result<NodeIndex> {
        wait::until("a leader that the nodes agree on", limit, || self.agreed_leader(indexes)).await
    }

    /// Like [`Self::leader_among`], for all nodes.
    pub async fn leader(&self, limit: Duration) -> Result<NodeIndex> {
        self.leader_among(&self.node_indexes(), limit).await
    }

    async fn agreed_leader(&self, indexes: &[NodeIndex]) -> Result<NodeIndex> {
        let mut leader = None;
        let mut views = Vec::new();
        for &index in indexes {
            let node = self.node(index);
            if !node.is_running() {
                continue;
            }
            let group = control_group(&describe(node).await?)?;
            if group.role() == Role::Leader && group.has_quorum {
                leader = Some((index, node.name.clone(), group.term));
            }
            views.push((node.name.clone(), group.leader, group.term));
        }
        let (index, name, term) = leader.ok_or_else(|| anyhow!("no leader with a quorum: {views:?}"))?;
        let agree = views.iter().all(|(_, its_leader, its_term)| *its_leader == name && *its_term == term);
        ensure!(agree, "{name} leads term {term}, but the nodes see these leaders and terms: {views:?}");
        Ok(index)
    }

    /// Transfer leadership to a node, and retry until that node is the leader.
    pub async fn transfer_leadership(&self, to: NodeIndex, limit: Duration) -> Result<()> {
        self.transfer_leadership_among(&self.node_indexes(), to, limit).await
    }

    /// Like [`Self::transfer_leadership`], for a cluster in which only the nodes in `indexes` can communicate.
    pub async fn transfer_leadership_among(
        &self,
        indexes: &[NodeIndex],
        to: NodeIndex,
        limit: Duration,
    ) -> Result<()> {
        let name = &self.node(to).name;
        wait::until(&format!("{name} to lead"), limit, || async {
            let leader = self.agreed_leader(indexes).await?;
            if leader != to {
                self.node(leader).client().transfer_leadership(name).await?;
            }
            Ok(())
        })
        .await
    }

    /// Wait until all running nodes follow one leader, have applied all committed entries, and report that
    /// they are ready.
    pub async fn settle(&self, limit: Duration) -> Result<NodeIndex> {
        let leader = self.leader(limit).await?;
        let committed = control_group(&describe(self.node(leader)).await?)?.committed_index;
        for node in self.nodes().iter().filter(|node| node.is_running()) {
            let what = format!("{} to apply {committed} and to be ready", node.name);
            wait::until(&what, limit, || async {
                let description = describe(node).await?;
                let applied = control_group(&description)?.applied_index;
                ensure!(applied >= committed, "it has applied {applied}");
                let reasons: Vec<_> = description.reasons.iter().map(|reason| reason.name.as_str()).collect();
                ensure!(description.ready, "it is not ready: {reasons:?}");
                Ok(())
            })
            .await?;
        }
        Ok(leader)
    }

    /// Like [`Self::settle`], for a cluster of three nodes. Returns the leader and the two followers.
    pub async fn leader_and_followers(&self) -> Result<[&Node; 3]> {
        let leader = self.settle(wait::TIMEOUT).await?;
        let [first, second] = self.others(leader).try_into().ok().context("the cluster needs three nodes")?;
        Ok([leader, first, second].map(|index| self.node(index)))
    }

    /// Run the storage cutover and the raft cutover.
    pub async fn encrypt(&self) -> Result<()> {
        let leader = self.node(self.leader(wait::TIMEOUT).await?).client();
        leader.enable_storage().await?;
        leader.enable_raft().await?;
        self.settle(wait::TIMEOUT).await.map(drop)
    }

    /// Check that all running nodes have the same data at the same log index.
    pub async fn check_digests(&self) -> Result<DigestResponse> {
        self.check_digests_at(0).await
    }

    /// Check that all running nodes return the same data when they are read at timestamp `ts`. Garbage-collected
    /// versions are not compared. If `ts` is zero, the leader chooses the timestamp.
    pub async fn check_digests_at(&self, ts: u64) -> Result<DigestResponse> {
        let leader = self.node(self.settle(wait::TIMEOUT).await?);
        let others = self.nodes().iter().filter(|node| node.index != leader.index && node.is_running());
        let began = Instant::now();
        loop {
            // The watermark keeps rising, so all nodes must use the same one, and begin at the same time.
            let request =
                DigestRequest { group_id: CONTROL_GROUP, position_only: true, ..Default::default() };
            let at = leader.client().group_digest(request).await.context("cannot get a position")?;
            let (at_ts, oldest) = if ts == 0 { (at.ts, at.oldest) } else { (ts, ts) };
            let request = DigestRequest {
                at_index: at.index,
                at_ts,
                at_oldest: Some(oldest),
                position_only: false,
                ..request
            };
            let digest = async |node: &Node| node.client().group_digest(request).await;
            let (first, rest) = tokio::join!(digest(leader), join_all(others.clone().map(digest)));
            let is_outdated = rest
                .iter()
                .chain([&first])
                .any(|it| it.as_ref().is_err_and(|error| error.is("ReadTimestampCompacted")));
            if is_outdated && ts == 0 && began.elapsed() < wait::TIMEOUT {
                continue;
            }
            let first = first.context("cannot get the digest of the leader")?;
            for (node, other) in others.zip(rest) {
                let other = other.with_context(|| format!("cannot get the digest of {}", node.name))?;
                ensure!(
                    (&other.digest, other.keys) == (&first.digest, first.keys),
                    "at index {}, the data of {} differs from that of {}",
                    at.index,
                    node.name,
                    leader.name
                );
            }
            return Ok(first);
        }
    }
}

async fn describe(node: &Node) -> Result<DescribeResponse> {
    if let Some(status) = node.process.ended() {
        let message =
            format!("{} ended with {}\n{}", node.name, describe_exit(status), node.process.log_tail());
        return Err(wait::PermanentError(message).into());
    }
    Ok(node.client().describe().await?)
}

/// The state of the control group, which every cluster has.
pub fn control_group(description: &DescribeResponse) -> Result<Group> {
    let control = description.groups.iter().find(|group| group.group_id == CONTROL_GROUP);
    control.cloned().context("the node has no control group yet")
}
