//! When to advance the oldest readable timestamp, the watermark of garbage collection.
//!
//! The leader proposes this timestamp, because all replicas must reject the same reads. Each replica then removes the
//! versions that are visible only below the timestamp. The timestamp advances in steps of one tenth of the retention
//! period. It advances only if there is garbage to collect, so an idle group proposes nothing.

use std::time::Duration;

use elastickv_consensus::GroupTimestamps;
use elastickv_types::{Timestamp, millis};

/// Number of steps per retention period.
const STEPS: u64 = 10;
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often to check whether the watermark has to advance. Normally, a batch of writes includes the new
/// watermark. This check covers periods without writes.
pub fn check_interval(retention: Duration) -> Duration {
    (retention / (2 * STEPS as u32)).max(MIN_CHECK_INTERVAL)
}

/// The new oldest readable timestamp, if it has to advance. `pinned` is the lowest timestamp that a reader on
/// this node still needs.
pub fn next(
    retention: Duration,
    now: Timestamp,
    applied: GroupTimestamps,
    pinned: Option<Timestamp>,
    next_expiry: Option<Timestamp>,
) -> Option<Timestamp> {
    let retention = millis(retention);
    let retained = now.saturating_sub_ms(retention);
    let wanted = pinned.map_or(retained, |pinned| retained.min(pinned));
    let written_since = applied.last_commit_ts > applied.oldest;
    let lags = wanted >= applied.oldest.saturating_add_ms(retention / STEPS) && wanted > applied.oldest;
    let has_expired = next_expiry.is_some_and(|expiry| applied.oldest < expiry && expiry <= wanted);
    ((written_since || has_expired) && lags).then_some(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    fn next_watermark(now: u64, last_commit: u64, oldest: u64, pinned: Option<u64>) -> Option<Timestamp> {
        let (now, last_commit_ts, oldest, pinned) = (at(now), at(last_commit), at(oldest), pinned.map(at));
        let applied = GroupTimestamps { last_commit_ts, oldest, ceiling: Timestamp::ZERO };
        next(Duration::from_secs(10), now, applied, pinned, None)
    }

    #[test]
    fn an_idle_group_advances_the_watermark_past_an_expired_value() {
        let applied =
            GroupTimestamps { last_commit_ts: at(25_000), oldest: at(50_000), ceiling: Timestamp::ZERO };
        let next_with = |expiry| next(Duration::from_secs(10), at(90_000), applied, None, Some(at(expiry)));
        assert_eq!([40_000, 70_000, 85_000].map(next_with), [None, Some(at(80_000)), None]);
    }

    #[test]
    fn the_watermark_advances_by_at_least_a_tenth_of_the_retention() {
        assert_eq!(next_watermark(30_999, 30_000, 20_000, None), None);
        assert_eq!(next_watermark(31_000, 30_000, 20_000, None), Some(at(21_000)));
        assert_eq!(next_watermark(5_000, 4_000, 0, None), None, "no version is older than the retention");
    }

    #[test]
    fn an_idle_group_advances_the_watermark_only_once() {
        assert_eq!(next_watermark(60_000, 25_000, 20_000, None), Some(at(50_000)));
        assert_eq!(next_watermark(90_000, 25_000, 50_000, None), None);
        assert_eq!(next_watermark(90_000, 0, 0, None), None);
    }

    #[test]
    fn the_watermark_stops_at_a_pinned_timestamp() {
        assert_eq!(next_watermark(60_000, 59_000, 20_000, Some(30_000)), Some(at(30_000)));
        assert_eq!(next_watermark(60_000, 59_000, 20_000, Some(20_500)), None);
        assert_eq!(next_watermark(60_000, 59_000, 20_000, Some(10_000)), None);
    }
}
