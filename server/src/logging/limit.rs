//! A rate limit for log lines that any client can cause.

use elastickv_sys::clock::MonotonicTime;
use parking_lot::Mutex;

/// The number of lines that can be written at once.
const BURST: f64 = 100.0;
/// The number of lines per second after a burst. At this rate, the log grows by about a megabyte per hour.
const RATE: f64 = 1.0;

/// A token bucket. Each line takes one token.
#[derive(Debug)]
pub struct LogLimit(Mutex<Bucket>);

#[derive(Debug)]
struct Bucket {
    tokens: f64,
    last_refill: Option<MonotonicTime>,
    suppressed: u64,
}

impl Default for LogLimit {
    fn default() -> Self {
        Self(Mutex::new(Bucket { tokens: BURST, last_refill: None, suppressed: 0 }))
    }
}

impl LogLimit {
    /// Returns `None` if the line must be dropped. Otherwise, this method returns how many lines were dropped before
    /// this line.
    pub fn admit(&self, now: MonotonicTime) -> Option<u64> {
        let mut bucket = self.0.lock();
        let elapsed = bucket.last_refill.replace(now).map(|last| now.since(last)).unwrap_or_default();
        bucket.tokens = (bucket.tokens + elapsed.as_secs_f64() * RATE).min(BURST);
        if bucket.tokens < 1.0 {
            bucket.suppressed += 1;
            return None;
        }
        bucket.tokens -= 1.0;
        Some(std::mem::take(&mut bucket.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use elastickv_sys::clock::SystemClock;

    use super::*;

    #[test]
    fn lines_beyond_the_burst_are_limited_to_one_per_second_and_counted() {
        let (limit, now) = (LogLimit::default(), SystemClock::shared().now());
        let written = (0..150).filter(|_| limit.admit(now).is_some()).count();
        assert_eq!(written, 100);
        let later = now.after(Duration::from_secs(2));
        assert_eq!([(); 3].map(|()| limit.admit(later)), [Some(50), Some(0), None]);
    }
}
