//! Reports of commands that process many keys.

use schemars::JsonSchema;
use serde::Serialize;

use crate::args::OutputFormat;
use crate::output::Table;
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ExportReport {
    /// The output file; null for standard output.
    pub file: Option<String>,
    /// The timestamp at which all pairs were read.
    pub read_ts: Decimal,
    /// The number of pairs in the whole file.
    pub pairs: Decimal,
    /// The number of pairs that an earlier, interrupted export had already written.
    pub resumed_behind: Decimal,
}

impl Report for ExportReport {
    const KIND: &'static str = "KvExport";

    fn table(&self) -> Table {
        let file = self.file.as_deref().unwrap_or("standard output");
        let before = resumed(self.resumed_behind);
        let text = format!("{} pairs in {file}{before}   timestamp {}", self.pairs, self.read_ts);
        Table::new().line(text)
    }

    fn short(&self) -> String {
        format!("{}\n", self.pairs)
    }

    /// Prints no report if the export itself went to standard output.
    fn verbatim(&self, _format: OutputFormat) -> Option<Vec<u8>> {
        self.file.is_none().then(Vec::new)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ImportReport {
    /// The input file; null for standard input.
    pub file: Option<String>,
    /// The number of pairs in the part of the file that was read.
    pub pairs: Decimal,
    /// How many of these pairs were skipped because they have expired.
    pub over: Decimal,
    /// The number of pairs that an earlier import of the file had processed.
    pub resumed_behind: Decimal,
    /// The commit timestamp of the last write; null if nothing was written.
    pub last_commit_ts: Option<Decimal>,
}

impl Report for ImportReport {
    const KIND: &'static str = "KvImport";

    fn table(&self) -> Table {
        let file = self.file.as_deref().unwrap_or("standard input");
        let over = match self.over.0 {
            0 => String::new(),
            over => format!("   {over} skipped, because they have expired"),
        };
        Table::new().line(format!("{} pairs of {file}{}{over}", self.pairs, resumed(self.resumed_behind)))
    }

    fn short(&self) -> String {
        format!("{}\n", self.pairs)
    }
}

fn resumed(behind: Decimal) -> String {
    if behind.0 == 0 { String::new() } else { format!("   {behind} of them by an earlier run") }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DeleteRangeReport {
    pub start: DisplayBytes,
    /// The end of the range (exclusive); empty if the range has no end.
    pub end: DisplayBytes,
    pub deleted: Decimal,
    /// True if `deleted` may be too low, because some responses were lost.
    pub at_least: bool,
    /// The timestamp of the last deletion; null if nothing was deleted.
    pub commit_ts: Option<Decimal>,
}

impl DeleteRangeReport {
    pub fn so_far(&self) -> String {
        let least = if self.at_least { "at least " } else { "" };
        format!("{least}{} keys deleted", self.deleted)
    }
}

impl Report for DeleteRangeReport {
    const KIND: &'static str = "KvDeleteRange";

    fn table(&self) -> Table {
        let ts = self.commit_ts.map_or_default(|ts| format!("   timestamp {ts}"));
        Table::new().line(format!("{}{ts}", self.so_far()))
    }

    fn short(&self) -> String {
        format!("{}\n", self.deleted)
    }
}
