//! Handlers for the calls of other members.

use std::time::Duration;

use elastickv_fsm::SnapshotFileError;
use elastickv_keyring::KeyLookupError;
use elastickv_log::Vote;
use elastickv_sys::task;
use elastickv_types::{LogId, LogIndex};
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse};

use super::{GroupHandle, SnapshotCopy};
use crate::convert::{self, TypeConfig};
use crate::entry;
use crate::log_space;
use crate::peer_transport::{
    AppendAnswer, AppendCall, SnapshotOffer, TakeLeadershipCall, VoteAnswer, VoteCall,
};
use crate::snapshots::{Download, SnapshotContent, SnapshotError, SnapshotFile, SnapshotId};
use crate::state_machine::raft_snapshot;
use crate::term_limit::{TermTooHigh, check_term};

/// How often to check whether a snapshot is still being installed.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long an append waits for the earlier appends that it has overtaken. A whole window arrives in this time.
const REORDER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, thiserror::Error)]
pub enum InboundError {
    #[error("the group has stopped: {0}")]
    Stopped(String),
    #[error("invalid request: {0}")]
    Invalid(String),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Term(#[from] TermTooHigh),
    #[error("this replica has lost log entries that it had acknowledged")]
    LostEntries,
    #[error(
        "the leader lacks entry {applied}, which this replica has applied: the disks of other members have lost \
         acknowledged writes. Keep this data directory, because it may have the only copy"
    )]
    LeaderLacksEntries { applied: LogId },
    /// The call had no effect and may be retried later.
    #[error("the log of this replica has lost its vote; it waits for the other voters")]
    LostVote,
    /// The call had no effect and may be retried later.
    #[error("no free disk space for the entries")]
    Full,
    /// The call had no effect. It may be retried after this node has installed a snapshot that includes index `least`.
    #[error("this node is a new member, and must start with a snapshot up to index {least} or later")]
    BeforeSnapshot { least: LogIndex },
    /// The call had no effect and may be retried later.
    #[error("cannot encrypt the rows of the snapshot yet: {0}")]
    NoKey(KeyLookupError),
}

