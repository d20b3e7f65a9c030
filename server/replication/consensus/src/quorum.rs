//! Tracks whether the group has a quorum, and what the other members have acknowledged.

use std::sync::OnceLock;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::GroupConfig;
use crate::convert::TypeConfig;
use crate::member::MemberId;
use crate::round_trips::RoundTrips;

type MetricsReceiver = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

#[derive(derive_more::Debug)]
#[debug("Quorum(timeout {timeout:?})")]
pub struct Quorum {
    timeout: Duration,
    /// The last term in which this node was the leader, and the time when this module first saw that term.
    leading: Mutex<(u64, Instant)>,
    /// This field is set after the Raft library has started, because the library provides no metrics before that.
    metrics: OnceLock<MetricsReceiver>,
    round_trips: Mutex<RoundTrips>,
    /// Computed after each heartbeat, because each write reads it.
    long_round_trip: Mutex<Option<Duration>>,
}

impl Quorum {
    pub fn new(config: &GroupConfig) -> Self {
        Self {
            timeout: config.longest_election_timeout(),
            leading: Mutex::new((0, Instant::now())),
            metrics: OnceLock::new(),
            round_trips: Mutex::default(),
            long_round_trip: Mutex::default(),
        }
    }

    pub fn watch(&self, metrics: MetricsReceiver) {
        // This function is called only once, so `set` cannot fail.
        drop(self.metrics.set(metrics));
    }

    /// For a leader, this method returns whether a majority answers. For other nodes, this method returns whether a
    /// leader's messages arrive.
    pub fn is_reachable(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        if metrics.state != ServerState::Leader {
            return metrics.last_leader_contact.is_some_and(|time| time.elapsed() <= self.timeout);
        }
        // The votes that elected the leader are its first answers. Listing the voters allocates, so it comes last.
        self.leading_since(metrics.current_term).elapsed() <= self.timeout
            || metrics.last_quorum_acked.is_some_and(|time| time.elapsed() <= self.timeout)
            || metrics.membership_config.voter_ids().count() <= 1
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

    /// `time` is `None` if the member has not answered.
    pub fn record_heartbeat(&self, member: MemberId, time: Option<Duration>) {
        let Some(metrics) = self.metrics.get() else { return };
        let voters = Vec::from_iter(metrics.borrow_watched().membership_config.voter_ids());
        let mut round_trips = self.round_trips.lock();
        round_trips.record(member, time);
        *self.long_round_trip.lock() = round_trips.long_for_majority(&voters);
    }

    pub fn long_round_trip(&self) -> Option<Duration> {
        *self.long_round_trip.lock()
    }

    /// Records that this node is the leader in `term`, and returns the time of the first such record.
    pub fn leading_since(&self, term: u64) -> Instant {
        let mut leading = self.leading.lock();
        if leading.0 < term {
            *leading = (term, Instant::now());
        }
        leading.1
    }
}
