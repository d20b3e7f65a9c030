//! Throttles the rewrite to the configured rate, and slows it down further while client latency is high.
//!
//! After each step, the rewrite pauses until its average speed is within the rate. If a step ends late, the rewrite
//! shortens the next pauses, by at most [`MAX_CATCH_UP`] in total. So the rewrite can briefly exceed the rate. The
//! excess is at most one step plus [`MAX_CATCH_UP`] × rate.
//!
//! Every second, the throttle checks the 99th percentile of client latency. The latency is too high if it is above
//! [`ACCEPTABLE_LATENCY`] and more than twice the usual value. One slow second is ignored, because a flush of the store
//! can cause it. If the latency stays too high, each further check halves the speed, down to 1/16 of the full speed. If
//! even that does not help, the rewrite is not the cause. The rewrite then returns to full speed.

use std::collections::VecDeque;
use std::time::Duration;

use elastickv_sys::clock::MonotonicTime;
use elastickv_sys::token_bucket::{self, TokenBucket};
use elastickv_types::ByteRate;

/// Measures the latency of client calls.
pub trait ClientLatencySource: Send + Sync + std::fmt::Debug + 'static {
    /// The 99th percentile since the last call of this method, or `None` if there were too few client calls.
    fn p99(&self) -> Option<Duration>;
}

/// A latency up to this value never slows down the work.
const ACCEPTABLE_LATENCY: Duration = Duration::from_millis(25);
const INTERVAL: Duration = Duration::from_secs(1);
/// On a busy disk, several slow syncs in a row can delay the steps by more than 100 ms.
const MAX_CATCH_UP: Duration = Duration::from_millis(500);
const MAX_SLOWDOWN: u32 = 16;
/// A longer step has mostly waited, for example for another compaction. That time must not be multiplied.
const MAX_STEP_TIME: Duration = Duration::from_millis(200);
/// The usual latency is the median of this many samples. Samples that caused a slowdown are not included.
const BASELINE_SAMPLES: usize = 60;
/// The target number of steps per second. `MIN_STEP_BYTES` and `MAX_STEP_BYTES` take precedence.
const STEPS_PER_SECOND: u64 = 20;
const MIN_STEP_BYTES: u64 = 4 << 10;
const MAX_STEP_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub struct Throttle {
    rate: Option<ByteRate>,
    bucket: TokenBucket<MonotonicTime>,
    slowdown: u32,
    /// Whether the latency was too high at the last check.
    was_too_slow: bool,
    adjusted: MonotonicTime,
    baseline: VecDeque<Duration>,
}

impl Throttle {
    pub fn new(now: MonotonicTime) -> Self {
        let baseline = VecDeque::new();
        Self {
            rate: None,
            bucket: TokenBucket::default(),
            slowdown: 1,
            was_too_slow: false,
            adjusted: now,
            baseline,
        }
    }

    pub fn set_rate(&mut self, rate: Option<ByteRate>) {
        if self.rate != rate {
            // Forget any pause that was computed with the previous rate.
            self.bucket = TokenBucket::default();
            self.rate = rate;
        }
    }

    /// The maximum size of a step.
    pub fn step_bytes(&self) -> u64 {
        self.rate.map_or(MAX_STEP_BYTES, |rate| {
            (rate.get() / STEPS_PER_SECOND).clamp(MIN_STEP_BYTES, MAX_STEP_BYTES)
        })
    }

    /// Returns how long to pause after a step of `bytes` that began at `began`.
    pub fn pause_after(&mut self, bytes: u64, began: MonotonicTime, now: MonotonicTime) -> Duration {
        let took = now.since(began);
        let backoff = took.min(MAX_STEP_TIME) * (self.slowdown - 1);
        let Some(rate) = self.rate else { return backoff };
        let cost = token_bucket::cost(bytes, rate.into()) * self.slowdown;
        // To catch up, a late step counts from the time at which it was due. That would undo a slowdown.
        let start = match self.bucket.full_at() {
            Some(due) if began.since(due) <= MAX_CATCH_UP && !self.is_throttled() => due,
            _ => began,
        };
        let end = start.after(self.bucket.take(cost, start));
        end.since(now).max(backoff)
    }

    /// Adjusts the speed to the latency, once per second. Returns the latency if it was measured.
    pub fn adjust(
        &mut self,
        client_latency: &dyn ClientLatencySource,
        now: MonotonicTime,
    ) -> Option<Duration> {
        if now.since(self.adjusted) < INTERVAL {
            return None;
        }
        self.adjusted = now;
        let was_too_slow = std::mem::take(&mut self.was_too_slow);
        let Some(p99) = client_latency.p99() else {
            self.slowdown = (self.slowdown / 2).max(1);
            return None;
        };
        let too_slow = p99 > ACCEPTABLE_LATENCY && p99 > self.median_latency().unwrap_or(p99) * 2;
        self.was_too_slow = too_slow;
        match (too_slow, self.slowdown) {
            (true, 1) if !was_too_slow => return Some(p99),
            (false, _) => self.slowdown = (self.slowdown / 2).max(1),
            (true, MAX_SLOWDOWN..) => {
                self.baseline.clear();
                self.slowdown = 1;
            }
            (true, _) => {
                self.slowdown *= 2;
                return Some(p99);
            }
        }
        self.baseline.push_back(p99);
        if self.baseline.len() > BASELINE_SAMPLES {
            self.baseline.pop_front();
        }
        Some(p99)
    }

    fn median_latency(&self) -> Option<Duration> {
        let mut baseline: Vec<_> = self.baseline.iter().copied().collect();
        baseline.sort_unstable();
        baseline.get(baseline.len() / 2).copied()
    }

