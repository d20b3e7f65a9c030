//! A histogram that can be read and reset, which those of the Prometheus library cannot.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const BUCKETS_PER_DOUBLING: f64 = 4.0;
/// From a microsecond to an hour.
const BUCKETS: usize = 128;

#[derive(Debug)]
pub struct RecentDurations([AtomicU64; BUCKETS]);

impl Default for RecentDurations {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl RecentDurations {
    pub fn add(&self, took: Duration) {
        let bucket = ((took.as_secs_f64() * 1e6).log2() * BUCKETS_PER_DOUBLING).ceil() as usize;
        if let Some(count) = self.0.get(bucket.min(BUCKETS - 1)) {
            count.fetch_add(1, Relaxed);
        }
    }

    /// The 99th percentile since the last call, rounded up to the end of its bucket.
    pub fn take_p99_ms(&self) -> Option<f64> {
        let counts = self.0.each_ref().map(|count| count.swap(0, Relaxed));
        let ignored = counts.iter().sum::<u64>() / 100;
        let mut slower = 0;
        let bucket = counts.iter().rposition(|count| {
            slower += count;
            slower > ignored
        })?;
        Some((bucket as f64 / BUCKETS_PER_DOUBLING).exp2() / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_ignores_the_slowest_percent_and_earlier_intervals() {
        let durations = RecentDurations::default();
        (0..99).map(Duration::from_millis).chain([Duration::MAX]).for_each(|took| durations.add(took));
        assert!((98.0..117.0).contains(&durations.take_p99_ms().unwrap()));
        assert_eq!(durations.take_p99_ms(), None);
    }
}
