//! `cluster snapshot`: the snapshots that the members wrote.

use schemars::JsonSchema;
use serde::Serialize;

use crate::error::CliError;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, bytes_text};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;
use crate::report::missing_answers::{blockers, partial_error};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SnapshotReport {
    pub cluster_name: String,
    /// The group that was selected, or else the control group.
    pub group_id: Decimal,
    pub purged: bool,
    /// One entry for each member and group.
    pub members: Vec<SnapshotRow>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SnapshotRow {
    pub member: String,
    pub group_id: Decimal,
    pub index: Option<Decimal>,
    pub bytes: Option<Decimal>,
    pub first_log_index: Option<Decimal>,
    pub error: Option<String>,
}

impl SnapshotReport {
    pub fn problem(&self) -> Option<CliError> {
        let all = self.members.len();
        let failed = blockers(self.members.iter().map(|row| (&row.member, &row.error)));
        let writers = if self.has_several_groups() { "replicas" } else { "members" };
        partial_error(failed, |count, names| format!("{count} of {all} {writers} wrote no snapshot: {names}"))
    }

    fn has_several_groups(&self) -> bool {
        self.members.iter().any(|row| row.group_id != self.group_id)
    }
}

impl Report for SnapshotReport {
    const KIND: &'static str = "ClusterSnapshot";

    fn table(&self) -> Table {
        let written = if self.purged { "written and purged" } else { "written" };
        let mut grid = Grid::of(&self.members).left("NODE", Always, |row| &row.member);
        if self.has_several_groups() {
            grid = grid.right("GROUP", Always, |row| row.group_id);
        }
        let grid = grid
            .right("SNAPSHOT", Always, |row| Cell::maybe(row.index))
            .right("SIZE", IfRoom(2), |row| Cell::maybe(row.bytes.map(|bytes| bytes_text(bytes.0))))
            .right("LOG FROM", IfRoom(1), |row| Cell::maybe(row.first_log_index))
            .left("RESULT", Always, |row| match &row.error {
                Some(error) => Cell::new(Tone::Bad, error),
                None => Cell::from(written),
            })
            .may_be_cut(18);
        Table::new().grid(grid)
    }
}
