//! A replica whose log has lost records keeps the promises that it made with them (ADR 107).
//!
//! ```text
//! Vote      accepts nothing, and asks the other voters for their terms. Then it takes a higher term
//! Entries   follows a leader. It votes as if it still had the entries, and does not lead
//! ```

use std::time::Duration;

use elastickv_log::{LogError, LostRecords, Vote};
use elastickv_sys::backoff::Backoff;
use elastickv_sys::task;
use elastickv_sys::worker::WorkerError;
use elastickv_types::{FullNodeId, LogId, LogIndex, Term};
use futures_util::future::join_all;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, sleep};

use super::{GroupHandle, InboundError};
use crate::convert;
use crate::peer_transport::{VoteAnswer, VoteCall};

pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const MAX_READ_INTERVAL: Duration = Duration::from_secs(10);
/// The last index of a log whose end is unknown.
const UNKNOWN_INDEX: LogIndex = LogIndex::new(u64::MAX / 2);
const NO_VOTE: Vote = Vote { term: Term::new(0), voted_for: None, committed: false };

/// The last entry that a replica claims to have in front of a leader. It ends the term of that leader by itself.
pub fn claimed_last(last: Option<LogId>, lost: Option<LostRecords>) -> Option<LogId> {
    if lost.is_some() {
        Some(LogId::new(last.map_or(NO_VOTE.term, |id| id.term), UNKNOWN_INDEX))
    } else {
        last
    }
}

impl GroupHandle {
    pub fn lost_records(&self) -> Option<LostRecords> {
        *self.inner.lost_records.lock()
    }

    pub(super) fn check_has_vote(&self) -> Result<(), InboundError> {
        if matches!(self.lost_records(), Some(LostRecords::Vote { .. })) {
            Err(InboundError::LostVote)
        } else {
            Ok(())
        }
    }

    /// The answer to a candidate that may lack the lost records.
    pub(super) fn refuse_candidate(&self, call: &VoteCall) -> Option<VoteAnswer> {
        let lost = self.lost_records()?;
        if matches!(lost, LostRecords::Entries { last } if call.last_log >= Some(last)) {
            return None;
        }
        let mut vote = self.inner.log.vote().unwrap_or(NO_VOTE);
        // The entries of the old log come from a leader that does not exist.
        vote.committed &= matches!(lost, LostRecords::Entries { .. });
        let last = lost.last().unwrap_or(LogId::new(vote.term, UNKNOWN_INDEX));
        Some(VoteAnswer { vote, granted: false, last_log: self.inner.log.last_id().max(Some(last)) })
    }

    pub(super) fn start_regaining_records(&self) {
        if self.lost_records().is_none() {
            return;
        }
        let group = self.clone();
        self.supervisor().start("lost records", async move {
            let worker = group.worker("lost records");
            // An election that has counted the lost vote must be over.
            sleep(group.config().longest_election_timeout()).await;
            let mut backoff = Backoff::new(CHECK_INTERVAL, MAX_READ_INTERVAL);
            let mut next_read = Instant::now();
            while let Some(lost) = group.lost_records() {
                worker.record_step(match lost {
                    LostRecords::Vote { .. } => group.ask_for_terms().await,
                    LostRecords::Entries { .. } => group.finish_if_caught_up().await,
                });
                if !group.has_quorum() && Instant::now() >= next_read {
                    worker.record_step(group.use_old_log().await);
                    next_read = Instant::now() + backoff.next_delay();
                }
                worker.end_round();
                sleep(CHECK_INTERVAL).await;
            }
        });
    }

