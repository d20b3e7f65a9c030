//! Assigns the timestamps of one group on one node. The *ceiling* is the replicated upper limit for timestamps.
//!
//! The leader assigns timestamps to writes. It promises each reader that no further write gets a timestamp at or below
//! the read timestamp. Three rules ensure this. Each rule is implemented in one critical section:
//!
//! 1. In a new term, the clock is first raised above the ceiling of the previous leader
//!    ([`TimestampOracle::start_term`]).
//! 2. A reader at timestamp T raises the clock to T and then waits for pending writes at or below T
//!    ([`TimestampOracle::wait_until_settled`]). A write gets its timestamp and becomes pending in one atomic
//!    step. So the reader cannot miss a write.
//! 3. Clients get timestamps only up to the committed ceiling. A batch of writes may get higher timestamps,
//!    because the batch itself raises the ceiling.

use std::collections::BTreeSet;
use std::sync::Arc;

use elastickv_consensus::{GroupError, GroupHandle};
use elastickv_types::{Term, Timestamp};
use tokio::sync::watch;

use crate::ceiling::Ceiling;
use crate::clock::{HybridClock, TimestampRange};

#[derive(Clone, Debug)]
pub struct TimestampOracle {
    clock: HybridClock,
    state: Arc<watch::Sender<OracleState>>,
}

#[derive(Debug, Default)]
struct OracleState {
    ceiling: Ceiling,
    /// The first timestamp of each pending batch.
    in_flight: BTreeSet<Timestamp>,
}

/// This node is now the leader of another term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TermChanged;

/// Timestamps for the writes of a batch. The batch counts as pending until this value is dropped.
#[derive(Debug)]
pub struct BatchTimestamps {
    pub range: TimestampRange,
    /// The new ceiling to include in the batch.
    pub ceiling: Option<Timestamp>,
    term: Term,
    oracle: TimestampOracle,
}

impl TimestampOracle {
    pub fn new(clock: HybridClock) -> Self {
        Self { clock, state: Arc::new(watch::Sender::new(OracleState::default())) }
    }

    pub fn clock(&self) -> &HybridClock {
        &self.clock
    }

    pub fn ceiling(&self) -> Ceiling {
        self.state.borrow().ceiling
    }

    /// Starts a term. `inherited` is the highest timestamp that earlier leaders may have used. This node must
    /// have applied all entries that earlier leaders committed.
    pub fn start_term(&self, term: Term, inherited: Timestamp) {
        let inherited = if self.clock.has_ceiling() { inherited } else { Timestamp::MAX };
        self.state.send_if_modified(|state| {
            let is_new = state.ceiling.start_term(term, inherited);
            if is_new {
                // A parallel commit can have the timestamp after that of the last entry (ADR 59).
                self.clock.advance_to(inherited.saturating_next());
            }
            is_new
        });
    }

    /// Waits until this node is ready to act as leader, and returns the term. A new leader must first apply an entry of
    /// its own term. Until then, it may not know all timestamps that earlier leaders have used.
    pub async fn wait_for_leadership(&self, group: &GroupHandle) -> Result<Term, GroupError> {
        let term = group.wait_until_ready_to_lead().await?;
        if !self.clock.is_synchronized() {
            let limit = group.config().longest_election_timeout();
            let synchronized = tokio::time::timeout(limit, self.clock.wait_until_synchronized()).await;
            synchronized.map_err(|_| GroupError::NoQuorum)?;
        }
        self.start_term(term, group.timestamps().promised());
        Ok(term)
    }

    /// The new ceiling to propose, if the current one is not far enough above `at`.
    pub fn renewal(&self, at: Timestamp) -> Option<Timestamp> {
        self.ceiling().renewal(at, self.clock.wall_time())
    }

    /// Assigns timestamps for a batch. Returns `None` if the clock has no timestamps left.
    pub fn assign(&self, term: Term, count: u64) -> Result<Option<BatchTimestamps>, TermChanged> {
        let mut timestamps = Err(TermChanged);
        self.state.send_if_modified(|state| {
            if state.ceiling.term() == term {
                let range = self.clock.allocate(count, Timestamp::MAX);
                timestamps = Ok(range.map(|range| {
                    let is_newest = state.in_flight.last() < Some(&range.first);
                    assert!(is_newest || !self.clock.has_ceiling(), "timestamps must increase");
                    state.in_flight.insert(range.first);
                    let ceiling = state.ceiling.renewal(range.last, self.clock.wall_time());
                    assert!(
                        range.last <= ceiling.unwrap_or(state.ceiling.limit()),
                        "a batch must stay under the ceiling, or raise it"
                    );
                    BatchTimestamps { range, ceiling, term, oracle: self.clone() }
                }));
            }
            false
        });
        timestamps
    }

    /// Allocates timestamps for clients. Returns `None` if they would be above the ceiling.
    pub fn allocate(&self, term: Term, count: u64) -> Result<Option<TimestampRange>, TermChanged> {
        let state = self.state.borrow();
        match state.ceiling.term() == term {
            true => Ok(self.clock.allocate(count, state.ceiling.limit())),
            false => Err(TermChanged),
        }
    }

    pub fn record_committed(&self, term: Term, to: Timestamp) {
        self.state.send_if_modified(|state| state.ceiling.record_committed(term, to));
    }

    /// The highest *settled* timestamp up to `at`. A timestamp is settled if all pending and future writes
    /// have higher timestamps.
    pub fn settled_up_to(&self, at: Timestamp) -> Timestamp {
        self.clock.advance_to(at);
        let state = self.state.borrow();
        state.in_flight.first().map_or(at, |first| at.min(Timestamp::from_u64(first.get().saturating_sub(1))))
    }

    /// Waits until no write at or below `at` is pending. New writes get higher timestamps.
    pub async fn wait_until_settled(&self, at: Timestamp) {
        self.clock.advance_to(at);
        let mut state = self.state.subscribe();
        // This cannot fail, because `self` holds the sender.
        drop(state.wait_for(|state| state.in_flight.first().is_none_or(|first| *first > at)).await);
    }
}

impl BatchTimestamps {
    pub fn record_committed(&self) {
        if let Some(to) = self.ceiling {
            self.oracle.record_committed(self.term, to);
        }
    }
}

impl Drop for BatchTimestamps {
    fn drop(&mut self) {
        self.oracle.state.send_if_modified(|state| state.in_flight.remove(&self.range.first));
    }
}

#[cfg(test)]
mod tests;
