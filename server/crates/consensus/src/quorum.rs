//! Tracks whether the group has a quorum, and pauses replication on a leader that has lost its quorum.
//!
//! Followers do not start an election while they receive messages from a leader. If the network delivers messages
//! in one direction only, a leader may send messages but never receive an answer. This leader cannot commit
//! anything, and its messages keep the followers from electing a working leader. So a leader that has lost its
//! quorum must stop sending.
//!
//! The Raft library pauses heartbeats if no majority has answered for the length of the leader lease. The library does
//! not pause the replication of entries, so this module does that. The pause is long enough for an election.
//! Afterwards, the leader tries again to reach a majority. It sends entries as well as heartbeats, because entries have
//! a longer timeout. On a slow network, every heartbeat may time out.

use std::sync::OnceLock;
use std::time::Duration;

use elastickv_sys::clock::{MonotonicTime, SharedClock};
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant, RaftMetrics, ServerState};
use parking_lot::Mutex;

use crate::config::GroupConfig;
use crate::convert::TypeConfig;
use crate::member::MemberId;

type MetricsReceiver = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

#[derive(derive_more::Debug)]
#[debug("Quorum(lease {lease:?})")]
pub struct Quorum {
    clock: SharedClock,
    /// How long followers refuse to vote after the last message of their leader.
    lease: Duration,
    timeout: Duration,
    /// When the last message from a leader arrived. The metrics of the Raft library do not contain this time.
    last_heard: Mutex<MonotonicTime>,
    /// The last term in which this node was the leader, and the time when this module first saw that term.
    leading: Mutex<(u64, MonotonicTime)>,
    /// This field is set after the Raft library has started, because the library provides no metrics before that.
    metrics: OnceLock<MetricsReceiver>,
}

impl Quorum {
    pub fn new(clock: SharedClock, config: &GroupConfig) -> Self {
        let now = clock.now();
        Self {
            clock,
            lease: config.lease(),
            timeout: config.longest_election_timeout(),
            last_heard: Mutex::new(now),
            leading: Mutex::new((0, now)),
            metrics: OnceLock::new(),
        }
    }

    pub fn watch(&self, metrics: MetricsReceiver) {
        // This function is called only once, so `set` cannot fail.
        drop(self.metrics.set(metrics));
    }

    pub fn heard_from_leader(&self) {
        *self.last_heard.lock() = self.clock.now();
    }

    /// For a leader, this method returns whether a majority answers. For other nodes, this method returns whether a
    /// leader's messages arrive.
    pub fn is_reachable(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        if metrics.state == ServerState::Leader {
            return self.time_without_quorum(metrics) <= self.timeout;
        }
        let silence = self.clock.now().since(*self.last_heard.lock());
        metrics.current_leader.is_some() && silence <= self.timeout
    }

    /// Whether this node may send entries. Returns `false` during the pause that lets the other members elect a leader.
    pub fn may_send_entries(&self) -> bool {
        self.metrics.get().is_none_or(|metrics| {
            let metrics = metrics.borrow_watched();
            metrics.state != ServerState::Leader || self.may_send_after(self.time_without_quorum(&metrics))
        })
    }

    /// The index of the last entry that a majority has acknowledged.
    pub fn committed_index(&self) -> u64 {
        self.metrics
            .get()
            .and_then(|metrics| metrics.borrow_watched().cluster_committed)
            .map_or(0, |id| id.index)
    }

    /// Whether a member has acknowledged the entry at `index` to this node, as the leader of `term`.
    pub fn has_acknowledged(&self, member: MemberId, term: u64, index: u64) -> bool {
        self.metrics.get().is_some_and(|metrics| {
            let metrics = metrics.borrow_watched();
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&member)?.as_ref());
            metrics.current_term == term && matched.is_some_and(|matched| matched.index >= index)
        })
    }

    /// Whether a leader may send after it has had no quorum for the duration `silence`. During the lease, it may always
    /// send. Afterwards, it alternates between a pause and a sending period. The pause is long enough for an election.
    /// The sending period is half as long, which is enough for one retry of the Raft library.
    fn may_send_after(&self, silence: Duration) -> bool {
        let cycle = self.timeout * 3 / 2;
        let into_cycle = silence.as_nanos().checked_rem(cycle.as_nanos()).unwrap_or_default();
        silence < self.lease || into_cycle >= self.timeout.as_nanos()
    }

    /// The time since a majority last answered this leader. The votes that elected the leader are its first answers.
    fn time_without_quorum(&self, metrics: &RaftMetrics<TypeConfig>) -> Duration {
        if metrics.membership_config.voter_ids().count() <= 1 {
            return Duration::ZERO;
        }
        let elected = self.leading_for(metrics.current_term);
        let acknowledged = metrics.last_quorum_acked.as_ref().map(|instant| instant.elapsed());
        acknowledged.map_or(elected, |age| age.min(elected))
    }

    /// How long this node has been the leader in `term`. The time starts at the first call for this term.
    pub fn leading_for(&self, term: u64) -> Duration {
        let now = self.clock.now();
        let mut leading = self.leading.lock();
        if leading.0 != term {
            *leading = (term, now);
        }
        now.since(leading.1)
    }
}

#[cfg(test)]
mod tests {
    use elastickv_sys::clock::SystemClock;

    use super::*;

    #[test]
    fn a_leader_without_a_quorum_pauses_its_messages_to_allow_an_election() {
        let config = GroupConfig::default();
        let quorum = Quorum::new(SystemClock::shared(), &config);
        let election = config.election_timeout;
        let sends = |tenths: u32| quorum.may_send_after(election * tenths / 10);
        assert!((0..8).all(sends), "during the lease");
        assert!(!(8..20).any(sends), "silent during the election");
        assert!((20..30).all(sends), "retries");
        assert!(!(30..50).any(sends) && (50..60).all(sends), "silent again, and retries again");
    }
}
