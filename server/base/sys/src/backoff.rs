//! Exponential backoff with jitter, for all retries.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

use crate::random;

/// The delays between the attempts of some work.
///
/// The limit of the delay starts at `first`, and doubles up to `longest`. Each delay is a random time between half of
/// its limit and the limit, so that callers who failed together do not retry together.
#[derive(Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    /// `None` before the first failure, so that work that succeeds at once needs no random number.
    delays: Option<ExponentialBackoff>,
}

impl Backoff {
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, delays: None }
    }

    pub fn next_delay(&mut self) -> Duration {
        // The jitter of `backon` adds up to 100 % to a delay.
        let delays = self.delays.get_or_insert_with(|| {
            ExponentialBuilder::new()
                .with_min_delay(self.first / 2)
                .with_max_delay(self.longest / 2)
                .without_max_times()
                .with_jitter()
                .with_jitter_seed(random::fast_u64())
                .build()
        });
        delays.next().unwrap_or(self.longest)
    }

    /// Starts again with the shortest delay. Call this method after a success.
    pub fn reset(&mut self) {
        self.delays = None;
    }

    pub async fn sleep(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backoff() -> Backoff {
        Backoff::new(Duration::from_millis(100), Duration::from_secs(1))
    }

    #[test]
    fn delays_double_up_to_the_longest_and_start_again_after_a_reset() {
        let mut backoff = backoff();
        for _ in 0..2 {
            for limit in [100, 200, 400, 800, 1000, 1000] {
                let delay = backoff.next_delay().as_millis();
                assert!((limit / 2..=limit).contains(&delay), "{delay} ms with a limit of {limit}");
            }
            backoff.reset();
        }
    }

    #[test]
    fn callers_get_different_delays() {
        let first = backoff().next_delay();
        assert!((0..10).any(|_| backoff().next_delay() != first));
    }
}
