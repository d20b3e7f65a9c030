//! The cluster as it will be after the changes in progress and the actions planned so far.
//!
//! All rules read the projection. So two rules never correct the same imbalance twice.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use elastickv_types::{FullNodeId, GroupId, RangeId};

use crate::{
    ClusterModel, GroupModel, NodeHealth, PlacementAction, PlacementChange, PlannerSettings, RangeModel,
    Reason, ReplicaState,
};

/// The number of snapshots that one node may receive at a time.
const MAX_JOINS_PER_NODE: usize = 2;

#[derive(Default)]
pub(crate) struct ProjectedGroup<'a> {
    /// The nodes that keep or get a replica. Empty for the control group, which burdens all nodes equally.
    pub nodes: Vec<FullNodeId>,
    /// The ranges of the group, as runs of adjacent ranges.
    pub runs: Vec<&'a [RangeModel]>,
    pub bytes: u64,
    /// See [`Projection::weight`].
    pub weight: u64,
    pub requests_per_second: u64,
    /// The group is healthy, and no change of it is in progress or planned.
    pub is_settled: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeUsage {
    pub weight: u64,
    replicas: usize,
}

pub(crate) struct Projection<'a> {
    pub cluster: &'a ClusterModel,
    pub settings: PlannerSettings,
    /// Includes the control group.
    pub groups: BTreeMap<GroupId, ProjectedGroup<'a>>,
    /// The live and the suspect nodes.
    pub nodes: BTreeMap<FullNodeId, NodeUsage>,
    /// The ranges that this plan splits or merges.
    pub resized: BTreeSet<RangeId>,
    pub actions: Vec<PlacementAction>,
    /// One entry for each copy in progress: the node of a joining replica, or `None` for a move of ranges.
    copies: Vec<Option<FullNodeId>>,
    /// The room that each node has left after all copies. Space that will be freed does not count yet.
    room: BTreeMap<FullNodeId, u64>,
}

impl<'a> Projection<'a> {
    pub fn new(cluster: &'a ClusterModel) -> Self {
        let staying = cluster.nodes.iter().filter(|(_, node)| node.state <= NodeHealth::Suspect);
        let control = ProjectedGroup { is_settled: true, ..ProjectedGroup::default() };
        let total: u64 = cluster.ranges.iter().map(|range| range.bytes).sum();
        let range_bytes = cluster.settings.range_bytes.max(total / cluster.settings.max_full_ranges);
        let mut projection = Self {
            cluster,
            settings: PlannerSettings { range_bytes, ..cluster.settings },
            groups: BTreeMap::from([(GroupId::CONTROL, control)]),
            nodes: staying.map(|(id, _)| (*id, NodeUsage::default())).collect(),
            resized: BTreeSet::new(),
            actions: Vec::new(),
            copies: Vec::new(),
            room: cluster.nodes.iter().map(|(id, node)| (*id, node.room_bytes)).collect(),
        };
        projection.add_ranges();
        for (id, group) in cluster.groups.iter().filter(|(_, group)| !group.replicas.is_empty()) {
            projection.add_group(*id, group);
        }
        projection.add_moves();
        projection.remove_extra_replicas();
        projection
    }

    fn add_ranges(&mut self) {
        let same_place = |a: &RangeModel, b: &RangeModel| a.group == b.group && a.moving_to == b.moving_to;
        for run in self.cluster.ranges.chunk_by(same_place) {
            let Some(first) = run.first() else { continue };
            let weight = self.weight(run);
            let group = self.group_mut(first.moving_to.unwrap_or(first.group));
            group.weight += weight;
            group.bytes += run.iter().map(|range| range.bytes).sum::<u64>();
            group.requests_per_second += run.iter().map(|range| range.requests_per_second).sum::<u64>();
            group.runs.push(run);
        }
    }

    fn add_group(&mut self, id: GroupId, group: &GroupModel) {
        let is_healthy = |(node, state): (&FullNodeId, &ReplicaState)| {
            *state == ReplicaState::Active && self.is_live(*node)
        };
        self.group_mut(id).is_settled = group.leader.is_some() && group.replicas.iter().all(is_healthy);
        for (node, state) in &group.replicas {
            if *state == ReplicaState::Joining && self.is_live(*node) {
                self.copies.push(Some(*node));
                self.use_room(&[*node], self.bytes_of(id));
            }
            if *state != ReplicaState::Leaving && self.nodes.contains_key(node) {
                self.add_replica(id, *node);
            }
        }
    }

