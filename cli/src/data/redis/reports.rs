//! The report of `redis import`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::Always;
use crate::output::amounts::{Decimal, bytes_text};
use crate::output::notation::DisplayBytes;
use crate::output::{Grid, Table};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct RedisImportReport {
    /// The address of the source server.
    pub from: String,
    pub databases: Vec<u32>,
    /// The number of copied keys. A key that was copied again counts again.
    pub copied: Decimal,
    /// The size of these keys in the format of DUMP.
    pub bytes: Decimal,
    /// The number of keys that were deleted in the cluster, because they disappeared from the source.
    pub deleted: Decimal,
    /// The keys that are missing or outdated in the cluster.
    pub rejected: Vec<RejectedKey>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RejectedKey {
    pub database: u32,
    pub key: DisplayBytes,
    pub reason: String,
}

impl RedisImportReport {
    pub fn so_far(&self) -> String {
        let deleted = if self.deleted.0 == 0 { String::new() } else { format!(", {} deleted", self.deleted) };
        format!("{} keys copied ({}){deleted}", self.copied, bytes_text(self.bytes.0))
    }
}

impl Report for RedisImportReport {
    const KIND: &'static str = "RedisImport";

    fn table(&self) -> Table {
        let table = Table::new().line(format!("{}   source {}", self.so_far(), self.from));
        if self.rejected.is_empty() {
            return table;
        }
        let grid = Grid::of(&self.rejected)
            .right("DB", Always, |rejected| rejected.database.to_string())
            .left("KEY", Always, |rejected| rejected.key.shown())
            .left("NOT COPIED", Always, |rejected| &rejected.reason);
        table.grid(grid)
    }

    fn short(&self) -> String {
        format!("{}\n", self.copied)
    }
}
