//! The rate limiter: a token bucket whose tokens are time (the generic cell rate algorithm).
//!
//! Work costs the time that it takes at the allowed rate. The bucket stores only when it will be full again, so it
//! needs no timer, and the rate can change at any time. Callers pass the time of their own clock.

use std::num::NonZeroU64;
use std::ops::{Add, Sub};
use std::time::Duration;

/// The time that `amount` bytes, rows or requests take at this rate.
pub fn cost(amount: u64, per_second: NonZeroU64) -> Duration {
    let nanos = u128::from(amount) * 1_000_000_000 / u128::from(per_second.get());
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// `T` is a point in time. A full bucket gains nothing from further idle time.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket<T> {
    full_at: Option<T>,
}

impl<T> Default for TokenBucket<T> {
    fn default() -> Self {
        Self { full_at: None }
    }
}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Output = Duration>> TokenBucket<T> {
    /// Takes `cost`, and returns the time until the bucket is full again. A caller that waits this long keeps the rate.
    pub fn take(&mut self, cost: Duration, now: T) -> Duration {
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + cost;
        self.full_at = Some(full_at);
        full_at - now
    }

    /// Takes `cost` if a bucket of the size `burst` has that much left. Otherwise, returns how long to wait.
    pub fn try_take(&mut self, cost: Duration, burst: Duration, now: T) -> Result<(), Duration> {
        let mut after = *self;
        let used = after.take(cost, now);
        if used > burst {
            return Err(used - burst);
        }
        *self = after;
        Ok(())
    }

    /// `None` if the bucket was never used.
    pub fn full_at(&self) -> Option<T> {
        self.full_at
    }
}
