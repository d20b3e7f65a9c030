//! Evens out the bytes of the nodes.
//!
//! Each move must lower the sum of the squares of the nodes' sizes, with a margin for the noise in the estimates.
//! So the moves come to an end. Only an error above that margin can undo one.

use elastickv_types::{FullNodeId, GroupId};

use crate::projection::{ProjectedGroup, Projection};
use crate::{RangeModel, Reason, ReplicaState};

/// Ranges move only at a slightly larger imbalance than replicas, because every replica of the target writes them.
const EXTRA_RANGE_TOLERANCE: u64 = 3;
/// A difference must exceed the moved weight by the average node divided by these numbers. A node has only a few
/// replicas, so the small corrections need ranges.
const REPLICA_MARGIN_DIVISOR: u64 = 10;
const RANGE_MARGIN_DIVISOR: u64 = 30;

/// A node that should give data to another node.
#[derive(Clone, Copy)]
struct Imbalance {
    from: FullNodeId,
    to: FullNodeId,
}

impl<'a> Projection<'a> {
    pub fn balance_bytes(&mut self) {
        // The groups that are still to be filled will change the sizes of all nodes.
        if self.has_ranges(GroupId::CONTROL) || self.is_filling() {
            return;
        }
        while let Some((group, Imbalance { from, to })) = self.best_replica_move()
            && self.is_size_certain(to)
        {
            self.remove_replica(group, from);
            self.plan_replica(group, to, Reason::UnevenBytes);
        }
        // A group that is not settled may allow a cheaper move later.
        if self.data_groups().all(|(_, group)| group.is_settled)
            && let Some((ranges, to)) = self.best_range_move()
        {
            self.plan_move(ranges, to, Reason::UnevenBytes);
        }
    }

    fn is_filling(&self) -> bool {
        self.actions.iter().any(|action| action.reason == Reason::LargeGroup)
            || self.cluster.ranges.iter().any(|range| range.moving_to.is_some())
    }

    /// While a group of a node changes, the node may or may not lose that replica. It gets no data until that is clear.
    fn is_size_certain(&self, node: FullNodeId) -> bool {
        let mut groups = self.cluster.groups.iter();
        groups.all(|(id, group)| {
            self.is_settled(*id) || group.replicas.get(&node) != Some(&ReplicaState::Active)
        })
    }

    /// A replica moves if one node stores more than this percentage of another node. The true ratio must stay below
    /// 1.3. A small cluster needs more reserve for that, because it moves data in larger steps.
    fn tolerance(&self) -> u64 {
        if self.nodes.len() < 20 { 120 } else { 124 }
    }

    /// The pairs of live nodes whose heavier and lighter weights satisfy `is_uneven`, the extreme ones first.
    fn imbalances(&self, is_uneven: impl Fn(u64, u64) -> bool + Copy) -> Vec<Imbalance> {
        let mut nodes: Vec<_> = self.live_nodes().map(|node| (self.usage(node).weight, node)).collect();
        nodes.sort();
        let pairs = nodes.iter().flat_map(|&(light, to)| {
            let heavier =
                nodes.iter().rev().take_while(move |(heavy, _)| *heavy > light && is_uneven(*heavy, light));
            heavier.map(move |&(_, from)| Imbalance { from, to })
        });
        pairs.collect()
    }

    /// The settled groups whose replica could move between two nodes without crowding a zone.
    fn movable_groups(
        &self,
        Imbalance { from, to }: Imbalance,
    ) -> impl Iterator<Item = (GroupId, &ProjectedGroup<'a>)> {
        self.data_groups().filter(move |(_, group)| {
            let nodes = &group.nodes;
            let keeps_zones = || {
                self.in_zone_of(from, &[to]) == 1 || self.in_zone_of(to, nodes) < self.in_zone_of(from, nodes)
            };
            group.is_settled && nodes.contains(&from) && !nodes.contains(&to) && keeps_zones()
        })
    }

