//! Measures how long the network takes to carry a message to a majority and back (ADR 117).
//!
//! Only heartbeats are measured, and only the fastest recent one counts. So a busy CPU or a slow disk does not look like
//! a long link.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::member::MemberId;

/// A sample counts for one to two periods.
const PERIOD: Duration = Duration::from_secs(3);
/// Below this, overlapping work saves less time than its smaller batches cost.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub struct RoundTrips(BTreeMap<MemberId, FastestAnswers>);

#[derive(Clone, Copy, Debug)]
struct FastestAnswers {
    period_began: Instant,
    in_this_period: Duration,
    in_last_period: Duration,
}

impl RoundTrips {
    /// `time` is `None` if the member has not answered.
    pub fn record(&mut self, member: MemberId, time: Option<Duration>) {
        self.0.retain(|_, answers| answers.period_began.elapsed() < 2 * PERIOD);
        let Some(time) = time else {
            self.0.remove(&member);
            return;
        };
        let new = FastestAnswers { period_began: Instant::now(), in_this_period: time, in_last_period: time };
        let answers = self.0.entry(member).or_insert(new);
        if answers.period_began.elapsed() >= PERIOD {
            *answers = FastestAnswers { in_last_period: answers.in_this_period, ..new };
        }
        answers.in_this_period = answers.in_this_period.min(time);
    }

    /// The round trip to the slowest follower that a commit needs, if it is long. `voters` includes the leader.
    pub fn long_for_majority(&self, voters: &[MemberId]) -> Option<Duration> {
        let measured = voters.iter().filter_map(|voter| self.0.get(voter));
        let mut times = Vec::from_iter(measured.map(|it| it.in_this_period.min(it.in_last_period)));
        times.sort_unstable();
        let needed_followers = voters.len() / 2;
        times.get(needed_followers.checked_sub(1)?).copied().filter(|time| *time >= LONG_ROUND_TRIP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Option<Duration> {
        Some(Duration::from_millis(count))
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_followers_that_a_commit_needs_count() {
        let mut trips = RoundTrips::default();
        for (member, time) in [(2, 1), (3, 40), (4, 80), (5, 80)] {
            trips.record(member, ms(time));
        }
        assert_eq!(trips.long_for_majority(&[1]), None);
        assert_eq!(trips.long_for_majority(&[1, 2, 3]), None);
        assert_eq!(trips.long_for_majority(&[1, 2, 3, 4, 5]), ms(40));
        trips.record(2, None);
        assert_eq!(trips.long_for_majority(&[1, 2, 3]), ms(40), "the near follower is down");
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_is_long_only_if_all_recent_answers_are_slow() {
        let mut trips = RoundTrips::default();
        trips.record(2, ms(1));
        for expected in [None, ms(30)] {
            tokio::time::advance(PERIOD).await;
            trips.record(2, ms(30));
            assert_eq!(trips.long_for_majority(&[1, 2, 3]), expected);
        }
        trips.record(2, ms(1));
        assert_eq!(trips.long_for_majority(&[1, 2, 3]), None);
    }
}
