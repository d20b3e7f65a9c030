//! The report of `cluster delete-lost-rows`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::Table;
use crate::output::amounts::counted;
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct LostRowsReport {
    pub cluster_name: String,
    /// The number of rows that this command has deleted.
    pub deleted: u64,
}

impl Report for LostRowsReport {
    const KIND: &'static str = "LostRows";

    fn table(&self) -> Table {
        Table::new().line(match self.deleted {
            0 => format!("no member of {} reports a lost row", self.cluster_name),
            rows => format!(
                "deleted {}; key changes and moves work again after --gc-retention",
                counted(rows, "lost row")
            ),
        })
    }

    fn short(&self) -> String {
        format!("{}\n", self.deleted)
    }
}
