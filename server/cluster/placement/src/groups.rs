//! Creates groups, and keeps their sizes and loads similar.

use std::cmp::Reverse;

use elastickv_types::GroupId;

use crate::projection::{ProjectedGroup, Projection};
use crate::{PlacementChange, RangeModel, Reason};

/// One move copies at most as much as this many full ranges, because a failed move starts again from the beginning.
const MAX_RANGES_PER_MOVE: u64 = 16;

impl<'a> Projection<'a> {
    /// One group for each node to lead. A second one would halve the batches, and so double the log entries and syncs.
    pub fn wanted_groups(&self) -> usize {
        let for_size = self.total_weight().div_ceil(self.settings.group_bytes) as usize;
        self.nodes.len().max(for_size).max(1)
    }

    fn total_weight(&self) -> u64 {
        self.groups.values().map(|group| group.weight).sum()
    }

    fn ideal_group_weight(&self) -> u64 {
        self.total_weight().div_ceil(self.wanted_groups() as u64)
    }

    pub fn mean_range_weight(&self) -> u64 {
        self.total_weight() / self.cluster.ranges.len().max(1) as u64
    }

    /// A heavier group gives ranges away. The limit is generous, so a few new nodes take only whole replicas, and a
    /// node with three replicas can become as full as one with four.
    fn max_group_weight(&self) -> u64 {
        self.ideal_group_weight() / 4 * 7 + self.mean_range_weight() / 2
    }

    /// The weight up to which other rules may fill a group without causing a move back.
    pub fn group_capacity(&self) -> u64 {
        self.max_group_weight() / 10 * 9
    }

    /// A lighter group gets more ranges, unless there are more groups than leaders need.
    fn min_group_weight(&self) -> u64 {
        if self.data_groups().count() <= self.wanted_groups() { self.ideal_group_weight() / 4 * 3 } else { 0 }
    }

    /// The weight that other rules may take from a group without causing a move back.
    pub fn spare_weight(&self, group: &ProjectedGroup<'_>) -> u64 {
        group.weight.saturating_sub(self.min_group_weight() / 8 * 9)
    }

    pub fn has_ranges(&self, id: GroupId) -> bool {
        self.groups.get(&id).is_some_and(|group| group.weight > 0)
    }

    /// Moves ranges out of the control group, and out of groups that are too large.
    pub fn even_out_groups(&mut self) {
        let (ideal, max) = (self.ideal_group_weight(), self.max_group_weight());
        let is_distributed = self.cluster.nodes.len() > self.settings.replicas
            || self.data_groups().any(|(_, group)| group.weight > 0);
        let limit = |id| if id == GroupId::CONTROL { 0 } else { max };
        let large = self.groups.iter().filter(|(id, group)| is_distributed && group.weight > limit(**id));
        let mut sources: Vec<_> = large.map(|(id, group)| (Reverse(group.weight), *id)).collect();
        sources.sort();
        for (Reverse(weight), from) in sources {
            let (to, target_weight) = self.lightest_target();
            let room = ideal.saturating_sub(target_weight);
            let (wanted, limit, reason) = match from {
                GroupId::CONTROL => (room, u64::MAX, Reason::ControlGroup),
                _ => (room.min(weight / 2), weight.saturating_sub(target_weight) / 4 * 3, Reason::LargeGroup),
            };
            let limit = to.map_or(limit, |to| limit.min(self.group_room(to)));
            let Some(ranges) = self.choose_ranges(from, wanted, limit, |_| true) else { continue };
            match to {
                Some(to) if self.is_settled(to) => self.plan_move(ranges, to, reason),
                // The best target is worth waiting for.
                Some(_) => return,
                None => return self.create_group(reason),
            }
        }
    }

    /// Gives a new node a group to lead. Each of the other groups gives away what it has above the ideal size.
    pub fn fill_light_group(&mut self) {
        let ideal = self.ideal_group_weight();
        let (to, weight) = self.lightest_target();
        if weight >= self.min_group_weight()
            || self.has_ranges(GroupId::CONTROL)
            || !self.actions.is_empty()
            || self.data_groups().any(|(_, group)| !group.is_settled)
        {
            return;
        }
        let room = to.map_or(u64::MAX, |to| self.group_room(to));
        let offers =
            self.data_groups().filter(|(_, source)| source.weight >= ideal).filter_map(|(from, source)| {
                let wanted = (source.weight - ideal).min(ideal - weight);
                let limit = room.min((source.weight - weight) / 2);
                // If all ranges are busy, an empty group needs one of them.
                let ranges = self
                    .choose_ranges(from, wanted, limit, |range| !self.is_busy(range))
                    .or_else(|| self.choose_ranges(from, wanted, limit, |_| weight == 0))?;
                Some((source.weight, ranges))
            });
        match (offers.max_by_key(|(source_weight, _)| *source_weight), to) {
            (Some((_, ranges)), Some(to)) => self.plan_move(ranges, to, Reason::LargeGroup),
            (Some(_), None) => self.create_group(Reason::LargeGroup),
            (None, _) => {}
        }
    }