    async fn ask_for_terms(&self) -> Result<(), WorkerError> {
        let membership = self.status().membership;
        let others =
            membership.members.values().filter(|it| it.id() != self.me() && membership.is_voter(it.id()));
        let call = VoteCall { vote: NO_VOTE, last_log: None, transfer_from: None };
        let timeout = self.config().longest_election_timeout();
        let calls = Vec::from_iter(
            others.clone().map(|voter| self.inner.transport.pre_vote(self.id(), voter, call, timeout)),
        );
        let answers = join_all(calls).await;
        let silent: Vec<FullNodeId> =
            others.zip(&answers).filter(|(_, answer)| answer.is_err()).map(|(voter, _)| voter.id()).collect();
        let can_hide_a_leader = membership.voters.iter().any(|voters| {
            2 * voters.iter().filter(|voter| **voter == self.me() || silent.contains(voter)).count()
                > voters.len()
        });
        if membership.voters.is_empty() || (can_hide_a_leader && !silent.is_empty()) {
            return Ok(());
        }
        let answers = Vec::from_iter(answers.into_iter().flatten());
        let term = answers.iter().map(|answer| answer.vote.term).max().unwrap_or_default();
        // Each entry that this replica has acknowledged came from another voter. A committed one is still there.
        let knows_all =
            silent.is_empty() && answers.iter().all(|it| LogIndex::of(it.last_log) != UNKNOWN_INDEX);
        let newest = answers.iter().filter_map(|answer| answer.last_log).max().filter(|_| knows_all);
        self.replace_lost_vote(term, newest).await.map(drop).map_err(WorkerError::permanent)
    }

    /// Continues above `term`, which must be the highest term of the other voters. If the end of the log is unknown,
    /// the log must reach the entry `newest`, or else an entry of a later term. Returns false if it is too early.
    pub async fn replace_lost_vote(&self, term: Term, newest: Option<LogId>) -> Result<bool, InboundError> {
        let _changing = self.inner.lost_records_lock.lock().await;
        let Some(LostRecords::Vote { last }) = self.lost_records() else { return Ok(true) };
        let term = term.max(self.inner.log.vote().unwrap_or(NO_VOTE).term);
        // The lost vote may have been for a silent candidate in the next term. So the replica votes for itself there.
        let vote = Vote { term: Term::new(term.get() + 1), voted_for: Some(self.me()), committed: false };
        let any_log = convert::raft_log_id(LogId::new(vote.term, UNKNOWN_INDEX));
        let answer = self.inner.raft.vote(VoteRequest::new(convert::raft_vote(vote), Some(any_log))).await;
        if !answer.map_err(|error| InboundError::Stopped(error.to_string()))?.vote_granted {
            return Ok(false);
        }
        let last = last.or(newest).unwrap_or(LogId::new(term, UNKNOWN_INDEX));
        self.set_lost_records(Some(LostRecords::Entries { last }))
            .map_err(|error| InboundError::Stopped(error.to_string()))?;
        Ok(true)
    }

    pub(super) async fn finish_if_caught_up(&self) -> Result<(), WorkerError> {
        let _changing = self.inner.lost_records_lock.lock().await;
        let Some(LostRecords::Entries { last }) = self.lost_records() else { return Ok(()) };
        if self.inner.log.last_id() < Some(last) {
            return self.remove_old_log_if_full(last).map_err(WorkerError::permanent);
        }
        let (sender, synced) = tokio::sync::oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.inner.log.append(Vec::new(), done).map_err(WorkerError::permanent)?;
        synced.await.unwrap_or(Err(LogError::Closed)).map_err(WorkerError::permanent)?;
        self.remove_old_log().and_then(|()| self.set_lost_records(None)).map_err(WorkerError::permanent)?;
        tracing::warn!(group = %self.id(), "the repaired log has caught up");
        Ok(())
    }

    pub(super) fn set_lost_records(&self, lost: Option<LostRecords>) -> Result<(), LogError> {
        let files = &*self.inner.files;
        let dir = &self.inner.log_dir;
        task::in_place(|| {
            let mut current = self.inner.lost_records.lock();
            lost.map_or_else(|| LostRecords::remove(files, dir), |lost| lost.write(files, dir))
                .map(|()| *current = lost)
        })?;
        self.inner.raft.runtime_config().elect(self.is_electable());
        Ok(())
    }
}
