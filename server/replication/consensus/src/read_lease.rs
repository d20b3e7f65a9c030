//! Ends the read lease after a pause of the machine (ADR 40).
//!
//! The lease is measured with the monotonic clock, which stands still while a machine is suspended. The system clock
//! then jumps ahead. Meanwhile, the other members may have elected a new leader.

use std::time::Duration;

use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::millis;
use parking_lot::Mutex;

#[derive(Debug)]
pub(crate) struct ReadLease {
    length: Duration,
    clock: SharedClock,
    last_jump: Mutex<Jump>,
}

#[derive(Debug)]
struct Jump {
    /// When it was noticed. `None` before the first jump.
    at: Option<MonotonicTime>,
    /// How far the system clock was ahead of the monotonic clock after it.
    offset_ms: u64,
}

fn offset_ms(clock: &SharedClock, now: MonotonicTime) -> u64 {
    clock.unix_ms().wrapping_sub(millis(now.since(MonotonicTime::default())))
}

impl ReadLease {
    pub fn new(length: Duration, clock: SharedClock) -> Self {
        let last_jump = Mutex::new(Jump { at: None, offset_ms: offset_ms(&clock, clock.now()) });
        Self { length, clock, last_jump }
    }

    /// How old the answers of a majority may be. Zero while they may be from before a pause.
    pub fn length(&self) -> Duration {
        if self.length.is_zero() || SafetyRule::LeaseEndsAtPause.is_disabled() {
            return self.length;
        }
        let now = self.clock.now();
        let offset_ms = offset_ms(&self.clock, now);
        let mut jump = self.last_jump.lock();
        // The followers wait for four times the length, so a shorter pause is harmless.
        if offset_ms.abs_diff(jump.offset_ms) > millis(self.length / 2) {
            *jump = Jump { at: Some(now), offset_ms };
        }
        if jump.at.is_some_and(|at| now.since(at) <= self.length) { Duration::ZERO } else { self.length }
    }
}
