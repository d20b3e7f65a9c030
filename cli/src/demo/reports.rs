//! The report of a demonstration.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, Millis};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DemoReport {
    pub stages: Vec<StageView>,
    pub writes: WritesView,
    pub took_ms: Millis,
    /// The directory of the nodes; null if it was removed.
    pub directory: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct StageView {
    pub stage: &'static str,
    pub ok: bool,
    pub took_ms: Millis,
    /// A description of what the stage observed.
    pub evidence: String,
}

/// Statistics about the client's writes during the demonstration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct WritesView {
    pub acknowledged: Decimal,
    /// The number of acknowledged writes that were read back immediately.
    pub read: Decimal,
    pub refused: Decimal,
    /// The number of writes without a response. They may or may not have taken effect.
    pub unknown: Decimal,
    /// The longest time between two acknowledged writes.
    pub longest_gap_ms: Millis,
}

impl Report for DemoReport {
    const KIND: &'static str = "Demo";

    fn table(&self) -> Table {
        let WritesView { acknowledged, longest_gap_ms, .. } = &self.writes;
        let tone = |stage: &StageView| if stage.ok { Tone::Good } else { Tone::Bad };
        let grid = Grid::of(&self.stages)
            .left("STAGE", Always, |stage| Cell::new(tone(stage), stage.stage))
            .right("TOOK", IfRoom(1), |stage| stage.took_ms)
            .left("RESULT", Always, |stage| &stage.evidence)
            .may_be_cut(40);
        let writes = format!("{acknowledged} writes acknowledged   longest wait {longest_gap_ms}");
        Table::new()
            .grid(grid)
            .line(format!("{writes}   {} stages in {}", self.stages.len(), self.took_ms))
            .lines(self.directory.as_ref().map(|directory| format!("kept: {directory}")))
    }

    fn short(&self) -> String {
        let word = |stage: &StageView| if stage.ok { "ok" } else { "FAIL" };
        self.stages.iter().map(|stage| format!("{} {}\n", word(stage), stage.stage)).collect()
    }
}
