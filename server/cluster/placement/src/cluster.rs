//! The input of the planner: a description of the cluster.

use std::collections::BTreeMap;

use elastickv_types::{FullNodeId, GroupId, RangeId};

/// The state of a cluster, including the changes in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterModel {
    pub settings: PlannerSettings,
    /// All members. A replica on any other node counts as dead.
    pub nodes: BTreeMap<FullNodeId, NodeModel>,
    /// All data groups, including the empty ones. The control group is not listed.
    pub groups: BTreeMap<GroupId, GroupModel>,
    /// All ranges, in key order.
    pub ranges: Vec<RangeModel>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlannerSettings {
    /// The number of replicas of each data group.
    pub replicas: usize,
    /// A larger range is split.
    pub range_bytes: u64,
    /// A range with more requests per second is split.
    pub range_requests_per_second: u64,
    /// The maximum number of new replicas and moves of ranges in progress, in the whole cluster.
    pub max_copies: usize,
    /// The size limit of a range grows until the data fills at most this many ranges.
    pub max_full_ranges: u64,
    /// The cluster gets another group when the average group exceeds this size.
    pub group_bytes: u64,
    /// Only replace missing replicas, remove extra ones, and drain nodes. Set this while placement is paused, and
    /// while the sizes of some ranges are unknown.
    pub repair_only: bool,
}

impl PlannerSettings {
    pub fn new(replicas: usize, range_bytes: u64) -> Self {
        Self {
            replicas,
            range_bytes,
            range_requests_per_second: 2500,
            max_copies: 8,
            max_full_ranges: 32_768,
            group_bytes: 128 << 30,
            repair_only: false,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeModel {
    /// The failure domain. All nodes without a locality are in the zone with the empty name.
    pub zone: String,
    pub state: NodeHealth,
    /// The node gets a replica or ranges only if they are smaller than this.
    pub room_bytes: u64,
}

/// The states are ordered by how urgently the node must give up its replicas.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeHealth {
    Live,
    /// The node does not answer, but it may return. It keeps its replicas and gets no new ones.
    Suspect,
    /// The node answers, and it must give up its replicas.
    Draining,
    /// The node has not answered for so long that its replicas are rebuilt elsewhere.
    Dead,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupModel {
    /// Empty if the group was given up. Such a group is never used again.
    pub replicas: BTreeMap<FullNodeId, ReplicaState>,
    /// The planner does not change a group that has no leader.
    pub leader: Option<FullNodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaState {
    /// The replica is receiving the data, and it does not vote yet.
    Joining,
    Active,
    /// The replica is being removed.
    Leaving,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RangeModel {
    pub id: RangeId,
    /// A data group or [`GroupId::CONTROL`].
    pub group: GroupId,
    /// The target of the move in progress that includes this range.
    pub moving_to: Option<GroupId>,
    /// The estimated size of one copy.
    pub bytes: u64,
    pub requests_per_second: u64,
    /// Whether a split key is known.
    pub can_split: bool,
    /// Whether this range may be merged with the range before it. Clear this if the boundary between them was made
    /// by hand or recently.
    pub may_merge: bool,
}

impl ClusterModel {
    /// The id of the next data group.
    pub fn next_group(&self) -> GroupId {
        self.groups.keys().next_back().unwrap_or(&GroupId::CONTROL).next()
    }

    /// The size of one copy of each group that has ranges.
    pub fn group_bytes(&self) -> BTreeMap<GroupId, u64> {
        let mut bytes = BTreeMap::new();
        for run in self.ranges.chunk_by(|left, right| left.group == right.group) {
            if let Some(first) = run.first() {
                *bytes.entry(first.group).or_default() += run.iter().map(|range| range.bytes).sum::<u64>();
            }
        }
        bytes
    }

    /// The bytes that each member stores in the control group and in its active replicas.
    pub fn node_bytes(&self) -> BTreeMap<FullNodeId, u64> {
        let bytes = self.group_bytes();
        let stores = |node, group: &GroupId| {
            self.groups.get(group).is_none_or(|group| group.replicas.get(node) == Some(&ReplicaState::Active))
        };
        let total =
            |node| bytes.iter().filter(|(group, _)| stores(node, group)).map(|(_, bytes)| bytes).sum();
        self.nodes.keys().map(|node| (*node, total(node))).collect()
    }

    pub(crate) fn state_of(&self, node: FullNodeId) -> NodeHealth {
        self.nodes.get(&node).map_or(NodeHealth::Dead, |node| node.state)
    }
}