    pub fn is_throttled(&self) -> bool {
        self.slowdown > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct FakeLatency(Option<Duration>);

    impl ClientLatencySource for FakeLatency {
        fn p99(&self) -> Option<Duration> {
            self.0
        }
    }

    fn ms(raw: u64) -> Duration {
        Duration::from_millis(raw)
    }

    #[test]
    fn the_work_is_throttled_to_the_rate() {
        let mut now = MonotonicTime::default();
        let mut throttle = Throttle::new(now);
        throttle.set_rate(ByteRate::from_u64(10 << 20));
        let (mut done, step) = (0, throttle.step_bytes());
        while now.since(MonotonicTime::default()) < Duration::from_secs(10) {
            let began = now;
            now = now.after(ms(3));
            done += step;
            let pause = throttle.pause_after(step, began, now);
            let late = if pause.is_zero() { pause } else { ms(7) };
            now = now.after(pause + late);
        }
        let (rate, wanted) = (done as f64 / 10.0, (10 << 20) as f64);
        assert!((rate / wanted - 1.0).abs() < 0.02, "{rate}");
    }

    /// Steps take 50 ms at this rate. Ten of every 40 steps take 70 ms, so the rewrite falls behind by 200 ms.
    #[test]
    fn the_work_catches_up_after_slow_steps() {
        let (start, mut now) = (MonotonicTime::default(), MonotonicTime::default());
        let mut throttle = Throttle::new(start);
        throttle.set_rate(ByteRate::from_u64(10 << 20));
        for step in 0..200 {
            let ended = now.after(ms(if step % 40 < 10 { 70 } else { 5 }));
            now = ended.after(throttle.pause_after(512 << 10, now, ended));
        }
        assert_eq!(now.since(start), Duration::from_secs(10));
    }

    #[test]
    fn the_work_does_not_catch_up_during_a_slowdown() {
        let late = MonotonicTime::default().after(ms(400));
        let mut throttle = Throttle { slowdown: 2, ..Throttle::new(MonotonicTime::default()) };
        throttle.set_rate(ByteRate::from_u64(1000));
        throttle.pause_after(0, MonotonicTime::default(), MonotonicTime::default());
        assert_eq!(throttle.pause_after(50, late, late), ms(100));
    }

    #[test]
    fn idle_time_does_not_allow_a_burst() {
        let mut throttle = Throttle::new(MonotonicTime::default());
        throttle.set_rate(ByteRate::from_u64(1000));
        let late = MonotonicTime::default().after(Duration::from_secs(3600));
        assert_eq!(throttle.pause_after(1000, late, late.after(ms(1))), ms(999));
    }

    #[test]
    fn a_new_rate_applies_immediately() {
        let (mut throttle, now) = (Throttle::new(MonotonicTime::default()), MonotonicTime::default());
        throttle.set_rate(ByteRate::from_u64(1));
        assert_eq!(throttle.pause_after(3600, now, now), Duration::from_secs(3600));
        throttle.set_rate(ByteRate::from_u64(1000));
        assert_eq!(throttle.pause_after(1000, now, now), Duration::from_secs(1));
    }

    #[test]
    fn the_rewrite_slows_down_as_long_as_slowing_down_lowers_the_latency() {
        let mut now = MonotonicTime::default();
        let mut throttle = Throttle::new(now);
        let mut adjust_to = |p99: Option<u64>, throttle: &mut Throttle| {
            now = now.after(INTERVAL);
            let _ = throttle.adjust(&FakeLatency(p99.map(ms)), now);
            throttle.slowdown
        };
        assert_eq!(adjust_to(Some(10), &mut throttle), 1);
        assert_eq!(adjust_to(Some(24), &mut throttle), 1, "longer than usual, but acceptable");
        assert_eq!(
            [60, 15, 60, 15].map(|p99| adjust_to(Some(p99), &mut throttle)),
            [1; 4],
            "single slow seconds"
        );
        assert_eq!([(); 5].map(|()| adjust_to(Some(60), &mut throttle)), [1, 2, 4, 8, 16]);
        assert_eq!([(); 5].map(|()| adjust_to(Some(15), &mut throttle)), [8, 4, 2, 1, 1]);
        let without_effect = [(); 8].map(|()| adjust_to(Some(60), &mut throttle));
        assert_eq!(without_effect, [1, 2, 4, 8, 16, 1, 1, 1]);
        assert_eq!([(); 3].map(|()| adjust_to(Some(15), &mut throttle)), [1, 1, 1]);
        let until_idle = [Some(130), Some(130), None].map(|p99| adjust_to(p99, &mut throttle));
        assert_eq!(until_idle, [1, 2, 1]);
        let began = MonotonicTime::default();
        assert_eq!(throttle.pause_after(1 << 20, began, began.after(ms(5))), Duration::ZERO);
        assert_eq!([(); 2].map(|()| adjust_to(Some(130), &mut throttle)), [1, 2]);
        assert_eq!(throttle.pause_after(1 << 20, began, began.after(ms(5))), ms(5));
    }

    #[test]
    fn a_disk_that_is_always_slow_does_not_slow_down_the_work() {
        let start = MonotonicTime::default();
        let mut throttle = Throttle::new(start);
        for second in 1..100 {
            let _ = throttle.adjust(&FakeLatency(Some(ms(80))), start.after(Duration::from_secs(second)));
            assert!(!throttle.is_throttled());
        }
    }

    #[test]
    fn a_step_that_has_waited_causes_no_long_pause() {
        let began = elastickv_sys::clock::SystemClock::shared().now();
        let mut throttle = Throttle { slowdown: MAX_SLOWDOWN, ..Throttle::new(began) };
        assert_eq!(
            throttle.pause_after(1, began, began.after(Duration::from_secs(30))),
            Duration::from_secs(3)
        );
    }
}
