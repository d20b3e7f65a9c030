//! Running and planned work of the balancer.

use elastickv_proto::v1::{self, ActivityKind};
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, Millis, bytes_text, non_empty};
use crate::output::{Cell, Grid, Table, Tone};
use crate::progress::MemberProgressBar;

/// Tables show at most this many activities. Documents contain all of them.
const MAX_ROWS: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ActivityView {
    /// "split", "merge", "create-group", "move-ranges", "add-replica", "remove-replica", "transfer-leadership" or
    /// "unknown".
    pub kind: &'static str,
    pub description: String,
    /// Why the work is planned.
    pub reason: Option<String>,
    pub group_id: Option<Decimal>,
    /// The first of the affected ranges.
    pub range_id: Option<Decimal>,
    pub from_nodes: Vec<String>,
    pub to_nodes: Vec<String>,
    pub total_bytes: Decimal,
    pub done_bytes: Decimal,
    /// Null if the work copies no data, or has not started.
    pub per_cent: Option<u64>,
    pub eta_ms: Option<Millis>,
    /// The work has made no progress for a long time.
    pub stuck: bool,
    pub error: Option<String>,
}

impl From<&v1::Activity> for ActivityView {
    fn from(activity: &v1::Activity) -> Self {
        let (kind, description) = describe(activity);
        let id = |id: u64| (id > 0).then_some(Decimal(id));
        let (total, done) = (activity.total_bytes, activity.done_bytes.min(activity.total_bytes));
        let eta = Millis::to_finish(total - done, done, Millis(activity.running_ms));
        Self {
            kind,
            description,
            reason: non_empty(&activity.reason),
            group_id: id(activity.group_id),
            range_id: id(activity.range_id),
            from_nodes: activity.from_nodes.clone(),
            to_nodes: activity.to_nodes.clone(),
            total_bytes: Decimal(total),
            done_bytes: Decimal(done),
            per_cent: done.saturating_mul(100).checked_div(total).filter(|_| activity.running_ms > 0),
            eta_ms: eta.filter(|_| !activity.stuck),
            stuck: activity.stuck,
            error: non_empty(&activity.error),
        }
    }
}

fn describe(activity: &v1::Activity) -> (&'static str, String) {
    let v1::Activity { group_id: group, to_group_id: target, range_id: range, ranges, .. } = activity;
    let (from, to) = (activity.from_nodes.join(","), activity.to_nodes.join(","));
    let moved = if *ranges > 1 { format!("{ranges} ranges") } else { format!("range {range}") };
    match activity.kind() {
        ActivityKind::Split => ("split", format!("split range {range}")),
        ActivityKind::Merge => ("merge", format!("merge range {range} with the next")),
        ActivityKind::CreateGroup => ("create-group", format!("create a group on {to}")),
        ActivityKind::MoveRanges => ("move-ranges", format!("move {moved} from group {group} to {target}")),
        ActivityKind::AddReplica => ("add-replica", format!("copy group {group} to {to}")),
        ActivityKind::RemoveReplica => ("remove-replica", format!("remove group {group} from {from}")),
        ActivityKind::TransferLeadership => ("transfer-leadership", format!("let {to} lead group {group}")),
        ActivityKind::Unspecified => ("unknown", format!("change group {group}")),
    }
}

impl ActivityView {
    pub fn bar(&self) -> MemberProgressBar {
        let parts = [self.size_text(), self.eta_ms.map(|eta| format!("ETA {eta}")), self.problem()];
        let text = parts.into_iter().flatten().collect::<Vec<_>>().join("  ");
        MemberProgressBar { name: self.description.clone(), per_cent: self.per_cent, text }
    }

    fn size_text(&self) -> Option<String> {
        (self.total_bytes.0 > 0).then(|| bytes_text(self.total_bytes.0))
    }

    fn problem(&self) -> Option<String> {
        match (self.stuck, &self.error) {
            (true, Some(error)) => Some(format!("STUCK: {error}")),
            (true, None) => Some("STUCK".to_owned()),
            (false, error) => error.clone(),
        }
    }
}

/// Adds a grid with this title to a report, unless there are no activities.
pub(super) fn append(table: Table, title: &str, activities: &[ActivityView]) -> Table {
    if activities.is_empty() {
        return table;
    }
    let mut grid = Grid::of(activities.iter().take(MAX_ROWS))
        .left(title, Always, |work| &work.description)
        .may_be_cut(24)
        .right("DATA", IfRoom(3), |work| Cell::maybe(work.size_text()));
    if activities.iter().any(|work| work.reason.is_some()) {
        grid = grid.left("REASON", IfRoom(4), |work| Cell::maybe(work.reason.as_ref())).may_be_cut(20);
    }
    if activities.iter().any(|work| work.per_cent.is_some()) {
        grid = grid
            .right("DONE", IfRoom(1), |work| Cell::maybe(work.per_cent.map(|share| format!("{share} %"))))
            .right("ETA", IfRoom(2), |work| Cell::maybe(work.eta_ms));
    }
    if activities.iter().any(|work| work.problem().is_some()) {
        let cell =
            |work: &ActivityView| work.problem().map_or_else(Cell::none, |text| Cell::new(Tone::Warn, text));
        grid = grid.left("PROBLEM", Always, cell).may_be_cut(12);
    }
    let omitted = activities.len().saturating_sub(MAX_ROWS);
    table.grid(grid).lines((omitted > 0).then(|| format!("and {omitted} more")))
}
