//! The statistics of a test run, and their required minimums.
//!
//! A fault test proves nothing if its faults had no effect or if there were very few writes. Each run therefore counts
//! its operations and its effective faults. It also computes which share of the operations succeeded, and which share
//! ran during a fault. The test fails if a number is below its minimum.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::workload::{RequestOutcome, TimedCall};

/// An injected fault. It lasts until the cluster has recovered.
#[derive(Clone, Debug)]
pub struct InjectedFault {
    pub what: String,
    /// The number of processes, links or files that were affected.
    pub hits: usize,
    pub begun: Instant,
    pub ended: Instant,
}

/// The required minimums. Shares are percentages of all operations.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequiredMinimums {
    pub effective_failures: usize,
    pub acknowledged: usize,
    pub acknowledged_share: f64,
    pub overlapping_share: f64,
}

#[derive(Clone, Debug, Default)]
pub struct RunSummary {
    pub failures: usize,
    pub effective_failures: usize,
    pub operations: usize,
    pub acknowledged: usize,
    pub overlapping: usize,
    /// The number of unacknowledged operations per outcome.
    pub unacknowledged: BTreeMap<String, usize>,
}

impl RunSummary {
    pub fn of(operations: &[impl AsRef<TimedCall>], failures: &[InjectedFault]) -> Self {
        let mut summary = Self {
            failures: failures.len(),
            effective_failures: failures.iter().filter(|failure| failure.hits > 0).count(),
            operations: operations.len(),
            ..Self::default()
        };
        for call in operations.iter().map(AsRef::as_ref) {
            let overlaps =
                |failure: &InjectedFault| call.begun <= failure.ended && failure.begun <= call.ended;
            summary.overlapping += usize::from(failures.iter().any(overlaps));
            match &call.outcome {
                RequestOutcome::Acknowledged => summary.acknowledged += 1,
                other => *summary.unacknowledged.entry(format!("{other:?}")).or_default() += 1,
            }
        }
        summary
    }

    pub fn acknowledged_share(&self) -> f64 {
        share(self.acknowledged, self.operations)
    }

    pub fn overlapping_share(&self) -> f64 {
        share(self.overlapping, self.operations)
    }

    pub fn require(&self, minimums: &RequiredMinimums) -> Result<()> {
        let enough = self.effective_failures >= minimums.effective_failures
            && self.acknowledged >= minimums.acknowledged
            && self.acknowledged_share() >= minimums.acknowledged_share
            && self.overlapping_share() >= minimums.overlapping_share;
        ensure!(enough, "the run did too little to prove anything: {self}; required: {minimums:?}");
        Ok(())
    }
}

fn share(part: usize, whole: usize) -> f64 {
    if whole == 0 { 0.0 } else { 100.0 * part as f64 / whole as f64 }
}

impl fmt::Display for RunSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { failures, effective_failures, operations, acknowledged, .. } = self;
        write!(f, "{effective_failures} of {failures} failures took effect; {operations} operations, ")?;
        write!(f, "{:.1} % acknowledged ({acknowledged}), ", self.acknowledged_share())?;
        write!(f, "{:.1} % overlapped a failure", self.overlapping_share())?;
        self.unacknowledged.iter().try_for_each(|(outcome, count)| write!(f, "; {outcome} {count}"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_run_is_compared_with_its_minimums() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let call = |from, to, outcome| TimedCall { begun: at(from), ended: at(to), outcome };
        let calls = [
            call(0, 10, RequestOutcome::Acknowledged),
            call(10, 30, RequestOutcome::Unknown("Cancelled".to_owned())),
            call(30, 35, RequestOutcome::Refused("NoQuorum".to_owned())),
            call(35, 50, RequestOutcome::Acknowledged),
        ];
        let failure = InjectedFault { what: "kill".to_owned(), hits: 2, begun: at(20), ended: at(32) };
        let missed = InjectedFault { hits: 0, ..failure.clone() };
        let summary = RunSummary::of(&calls, &[failure, missed]);
        assert_eq!((summary.failures, summary.effective_failures), (2, 1));
        assert_eq!((summary.operations, summary.acknowledged, summary.overlapping), (4, 2, 2));
        assert_eq!(summary.unacknowledged[r#"Refused("NoQuorum")"#], 1);
        let minimums = RequiredMinimums {
            effective_failures: 1,
            acknowledged: 2,
            acknowledged_share: 50.0,
            overlapping_share: 50.0,
        };
        summary.require(&minimums).expect("just enough");
        assert!(summary.require(&RequiredMinimums { acknowledged: 3, ..minimums }).is_err());
        assert!(summary.require(&RequiredMinimums { effective_failures: 2, ..minimums }).is_err());
    }
}
