//! A step of the system clocks that the cluster has not followed at once (ADR 102).

use serde::{Deserialize, Serialize};

/// Between these two Unix times, the cluster's time and the system clocks may have disagreed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ClockStep {
    pub from_ms: u64,
    pub until_ms: u64,
    pub outcome: ClockStepOutcome,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ClockStepOutcome {
    /// The cluster still keeps its own time.
    Refused,
    /// The clocks have returned, so the cluster's time was right.
    Corrected,
    /// The cluster has followed the clocks. The timestamps of this period do not show when its writes happened.
    Accepted,
}
