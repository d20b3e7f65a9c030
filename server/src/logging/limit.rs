//! A rate limit for log lines that any client can cause.

use std::time::Duration;

use elastickv_sys::clock::MonotonicTime;
use elastickv_sys::token_bucket::TokenBucket;
use parking_lot::Mutex;

/// The number of lines that can be written at once.
const BURST_LINES: u32 = 100;
/// The time between two lines after a burst. At this rate, the log grows by about a megabyte per hour.
const LINE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct LogLimit(Mutex<LogLimitState>);

#[derive(Debug, Default)]
struct LogLimitState {
    bucket: TokenBucket<MonotonicTime>,
    suppressed: u64,
}

impl LogLimit {
    /// Returns `None` if the line must be dropped. Otherwise, this method returns how many lines were dropped before
    /// this line.
    pub fn admit(&self, now: MonotonicTime) -> Option<u64> {
        let mut state = self.0.lock();
        if state.bucket.try_take(LINE_INTERVAL, LINE_INTERVAL * BURST_LINES, now).is_err() {
            state.suppressed += 1;
            return None;
        }
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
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
