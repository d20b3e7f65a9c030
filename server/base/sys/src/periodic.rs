//! Timers for periodic checks.
//!
//! An idle node spends most of its CPU time on waking up threads. So the periodic checks of a node share their
//! wake-ups: each deadline is rounded up to the next *tick*.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use crate::random;

thread_local! {
    static TICKS: Cell<Option<Ticks>> = const { Cell::new(None) };
}

#[derive(Clone, Copy, Debug)]
pub struct Ticks {
    first: Instant,
    period: Duration,
}

impl Ticks {
    /// The period is extended by a random amount of up to 5 %. Otherwise, nodes that start together would always tick
    /// together, and they would often start an election at the same moment.
    pub fn new(period: Duration) -> Self {
        Self { first: Instant::now(), period: period + period * (random::fast_u64() % 1000) as u32 / 20_000 }
    }

    /// Rounds the deadlines that this thread sets from now on. A thread without ticks does not round its deadlines.
    pub fn use_in_thread(self) {
        TICKS.set(Some(self));
    }

    fn at_or_after(self, deadline: Instant) -> Instant {
        let since_tick = (deadline - self.first).as_nanos().checked_rem(self.period.as_nanos());
        match since_tick.and_then(|nanos| u64::try_from(nanos).ok()) {
            None | Some(0) => deadline,
            Some(nanos) => deadline + (self.period - Duration::from_nanos(nanos)),
        }
    }
}

/// The first tick after `duration` has passed.
pub fn deadline(duration: Duration) -> Instant {
    let deadline = Instant::now() + duration;
    TICKS.get().map_or(deadline, |ticks| ticks.at_or_after(deadline))
}

/// Waits for `duration`, and then for the next tick.
pub fn sleep(duration: Duration) -> Sleep {
    tokio::time::sleep_until(deadline(duration))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_rounded_up_to_the_next_tick() {
        let ticks = Ticks { first: Instant::now(), period: Duration::from_millis(30) };
        let rounded =
            |ms| (ticks.at_or_after(ticks.first + Duration::from_millis(ms)) - ticks.first).as_millis();
        assert_eq!([0, 1, 29, 30, 31, 500].map(rounded), [0, 30, 30, 30, 60, 510]);
    }
}
