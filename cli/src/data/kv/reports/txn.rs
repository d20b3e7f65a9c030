//! The report of a transaction, with a row for each line of its script.

use schemars::JsonSchema;
use serde::Serialize;

use super::before;
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TxnVerb {
    Get,
    Check,
    Put,
    Delete,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct TxnRow {
    /// The line number in the script, starting at 1.
    pub line: usize,
    pub verb: TxnVerb,
    pub key: DisplayBytes,
    /// The value that a `get` has found; null if there was none.
    pub value: Option<DisplayBytes>,
    /// The commit timestamp of the value; null if this transaction wrote the value.
    pub commit_ts: Option<Decimal>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct TxnReport {
    pub rows: Vec<TxnRow>,
    /// The timestamp at which the transaction read.
    pub start_ts: Decimal,
    /// The commit timestamp; null for a read-only transaction.
    pub commit_ts: Option<Decimal>,
    pub commit_index: Option<Decimal>,
    /// True if an earlier request with the same operation id has already committed the transaction. This command then
    /// wrote nothing, and its `get` lines show the current values.
    pub already_applied: bool,
    /// How many times the transaction was retried because of conflicts.
    pub retries: u32,
}

impl TxnReport {
    pub fn writes(&self) -> bool {
        self.rows.iter().any(|row| matches!(row.verb, TxnVerb::Put | TxnVerb::Delete))
    }

    fn ending(&self) -> String {
        let before = before(self.already_applied);
        match (self.commit_ts.filter(|_| self.writes()), self.commit_index) {
            (Some(ts), Some(index)) => format!("committed at index {index}   timestamp {ts}{before}"),
            _ => format!("read at timestamp {}", self.start_ts),
        }
    }
}

impl TxnVerb {
    fn text(self) -> &'static str {
        match self {
            TxnVerb::Get => "get",
            TxnVerb::Check => "check",
            TxnVerb::Put => "put",
            TxnVerb::Delete => "delete",
        }
    }
}

impl Report for TxnReport {
    const KIND: &'static str = "KvTxn";

    fn table(&self) -> Table {
        let grid = Grid::of(&self.rows)
            .right("LINE", IfRoom(2), |row| row.line)
            .left("VERB", Always, |row| row.verb.text())
            .left("KEY", Always, |row| row.key.shown())
            .left("RESULT", Always, result)
            .may_be_cut(16)
            .left("COMMITTED", IfRoom(1), |row| Cell::maybe(row.commit_ts));
        Table::new().grid(grid).line(self.ending())
    }

    /// Prints the key and the value of each `get` line, separated by a tab. Displayed texts never contain a tab.
    fn short(&self) -> String {
        let gets = self.rows.iter().filter(|row| row.verb == TxnVerb::Get);
        let lines = gets.map(|row| match &row.value {
            Some(value) => format!("{}\t{}\n", row.key.shown(), value.shown()),
            None => format!("{}\n", row.key.shown()),
        });
        lines.collect()
    }
}

fn result(row: &TxnRow) -> Cell {
    match (row.verb, &row.value) {
        (TxnVerb::Get, Some(value)) => value.shown().into(),
        (TxnVerb::Get, None) => Cell::new(Tone::Dim, "(absent)"),
        (TxnVerb::Check, _) => Cell::new(Tone::Dim, "(true)"),
        (TxnVerb::Put, _) => Cell::new(Tone::Dim, "(written)"),
        (TxnVerb::Delete, _) => Cell::new(Tone::Dim, "(deleted)"),
    }
}
