//! Chooses the next node to call: first the leader (if known), then the endpoints. A round is one pass over all
//! endpoints.

use std::time::Duration;

use elastickv_sys::backoff::Backoff;
use elastickv_types::PeerAddress;

use crate::RpcFailure;

const MAX_ROUNDS_WITHOUT_CONNECTION: u32 = 3;
/// Maximum number of redirects per round. Without a limit, two nodes could redirect to each other forever.
const MAX_REDIRECTS: u32 = 4;
pub const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The nodes to call, and what has failed so far.
#[derive(Debug)]
pub struct CallRoute {
    candidates: Vec<PeerAddress>,
    position: usize,
    /// The node to call before the next candidate.
    pub preferred: Option<PeerAddress>,
    redirects: u32,
    rounds: u32,
    pub backoff: Backoff,
    /// The failures of the current round.
    failures: Vec<RpcFailure>,
    /// The most informative failure of all rounds.
    best_failure: Option<RpcFailure>,
}

impl CallRoute {
    pub fn new(preferred: Option<PeerAddress>, candidates: Vec<PeerAddress>) -> Self {
        Self {
            candidates,
            position: 0,
            preferred,
            redirects: 0,
            rounds: 0,
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF),
            failures: Vec::new(),
            best_failure: None,
        }
    }

    pub fn next(&mut self) -> Option<PeerAddress> {
        self.preferred.take().or_else(|| {
            loop {
                let candidate = self.candidates.get(self.position)?;
                self.position += 1;
                // A hanging node gets only one attempt per round, so that time is left for the others.
                let hangs =
                    |failure: &RpcFailure| matches!(failure, RpcFailure::TimedOut { address, .. } if address == candidate);
                if !self.failures.iter().any(hangs) {
                    return Some(candidate.clone());
                }
            }
        })
    }

    pub fn follow(&mut self, leader: PeerAddress) {
        self.redirects += 1;
        if self.redirects <= MAX_REDIRECTS {
            self.preferred = Some(leader);
        }
    }

    pub fn failed(&mut self, failure: RpcFailure) {
        if weight(&failure) > 0 && weight(&failure) >= self.best_failure.as_ref().map_or(0, weight) {
            self.best_failure = Some(failure.clone());
        }
        self.failures.push(failure);
    }

    pub fn restart(&mut self) {
        self.position = 0;
        self.redirects = 0;
        self.rounds += 1;
        self.failures.clear();
    }

    pub fn unconnected(&self) -> Vec<RpcFailure> {
        self.failures
            .iter()
            .filter(|failure| matches!(failure, RpcFailure::Unconnected { .. }))
            .cloned()
            .collect()
    }

    /// Returns the failure to show to the user. See `weight` for the ranking.
    pub fn most_informative_failure(&self) -> Option<&RpcFailure> {
        self.best_failure.as_ref().or_else(|| self.failures.last())
    }

    /// Returns a rejection if all nodes that answered in this round treat the client as a stranger.
    pub fn rejection_by_all(&self) -> Option<&RpcFailure> {
        let mut answers = self.failures.iter().filter(|failure| weight(failure) > 0);
        answers.next().filter(|first| first.is_from_stranger() && answers.all(RpcFailure::is_from_stranger))
    }

    pub fn should_give_up(&self) -> bool {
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
    use crate::samples::{address, refused, timed_out, unconnected};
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
    fn calls_a_hanging_node_once_per_round() {
        let mut route = CallRoute::new(Some(address("a:1")), vec![address("a:1"), address("b:1")]);
        assert_eq!(route.next(), Some(address("a:1")));
        route.failed(timed_out("a:1"));
        assert_eq!(route.next(), Some(address("b:1")));
        route.restart();
        assert_eq!(route.next(), Some(address("a:1")));
    }
}
