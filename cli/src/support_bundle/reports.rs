//! The report of `support-bundle`.

use std::path::Path;

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::Always;
use crate::output::amounts::{Decimal, bytes_text};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct SupportReport {
    pub file: String,
    pub bytes: Decimal,
    /// All files except the manifest.
    pub files: Vec<BundledFile>,
    pub left_out: Vec<LeftOut>,
    /// Members that did not answer, or "cluster" if no member answered.
    pub silent: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BundledFile {
    pub name: String,
    pub bytes: Decimal,
    pub sha256: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct LeftOut {
    pub what: String,
    pub because: String,
}

impl SupportReport {
    pub fn new(path: &Path, bytes: usize, files: Vec<BundledFile>, left_out: Vec<LeftOut>) -> Self {
        let file = path.display().to_string();
        Self { file, bytes: Decimal(bytes as u64), files, left_out, silent: Vec::new() }
    }

    /// Names the members whose data is missing.
    pub fn without(self, silent: Vec<String>) -> Self {
        Self { silent, ..self }
    }
}

impl Report for SupportReport {
    const KIND: &'static str = "SupportBundle";

    fn table(&self) -> Table {
        let head = format!("{}   {} files, {}", self.file, self.files.len(), bytes_text(self.bytes.0));
        let grid = Grid::of(&self.left_out).left("LEFT OUT", Always, |entry| &entry.what).left(
            "BECAUSE",
            Always,
            |entry| &entry.because,
        );
        Table::new()
            .line(Cell::new(if self.silent.is_empty() { Tone::Good } else { Tone::Warn }, head))
            .grid(grid)
            .line("Check the content before you send it.")
    }

    fn short(&self) -> String {
        format!("{}\n", self.file)
    }
}
