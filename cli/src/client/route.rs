//! Chooses the next node to call: first the leader (if known), then the endpoints. A round is one pass over all
//! endpoints.

use std::time::Duration;

use elastickv_types::PeerAddress;

use super::RpcFailure;

const MAX_ROUNDS_WITHOUT_CONNECTION: u32 = 3;
/// Maximum number of redirects per round. Without a limit, two nodes could redirect to each other forever.
const MAX_REDIRECTS: u32 = 4;
pub(super) const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The nodes to call, and what has failed so far.
#[derive(Debug, Default)]
pub(super) struct CallRoute {
    candidates: Vec<PeerAddress>,
    position: usize,
    /// The node to call before the next candidate.
    pub(super) preferred: Option<PeerAddress>,
    redirects: u32,
    rounds: u32,
    backoffs: u32,
    /// The failures of the current round.
    failures: Vec<RpcFailure>,
    /// The most informative failure of all rounds.
    best_failure: Option<RpcFailure>,
}

impl CallRoute {
    pub(super) fn new(preferred: Option<PeerAddress>, candidates: Vec<PeerAddress>) -> Self {
        Self { candidates, preferred, ..Self::default() }
    }

    pub(super) fn next(&mut self) -> Option<PeerAddress> {
        self.preferred.take().or_else(|| {
            self.position += 1;
            self.candidates.get(self.position - 1).cloned()
        })
    }

    pub(super) fn follow(&mut self, leader: PeerAddress) {
        self.redirects += 1;
        if self.redirects <= MAX_REDIRECTS {
            self.preferred = Some(leader);
        }
    }

    pub(super) fn failed(&mut self, failure: RpcFailure) {
        if weight(&failure) > 0 && weight(&failure) >= self.best_failure.as_ref().map_or(0, weight) {
            self.best_failure = Some(failure.clone());
        }
        self.failures.push(failure);
    }

    pub(super) fn restart(&mut self) {
        self.position = 0;
        self.redirects = 0;
        self.rounds += 1;
        self.failures.clear();
    }

    pub(super) fn backoff(&mut self) -> Duration {
        let backoff = MIN_BACKOFF.saturating_mul(1 << self.backoffs.min(10)).min(MAX_BACKOFF);
        self.backoffs += 1;
        backoff
    }

    pub(super) fn unconnected(&self) -> Vec<&RpcFailure> {
        self.failures.iter().filter(|failure| matches!(failure, RpcFailure::Unconnected { .. })).collect()
    }

    /// Returns the failure to show to the user. See `weight` for the ranking.
    pub(super) fn most_informative_failure(&self) -> Option<&RpcFailure> {
        self.best_failure.as_ref().or_else(|| self.failures.last())
    }

    pub(super) fn should_give_up(&self) -> bool {
        self.best_failure.is_none() && self.rounds + 1 >= MAX_ROUNDS_WITHOUT_CONNECTION
    }
}

/// Ranks failures. A higher number means that the failure tells the user more.
fn weight(failure: &RpcFailure) -> u8 {
    match failure {
        RpcFailure::Unconnected { .. } | RpcFailure::Untrusted { .. } => 0,
        RpcFailure::TimedOut { .. } | RpcFailure::Broken { .. } => 1,
        RpcFailure::Unnamed { .. } => 2,
        RpcFailure::Refused { .. } => 3,
        RpcFailure::Foreign { .. } => 4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::tests::{address, refused, timed_out, unconnected};
    use elastickv_types::ErrorReason::{NoLeader, NoQuorum};

    #[test]
    fn calls_the_leader_before_the_endpoints() {
        let mut route = CallRoute::new(Some(address("l:1")), vec![address("a:1"), address("b:1")]);
        let order: Vec<_> = std::iter::from_fn(|| route.next()).collect();
        assert_eq!(order, ["l:1", "a:1", "b:1"].map(address));
    }

    #[test]
    fn follows_a_limited_number_of_redirects() {
        let mut route = CallRoute::new(None, vec![address("a:1")]);
        let mut calls = 0;
        while route.next().is_some() {
            calls += 1;
            assert!(calls < 20);
            route.follow(address("b:1"));
        }
        assert_eq!(calls, 1 + MAX_REDIRECTS);
    }

    #[test]
    fn gives_up_after_three_rounds_without_a_connection() {
        let mut route = CallRoute::new(None, vec![address("a:1")]);
        for _ in 1..MAX_ROUNDS_WITHOUT_CONNECTION {
            route.failed(unconnected("a:1"));
            assert!(!route.should_give_up());
            route.restart();
        }
        route.failed(unconnected("a:1"));
        assert!(route.should_give_up());
    }

    #[test]
    fn prefers_to_report_a_timeout_rather_than_a_failed_connection() {
        let mut route = CallRoute::new(None, vec![address("a:1"), address("b:1")]);
        route.failed(timed_out("a:1"));
        route.failed(unconnected("b:1"));
        assert_eq!(route.most_informative_failure().map(RpcFailure::address), Some(&address("a:1")));
        assert!(!route.should_give_up());
    }

    #[test]
    fn prefers_to_report_a_rejection_rather_than_a_later_timeout() {
        let mut route = CallRoute::new(None, vec![]);
        route.failed(refused(NoLeader));
        route.failed(timed_out("b:1"));
        assert_eq!(route.most_informative_failure().and_then(RpcFailure::reason), Some(NoLeader));
        route.restart();
        route.failed(refused(NoQuorum));
        assert_eq!(route.most_informative_failure().and_then(RpcFailure::reason), Some(NoQuorum));
    }

    #[test]
    fn backoff_grows_up_to_a_limit() {
        let mut route = CallRoute::new(None, vec![]);
        let backoffs: Vec<Duration> = std::iter::repeat_with(|| route.backoff()).take(20).collect();
        assert!(backoffs.is_sorted());
        assert_eq!(backoffs.first(), Some(&MIN_BACKOFF));
        assert_eq!(backoffs.last(), Some(&MAX_BACKOFF));
    }
}