    /// Counts the moves in progress, and keeps other changes away from their groups.
    fn add_moves(&mut self) {
        let runs = self.groups.values().flat_map(|group| &group.runs);
        let moves: Vec<_> =
            runs.filter_map(|run| Some((run.first()?.group, run.first()?.moving_to?, *run))).collect();
        for (from, to, run) in moves {
            self.use_group_room(to, self.weight(run));
            self.copies.push(None);
            self.group_mut(from).is_settled = false;
            self.group_mut(to).is_settled = false;
        }
    }

    fn remove_extra_replicas(&mut self) {
        let mut groups = Vec::from_iter(&self.cluster.groups);
        groups.retain(|(id, _)| self.nodes_of(**id).len() > self.settings.replicas);
        // A group with two full followers chooses last. It could take the only good choice of another group, which would
        // then drop its new copy.
        groups.sort_by_cached_key(|(id, group)| Reverse(self.gap_between_fullest_followers(**id, group)));
        let mut removed = Vec::new();
        for (id, group) in groups {
            while let Some(node) = self.extra_replica(*id, group) {
                self.remove_replica(*id, node);
                removed.push((*id, group, node));
            }
        }
        // The first groups chose before the others had. Let each choose again, so that no node loses too much.
        for (id, group, node) in removed {
            self.add_replica(id, node);
            self.remove_replica(id, self.extra_replica(id, group).unwrap_or(node));
        }
    }

    fn gap_between_fullest_followers(&self, id: GroupId, group: &GroupModel) -> u64 {
        let followers = self.nodes_of(id).iter().filter(|node| group.leader != Some(**node));
        let mut weights = BinaryHeap::from_iter(followers.map(|node| self.usage(*node).weight));
        weights.pop().unwrap_or_default() - weights.pop().unwrap_or_default()
    }

    /// The active replica that an over-replicated group needs least. The leader stays if the zones allow it.
    /// Otherwise, noise in the sizes could send the leadership around.
    fn extra_replica(&self, id: GroupId, group: &GroupModel) -> Option<FullNodeId> {
        let nodes = Some(self.nodes_of(id)).filter(|nodes| nodes.len() > self.settings.replicas)?;
        let active = nodes.iter().filter(|node| group.replicas.get(node) == Some(&ReplicaState::Active));
        let rank = |node| (self.in_zone_of(node, nodes), group.leader != Some(node), self.usage(node));
        active.copied().max_by_key(|node| rank(*node))
    }

    /// The size that is balanced. A tiny range counts as a small constant, so the noise in its estimate has no
    /// effect, and ranges that were split before a bulk load are spread too.
    pub fn weight(&self, ranges: &[RangeModel]) -> u64 {
        let minimum = (self.settings.range_bytes / 16).clamp(1, 64 << 10);
        ranges.iter().map(|range| range.bytes.max(minimum)).sum()
    }

