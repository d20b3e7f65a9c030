//! Judges the state of a simulated cluster by its true sizes.

use std::collections::{BTreeMap, BTreeSet};

use elastickv_placement::{NodeHealth, ReplicaState};
use elastickv_types::{FullNodeId, GroupId};

use crate::world::{Violation, World};

/// The largest acceptable ratio between the fullest and the emptiest node.
pub const MAX_SPREAD: f64 = 1.3;
/// The largest acceptable ratio between the bytes written and the necessary bytes.
const MAX_WASTE: f64 = 1.2;

pub type NodeBytes = BTreeMap<FullNodeId, u64>;

impl World {
    pub fn true_group_bytes(&self) -> BTreeMap<GroupId, u64> {
        let mut bytes = BTreeMap::new();
        let mut sizes = self.sizes.iter();
        for run in self.cluster.ranges.chunk_by(|left, right| left.group == right.group) {
            *bytes.entry(run[0].group).or_default() += sizes.by_ref().take(run.len()).sum::<u64>();
        }
        bytes
    }

    /// The bytes in the data groups of each live node.
    pub fn true_node_bytes(&self) -> NodeBytes {
        let group_bytes = self.true_group_bytes();
        let mut bytes: NodeBytes = self.live_nodes().into_iter().map(|node| (node, 0)).collect();
        for (id, group) in &self.cluster.groups {
            for (node, _) in group.replicas.iter().filter(|(_, state)| **state == ReplicaState::Active) {
                bytes.entry(*node).and_modify(|bytes| *bytes += group_bytes.get(id).unwrap_or(&0));
            }
        }
        bytes
    }

    pub fn most_replicas_on_a_node(&self) -> usize {
        let count =
            |node| self.cluster.groups.values().filter(|group| group.replicas.contains_key(node)).count();
        self.cluster.nodes.keys().map(count).max().unwrap()
    }

    /// Checks that the replicas of each group are on live nodes, in as many zones as possible.
    pub fn check_replicas(&self) -> Result<(), Violation> {
        let nodes = &self.cluster.nodes;
        let live_zones: BTreeSet<_> = self.live_nodes().iter().map(|node| &nodes[node].zone).collect();
        for (id, group) in &self.cluster.groups {
            if group.replicas.keys().any(|node| nodes[node].state != NodeHealth::Live) {
                return Err(Violation::ReplicaOnLostNode(*id));
            }
            let zones: BTreeSet<_> = group.replicas.keys().map(|node| &nodes[node].zone).collect();
            if zones.len() < live_zones.len().min(self.cluster.settings.replicas) {
                return Err(Violation::SameZone(*id));
            }
        }
        Ok(())
    }

    /// Checks the replicas and the balance. Returns the ratio between the fullest and the emptiest node.
    pub fn check_balance(&self) -> Result<f64, Violation> {
        self.check_replicas()?;
        let bytes = self.true_node_bytes();
        let spread = *bytes.values().max().unwrap() as f64 / *bytes.values().min().unwrap() as f64;
        if spread <= MAX_SPREAD { Ok(spread) } else { Err(Violation::Uneven(spread)) }
    }

    /// A lower bound for the bytes that any planner must write to get from `before` to an acceptable balance on the
    /// nodes that are live now. It assumes that data can be divided at will, and it ignores zones.
    ///
    /// In the end, each node holds between some `floor` and `MAX_SPREAD * floor`. So the nodes below the floor must
    /// be filled. Also, the lost bytes and those above the ceiling must be written somewhere. One write can serve
    /// both purposes, so only the larger amount counts, for the most favourable floor.
    pub fn necessary_bytes(&self, before: &NodeBytes) -> f64 {
        let kept: Vec<_> =
            self.live_nodes().iter().map(|node| *before.get(node).unwrap_or(&0) as f64).collect();
        let total = (self.sizes.iter().sum::<u64>() * self.cluster.settings.replicas as u64) as f64;
        let lost = total - kept.iter().sum::<f64>();
        let to_fill = |floor: f64| kept.iter().map(|bytes| (floor - bytes).max(0.0)).sum::<f64>();
        let to_place =
            |floor: f64| lost + kept.iter().map(|bytes| (bytes - MAX_SPREAD * floor).max(0.0)).sum::<f64>();
        // The first amount rises with the floor and the second one falls, so the minimum is where they cross.
        let mean = total / kept.len() as f64;
        let (mut low, mut high) = (mean / MAX_SPREAD, mean);
        while high - low > 1.0 {
            let floor = low.midpoint(high);
            if to_fill(floor) < to_place(floor) { low = floor } else { high = floor }
        }
        to_fill(low).max(to_place(high))
    }
}

/// Returns the ratio between the bytes written and the necessary bytes.
pub fn check_waste(written: u64, necessary: f64) -> Result<f64, Violation> {
    let ratio = written as f64 / necessary;
    if ratio <= MAX_WASTE { Ok(ratio) } else { Err(Violation::Wasteful(ratio)) }
}
