//! The report of `encryption scan`.

use std::path::Path;

use elastickv_offline::leak::CanarySearchResult;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, bytes_text};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct LeakReport {
    pub directory: String,
    pub files: Decimal,
    pub bytes: Decimal,
    /// The number of canaries (known test strings) that the scan searched for.
    pub canaries: Decimal,
    /// How many canaries were found at least once.
    pub canaries_found: Decimal,
    /// The total number of matches. `findings` lists only the first matches.
    pub findings_total: Decimal,
    pub findings: Vec<LeakFinding>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct LeakFinding {
    pub file: String,
    /// In the decrypted content, if the canary was found inside an encrypted file.
    pub offset: Decimal,
    /// The line of the canary in the canary file.
    pub canary_line: u64,
    pub spelling: &'static str,
}

impl LeakReport {
    pub fn of(dir: &Path, found: &CanarySearchResult) -> Self {
        let findings = found.findings.iter().map(|finding| LeakFinding {
            file: finding.file.display().to_string(),
            offset: Decimal(finding.offset),
            canary_line: finding.canary as u64,
            spelling: finding.encoding.as_str(),
        });
        Self {
            directory: dir.display().to_string(),
            files: Decimal(found.files as u64),
            bytes: Decimal(found.bytes),
            canaries: Decimal(found.sought as u64),
            canaries_found: Decimal(found.canaries.len() as u64),
            findings_total: Decimal(found.hits),
            findings: findings.collect(),
        }
    }
}

impl Report for LeakReport {
    const KIND: &'static str = "LeakScan";

    fn table(&self) -> Table {
        let Self { files, canaries, canaries_found, findings_total, .. } = self;
        let searched = format!("{files} files, {}", bytes_text(self.bytes.0));
        let head = match findings_total.0 {
            0 => Cell::new(Tone::Good, format!("found none of {canaries} canaries in {searched}")),
            _ => Cell::new(Tone::Bad, format!("found {canaries_found} of {canaries} canaries in {searched}")),
        };
        let table = Table::new().line(head);
        if self.findings.is_empty() {
            return table;
        }
        let grid = Grid::of(&self.findings)
            .left("FILE", Always, |found| &found.file)
            .right("OFFSET", Always, |found| found.offset)
            .right("LINE", IfRoom(1), |found| found.canary_line)
            .left("ENCODING", IfRoom(2), |found| found.spelling);
        let more = findings_total.0 - self.findings.len() as u64;
        table.grid(grid).lines((more > 0).then(|| format!("and {more} more")))
    }
}
