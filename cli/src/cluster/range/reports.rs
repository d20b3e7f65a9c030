//! Reports of the `range` commands.

use elastickv_proto::v1;
use elastickv_types::key_spaces::RESERVED_PREFIX;
use schemars::JsonSchema;
use serde::Serialize;

use crate::client::member_role;
use crate::cluster::placement::reports::{GroupHealth, GroupPlacementView, ReplicaView};
use crate::output::ColumnVisibility::{Always, IfRoom, Wide};
use crate::output::amounts::{Decimal, bytes_text, counted, non_empty};
use crate::output::notation::{DisplayBytes, Notation};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RangeView {
    pub range_id: Decimal,
    /// What the range contains, as a text for people.
    pub name: String,
    /// The first key; null for the first range.
    pub start: Option<DisplayBytes>,
    /// The first key after the range; null for the last range.
    pub end: Option<DisplayBytes>,
    pub group_id: Decimal,
    pub generation: Decimal,
    /// An operator has created the start of the range. Placement does not merge it with the range before it.
    pub split_by_hand: bool,
    /// Null if the range is not measured yet, and in the results of changes. So are the next two fields.
    pub bytes: Option<Decimal>,
    pub keys: Option<Decimal>,
    pub requests_per_second: Option<u64>,
    pub moving_to_group_id: Option<Decimal>,
    pub move_stuck: bool,
}

impl RangeView {
    pub fn of(range: &v1::RangeStatus, notation: Notation) -> Self {
        let bound = |key: &[u8]| (!key.is_empty()).then(|| DisplayBytes::new(key, notation));
        Self {
            range_id: Decimal(range.range_id),
            name: name(range, notation),
            start: bound(&range.start),
            end: bound(&range.end),
            group_id: Decimal(range.group_id),
            generation: Decimal(range.generation),
            split_by_hand: range.split_by_hand,
            bytes: range.usage.map(|usage| Decimal(usage.bytes)),
            keys: range.usage.map(|usage| Decimal(usage.keys)),
            requests_per_second: range.usage.map(|usage| usage.requests_per_second.round() as u64),
            moving_to_group_id: (range.moving_to_group_id > 0).then_some(Decimal(range.moving_to_group_id)),
            move_stuck: range.move_stuck,
        }
    }

    fn state_cell(&self, group: Option<&GroupPlacementView>) -> Cell {
        match (group.map_or(GroupHealth::Unknown, |group| group.health), self.moving_to_group_id) {
            (GroupHealth::Unavailable, _) => Cell::new(Tone::Bad, "UNAVAILABLE"),
            _ if self.move_stuck => Cell::new(Tone::Warn, "stuck"),
            (GroupHealth::Healthy, Some(_)) => "moving".into(),
            (GroupHealth::Healthy, None) => "healthy".into(),
            (health, _) => Cell::new(Tone::Warn, health),
        }
    }
}

/// The server describes only the data of the other protocols, because the notation of gRPC keys is an option.
fn name(range: &v1::RangeStatus, notation: Notation) -> String {
    let bound = |key: &[u8]| (!key.is_empty() && key < RESERVED_PREFIX).then(|| notation.show(key));
    let keys = match (bound(&range.start), bound(&range.end)) {
        _ if range.start.is_empty() && range.end.is_empty() => return "all data".to_owned(),
        _ if range.start.starts_with(RESERVED_PREFIX) => {
            return non_empty(&range.contents).unwrap_or("unknown".to_owned());
        }
        (None, None) => "all gRPC keys".to_owned(),
        (None, Some(end)) => format!("keys before {end}"),
        (Some(start), None) => format!("keys from {start}"),
        (Some(start), Some(end)) => format!("keys {start} to {end}"),
    };
    if range.contents.is_empty() { keys } else { format!("{keys}; {}", range.contents) }
}

pub fn bound_cell(key: &Option<DisplayBytes>, unbounded: &str) -> Cell {
    key.as_ref().map_or_else(|| Cell::new(Tone::Dim, unbounded), |key| key.shown().into())
}

