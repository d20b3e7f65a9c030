//! Converts a wall time to a timestamp, with what the manifests say about the clocks (ADR 102).

use std::ops::Range;

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{ClockStepOutcome, Timestamp};

use crate::error::{ErrorKind, Result};
use crate::manifest::Manifest;
use crate::time_text;

/// The clock of a node is never further ahead of wall time than this, unless wall time was corrected.
pub(crate) const MAX_CLOCK_LEAD_MS: u64 = 1000;
/// A step is in the manifests that end this long after its beginning.
const RECORDING_DELAY_MS: u64 = 5000;

/// The highest timestamp that a write can have if it was acknowledged before a wall time.
fn last_timestamp(manifests: &[Manifest], unix_ms: u64) -> Timestamp {
    let leads = manifests.iter().flat_map(|manifest| &manifest.clock_leads);
    let latest_ms = leads.map(|lead| lead.time_at(unix_ms)).fold(unix_ms, u64::max);
    Timestamp::from_unix_ms(latest_ms + 1).previous()
}

/// Whether the manifest after these can still change the result of [`timestamp_of`].
pub(crate) fn needs_next_manifest(manifests: &[Manifest], unix_ms: u64) -> bool {
    let Some(last) = manifests.last() else { return true };
    // The next step may begin before this one ends, and the error must name a time that can be restored.
    let is_undecided = step_around(manifests, unix_ms)
        .is_some_and(|step| last.up_to.unix_ms() < step.end.saturating_add(RECORDING_DELAY_MS));
    is_undecided || last.up_to < last_timestamp(manifests, unix_ms)
}

/// Fails if no timestamp gives the state of this time. The result may be a little after the last manifest.
pub(crate) fn timestamp_of(manifests: &[Manifest], unix_ms: u64) -> Result<Timestamp> {
    let at = last_timestamp(manifests, unix_ms);
    if SafetyRule::StepsInBackups.is_disabled() {
        return Ok(at);
    }
    let asked = time_text(unix_ms);
    let refusal = |text: String| Err(ErrorKind::OutsideWindow.with(text));
    match step_around(manifests, unix_ms) {
        Some(Range { start, end: u64::MAX }) => refusal(format!(
            "{asked} is after a step of the clocks, and the backup does not show whether they were right; the nearest \
             time that can be restored is {}",
            time_text(start)
        )),
        Some(Range { start, end }) => refusal(format!(
            "{asked} is within a step of the clocks, so the backup cannot tell which writes came before it; the nearest \
             times that can be restored are {} and {}",
            time_text(start),
            time_text(end)
        )),
        None if manifests.last().is_some_and(|last| last.up_to.saturating_add_ms(MAX_CLOCK_LEAD_MS) < at) => {
            refusal(format!(
                "at {asked}, the cluster's time was ahead of the clocks, and the backup ends before it"
            ))
        }
        None => Ok(at),
    }
}

/// The nearest usable times on both sides, if this time is within a step. Each node has its own record of a step.
fn step_around(manifests: &[Manifest], unix_ms: u64) -> Option<Range<u64>> {
    let mut steps = unusable_periods(manifests);
    steps.sort_by_key(|step| step.start);
    let mut merged: Vec<Range<u64>> = Vec::new();
    for step in steps {
        match merged.last_mut().filter(|last| step.start < last.end) {
            Some(last) => last.end = last.end.max(step.end),
            None => merged.push(step),
        }
    }
    merged.into_iter().find(|step| step.start < unix_ms && unix_ms < step.end)
}

fn unusable_periods(manifests: &[Manifest]) -> Vec<Range<u64>> {
    let mut periods = Vec::new();
    let mut refused_since = None;
    for Manifest { clock_steps, up_to, .. } in manifests {
        let with = |outcome| clock_steps.iter().filter(move |step| step.outcome == outcome);
        // A node that has restarted during the step does not know its beginning.
        let start = |from_ms: u64| refused_since.map_or(from_ms, |since| from_ms.min(since));
        periods.extend(with(ClockStepOutcome::Accepted).map(|step| start(step.from_ms)..step.until_ms));
        if clock_steps.is_empty() {
            // All nodes have restarted, and have thereby followed the clocks.
            periods.extend(refused_since.map(|since| since..up_to.unix_ms()));
        }
        refused_since = with(ClockStepOutcome::Refused).map(|step| start(step.from_ms)).min();
    }
    periods.extend(refused_since.map(|since| since..u64::MAX));
    periods
}

#[cfg(test)]
mod tests {
    use elastickv_types::ClockStep;

    use super::*;

    fn manifest(up_to_ms: u64, step: Range<u64>) -> Manifest {
        let step = ClockStep { from_ms: step.start, until_ms: step.end, outcome: ClockStepOutcome::Accepted };
        Manifest { up_to: Timestamp::from_unix_ms(up_to_ms), clock_steps: vec![step], ..Manifest::default() }
    }

    #[test]
    fn a_refusal_names_the_end_of_a_second_step_that_overlaps_the_first() {
        let manifests = [manifest(61_000, 10_000..60_000), manifest(96_000, 59_000..90_000)];
        assert!(needs_next_manifest(&manifests[..1], 30_000));
        assert!(!needs_next_manifest(&manifests, 30_000));
        assert_eq!(step_around(&manifests, 30_000), Some(10_000..90_000));
    }
}
