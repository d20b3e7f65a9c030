//! The report of `recover`.

use elastickv_proto::v1;
use elastickv_types::{GroupId, Timestamp};
use schemars::JsonSchema;
use serde::Serialize;

use crate::backup::reports::RestoreReport;
use crate::client::Survey;
use crate::cluster::range::reports::bound_cell;
use crate::data::kv::reports::DisplayBytes;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, counted, non_empty, utc};
use crate::output::notation::Notation;
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RecoverReport {
    pub cluster_name: String,
    pub lost_members: Vec<String>,
    /// The groups that have lost the majority of their voters.
    pub groups: Vec<DamagedGroup>,
    /// The ranges that may lack acknowledged writes. A transaction that has written to them after `complete_up_to`
    /// may have taken effect only in other ranges.
    pub ranges: Vec<AffectedRange>,
    /// Unfinished transactions whose outcome a damaged group may have known. They may commit in some groups only.
    pub transactions: Vec<DoubtfulTransaction>,
    /// False after a dry run, and after an error.
    pub recovered: bool,
    /// The restore of the ranges without a replica.
    pub restored: Option<RestoreReport>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DamagedGroup {
    pub group_id: Decimal,
    /// The member with whose replica the group continues; null if no replica is left.
    pub source: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct AffectedRange {
    /// Null for the first range.
    pub start: Option<DisplayBytes>,
    /// Null for the last range.
    pub end: Option<DisplayBytes>,
    pub group_id: Decimal,
    /// The remaining replica has all writes up to this time; null if no replica is left.
    pub complete_up_to: Option<String>,
    pub complete_up_to_ts: Option<Decimal>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DoubtfulTransaction {
    pub id: Decimal,
    pub prepared_at: String,
    /// The first keys that it writes in one group.
    pub keys: Vec<DisplayBytes>,
}

fn time(timestamp: u64) -> String {
    utc(Timestamp::from_u64(timestamp).unix_ms())
}

impl RecoverReport {
    pub fn planned(survey: &Survey, request: &v1::RecoverRequest, response: &v1::RecoverResponse) -> Self {
        let shown = |key: &[u8]| DisplayBytes::new(key, Notation::Text);
        let groups = response.groups.iter();
        let ranges = response.ranges.iter().map(|range| AffectedRange {
            start: (!range.start.is_empty()).then(|| shown(&range.start)),
            end: (!range.end.is_empty()).then(|| shown(&range.end)),
            group_id: Decimal(range.group_id),
            complete_up_to: range.complete_up_to.map(time),
            complete_up_to_ts: range.complete_up_to.map(Decimal),
        });
        let transactions = response.transactions.iter().map(|transaction| DoubtfulTransaction {
            id: Decimal(transaction.id),
            prepared_at: time(transaction.prepared_at),
            keys: transaction.keys.iter().map(|key| shown(key)).collect(),
        });
        Self {
            cluster_name: survey.cluster_name.clone(),
            lost_members: request.lost_nodes.clone(),
            groups: groups
                .map(|group| DamagedGroup {
                    group_id: Decimal(group.group_id),
                    source: non_empty(&group.source_node),
                })
                .collect(),
            ranges: ranges.collect(),
            transactions: transactions.collect(),
            recovered: false,
            restored: None,
        }
    }

    pub fn has_ranges_without_replica(&self) -> bool {
        self.ranges.iter().any(|range| range.complete_up_to.is_none())
    }

    /// The text of the confirmation prompt.
    pub fn consequences(&self, backup: Option<String>) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.lost_members.is_empty() {
            lines.push(format!("the cluster removes {} for good", self.lost_members.join(", ")));
        }
        let times = Vec::from_iter(self.ranges.iter().filter_map(|range| range.complete_up_to.as_ref()));
        if let Some(oldest) = times.iter().min() {
            lines.push(format!(
                "{} may lose acknowledged writes after {oldest}",
                counted(times.len() as u64, "range")
            ));
        }
        if self.has_ranges_without_replica() {
            let ranges = counted((self.ranges.len() - times.len()) as u64, "range");
            lines.push(match backup {
                Some(target) => {
                    format!("{ranges} without a replica will have the state of the newest backup in {target}")
                }
                None => format!("{ranges} without a replica will be empty"),
            });
        }
        lines.push("this cannot be undone".to_owned());
        lines
    }

    fn loss(&self, range: &AffectedRange) -> Cell {
        match (&range.complete_up_to, &self.restored) {
            (Some(time), _) => Cell::new(Tone::Warn, format!("writes after {time}")),
            (None, Some(restored)) => Cell::new(Tone::Warn, format!("writes after {}", restored.at)),
            (None, None) => Cell::new(Tone::Bad, "all data; no replica is left"),
        }
    }

    fn group_line(group: &DamagedGroup) -> String {
        let is_control = group.group_id.0 == GroupId::CONTROL.get();
        let name =
            if is_control { "the control group".to_owned() } else { format!("group {}", group.group_id) };
        match &group.source {
            Some(member) => format!("{name} has lost its majority; its newest replica is on {member}"),
            None => format!("{name} has lost all its replicas"),
        }
    }
}

impl Report for RecoverReport {
    const KIND: &'static str = "Recover";

    fn table(&self) -> Table {
        let mut table = Table::new()
            .lines(self.groups.is_empty().then_some("every group has a majority now"))
            .lines(self.groups.iter().map(Self::group_line));
        if !self.ranges.is_empty() {
            let grid = Grid::of(&self.ranges)
                .left("START", Always, |range| bound_cell(&range.start, "(min)"))
                .may_be_cut(12)
                .left("END", Always, |range| bound_cell(&range.end, "(max)"))
                .may_be_cut(12)
                .right("GROUP", IfRoom(1), |range| range.group_id)
                .left("MAY BE LOST", Always, |range| self.loss(range));
            table = table
                .grid(grid)
                .line("A transaction with such a write may have taken effect only in other ranges.");
        }
        let transactions = self.transactions.iter().map(|DoubtfulTransaction { id, prepared_at, keys }| {
            let first = keys.first().map(|key| format!(", such as {}", key.shown())).unwrap_or_default();
            Cell::new(
                Tone::Warn,
                format!("transaction {id} of {prepared_at} may be half applied; check its keys{first}"),
            )
        });
        table = table.lines(transactions).lines(self.restored.iter().map(RestoreReport::sentence));
        if !self.recovered {
            return table;
        }
        table
            .line(Cell::new(
                Tone::Good,
                format!("cluster {} is recovered; every range has a leader", self.cluster_name),
            ))
            .line("Keep this output: the cluster does not record the losses.")
            .line("Next: add new members under new names, then check with elastickv-admin doctor")
    }
}
