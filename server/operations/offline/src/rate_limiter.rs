//! Rate limit and progress for reading files.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::token_bucket::{self, TokenBucket};

/// The progress of an operation, readable from other threads.
#[derive(Debug, Default)]
pub struct ProgressCounter {
    done: AtomicU64,
    total: AtomicU64,
}

impl ProgressCounter {
    /// The processed bytes and the total.
    pub fn done_and_total(&self) -> (u64, u64) {
        (self.done.load(Ordering::Relaxed), self.total.load(Ordering::Relaxed))
    }

    pub(crate) fn add_total(&self, bytes: u64) {
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn add_done(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Limits the number of bytes per second. Idle time does not allow a later burst.
#[derive(Debug)]
pub struct RateLimiter {
    limit: Option<(NonZeroU64, SharedClock)>,
    bucket: TokenBucket<MonotonicTime>,
}

impl RateLimiter {
    pub fn unlimited() -> Self {
        Self { limit: None, bucket: TokenBucket::default() }
    }

    pub fn new(bytes_per_second: NonZeroU64, clock: SharedClock) -> Self {
        Self { limit: Some((bytes_per_second, clock)), bucket: TokenBucket::default() }
    }

    /// How long to wait so that `bytes` more bytes do not exceed the rate limit.
    pub fn delay_for(&mut self, bytes: u64) -> Duration {
        let Some((rate, clock)) = &self.limit else { return Duration::ZERO };
        self.bucket.take(token_bucket::cost(bytes, *rate), clock.now())
    }
}

/// Reports the bytes that were read, and throttles the reader.
pub(crate) struct ReadMeter<'a> {
    pub limiter: RateLimiter,
    pub progress: &'a ProgressCounter,
}

impl ReadMeter<'_> {
    /// Counts the bytes, and sleeps as long as the rate limit requires.
    pub fn record(&mut self, bytes: u64) {
        self.progress.add_done(bytes);
        std::thread::sleep(self.limiter.delay_for(bytes));
    }
}

#[cfg(test)]
mod tests {
    use elastickv_test_support::clock::ManualClock;

    use super::*;

    #[test]
    fn the_delay_matches_the_rate_and_idle_time_does_not_allow_a_burst() {
        let clock = ManualClock::at_unix_ms(0);
        let mut limiter = RateLimiter::new(NonZeroU64::new(1000).unwrap(), clock.clone());
        assert_eq!(limiter.delay_for(500), Duration::from_millis(500));
        clock.advance(Duration::from_millis(200));
        assert_eq!(limiter.delay_for(100), Duration::from_millis(400));
        clock.advance(Duration::from_secs(60));
        assert_eq!(limiter.delay_for(100), Duration::from_millis(100), "idle time is not saved");
        assert_eq!(RateLimiter::unlimited().delay_for(u64::MAX), Duration::ZERO);
    }
}
