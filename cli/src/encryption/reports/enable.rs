//! The report of `encryption enable`.

use schemars::JsonSchema;
use serde::Serialize;

use super::{JobView, OperationKind, OperationView};
use crate::output::{Cell, Table, Tone};
use crate::report::Report;

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct EnableReport {
    pub cluster_name: String,
    /// The operations that have succeeded: first the one for values, then the one for log entries.
    pub operations: Vec<OperationView>,
    /// Null if the command has neither started nor followed a rewrite.
    pub rewrite: Option<JobView>,
    /// Whether all members have encrypted their older data too.
    pub fully_encrypted: bool,
}

impl Report for EnableReport {
    const KIND: &'static str = "EncryptionEnabled";

    fn table(&self) -> Table {
        let line = |what: &str, is_new: bool| {
            format!("{what} {} encrypted.", if is_new { "are now" } else { "were already" })
        };
        let table = Table::new().lines(self.operations.iter().map(|done| {
            let is_storage = done.kind == OperationKind::EnableStorageEnvelope;
            line(if is_storage { "New values" } else { "New log entries" }, done.changed == Some(true))
        }));
        if !self.fully_encrypted {
            return table;
        }
        table
            .line(line("Older values", self.rewrite.is_some()))
            .line(Cell::new(Tone::Good, format!("{} is fully encrypted.", self.cluster_name)))
            .line("Older backups may still contain plaintext.")
    }

    fn short(&self) -> String {
        format!("{}\n", if self.fully_encrypted { "fully-encrypted" } else { "incomplete" })
    }
}
