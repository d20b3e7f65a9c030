//! Warns if the wall clock was changed. The hybrid clock ignores the change until the next restart, so its timestamps
//! differ from the wall clock.

use std::time::Duration;

use elastickv_sys::periodic;

use crate::clock::HybridClock;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SKEW_MS: u64 = 500;

/// Reports the start and the end of a period in which the wall clock is skewed.
#[derive(Debug, Default)]
struct Alarm {
    on: bool,
}

impl Alarm {
    fn update(&mut self, skew_ms: i64) -> Option<bool> {
        let on = skew_ms.unsigned_abs() > MAX_SKEW_MS;
        (std::mem::replace(&mut self.on, on) != on).then_some(on)
    }
}

/// Checks the wall clock as long as the process runs.
pub fn watch_clock_skew(clock: HybridClock) {
    elastickv_sys::task::spawn(async move {
        let mut alarm = Alarm::default();
        loop {
            periodic::sleep(CHECK_INTERVAL).await;
            let skew_ms = clock.skew_ms();
            match alarm.update(skew_ms) {
                Some(true) => tracing::warn!(
                    skew_ms,
                    "the wall clock has moved; timestamps ignore this until the next start"
                ),
                Some(false) => tracing::info!(skew_ms, "the wall clock is correct again"),
                None => {}
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_above_half_a_second_in_either_direction_is_reported_once() {
        let mut alarm = Alarm::default();
        let skews = [0, 500, 501, 3_600_000, -501, -500, 0, i64::MIN];
        let changes: Vec<_> =
            skews.into_iter().filter_map(|skew| Some((skew, alarm.update(skew)?))).collect();
        assert_eq!(changes, [(501, true), (-500, false), (i64::MIN, true)]);
    }
}
