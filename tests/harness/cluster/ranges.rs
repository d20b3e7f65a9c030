//! Clusters with many ranges and Raft groups.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_types::key_spaces::DYNAMODB_DATASETS;

use super::{Cluster, ClusterConfig, Node, ReplicaDigest};
use crate::client::{CONTROL_GROUP, RangeAdmin};
use crate::links::NodeIndex;
use crate::partitions;
use crate::wait::{self, TIMEOUT};

const VOTERS: usize = 3;

/// Many processes share few cores. With a shorter timeout, healthy leaders would be replaced.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

impl ClusterConfig {
    /// Like [`Self::on_tmpfs`], with timeouts for clusters of many nodes.
    pub fn for_ranges(label: &str) -> Self {
        Self::on_tmpfs(label).election_timeout(ELECTION_TIMEOUT).setting("request-timeout", "15s")
    }

    /// Start a cluster of `nodes` members. The first three are the voters of the control group, and the others are
    /// learners. Placement is not enabled yet.
    pub async fn start_with_learners(self, nodes: usize) -> Result<Cluster> {
        self.start_with_arguments(nodes, |_| Vec::new()).await
    }

    /// Like [`Self::start_with_learners`], with further arguments for each node, such as `--locality=zone=a`.
    pub async fn start_with_arguments(
        self,
        nodes: usize,
        arguments: impl Fn(NodeIndex) -> Vec<String>,
    ) -> Result<Cluster> {
        let mut cluster = self.nodes(nodes.min(VOTERS)).prepare().await?;
        let voters = cluster.node_indexes();
        for _ in VOTERS..nodes {
            cluster.add_joining_node().await?;
        }
        for node in cluster.nodes() {
            node.process
                .change(|config| config.arguments.extend(arguments(node.index).iter().map(Into::into)));
        }
        cluster.start_all()?;
        for learner in (VOTERS..nodes).map(NodeIndex) {
            cluster.add_learner(&voters, learner).await?;
        }
        cluster.settle(TIMEOUT).await?;
        Ok(cluster)
    }
}

impl Cluster {
    /// Start a new node, add it as a learner, and wait until it is ready.
    pub async fn join_node(&mut self, arguments: &[&str]) -> Result<NodeIndex> {
        let members = self.node_indexes();
        let index = self.add_joining_node().await?;
        self.node(index).process.change(|config| config.arguments.extend(arguments.iter().map(Into::into)));
        self.start(index)?;
        self.add_learner(&members, index).await?;
        self.settle(TIMEOUT).await?;
        Ok(index)
    }

    /// A client of the `Ranges` service. It knows only the nodes that exist now.
    pub fn ranges(&self) -> RangeAdmin {
        RangeAdmin::new(self.nodes().iter().map(|node| node.client()).collect())
    }

    /// Move the only range to a data group whose only replica is on this node.
    pub async fn move_all_keys_to(&self, node: &Node) -> Result<()> {
        let settings =
            v1::ConfigurePlacementRequest { replicas: Some(1), paused: Some(true), ..Default::default() };
        self.ranges().configure(settings).await?;
        self.ranges().move_key("", &[&node.name]).await.map(drop)
    }

    /// Gives about half of the Redis slots and of the DynamoDB tables to a data group on all nodes. So many requests
    /// with several keys cross groups. With `ELASTICKV_ONE_GROUP` in the environment, this does nothing.
    pub async fn divide_adapters(&self) -> Result<()> {
        if std::env::var_os("ELASTICKV_ONE_GROUP").is_some() {
            return Ok(());
        }
        let halves = [0, 0x80].map(|byte| Bytes::from([DYNAMODB_DATASETS, &[byte]].concat()));
        self.divide_at(&[&halves[..], &partitions::redis_parts(2)].concat()).await
    }

    /// Makes each key the start of a range, and gives every second one of them to a data group on all nodes.
    pub async fn divide_at(&self, starts: &[Bytes]) -> Result<()> {
        let nodes: Vec<_> = self.nodes().iter().map(|node| node.name.as_str()).collect();
        let replicas = Some(nodes.len().try_into()?);
        let settings = v1::ConfigurePlacementRequest { replicas, paused: Some(true), ..Default::default() };
        self.ranges().configure(settings).await?;
        self.ranges().spread(starts, &[nodes, Vec::new()]).await.map(drop)
    }

