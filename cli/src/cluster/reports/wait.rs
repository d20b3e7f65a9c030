//! The report of `cluster wait`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::Table;
use crate::output::amounts::Millis;
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct WaitReport {
    pub conditions: Vec<String>,
    pub waited_ms: Millis,
    pub met: bool,
    /// The reasons why conditions are not met; empty if all conditions are met.
    pub missing: Vec<String>,
}

impl Report for WaitReport {
    const KIND: &'static str = "ClusterWait";

    fn table(&self) -> Table {
        let conditions = self.conditions.join(", ");
        let is_met = if self.met { "true" } else { "not true" };
        Table::new()
            .line(format!("{conditions}: {is_met} after {}", self.waited_ms))
            .lines(self.missing.iter().map(|missing| format!("  {missing}")))
    }

    fn short(&self) -> String {
        format!("{}\n", if self.met { "met" } else { "not met" })
    }
}