    /// The group that should get ranges next, and its weight. `None` stands for a new group.
    fn lightest_target(&self) -> (Option<GroupId>, u64) {
        let needed = self.largest_movable_range();
        let usable = self.data_groups().filter(|(id, _)| needed <= self.group_room(*id)).filter(|(id, _)| {
            self.cluster
                .groups
                .get(id)
                .is_some_and(|group| group.replicas.keys().all(|node| self.is_live(*node)))
        });
        let may_create = self.data_groups().count() < self.wanted_groups();
        match usable.min_by_key(|(_, group)| group.weight) {
            Some((id, group)) if group.weight == 0 || !may_create => (Some(id), group.weight),
            _ => (None, 0),
        }
    }

    fn create_group(&mut self, reason: Reason) {
        if self.data_groups().count() < self.wanted_groups()
            && let Some(nodes) = self.nodes_for_new_group()
        {
            self.act(PlacementChange::CreateGroup { group: self.cluster.next_group(), nodes }, reason);
        }
    }

    /// Chooses adjacent ranges of a settled group that weigh about `wanted`, and at most `limit`. They are taken from
    /// the start or the end of a run, so that scans cross few groups.
    pub fn choose_ranges(
        &self,
        from: GroupId,
        wanted: u64,
        limit: u64,
        allows: impl Fn(&RangeModel) -> bool,
    ) -> Option<&'a [RangeModel]> {
        let wanted = wanted.min(self.settings.range_bytes.saturating_mul(MAX_RANGES_PER_MOVE));
        let runs = &self.groups.get(&from).filter(|group| group.is_settled)?.runs;
        let runs = runs.iter().flat_map(|run| run.split(|range| !self.can_move(range) || !allows(range)));
        let ends = runs.flat_map(|run| {
            let first = self.count_until(run.iter(), wanted, limit);
            let last = self.count_until(run.iter().rev(), wanted, limit);
            [run.get(..first), run.get(run.len() - last..)]
        });
        ends.flatten()
            .filter(|ranges| !ranges.is_empty())
            .min_by_key(|ranges| self.weight(ranges).abs_diff(wanted))
    }

    /// How many of the first ranges come closest to `wanted`. At least one, if it is within `limit`.
    fn count_until(&self, ranges: impl Iterator<Item = &'a RangeModel>, wanted: u64, limit: u64) -> usize {
        let mut total = 0;
        let fits = |range: &&RangeModel| {
            let before = total;
            total += self.weight(std::slice::from_ref(range));
            total <= limit && (before == 0 || before.midpoint(total) < wanted)
        };
        ranges.take_while(fits).count()
    }

    /// Busy ranges are placed by their load. The rule that balances bytes does not move them.
    pub fn is_busy(&self, range: &RangeModel) -> bool {
        range.requests_per_second > self.settings.range_requests_per_second / 4
    }

    /// Moves a busy range to a quiet group, and so to another log and usually another leader.
    pub fn spread_load(&mut self) {
        let capacity = self.group_capacity();
        let threshold = self.settings.range_requests_per_second;
        let settled = || self.data_groups().filter(|(_, group)| group.is_settled);
        let quiet_target = |source: &ProjectedGroup<'_>, range: &RangeModel| {
            let weight = self.weight(std::slice::from_ref(range));
            let with_room = settled().filter(|(_, group)| group.weight + weight <= capacity);
            let (id, target) = with_room.min_by_key(|(_, group)| group.requests_per_second)?;
            // Loads are noisy. So even the load that stays must be much higher than that of the target.
            let staying = source.requests_per_second - range.requests_per_second;
            (staying > 2 * target.requests_per_second + threshold / 4).then_some(id)
        };
        let found =
            settled().filter(|(_, group)| group.requests_per_second > threshold).find_map(|(_, group)| {
                let ranges = group.runs.iter().copied().flatten();
                let mut busy = ranges.filter(|range| self.is_busy(range) && self.can_move(range));
                busy.find_map(|range| Some((range, quiet_target(group, range)?)))
            });
        if let Some((range, to)) = found {
            self.plan_move(std::slice::from_ref(range), to, Reason::BusyGroup);
        }
    }
}