    pub fn group_mut(&mut self, id: GroupId) -> &mut ProjectedGroup<'a> {
        self.groups.entry(id).or_default()
    }

    pub fn data_groups(&self) -> impl Iterator<Item = (GroupId, &ProjectedGroup<'a>)> {
        self.groups.range(GroupId::CONTROL.next()..).map(|(id, group)| (*id, group))
    }

    pub fn is_settled(&self, id: GroupId) -> bool {
        self.groups.get(&id).is_some_and(|group| group.is_settled)
    }

    pub fn nodes_of(&self, id: GroupId) -> &[FullNodeId] {
        self.groups.get(&id).map_or(&[], |group| &group.nodes)
    }

    pub fn usage(&self, node: FullNodeId) -> NodeUsage {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    pub fn is_live(&self, node: FullNodeId) -> bool {
        self.cluster.state_of(node) == NodeHealth::Live
    }

    pub fn live_nodes(&self) -> impl Iterator<Item = FullNodeId> {
        self.nodes.keys().copied().filter(|node| self.is_live(*node))
    }

    /// How many of `nodes` are in the zone of `node`.
    pub fn in_zone_of(&self, node: FullNodeId, nodes: &[FullNodeId]) -> usize {
        let zone = |node| self.cluster.nodes.get(&node).map(|node| &node.zone);
        nodes.iter().filter(|other| zone(**other) == zone(node)).count()
    }

    pub fn bytes_of(&self, id: GroupId) -> u64 {
        self.groups.get(&id).map_or(0, |group| group.bytes)
    }

    pub fn room(&self, node: FullNodeId) -> u64 {
        self.room.get(&node).copied().unwrap_or_default()
    }

    /// The room on the fullest node of a group.
    pub fn group_room(&self, id: GroupId) -> u64 {
        self.nodes_of(id).iter().map(|node| self.room(*node)).min().unwrap_or_default()
    }

    fn use_room(&mut self, nodes: &[FullNodeId], bytes: u64) {
        for node in nodes {
            self.room.entry(*node).and_modify(|room| *room = room.saturating_sub(bytes));
        }
    }

    fn use_group_room(&mut self, id: GroupId, bytes: u64) {
        let nodes = self.nodes_of(id).to_vec();
        self.use_room(&nodes, bytes);
    }

    /// A group with less room than this may be unable to take any range.
    pub fn largest_movable_range(&self) -> u64 {
        let largest = self.cluster.ranges.chunks(1).map(|range| self.weight(range)).max();
        largest.unwrap_or_default().min(self.settings.range_bytes)
    }

    /// The best node for another replica of a group that is on `nodes` and needs room for `bytes`.
    pub fn best_node(&self, nodes: &[FullNodeId], bytes: u64) -> Option<FullNodeId> {
        let candidates = self.live_nodes().filter(|node| !nodes.contains(node) && bytes < self.room(*node));
        candidates.min_by_key(|node| (self.in_zone_of(*node, nodes), self.usage(*node)))
    }

    pub fn nodes_for_new_group(&self) -> Option<Vec<FullNodeId>> {
        let (mut nodes, bytes) = (Vec::new(), self.largest_movable_range());
        while nodes.len() < self.settings.replicas {
            nodes.push(self.best_node(&nodes, bytes)?);
        }
        Some(nodes)
    }

    pub fn add_replica(&mut self, id: GroupId, node: FullNodeId) {
        let group = self.groups.entry(id).or_default();
        group.nodes.push(node);
        let usage = self.nodes.entry(node).or_default();
        usage.weight += group.weight;
        usage.replicas += 1;
    }

    pub fn remove_replica(&mut self, id: GroupId, node: FullNodeId) {
        let group = self.groups.entry(id).or_default();
        group.nodes.retain(|other| *other != node);
        group.is_settled = false;
        let usage = self.nodes.entry(node).or_default();
        usage.weight -= group.weight;
        usage.replicas -= 1;
    }

    /// Plans a change that copies no data.
    pub fn act(&mut self, change: PlacementChange, reason: Reason) {
        self.actions.push(PlacementAction { change, reason, bytes: 0 });
    }

    /// Plans a copy if the limits allow it. A copy that must wait is projected too. Otherwise, the next rule would
    /// choose a worse target only because that target is idle.
    fn copy(&mut self, action: PlacementAction, joining: Option<FullNodeId>) {
        let joins = self.copies.iter().filter(|node| node.is_some() && **node == joining).count();
        if self.copies.len() < self.settings.max_copies && joins < MAX_JOINS_PER_NODE {
            self.copies.push(joining);
            self.actions.push(action);
        }
    }

    pub fn plan_replica(&mut self, id: GroupId, node: FullNodeId, reason: Reason) {
        self.add_replica(id, node);
        let group = self.group_mut(id);
        group.is_settled = false;
        let bytes = group.bytes;
        self.use_room(&[node], bytes);
        self.copy(
            PlacementAction { change: PlacementChange::AddReplica { group: id, node }, reason, bytes },
            Some(node),
        );
    }

    /// Plans to move adjacent ranges of one group, if the target has room for them.
    pub fn plan_move(&mut self, ranges: &[RangeModel], to: GroupId, reason: Reason) {
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return };
        let weight = self.weight(ranges);
        if weight > self.group_room(to) {
            return;
        }
        self.use_group_room(to, weight);
        self.reweigh(first.group, |old| old - weight);
        self.reweigh(to, |old| old + weight);
        let bytes = ranges.iter().map(|range| range.bytes).sum::<u64>() * self.nodes_of(to).len() as u64;
        let change = PlacementChange::MoveRanges { first: first.id, last: last.id, from: first.group, to };
        self.copy(PlacementAction { change, reason, bytes }, None);
    }

    fn reweigh(&mut self, id: GroupId, change: impl Fn(u64) -> u64) {
        let group = self.groups.entry(id).or_default();
        group.is_settled = false;
        group.weight = change(group.weight);
        for node in &group.nodes {
            self.nodes.entry(*node).and_modify(|usage| usage.weight = change(usage.weight));
        }
    }
}
