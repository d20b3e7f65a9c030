//! Shows whether a group can commit, and how fast (ADR 113).
//!
//! Heartbeats show only that a majority answers. A member with a full disk answers too, but stores nothing. So the
//! evidence is a commit. If clients write nothing, the leader proposes a *probe*: an entry without any effect.

use std::time::Duration;

use elastickv_fsm::{Command, TimestampBounds};
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{LogIndex, Term};
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::GroupHandle;
use crate::recent_waits::RecentWaits;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A new leader checks this often for its first commit, because no proposal measures that one.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// An idle group commits one probe in this time.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// After a commit of this length, the next probe follows at once, so that it soon shows whether the delay lasts.
const SUSPICIOUS_COMMIT: Duration = Duration::from_millis(250);
/// A follower expects news of a commit within this time.
const OVERDUE_AFTER: Duration = Duration::from_secs(13);
const SLOW_COMMIT: Duration = Duration::from_millis(500);
/// By default, a request has the same time limit.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// If commits take more round trips than this, they mostly wait for the CPU or the disk.
const MAX_ROUND_TRIPS_PER_COMMIT: u32 = 4;
/// The maximum encoded size of a probe.
const PROBE_BYTES: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitState {
    /// This replica leads, and has committed recently.
    Committing,
    Slow,
    /// This replica leads, and has committed in its term. But its newer entries wait in vain.
    Stalled,
    /// This replica hears from a leader that has committed in its term. Only that leader knows more.
    Following,
    /// Like `Following`, but not even a probe has been committed for too long. The leader may be stalled, or may have
    /// lost its quorum.
    Overdue,
    /// Until a leader has committed in its term, it cannot even serve reads.
    NoWorkingLeader,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommitStatus {
    pub state: CommitState,
    /// How long this replica has been without a working leader. Zero if it has one.
    pub outage: Duration,
    /// On a leader: the time since its last commit, within a second.
    pub age: Option<Duration>,
    /// On a leader: how long its last commit has taken, from the proposal to the answer.
    pub duration: Option<Duration>,
    /// The probes that this replica has proposed since its start.
    pub probes: u64,
}

#[derive(Debug)]
pub(super) struct CommitRecord {
    /// The last check at which this replica had a working leader.
    last_served: Instant,
    /// The highest commit index of which this replica has heard, and when it has first noticed it.
    last_heard: (u64, Instant),
    /// A term in which this node has led without a commit, and for how long at least.
    first_wait: Option<(Term, Duration)>,
    leading: Option<TermProgress>,
    probes: u64,
}

impl CommitRecord {
    pub fn new() -> Self {
        Self {
            last_served: Instant::now(),
            last_heard: (0, Instant::now()),
            first_wait: None,
            leading: None,
            probes: 0,
        }
    }

    /// Records that an entry, which this node has proposed at `began`, is applied.
    pub fn record_commit(&mut self, term: Term, began: Instant) {
        if let Some(progress) = self.leading.as_mut().filter(|progress| progress.term == term) {
            progress.durations.record(began);
        }
    }

    fn hear(&mut self, committed: u64) {
        if committed > self.last_heard.0 {
            self.last_heard = (committed, Instant::now());
        }
    }

    fn is_overdue(&self) -> bool {
        self.last_heard.1.elapsed() > OVERDUE_AFTER && !SafetyRule::CommitEvidence.is_disabled()
    }

    fn of_term(&mut self, term: Term, applied_end: LogIndex) -> &mut TermProgress {
        self.leading.take_if(|progress| progress.term != term);
        let first_wait = self.first_wait.filter(|(of_term, _)| *of_term == term);
        let durations = first_wait.map_or_default(|(_, wait)| RecentWaits::after(wait));
        self.leading.get_or_insert_with(|| TermProgress::new(term, applied_end, durations))
    }
}

/// What a leader has observed in one term.
#[derive(Clone, Copy, Debug)]
struct TermProgress {
    term: Term,
    applied_end: LogIndex,
    last_commit: Instant,
    /// Since when the leader has needed a commit without getting one.
    waiting_since: Option<Instant>,
    durations: RecentWaits,
}

impl TermProgress {
    fn new(term: Term, applied_end: LogIndex, durations: RecentWaits) -> Self {
        Self { term, applied_end, last_commit: Instant::now(), waiting_since: None, durations }
    }

    fn observe(&mut self, applied_end: LogIndex) {
        if applied_end > self.applied_end {
            self.applied_end = applied_end;
            self.last_commit = Instant::now();
            self.waiting_since = None;
        }
    }

    /// Returns whether the leader should propose a probe. An entry that is still waiting serves as one.
    fn check(&mut self, has_waiting_entries: bool) -> bool {
        let is_doubtful = self.durations.last() >= Some(SUSPICIOUS_COMMIT);
        if has_waiting_entries || is_doubtful || self.last_commit.elapsed() >= PROBE_INTERVAL {
            self.waiting_since.get_or_insert_with(Instant::now);
        }
        self.waiting_since.is_some() && !has_waiting_entries
    }

    fn state(&self) -> CommitState {
        // A group that needs longer than the timeout for each commit makes progress, but no client sees it.
        let wait = self.waiting_since.map_or(Duration::ZERO, |since| since.elapsed());
        if wait.max(self.durations.last().unwrap_or_default()) >= STALL_TIMEOUT {
            CommitState::Stalled
        } else if self.durations.shortest() >= SLOW_COMMIT {
            CommitState::Slow
        } else {
            CommitState::Committing
        }
    }
}

impl GroupHandle {
    pub fn commit_status(&self) -> CommitStatus {
        let has_working_leader = self.has_working_leader();
        let leading_term = self.leading_term().filter(|_| has_working_leader);
        let applied_end = self.applied_end();
        let committed = self.inner.quorum.committed_index();
        let mut record = self.inner.commit_record.lock();
        record.hear(committed);
        let progress = leading_term.map(|term| {
            let progress = record.of_term(term, applied_end);
            progress.observe(applied_end);
            *progress
        });
        let state = match progress {
            Some(_) if SafetyRule::CommitEvidence.is_disabled() => CommitState::Committing,
            Some(progress) => progress.state(),
            None if has_working_leader && record.is_overdue() => CommitState::Overdue,
            None if has_working_leader => CommitState::Following,
            None => CommitState::NoWorkingLeader,
        };
        CommitStatus {
            state,
            outage: if has_working_leader { Duration::ZERO } else { record.last_served.elapsed() },
            age: progress.map(|progress| progress.last_commit.elapsed()),
            duration: progress.and_then(|progress| progress.durations.last()),
            probes: record.probes,
        }
    }

    /// Like [`Self::long_round_trip`], but only while the network causes much of the time of a commit. On an overloaded
    /// node, even heartbeats are slow, and smaller batches would add to the load.
    pub fn dominant_round_trip(&self) -> Option<Duration> {
        let round_trip = self.long_round_trip()?;
        let commit = self.inner.commit_record.lock().leading.map(|progress| progress.durations.shortest());
        (commit.unwrap_or_default() <= round_trip * MAX_ROUND_TRIPS_PER_COMMIT).then_some(round_trip)
    }

    fn has_working_leader(&self) -> bool {
        let applied = self.inner.replica.applied_id();
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        // Heartbeats carry the last commit of the leader, so even a follower that lags knows it.
        let last_term = if metrics.state.is_leader() {
            applied.map(|id| id.term.get())
        } else {
            metrics.cluster_committed.map(|id| id.leader_id.term)
        };
        self.inner.quorum.is_reachable(&metrics)
            && (last_term == Some(metrics.current_term) || SafetyRule::CommitEvidence.is_disabled())
    }

    pub(super) fn start_checking_commits(&self) {
        let group = self.clone();
        self.supervisor().start("commit probes", async move {
            let mut roles = group.inner.raft.server_metrics();
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = roles.changed() => {}
                    () = sleep(FIRST_CHECK_INTERVAL), if group.is_new_leader_without_commit() => {}
                    () = periodic::sleep(CHECK_INTERVAL) => {}
                }
                // If a probe cannot be proposed, the group counts as stalled, as it does for a client.
                if let Some(term) = group.check_commits()
                    && group.has_log_space_for(PROBE_BYTES)
                {
                    group.inner.commit_record.lock().probes += 1;
                    group.propose_empty_entry(term).await;
                }
            }
        });
    }

    /// A longer wait is slow in any case, so it needs no exact measurement.
    fn is_new_leader_without_commit(&self) -> bool {
        let is_new = |term: Term| self.inner.quorum.leading_since(term.get()).elapsed() < 2 * SLOW_COMMIT;
        self.leading_term().is_some_and(is_new) && !self.has_working_leader()
    }

    /// Returns the term in which this node should propose a probe.
    fn check_commits(&self) -> Option<Term> {
        let leading_term = self.leading_term();
        if !self.has_working_leader() {
            let wait = |term: Term| (term, self.inner.quorum.leading_since(term.get()).elapsed());
            self.inner.commit_record.lock().first_wait = leading_term.map(wait);
            return None;
        }
        let applied_end = self.applied_end();
        let has_waiting_entries = LogIndex::after(self.inner.log.last_id()) > applied_end;
        let committed = self.inner.quorum.committed_index();
        let mut record = self.inner.commit_record.lock();
        record.last_served = Instant::now();
        record.hear(committed);
        let progress = record.of_term(leading_term?, applied_end);
        progress.observe(applied_end);
        progress.check(has_waiting_entries).then_some(progress.term)
    }

    pub(super) async fn propose_empty_entry(&self, term: Term) {
        self.propose(term, &Command::Ceiling(TimestampBounds::default()), Box::new(drop)).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Runs a leader without clients for a minute. Returns the number of probes and the final state.
    async fn idle_minute(commit_time: Option<Duration>) -> (u64, CommitState) {
        let mut progress = TermProgress::new(Term::new(1), LogIndex::new(0), RecentWaits::default());
        let mut probes = 0;
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(60) {
            advance(CHECK_INTERVAL).await;
            if progress.check(LogIndex::new(probes) > progress.applied_end) {
                probes += 1;
                let Some(commit_time) = commit_time else { continue };
                let began = Instant::now();
                advance(commit_time).await;
                progress.durations.record(began);
                progress.observe(LogIndex::new(probes));
            }
        }
        (probes, progress.state())
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_leader_probes_rarely_unless_its_commits_are_slow() {
        assert_eq!(idle_minute(Some(Duration::ZERO)).await, (6, CommitState::Committing));
        assert_eq!(idle_minute(Some(Duration::from_secs(1))).await, (26, CommitState::Slow));
        assert_eq!(idle_minute(Some(Duration::from_secs(9))).await.1, CommitState::Stalled);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_leader_does_not_fill_its_log_with_probes() {
        assert_eq!(idle_minute(None).await, (1, CommitState::Stalled));
    }
}