/// The columns that all tables of ranges begin with.
fn range_grid(ranges: &[RangeView]) -> Grid<&RangeView> {
    Grid::of(ranges)
        .right("RANGE", Always, |range| range.range_id)
        .left("CONTENTS", Always, |range| &range.name)
        .may_be_cut(30)
        .left("START", Wide, |range| bound_cell(&range.start, "(min)"))
        .left("END", Wide, |range| bound_cell(&range.end, "(max)"))
        .right("GROUP", IfRoom(4), |range| range.group_id)
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RangeListReport {
    pub cluster_name: String,
    pub catalog_version: Decimal,
    /// The number of ranges in the cluster, including those that the filters exclude.
    pub total_ranges: Decimal,
    /// The ranges, in the order of their keys.
    pub ranges: Vec<RangeView>,
    /// All groups. A range has the replicas, the leader and the health of its group.
    pub groups: Vec<GroupPlacementView>,
}

impl Report for RangeListReport {
    const KIND: &'static str = "RangeList";

    fn table(&self) -> Table {
        let (shown, total) = (self.ranges.len() as u64, self.total_ranges.0);
        let part = if shown == total { String::new() } else { format!("{shown} of ") };
        let table =
            Table::new().line(format!("Cluster {}   {part}{}", self.cluster_name, counted(total, "range")));
        if self.ranges.is_empty() {
            return table;
        }
        let group = |range: &RangeView| self.groups.iter().find(|group| group.group_id == range.group_id);
        let grid = range_grid(&self.ranges)
            .left("REPLICAS", IfRoom(2), |range| {
                Cell::maybe(group(range).map(GroupPlacementView::members_text))
            })
            .may_be_cut(14)
            .left("LEADER", IfRoom(5), |range| {
                Cell::maybe(group(range).and_then(|group| group.leader.as_ref()))
            })
            .right("DATA", IfRoom(1), |range| Cell::maybe(range.bytes.map(|bytes| bytes_text(bytes.0))))
            .right("KEYS", IfRoom(6), |range| Cell::maybe(range.keys))
            .right("REQ/S", Wide, |range| Cell::maybe(range.requests_per_second))
            .left("STATE", Always, |range| range.state_cell(group(range)));
        let is_incomplete = self.ranges.iter().any(|range| range.bytes.is_none());
        table
            .grid(grid)
            .lines(is_incomplete.then(|| Cell::new(Tone::Dim, "Some ranges are not measured yet.")))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RangeReport {
    pub range: RangeView,
    pub group: GroupPlacementView,
}

impl Report for RangeReport {
    const KIND: &'static str = "Range";

    fn table(&self) -> Table {
        let Self { range, group } = self;
        let state = range.state_cell(Some(group));
        let heading = format!("Range {}   group {}   {}", range.range_id, range.group_id, state.text);
        let usage = match (range.bytes, range.keys, range.requests_per_second) {
            (Some(bytes), Some(keys), Some(rate)) => {
                format!("{}, {}, {rate} requests/s", bytes_text(bytes.0), counted(keys.0, "key"))
            }
            _ => "not measured yet".to_owned(),
        };
        let leads = |replica: &ReplicaView| group.leader.as_ref() == Some(&replica.member);
        let replicas = Grid::of(&group.replicas)
            .left("NODE", Always, |replica| &replica.member)
            .left("ROLE", Always, |replica| member_role(leads(replica), replica.voter))
            .left("STATE", Always, |replica| replica.state)
            .left("PROBLEM", Always, |replica| Cell::maybe(replica.problem.as_ref()))
            .may_be_cut(12);
        Table::new()
            .line(Cell::new(state.tone, heading))
            .line(format!("contents: {}", range.name))
            .line(format!("start: {}", bound_cell(&range.start, "(min)").text))
            .line(format!("end: {}", bound_cell(&range.end, "(max)").text))
            .line(format!("data: {usage}"))
            .lines(range.moving_to_group_id.map(|target| format!("moving to: group {target}")))
            .grid(replicas)
    }

    fn short(&self) -> String {
        format!("{} {}\n", self.range.range_id, self.group.members_text())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RangeChangeReport {
    /// What the command did, as a sentence.
    pub summary: String,
    pub catalog_version: Decimal,
    /// The ranges that result from the split, the merge or the move.
    pub ranges: Vec<RangeView>,
    /// The requested change was already in effect.
    pub unchanged: bool,
}

impl Report for RangeChangeReport {
    const KIND: &'static str = "RangeChange";

    fn table(&self) -> Table {
        Table::new().line(&self.summary).grid(range_grid(&self.ranges))
    }

    fn short(&self) -> String {
        self.ranges.iter().map(|range| format!("{}\n", range.range_id)).collect()
    }
}
