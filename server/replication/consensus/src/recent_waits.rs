//! The durations of the last few waits, such as syncs or commits.

use std::time::Duration;

use tokio::time::Instant;

const SAMPLES: usize = 3;

/// Waits that overlap count as one, because a single pause of the disk or of the process delays them all.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecentWaits {
    /// The newest one comes first.
    durations: [Duration; SAMPLES],
    last_end: Option<Instant>,
}

impl RecentWaits {
    /// Begins with a single wait, which stands for all until more are known.
    pub fn after(first: Duration) -> Self {
        Self { durations: [first; SAMPLES], last_end: Some(Instant::now()) }
    }

    /// Records a wait that ends now.
    pub fn record(&mut self, began: Instant) {
        if self.last_end.is_none_or(|end| end <= began) {
            let now = Instant::now();
            self.durations.rotate_right(1);
            self.durations[0] = now - began;
            self.last_end = Some(now);
        }
    }

    pub fn last(&self) -> Option<Duration> {
        self.last_end.map(|_| self.durations[0])
    }

    /// Each of the recent waits has taken at least this long. So one slow wait does not change the result.
    pub fn shortest(&self) -> Duration {
        self.durations.into_iter().min().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn only_separate_slow_waits_raise_the_shortest_one() {
        let mut waits = RecentWaits::default();
        for expected in [Duration::ZERO, Duration::ZERO, SECOND] {
            let began = Instant::now();
            tokio::time::advance(SECOND).await;
            (0..SAMPLES).for_each(|_| waits.record(began));
            assert_eq!((waits.last(), waits.shortest()), (Some(SECOND), expected));
        }
        waits.record(Instant::now());
        assert_eq!(waits.shortest(), Duration::ZERO);
    }
}
