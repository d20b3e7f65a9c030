//! Measures how far a replica is behind. A number of entries would say little, because their sizes vary widely.

use std::collections::BTreeSet;
use std::time::Duration;

use elastickv_sys::periodic;
use elastickv_types::{FullNodeId, LogIndex};
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::GroupHandle;
use crate::status::{GroupStatus, MemberProgress};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SAMPLES: usize = 512;
/// A replica is *current* below both limits.
const MAX_LAG_TIME: Duration = Duration::from_secs(4);
const MAX_LAG_BYTES: u64 = 128 << 20;

/// Both numbers are lower bounds, because this node does not know about purged entries and the time before its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lag {
    /// The age of the oldest missing commit.
    pub time: Duration,
    pub bytes: u64,
    pub needs_snapshot: bool,
}

impl Lag {
    pub fn is_current(self) -> bool {
        self.time < MAX_LAG_TIME && self.bytes < MAX_LAG_BYTES && !self.needs_snapshot
    }
}

/// Commit indexes, each with the time at which it was first seen. Older samples are further apart.
#[derive(Debug, Default)]
pub(super) struct CommitHistory(Vec<(LogIndex, Instant)>);

impl CommitHistory {
    fn add(&mut self, committed: LogIndex) {
        if self.0.last().is_none_or(|(last, _)| *last < committed) {
            self.0.push((committed, Instant::now()));
        }
        if self.0.len() > MAX_SAMPLES {
            let (old, recent) = self.0.split_at(MAX_SAMPLES / 2);
            self.0 = old.iter().step_by(2).chain(recent).copied().collect();
        }
    }

    fn age_after(&self, reached: LogIndex) -> Duration {
        self.0
            .iter()
            .find(|(committed, _)| *committed > reached)
            .map_or(Duration::ZERO, |(_, seen)| seen.elapsed())
    }
}

impl GroupHandle {
    pub(super) fn start_measuring_lag(&self) {
        let group = self.clone();
        self.supervisor().start("lag", async move {
            loop {
                group.inner.commits.lock().add(group.committed());
                group.inner.snapshots.end_idle_streams(group.is_leader());
                periodic::sleep(SAMPLE_INTERVAL).await;
            }
        });
    }

    fn committed(&self) -> LogIndex {
        LogIndex::new(self.inner.raft.metrics().borrow_watched().local_committed.map_or(0, |id| id.index))
    }

    /// The lag of a replica that has the entries up to `reached`, compared with the commits that this node knows.
    pub fn lag_after(&self, reached: LogIndex) -> Lag {
        Lag {
            time: self.inner.commits.lock().age_after(reached),
            bytes: self.inner.log.bytes_between(reached, self.committed().max(reached)),
            needs_snapshot: reached.next() < self.inner.log.first_index(),
        }
    }

    pub fn apply_lag(&self) -> Lag {
        self.lag_after(LogIndex::of(self.applied().last))
    }

    /// The size of the committed entries that this replica has yet to apply.
    pub(super) fn unapplied_bytes(&self) -> u64 {
        let applied = LogIndex::new(self.applied_end().get().saturating_sub(1));
        self.inner.log.bytes_between(applied, self.committed())
    }

    /// Whether a member answers this leader, and has a current log.
    pub fn is_current(&self, member: &MemberProgress) -> bool {
        let answers = member.id == self.me()
            || member.last_contact.is_some_and(|age| age <= self.config().longest_election_timeout());
        answers && member.matched.is_some_and(|matched| self.lag_after(matched).is_current())
    }

    /// Only a leader can confirm this.
    pub(super) fn has_current_majority_without(&self, node: FullNodeId) -> bool {
        let GroupStatus { progress, membership, .. } = self.status();
        let has_majority = |voters: &BTreeSet<FullNodeId>| {
            let others = progress.iter().filter(|member| member.id != node && voters.contains(&member.id));
            others.filter(|member| self.is_current(member)).count() > voters.len() / 2
        };
        self.is_leader() && membership.voters.iter().all(has_majority)
    }
}