fn stopped(error: impl std::fmt::Display) -> InboundError {
    InboundError::Stopped(error.to_string())
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotOfferAnswer {
    ContinueAt(u64),
    HigherVote(Vote),
}

impl GroupHandle {
    fn check_terms(&self, vote: Vote, ids: impl IntoIterator<Item = LogId>) -> Result<(), TermTooHigh> {
        check_term(&self.inner.replica.clock, ids.into_iter().map(|id| id.term).fold(vote.term, Ord::max))
    }

    /// A current leader has all committed entries. So its later entries also have higher indexes. If not, the group
    /// stops, because neither history may replace the other.
    fn check_history(&self, vote: Vote, ids: impl IntoIterator<Item = LogId>) -> Result<(), InboundError> {
        let Some(applied) = self.replica().applied_id() else { return Ok(()) };
        let contradicts = |id: LogId| id.term > applied.term && id.index <= applied.index;
        if ids.into_iter().any(contradicts) && vote.term >= self.current_vote().term {
            let error = InboundError::LeaderLacksEntries { applied };
            self.supervisor().fail(error.to_string());
            return Err(error);
        }
        Ok(())
    }

    /// Returns when a leader has shown that this replica lacks entries that it had acknowledged. Its files are then an
    /// old copy, or its disk has lost synced data.
    pub async fn wait_for_lost_entries(&self) {
        self.inner.lost_entries.notified().await;
    }

    /// If the entry does not arrive, the append ends with a conflict, and the leader sends it again.
    async fn wait_for_previous(&self, previous: Option<LogId>) {
        let arrival = async {
            loop {
                let appended = self.inner.appended.notified();
                if self.inner.log.last_id() >= previous {
                    return;
                }
                appended.await;
            }
        };
        drop(tokio::time::timeout(REORDER_TIMEOUT, arrival).await);
    }

    pub async fn handle_append(&self, call: AppendCall) -> Result<AppendAnswer, InboundError> {
        let invalid = |error: std::io::Error| InboundError::Invalid(error.to_string());
        self.check_terms(call.vote, call.entries.iter().map(|entry| entry.id).chain(call.committed))?;
        if call.previous_in_flight {
            self.wait_for_previous(call.previous).await;
        }
        self.check_has_vote()?;
        self.check_history(call.vote, call.entries.iter().map(|entry| entry.id).chain(call.previous))?;
        self.check_required_snapshot(&call)?;
        let payloads = call.entries.iter().map(|entry| &*entry.payload);
        if !log_space::has_space_for(&self.inner.log, payloads.clone())
            || log_space::would_fill_disk(&self.inner.snapshots, payloads, || self.unapplied_bytes())
        {
            return Err(InboundError::Full);
        }
        let entries: Result<_, _> = call.entries.into_iter().map(entry::decode).collect();
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: convert::raft_vote(call.vote),
            prev_log_id: call.previous.map(convert::raft_log_id),
            entries: entries.map_err(invalid)?,
            leader_commit: call.committed.map(convert::raft_log_id),
        };
        match self.inner.raft.append_entries(request).await.map_err(stopped)? {
            Ok(_) => Ok(AppendAnswer::Matched),
            // The leader's Raft library does not expect this conflict, so it must get an error instead.
            Err(AppendError::Conflict { .. }) if call.previous_acknowledged => {
                self.inner.lost_entries.notify_one();
                Err(InboundError::LostEntries)
            }
            Err(AppendError::Conflict { .. }) => Ok(AppendAnswer::Conflict),
            Err(AppendError::HigherVote(vote)) => Ok(AppendAnswer::HigherVote(convert::vote(&vote))),
        }
    }

    pub async fn handle_vote(&self, call: VoteCall) -> Result<VoteAnswer, InboundError> {
        self.check_terms(call.vote, call.last_log)?;
        if let Some(refusal) = self.refuse_candidate(&call) {
            return Ok(refusal);
        }
        let answer = self.inner.raft.vote(vote_request(call)).await.map(vote_answer).map_err(stopped)?;
        let vote = Vote { term: call.vote.term, voted_for: Some(self.me()), committed: false };
        let is_better = (answer.last_log, vote.voted_for) > (call.last_log, call.vote.voted_for);
        if answer.vote == vote && is_better {
            let candidacy = VoteCall { vote, last_log: answer.last_log, transfer_from: None };
            task::spawn(self.clone().retry_after_split_vote(candidacy, call.vote));
        }
        Ok(answer)
    }

    /// If two candidates have the same term, both can lose. The Raft library would then wait for another timeout. To
    /// save this time, the candidate with the newer log or the higher id starts the next election early.
    async fn retry_after_split_vote(self, candidacy: VoteCall, rival: Vote) {
        let delay = self.config().split_vote_delay();
        tokio::time::sleep(delay).await;
        // On a slow disk, the rival may have won but not yet sent a message. Another election would depose it.
        let members = self.status().membership.members;
        let Some(member) = rival.voted_for.and_then(|id| members.get(&id)) else { return };
        let answer = self.inner.transport.pre_vote(self.id(), member, candidacy, delay).await;
        let is_undecided =
            answer.is_ok_and(|answer| answer.vote == rival) && self.current_vote() == candidacy.vote;
        if is_undecided && self.is_electable() {
            tracing::info!(group = self.id().get(), "the vote is split; starting another election");
            // The pre-vote protects a leader that this node does not know yet.
            let pre_vote = true;
            // The call fails only if the group has stopped.
            drop(self.inner.raft.trigger().elect(pre_vote).await);
        }
    }

    /// Answers whether this node would grant its vote. This changes nothing.
    pub async fn handle_pre_vote(&self, call: VoteCall) -> Result<VoteAnswer, InboundError> {
        self.check_terms(call.vote, call.last_log)?;
        if let Some(refusal) = self.refuse_candidate(&call) {
            return Ok(refusal);
        }
        self.inner.raft.pre_vote(vote_request(call)).await.map(vote_answer).map_err(stopped)
    }

    /// Handles a leadership transfer. The chosen successor starts an election, if it is electable. Every other node
    /// only stops waiting for the old leader.
    pub async fn handle_take_leadership(
        &self,
        call: TakeLeadershipCall,
    ) -> Result<Result<(), String>, InboundError> {
        self.check_terms(call.from, call.last_log)?;
        if !self.is_electable() && call.to == self.me() {
            return Ok(Err("the node must not lead now".to_owned()));
        }
        let last_log = call.last_log.map(convert::raft_log_id);
        let request = TransferLeaderRequest::new(convert::raft_vote(call.from), call.to.get(), last_log);
        let answer = self.inner.raft.handle_transfer_leader(request).await.map_err(stopped)?;
        Ok(answer.map_err(|error| error.to_string()))
    }

    /// Returns the offset from which the leader must send the snapshot.
    pub async fn handle_snapshot_offer(
        &self,
        offer: &SnapshotOffer,
    ) -> Result<SnapshotOfferAnswer, InboundError> {
        self.check_terms(offer.vote, offer.last)?;
        self.check_has_vote()?;
        self.check_history(offer.vote, offer.last)?;
        let own_vote = self.current_vote();
        if own_vote.term > offer.vote.term {
            return Ok(SnapshotOfferAnswer::HigherVote(own_vote));
        }
        let (snapshots, id, bytes) = (self.inner.snapshots.clone(), offer.id, offer.bytes);
        if snapshots.has_arrived(id) {
            return Ok(SnapshotOfferAnswer::ContinueAt(bytes));
        }
        let durable = task::blocking(move || snapshots.offer(id, bytes)).await.map_err(stopped)??;
        Ok(SnapshotOfferAnswer::ContinueAt(durable))
    }

    pub async fn handle_snapshot_chunk(
        &self,
        id: SnapshotId,
        offset: u64,
        data: bytes::Bytes,
    ) -> Result<u64, InboundError> {
        let snapshots = self.inner.snapshots.clone();
        Ok(task::blocking(move || snapshots.receive(id, offset, &data)).await.map_err(stopped)??)
    }

    pub async fn handle_snapshot_install(&self, offer: &SnapshotOffer) -> Result<Vote, InboundError> {
        self.check_terms(offer.vote, offer.last)?;
        self.check_has_vote()?;
        self.check_history(offer.vote, offer.last)?;
        let own_vote = self.current_vote();
        if own_vote.term > offer.vote.term {
            return Ok(own_vote);
        }
        if let Some(last) = offer.last
            && self.wait_for_running_install(offer.id, last.index).await?
        {
            return Ok(self.current_vote());
        }
        // Install in a separate task, because a broken connection cancels this call. Cancelling the installation
        // would remove the complete file, and the leader would have to send all of it again.
        let (group, offer) = (self.clone(), offer.clone());
        let installed = task::spawn(async move { group.install_received(offer).await });
        installed.await.map_err(stopped)?
    }

    async fn install_received(&self, offer: SnapshotOffer) -> Result<Vote, InboundError> {
        let _installing = self.inner.install_lock.lock().await;
        if self.inner.snapshots.has_arrived(offer.id) {
            return Ok(self.current_vote());
        }
        let (group, id) = (self.clone(), offer.id);
        task::blocking(move || group.adopt_keys_of(id)).await.map_err(stopped)??;
        let file = self.complete_snapshot(&offer).await.inspect_err(|error| self.stop_if_outdated(error))?;
        if (offer.last, offer.membership_id) != (file.last(), file.head.membership.id) {
            return Err(InboundError::Invalid("the snapshot differs from the announced one".to_owned()));
        }
        let snapshot = raft_snapshot(file).map_err(|error| InboundError::Invalid(error.to_string()))?;
        let vote = convert::raft_vote(offer.vote);
        let answer = self.inner.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        // The Raft library may have refused the snapshot, for example after a change of the leader.
        task::in_place(|| self.replica().drop_other_generations()).map_err(SnapshotError::from)?;
        Ok(convert::vote(&answer.vote))
    }

    /// If this build is too old for a snapshot, another transfer would not help.
    fn stop_if_outdated(&self, error: &InboundError) {
        if let InboundError::Snapshot(SnapshotError::Snapshot(SnapshotFileError::Unsupported {
            error, ..
        })) = error
        {
            self.supervisor().fail(format!("this build {error}; {}", error.remedy()));
        }
    }

    async fn complete_snapshot(&self, offer: &SnapshotOffer) -> Result<SnapshotFile, InboundError> {
        let SnapshotOffer { id, bytes, crc32c, is_streamed, .. } = *offer;
        let snapshots = self.inner.snapshots.clone();
        if !is_streamed {
            return Ok(task::blocking(move || snapshots.complete(id, bytes, crc32c, SnapshotContent::Rows))
                .await
                .map_err(stopped)??);
        }
        let listed =
            |leader| entry::decode_membership(offer.membership.clone()).ok()?.members.remove(&leader);
        let source = offer
            .vote
            .voted_for
            .and_then(listed)
            .ok_or_else(|| InboundError::Invalid("the sender is no member".to_owned()))?;
        let download = Download {
            snapshots,
            replica: self.replica().clone(),
            transport: self.inner.transport.clone(),
            me: self.me(),
            source,
        };
        let file = download.rows(SnapshotCopy { id, bytes, crc32c, is_streamed }).await;
        *self.inner.copy_failure.lock() =
            file.as_ref().err().map(|error| (LogIndex::of(offer.last), error.to_string()));
        Ok(file?)
    }

    /// Waits if an earlier call is already installing this snapshot. Returns true only if that call has installed it.
    async fn wait_for_running_install(&self, id: SnapshotId, last: LogIndex) -> Result<bool, InboundError> {
        while self.inner.snapshots.has_arrived(id) {
            if let Ok(applied) = tokio::time::timeout(CHECK_INTERVAL, self.wait_applied(last)).await {
                return applied.map(|()| true).map_err(stopped);
            }
        }
        Ok(false)
    }

    /// Copies the keys of a received snapshot into the keystore, which then unwraps them. Unwrapping may take time. So
    /// it must happen before the Raft library gets the snapshot, because the library installs the snapshot at once.
    fn adopt_keys_of(&self, id: SnapshotId) -> Result<(), InboundError> {
        let Some(head) = self.inner.snapshots.incoming_head(id)? else { return Ok(()) };
        let replica = self.replica();
        {
            let applied = replica.hold_applying();
            // An outdated snapshot is not installed, so its keys are not needed.
            if head.applied.last <= applied.last {
                return Ok(());
            }
            replica.adopt_keys(&head.applied.state).map_err(SnapshotError::from)?;
        }
        replica.can_write_rows(head.keyring_version).map_err(|error| match error.waits_for() {
            Some(key) => InboundError::NoKey(key),
            None => SnapshotError::from(error).into(),
        })
    }
}

fn vote_request(call: VoteCall) -> VoteRequest<TypeConfig> {
    let mut request =
        VoteRequest::new(convert::raft_vote(call.vote), call.last_log.map(convert::raft_log_id));
    request.leadership_transfer_from = call.transfer_from.map(convert::raft_vote);
    request
}

fn vote_answer(answer: VoteResponse<TypeConfig>) -> VoteAnswer {
    VoteAnswer {
        vote: convert::vote(&answer.vote),
        granted: answer.vote_granted,
        last_log: answer.last_log_id.as_ref().map(convert::log_id),
    }
}
