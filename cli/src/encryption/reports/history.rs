//! The history of encryption operations, newest first.

use schemars::JsonSchema;
use serde::Serialize;

use super::{JudgementView, OperationKind, OperationState, OperationView};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, non_empty};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[schemars(rename = "HistoryReport")]
pub struct OperationHistoryReport {
    pub cluster_name: String,
    /// The Raft log index at which the history was read.
    pub applied_index: Decimal,
    pub operations: Vec<OperationView>,
    /// There are older operations.
    pub more: bool,
}

impl Report for OperationHistoryReport {
    const KIND: &'static str = "EncryptionHistory";

    fn table(&self) -> Table {
        if self.operations.is_empty() {
            return Table::new().line(format!("{} has had no encryption operations yet", self.cluster_name));
        }
        let grid = Grid::of(&self.operations)
            .left("WHEN", Always, |operation| {
                let time = operation.ended_at.as_deref().or(operation.since.as_deref());
                Cell::maybe(time.map(to_the_second))
            })
            .left("OPERATION", Always, |operation| operation.kind)
            .left("RESULT", Always, brief_result_cell)
            .may_be_cut(24)
            .right("INDEX", IfRoom(2), |operation| {
                Cell::maybe(operation.ended_index.or(operation.begun_index))
            })
            .left("BY", IfRoom(3), |operation| Cell::maybe(non_empty(&operation.actor)))
            .left("REASON", IfRoom(4), |operation| Cell::maybe(non_empty(&operation.reason)))
            .may_be_cut(20)
            .left("ID", IfRoom(1), |operation| &operation.operation_id);
        let more = Cell::new(Tone::Dim, "(there are older operations; use a higher --limit)");
        Table::new().grid(grid).lines(self.more.then_some(more))
    }

    fn short(&self) -> String {
        let line = |op: &OperationView| format!("{} {} {}\n", op.operation_id, op.kind, op.state);
        self.operations.iter().map(line).collect()
    }
}

/// Converts 2026-11-01T08:14:03.007Z to 2026-11-01 08:14:03.
fn to_the_second(time: &str) -> String {
    time.get(..19).unwrap_or(time).replace('T', " ")
}

/// A refusal can have a reason for each member and check. The JSON output has them all.
fn brief_result_cell(operation: &OperationView) -> Cell {
    let Some(refusal) = &operation.refusal else { return result_cell(operation) };
    // This is the regular first step of `replace-deks` and of `retire-dek --prepare`.
    let is_needed = |checks: &JudgementView| !checks.passed && checks.is_resolved_by_prepare();
    if operation.kind == OperationKind::RetireDek && operation.judgement.as_ref().is_some_and(is_needed) {
        return "key closed; its data had to be rewritten first".into();
    }
    let mut reasons = refusal.message.split("; ");
    let first = reasons.next().unwrap_or_default();
    match reasons.count() {
        0 => result_cell(operation),
        more => Cell::new(Tone::Warn, format!("refused: {first} (and {more} more)")),
    }
}

pub(super) fn result_cell(operation: &OperationView) -> Cell {
    match (operation.state, &operation.refusal, operation.key_id) {
        (OperationState::Done, _, _) if operation.changed == Some(false) => "already done".into(),
        (OperationState::Done, _, Some(key)) => Cell::new(Tone::Good, format!("done, key {key}")),
        (OperationState::Done, _, None) => Cell::new(Tone::Good, "done"),
        (OperationState::Refused, Some(refusal), _) => {
            Cell::new(Tone::Warn, format!("refused: {}", refusal.message))
        }
        (OperationState::Refused, None, _) => Cell::new(Tone::Warn, "refused"),
        (state, _, _) => state.into(),
    }
}
