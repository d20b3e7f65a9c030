//! The versions of a key.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct VersionRow {
    pub commit_ts: Decimal,
    pub committed: String,
    pub deleted: bool,
    /// When the value expires; null if it never expires.
    pub expires: Option<String>,
    /// The value; null if this version is a deletion.
    pub value: Option<DisplayBytes>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[schemars(rename = "HistoryReport")]
pub struct KeyHistoryReport {
    pub key: DisplayBytes,
    /// The versions, newest first.
    pub versions: Vec<VersionRow>,
    /// There are older versions beyond the limit.
    pub more: bool,
}

impl Report for KeyHistoryReport {
    const KIND: &'static str = "KvHistory";

    fn table(&self) -> Table {
        if self.versions.is_empty() {
            return Table::new().line(Cell::new(Tone::Dim, "no versions"));
        }
        let grid = Grid::of(&self.versions)
            .left("TIMESTAMP", Always, |version| version.commit_ts)
            .left("COMMITTED", IfRoom(1), |version| &version.committed)
            .left("EXPIRES", IfRoom(2), |version| Cell::maybe(version.expires.as_ref()))
            .left("VALUE", Always, |version| match &version.value {
                Some(value) => Cell::from(value.shown()),
                None => Cell::new(Tone::Dim, "(deleted)"),
            })
            .may_be_cut(24);
        let more = Cell::new(Tone::Dim, "there are older versions; --limit 0 shows all");
        Table::new().grid(grid).lines(self.more.then_some(more))
    }

    /// Timestamp and value are separated by a tab. Displayed values never contain a tab.
    fn short(&self) -> String {
        let lines = self.versions.iter().map(|version| match &version.value {
            Some(value) => format!("{}\t{}\n", version.commit_ts, value.shown()),
            None => format!("{}\n", version.commit_ts),
        });
        lines.collect()
    }
}