    /// The sum over all nodes and labels.
    pub async fn sum_of_metric(&self, name: &str) -> Result<u64> {
        let mut values = Vec::new();
        for node in self.nodes() {
            let page = node.http("/metrics").await?.body;
            let lines = page.lines().filter(|line| line.starts_with(name));
            values.extend(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()));
        }
        ensure!(!values.is_empty(), "no node has the metric {name}");
        Ok(values.iter().sum())
    }

    /// Wait until a group has a leader with a quorum.
    pub async fn group_leader(&self, group: u64) -> Result<NodeIndex> {
        self.group_leader_among(group, &self.node_indexes()).await
    }

    /// Like [`Self::group_leader`], but the leader must be one of `indexes`.
    pub async fn group_leader_among(&self, group: u64, indexes: &[NodeIndex]) -> Result<NodeIndex> {
        wait::until(&format!("a leader of group {group}"), TIMEOUT, || async {
            let replicas = self.replicas_among(group, indexes).await;
            let leaders = replicas
                .iter()
                .filter(|(_, replica)| replica.role() == v1::Role::Leader && replica.has_quorum);
            let leader = leaders.max_by_key(|(_, replica)| replica.term).map(|(index, _)| *index);
            let roles = replicas.iter().map(|(index, replica)| (index, replica.role(), replica.term));
            leader.with_context(|| format!("no node leads: {:?}", Vec::from_iter(roles)))
        })
        .await
    }

    /// The replicas of a group, as their nodes describe them. Skips nodes that do not answer.
    pub async fn replicas_among(&self, group: u64, indexes: &[NodeIndex]) -> Vec<(NodeIndex, v1::Group)> {
        let mut replicas = Vec::new();
        for node in indexes.iter().map(|&index| self.node(index)).filter(|node| node.is_running()) {
            let groups =
                node.client().describe().await.into_iter().flat_map(|description| description.groups);
            replicas.extend(groups.filter(|other| other.group_id == group).map(|found| (node.index, found)));
        }
        replicas
    }

    /// Check that in every group, all replicas on running nodes have the same data. Returns the digest of each group.
    /// The balancer must be paused or have nothing to do, because a digest covers only the keys that a group serves.
    pub async fn check_group_digests(&self) -> Result<BTreeMap<u64, ReplicaDigest>> {
        let status = self.ranges().wait_until_idle(TIMEOUT).await?;
        let mut digests = BTreeMap::from([(CONTROL_GROUP, self.check_digests().await?)]);
        for group in status.groups.iter().filter(|group| group.group_id != CONTROL_GROUP) {
            // A node that has just started may not have opened its replica yet. And if garbage collection advances
            // between two digests, the comparison must begin again, as in `cluster digest`.
            let digest = wait::until("the digests", TIMEOUT, || self.check_digests_of(group)).await;
            digests.insert(group.group_id, digest.with_context(|| format!("in group {}", group.group_id))?);
        }
        Ok(digests)
    }

    async fn check_digests_of(&self, group: &v1::GroupPlacement) -> Result<ReplicaDigest> {
        let leader = self.node(self.group_leader(group.group_id).await?);
        // Garbage collection may be further on a follower than on the leader. The position is valid for both.
        let request =
            v1::DigestRequest { group_id: group.group_id, position_only: true, ..Default::default() };
        let at = leader.client().group_digest(request).await?;
        let request = v1::DigestRequest {
            at_index: at.index,
            at_ts: at.ts,
            at_oldest: Some(at.oldest),
            position_only: false,
            ..request
        };
        let first = leader.client().group_digest(request).await?;
        for replica in &group.replicas {
            let node = self.named(&replica.node)?;
            if node.index == leader.index || !node.is_running() {
                continue;
            }
            let other = node.client().group_digest(request).await;
            let other = other.with_context(|| format!("cannot get the digest of {}", node.name))?;
            ensure!(
                (&other.digest, other.keys) == (&first.digest, first.keys),
                wait::PermanentError(format!(
                    "at index {}, {} has other data than {} ({} and {} keys)",
                    first.index, node.name, leader.name, other.keys, first.keys
                ))
            );
        }
        Ok(first)
    }
}
