//! Gives each group the right number of replicas, on healthy nodes in different zones.

use std::cmp::Reverse;

use elastickv_types::{FullNodeId, GroupId};

use crate::projection::Projection;
use crate::{GroupModel, NodeHealth, PlacementChange, Reason, ReplicaState};

impl Projection<'_> {
    pub fn repair_groups(&mut self) {
        let mut groups: Vec<_> =
            self.cluster.groups.iter().filter(|(_, group)| group.leader.is_some()).collect();
        // The groups closest to losing their quorum go first. Large groups go before small ones, which fill the gaps.
        groups.sort_by_cached_key(|(id, group)| {
            let reachable = group.replicas.keys().filter(|node| self.is_reachable(**node)).count();
            (reachable, Reverse(self.groups.get(id).map(|group| group.weight)))
        });
        for (id, group) in groups {
            self.repair(*id, group);
        }
    }

    /// Changes at most one replica. The new replica becomes active before the old one is removed.
    fn repair(&mut self, id: GroupId, group: &GroupModel) {
        if let Some((&node, &state)) =
            group.replicas.iter().find(|(_, state)| **state != ReplicaState::Active)
        {
            if let (ReplicaState::Joining, Some(reason)) = (state, self.reason_to_leave(node)) {
                self.act(PlacementChange::RemoveReplica { group: id, node }, reason);
            }
            return;
        }
        let unwanted = group.replicas.keys().copied().filter(|node| !self.nodes_of(id).contains(node));
        let worst = unwanted.max_by_key(|node| self.cluster.state_of(*node));
        match worst {
            Some(node) if group.replicas.len() > self.settings.replicas => self.plan_removal(id, group, node),
            _ if self.nodes_of(id).len() < self.settings.replicas => {
                let reason = worst.and_then(|node| self.reason_to_leave(node));
                if let Some(node) = self.best_node(self.nodes_of(id), self.bytes_of(id)) {
                    self.plan_replica(id, node, reason.unwrap_or(Reason::UnderReplicated));
                }
            }
            _ => {}
        }
    }

    fn plan_removal(&mut self, id: GroupId, group: &GroupModel, node: FullNodeId) {
        // While another replica is down, the group may need this one for its quorum.
        if self.is_reachable(node) && !group.replicas.keys().all(|other| self.is_reachable(*other)) {
            return;
        }
        let reason = self.reason_to_leave(node).unwrap_or(Reason::OverReplicated);
        if group.leader != Some(node) {
            self.act(PlacementChange::RemoveReplica { group: id, node }, reason);
        } else if let Some(to) = self.best_leader(id, &self.leader_counts()) {
            self.act(PlacementChange::TransferLeader { group: id, to }, reason);
        }
    }

    /// Moves a replica out of a crowded zone if that makes the zones of its group more even.
    pub fn spread_over_zones(&mut self) {
        for id in self.cluster.groups.keys().copied() {
            let nodes = self.nodes_of(id);
            let crowded =
                nodes.iter().map(|node| (self.in_zone_of(*node, nodes), self.usage(*node), *node)).max();
            if let Some((count @ 2.., _, from)) = crowded
                && self.is_settled(id)
                && let Some(to) = self.best_node(nodes, self.bytes_of(id))
                && self.in_zone_of(to, nodes) + 1 < count
            {
                self.remove_replica(id, from);
                self.plan_replica(id, to, Reason::SameZone);
            }
        }
    }

    fn is_reachable(&self, node: FullNodeId) -> bool {
        matches!(self.cluster.state_of(node), NodeHealth::Live | NodeHealth::Draining)
    }

    fn reason_to_leave(&self, node: FullNodeId) -> Option<Reason> {
        match self.cluster.state_of(node) {
            NodeHealth::Live | NodeHealth::Suspect => None,
            NodeHealth::Draining => Some(Reason::DrainingNode),
            NodeHealth::Dead => Some(Reason::DeadNode),
        }
    }
}
