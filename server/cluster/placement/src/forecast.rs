//! Runs the planner on a copy of the cluster, for dry runs and for progress reports.

use elastickv_types::{GroupId, RangeId};

use crate::{
    ClusterModel, GroupModel, NodeHealth, PlacementAction, PlacementChange, RangeModel, ReplicaState, plan,
};

/// Limits the CPU time of a forecast. If a cluster needs more plans, the forecast is too low.
const MAX_PLANS: usize = 1000;

/// What the planner will do if nothing else changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Forecast {
    /// The actions that have not started yet, in order. Ranges from future splits have invented ids.
    pub actions: Vec<PlacementAction>,
    /// The bytes that these actions and the changes in progress write. The latter count in full.
    pub bytes: u64,
    /// The cluster after all actions.
    pub outcome: ClusterModel,
}

/// Runs the planner on a copy of the cluster until no action is left.
pub fn forecast(cluster: &ClusterModel) -> Forecast {
    let mut outcome = cluster.clone();
    let mut bytes = outcome.finish_replica_changes() + outcome.finish_moves();
    let mut actions = Vec::new();
    for _ in 0..MAX_PLANS {
        let next = plan(&outcome);
        if next.is_empty() {
            break;
        }
        for action in &next {
            outcome.apply(&action.change);
            bytes += action.bytes;
        }
        actions.extend(next);
    }
    Forecast { actions, bytes, outcome }
}

impl ClusterModel {
    /// Returns the bytes that the joining replicas receive.
    fn finish_replica_changes(&mut self) -> u64 {
        let sizes = self.group_bytes();
        let mut bytes = 0;
        for (id, group) in &mut self.groups {
            group.replicas.retain(|_, state| *state != ReplicaState::Leaving);
            if !sizes.contains_key(id) {
                // A new group is about to elect its first leader.
                group.leader = group.leader.or(group.replicas.keys().next().copied());
            }
            for (node, state) in &mut group.replicas {
                let is_live = self.nodes.get(node).is_some_and(|node| node.state == NodeHealth::Live);
                if *state == ReplicaState::Joining && is_live {
                    *state = ReplicaState::Active;
                    bytes += sizes.get(id).unwrap_or(&0);
                }
            }
        }
        bytes
    }

    /// Returns the bytes that the target groups receive.
    fn finish_moves(&mut self) -> u64 {
        let mut bytes = 0;
        for range in &mut self.ranges {
            if let Some(to) = range.moving_to.take() {
                range.group = to;
                bytes += range.bytes * self.groups.get(&to).map_or(0, |group| group.replicas.len() as u64);
            }
        }
        bytes
    }

    /// Makes a change at once. Returns `None` if its range or group does not exist.
    fn apply(&mut self, change: &PlacementChange) -> Option<()> {
        match *change {
            PlacementChange::Split { range } => self.split(range)?,
            PlacementChange::Merge { left, right } => {
                let right = self.ranges.remove(self.position(right)?);
                let left = self.ranges.iter_mut().find(|range| range.id == left)?;
                left.bytes += right.bytes;
                left.requests_per_second += right.requests_per_second;
            }
            PlacementChange::CreateGroup { group, ref nodes } => {
                let replicas = nodes.iter().map(|node| (*node, ReplicaState::Active)).collect();
                self.groups.insert(group, GroupModel { replicas, leader: nodes.first().copied() });
            }
            PlacementChange::MoveRanges { first, last, to, .. } => self.move_ranges(first, last, to)?,
            PlacementChange::AddReplica { group, node } => {
                self.groups.get_mut(&group)?.replicas.insert(node, ReplicaState::Active);
            }
            PlacementChange::RemoveReplica { group, node } => {
                self.groups.get_mut(&group)?.replicas.remove(&node);
            }
            PlacementChange::TransferLeader { group, to } => self.groups.get_mut(&group)?.leader = Some(to),
        }
        Some(())
    }

    fn position(&self, id: RangeId) -> Option<usize> {
        self.ranges.iter().position(|range| range.id == id)
    }

    fn move_ranges(&mut self, first: RangeId, last: RangeId, to: GroupId) -> Option<()> {
        let moved = self.position(first)?..=self.position(last)?;
        self.ranges.get_mut(moved)?.iter_mut().for_each(|range| range.group = to);
        Some(())
    }

    fn split(&mut self, id: RangeId) -> Option<()> {
        let new_id = RangeId::new(self.ranges.iter().map(|range| range.id.get()).max()? + 1);
        let position = self.position(id)?;
        let left = self.ranges.get_mut(position)?;
        let (bytes, requests_per_second) = (left.bytes / 2, left.requests_per_second / 2);
        left.bytes -= bytes;
        left.requests_per_second -= requests_per_second;
        let right = RangeModel { id: new_id, bytes, requests_per_second, may_merge: false, ..*left };
        self.ranges.insert(position + 1, right);
        Some(())
    }
}
