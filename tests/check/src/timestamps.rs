//! Checks that timestamps are unique and increase in real time.
//!
//! A timestamp must be higher than all timestamps that were returned before its call began. This must hold even if
//! different nodes answer or their clocks jump. The timestamps of concurrent calls can have any order.

use crate::{Anomaly, ClientCall, ElapsedNanos, Findings};

/// The `count` timestamps that one call returned, starting at `first`. `count` is zero if the call got no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimestampBatch {
    pub call: ClientCall,
    pub first: u64,
    pub count: u64,
}

impl TimestampBatch {
    fn last(&self) -> u64 {
        self.first.saturating_add(self.count.saturating_sub(1))
    }
}

pub fn check(batches: &[TimestampBatch]) -> Findings {
    let mut findings = Findings::default();
    note_repeated(batches, &mut findings);
    note_backwards(batches, &mut findings);
    findings
}

fn note_repeated(batches: &[TimestampBatch], findings: &mut Findings) {
    let mut sorted: Vec<_> = batches.iter().filter(|batch| batch.count > 0).collect();
    sorted.sort_by_key(|batch| batch.first);
    let mut highest: Option<&TimestampBatch> = None;
    for batch in sorted {
        if let Some(other) = highest.filter(|other| batch.first <= other.last()) {
            findings.note(Anomaly::RepeatedTimestamp, || {
                format!("{} was given to ({}) and to ({})", batch.first, other.call, batch.call)
            });
        }
        if highest.is_none_or(|other| other.last() < batch.last()) {
            highest = Some(batch);
        }
    }
}

/// Goes through the calls in time order. Compares each call with the highest timestamp returned before it began.
fn note_backwards(batches: &[TimestampBatch], findings: &mut Findings) {
    let given = || batches.iter().filter(|batch| batch.count > 0);
    let mut ends: Vec<_> = given().filter_map(|batch| Some((batch.call.effective_by()?, batch))).collect();
    ends.sort_by_key(|(end, _)| *end);
    let mut begins: Vec<(ElapsedNanos, &TimestampBatch)> =
        given().map(|batch| (batch.call.begun, batch)).collect();
    begins.sort_by_key(|(begun, _)| *begun);
    let mut ends = ends.into_iter().peekable();
    let mut highest: Option<&TimestampBatch> = None;
    for (begun, batch) in begins {
        while let Some((_, ended)) = ends.next_if(|(end, _)| *end < begun) {
            if highest.is_none_or(|other| other.last() < ended.last()) {
                highest = Some(ended);
            }
        }
        if let Some(other) = highest.filter(|other| batch.first <= other.last()) {
            findings.note(Anomaly::DecreasingTimestamp, || {
                let (low, high) = (batch.first, other.last());
                format!("({}) got {low}, although ({}) had received {high} before", batch.call, other.call)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(begun: u64, ended: u64, first: u64, count: u64) -> TimestampBatch {
        TimestampBatch { call: ClientCall::committed(0, begun, ended), first, count }
    }

    #[test]
    fn repeated_and_decreasing_timestamps_are_found() {
        for (case, batches, repeated, decreasing) in [
            ("sequential", vec![batch(0, 1, 10, 5), batch(2, 3, 15, 5), batch(4, 5, 90, 1)], 0, 0),
            ("concurrent", vec![batch(0, 2, 15, 5), batch(2, 3, 10, 5)], 0, 0),
            ("empty batch", vec![batch(0, 1, 10, 0), batch(2, 3, 10, 1)], 0, 0),
            ("overlapping", vec![batch(0, 9, 10, 5), batch(0, 9, 14, 5)], 1, 0),
            ("contained", vec![batch(0, 9, 10, 50), batch(0, 9, 12, 1), batch(0, 9, 59, 1)], 2, 0),
            ("lower", vec![batch(0, 1, 10, 1), batch(2, 3, 9, 1)], 0, 1),
            ("below the highest", vec![batch(0, 1, 99, 1), batch(0, 5, 10, 1), batch(4, 5, 98, 1)], 0, 1),
        ] {
            let found = check(&batches);
            assert_eq!(found.count(Anomaly::RepeatedTimestamp), repeated, "{case}: {found}");
            assert_eq!(found.count(Anomaly::DecreasingTimestamp), decreasing, "{case}: {found}");
        }
    }
}
