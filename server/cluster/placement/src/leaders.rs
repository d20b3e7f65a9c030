//! Spreads the leaders of the groups over the nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use elastickv_types::{FullNodeId, GroupId};

use crate::projection::Projection;
use crate::{NodeHealth, PlacementChange, Reason, ReplicaState};

type LeaderCounts = BTreeMap<FullNodeId, usize>;

impl Projection<'_> {
    /// The number of groups that each node leads. Empty groups cause no work, so they are not counted.
    pub fn leader_counts(&self) -> LeaderCounts {
        let mut counts: LeaderCounts = self.cluster.nodes.keys().map(|node| (*node, 0)).collect();
        for (id, group) in &self.cluster.groups {
            if let Some(leader) = group.leader.filter(|_| self.has_ranges(*id)) {
                *counts.entry(leader).or_default() += 1;
            }
        }
        counts
    }

    fn possible_leaders(&self, id: GroupId) -> impl Iterator<Item = FullNodeId> {
        let state = move |node: &FullNodeId| self.cluster.groups.get(&id)?.replicas.get(node);
        let can_lead =
            move |node: &FullNodeId| self.is_live(*node) && state(node) == Some(&ReplicaState::Active);
        self.nodes_of(id).iter().copied().filter(can_lead)
    }

    pub fn best_leader(&self, id: GroupId, counts: &LeaderCounts) -> Option<FullNodeId> {
        self.possible_leaders(id).min_by_key(|node| counts.get(node))
    }

    pub fn transfer_leaders(&mut self) {
        let mut counts = self.leader_counts();
        // Each group that is still to be filled will add a leader somewhere.
        let may_balance = !self.settings.repair_only && !self.has_ranges(GroupId::CONTROL);
        // The largest differences come first. Otherwise, a node could give away a group that it must soon take back.
        let mut groups = Vec::from_iter(&self.cluster.groups);
        groups.sort_by_cached_key(|(id, group)| {
            let count = |node: Option<FullNodeId>| {
                node.and_then(|node| counts.get(&node).copied()).unwrap_or_default()
            };
            Reverse(count(group.leader).saturating_sub(count(self.best_leader(**id, &counts))))
        });
        for (&id, group) in groups {
            let (Some(from), Some(to)) = (group.leader, self.best_leader(id, &counts)) else { continue };
            let count = |node| counts.get(&node).copied().unwrap_or_default();
            // A difference of one is even. A transfer would only swap the roles of the two nodes.
            let is_uneven = count(from) >= count(to) + 2 && self.has_ranges(id);
            let reason = match self.cluster.state_of(from) {
                NodeHealth::Draining if !self.has_action_for(id) => Reason::DrainingNode,
                _ if may_balance && is_uneven && self.is_settled(id) => Reason::UnevenLeaders,
                _ => continue,
            };
            self.act(PlacementChange::TransferLeader { group: id, to }, reason);
            counts.entry(from).and_modify(|count| *count = count.saturating_sub(1));
            counts.entry(to).and_modify(|count| *count += 1);
        }
        if may_balance && self.actions.is_empty() && self.data_groups().all(|(id, _)| self.is_settled(id)) {
            let chain = counts.keys().find_map(|from| self.chain_of_transfers(*from, &counts));
            for (group, to) in chain.unwrap_or_default() {
                self.act(PlacementChange::TransferLeader { group, to }, Reason::UnevenLeaders);
            }
        }
    }

    /// A busy node may have no group in common with an idle one. Then the nodes between them each pass a leadership on.
    fn chain_of_transfers(
        &self,
        from: FullNodeId,
        counts: &LeaderCounts,
    ) -> Option<Vec<(GroupId, FullNodeId)>> {
        let is_idle = |count: &usize| Some(&(count + 2)) <= counts.get(&from);
        counts.values().find(|count| is_idle(count))?;
        let (mut open, mut seen) = (VecDeque::from([(from, Vec::new())]), BTreeSet::from([from]));
        while let Some((node, chain)) = open.pop_front() {
            let led = self
                .cluster
                .groups
                .iter()
                .filter(|(id, it)| it.leader == Some(node) && self.has_ranges(**id));
            for (id, to) in led.flat_map(|(&id, _)| self.possible_leaders(id).map(move |to| (id, to))) {
                if seen.insert(to) {
                    let chain = [&chain[..], &[(id, to)]].concat();
                    if counts.get(&to).is_some_and(is_idle) {
                        return Some(chain);
                    }
                    open.push_back((to, chain));
                }
            }
        }
        None
    }

    fn has_action_for(&self, id: GroupId) -> bool {
        self.actions.iter().any(|action| match action.change {
            PlacementChange::AddReplica { group, .. }
            | PlacementChange::RemoveReplica { group, .. }
            | PlacementChange::TransferLeader { group, .. } => group == id,
            _ => false,
        })
    }
}
