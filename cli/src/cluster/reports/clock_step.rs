//! The report of `cluster accept-clocks`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::Table;
use crate::output::amounts::Millis;
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ClockStepReport {
    pub cluster_name: String,
    /// How far the cluster's time has moved ahead. Negative if it has moved back.
    pub step_ms: i64,
    /// The cluster refused no step of the clocks.
    pub unchanged: bool,
}

impl Report for ClockStepReport {
    const KIND: &'static str = "ClockStep";

    fn table(&self) -> Table {
        let name = &self.cluster_name;
        if self.unchanged {
            return Table::new().line(format!("{name} already follows the clocks of its voters"));
        }
        let direction = if self.step_ms > 0 { "ahead" } else { "back" };
        Table::new()
            .line(format!("the time of {name} has moved {} {direction}", Millis(self.step_ms.unsigned_abs())))
    }

    fn short(&self) -> String {
        format!("{}\n", self.step_ms)
    }
}
