//! Splits and merges ranges. The limits for merges are far below those for splits, so neither undoes the other.

use elastickv_types::GroupId;

use crate::projection::Projection;
use crate::{PlacementChange, RangeModel, Reason};

/// The number of ranges that one plan splits or merges, so that other actions fit too.
const MAX_RESIZED: usize = 32;

impl Projection<'_> {
    pub fn split_and_merge(&mut self) {
        for range in &self.cluster.ranges {
            if let Some(reason) = self.reason_to_split(range)
                && self.reserve(std::slice::from_ref(range))
            {
                self.act(PlacementChange::Split { range: range.id }, reason);
            }
        }
        for pair @ [left, right] in self.cluster.ranges.array_windows() {
            if left.group == right.group
                && self.can_merge(pair, self.settings.range_bytes / 2)
                && self.reserve(pair)
            {
                self.act(PlacementChange::Merge { left: left.id, right: right.id }, Reason::SmallRanges);
            }
        }
    }

    /// Moves a small range to the group of its neighbour, so that a later plan merges them. The size limit is lower
    /// than that of the merge. So the merge still happens if the estimates change a little.
    pub fn gather_small_ranges(&mut self) {
        for pair @ [left, right] in self.cluster.ranges.array_windows() {
            let is_ready = |range: &RangeModel| {
                range.group != GroupId::CONTROL && self.is_settled(range.group) && self.can_move(range)
            };
            if left.group != right.group
                && self.can_merge(pair, self.settings.range_bytes / 4)
                && pair.iter().all(is_ready)
            {
                let (smaller, larger) = if left.bytes < right.bytes { (left, right) } else { (right, left) };
                self.plan_move(std::slice::from_ref(smaller), larger.group, Reason::SmallRanges);
            }
        }
    }

    /// A range is split or merged before it is moved.
    pub fn can_move(&self, range: &RangeModel) -> bool {
        self.reason_to_split(range).is_none() && !self.resized.contains(&range.id)
    }

    fn reason_to_split(&self, range: &RangeModel) -> Option<Reason> {
        if !range.can_split {
            None
        } else if range.bytes > self.settings.range_bytes {
            Some(Reason::LargeRange)
        } else {
            (range.requests_per_second > self.settings.range_requests_per_second).then_some(Reason::BusyRange)
        }
    }

    fn can_merge(&self, [left, right]: &[RangeModel; 2], max_bytes: u64) -> bool {
        right.may_merge
            && left.bytes + right.bytes <= max_bytes
            && left.requests_per_second + right.requests_per_second
                <= self.settings.range_requests_per_second / 8
    }

    /// Reserves ranges for a split or a merge. Returns false if another change uses one of them.
    fn reserve(&mut self, ranges: &[RangeModel]) -> bool {
        let is_free = |range: &RangeModel| range.moving_to.is_none() && !self.resized.contains(&range.id);
        let reserved = self.resized.len() < MAX_RESIZED && ranges.iter().all(is_free);
        if reserved {
            self.resized.extend(ranges.iter().map(|range| range.id));
        }
        reserved
    }
}