    /// The largest weight that is worth moving between two nodes that differ by `gap`.
    fn largest_move(&self, gap: u64, margin_divisor: u64) -> u64 {
        let mean =
            self.nodes.values().map(|usage| usage.weight).sum::<u64>() / self.nodes.len().max(1) as u64;
        gap.saturating_sub((gap / 5 * 2).max(mean / margin_divisor))
    }

    fn best_replica_move(&self) -> Option<(GroupId, Imbalance)> {
        let weights = || self.live_nodes().map(|node| self.usage(node).weight);
        let (min, max, tolerance) = (weights().min()?, weights().max()?, self.tolerance());
        // The extreme nodes may be in different zones. Then each of them needs a partner in its own zone.
        let is_uneven = |heavy, light| heavy * 100 > min * tolerance || max * 100 > light * tolerance;
        self.imbalances(is_uneven).into_iter().find_map(|imbalance| {
            let gap = self.usage(imbalance.from).weight - self.usage(imbalance.to).weight;
            let useful = 1..=self.largest_move(gap, REPLICA_MARGIN_DIVISOR);
            let leads =
                |id| self.cluster.groups.get(&id).is_some_and(|group| group.leader == Some(imbalance.from));
            let groups = self
                .movable_groups(imbalance)
                .filter(|(id, group)| useful.contains(&group.weight) && !leads(*id))
                .filter(|(_, group)| group.bytes < self.room(imbalance.to));
            groups.min_by_key(|(_, group)| group.weight.abs_diff(gap / 2)).map(|(id, _)| (id, imbalance))
        })
    }

    fn best_range_move(&self) -> Option<(&'a [RangeModel], GroupId)> {
        let capacity = self.group_capacity();
        // If a node has few ranges, the errors of their estimates do not cancel out.
        let min_margin = self.mean_range_weight();
        let tolerance = self.tolerance() + EXTRA_RANGE_TOLERANCE;
        self.imbalances(|heavy, light| heavy * 100 > light * tolerance).into_iter().find_map(
            |imbalance @ Imbalance { from, to }| {
                // Otherwise, the zones cause the difference.
                self.movable_groups(imbalance).next()?;
                // A move must relieve the one node or fill the other, and must not do the opposite.
                let burden = |group: &ProjectedGroup<'_>| {
                    i8::from(group.nodes.contains(&from)) - i8::from(group.nodes.contains(&to))
                };
                let pairs = self.data_groups().flat_map(|source| {
                    let targets =
                        self.data_groups().filter(move |(_, target)| burden(target) < burden(source.1));
                    targets.map(move |target| (source, target))
                });
                let moves = pairs.filter_map(|((source_id, source), (target_id, target))| {
                    let gap =
                        self.mean_weight(source, target).checked_sub(self.mean_weight(target, source))?;
                    let limit = self
                        .largest_move(gap, RANGE_MARGIN_DIVISOR)
                        .min(gap.saturating_sub(min_margin))
                        .min(capacity.saturating_sub(target.weight));
                    let limit = limit.min(self.group_room(target_id)).min(self.spare_weight(source));
                    let ranges =
                        self.choose_ranges(source_id, gap / 2, limit, |range| !self.is_busy(range))?;
                    let weight = self.weight(ranges);
                    Some((u128::from(weight) * u128::from(gap - weight), ranges, target_id))
                });
                moves.max_by_key(|(gain, ..)| *gain).map(|(_, ranges, to)| (ranges, to))
            },
        )
    }

    /// The mean weight of the nodes that have a replica of `group`, but none of `other`.
    fn mean_weight(&self, group: &ProjectedGroup<'_>, other: &ProjectedGroup<'_>) -> u64 {
        let nodes = group.nodes.iter().filter(|node| !other.nodes.contains(node));
        nodes.clone().map(|node| self.usage(*node).weight).sum::<u64>() / nodes.count().max(1) as u64
    }
}
