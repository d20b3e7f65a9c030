//! Changes of the membership, and transfer of leadership.

mod reconfiguration;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use elastickv_fsm::{ClusterVersion, ControlState};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, LogIndex, Term};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, PreconditionFailed, RaftError};
use openraft::{ChangeMembers, Precondition};
use tokio::time::Instant;

use super::status::progress;
use super::{GroupError, GroupHandle, not_leader};
use crate::GroupStatus;
use crate::convert::{self, TypeConfig};
use crate::member::{Member, MemberId, Membership};
pub use reconfiguration::MembershipChange;

/// How often a leader checks for an unfinished membership change.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Proof that a node passed the checks for new members. A change of the keys, the encryption stage or the cluster
/// version makes the proof invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemberAdmission {
    /// The log index of the last change to the keys or the stage, at the time of the checks.
    pub control_index: Option<LogIndex>,
    pub cluster_version: ClusterVersion,
}

impl MemberAdmission {
    pub fn at(control: &ControlState) -> Self {
        Self { control_index: control.control_index, cluster_version: control.cluster_version }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipChangeError {
    #[error(transparent)]
    Group(GroupError),
    #[error("the current membership has index {found}, not {expected}")]
    Conflict { expected: LogIndex, found: LogIndex },
    #[error("another membership change is in progress")]
    InProgress,
    #[error("{0} is not a member")]
    UnknownMember(String),
    #[error("{0} is the last voter")]
    LastVoter(String),
    #[error(
        "without {removed}, only {} of {voters} voters would be current, but {} are needed: start or repair \
         {silent}, or remove {silent} first",
        voters - silent.len(), voters / 2 + 1, silent = silent.join(" or ")
    )]
    QuorumLoss { removed: String, voters: usize, silent: Vec<String> },
    #[error("{0} does not answer the leader, so it cannot become a voter")]
    SilentLearner(String),
    #[error("the keys, the encryption stage or the cluster version have changed since the node was checked")]
    AdmissionExpired,
    #[error("the change was proposed, but its outcome is unknown")]
    OutcomeUnknown,
    #[error("the group rejected the change: {0}")]
    Refused(String),
}

impl From<GroupError> for MembershipChangeError {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::Stopped(text) => Self::Refused(text),
            error => Self::Group(error),
        }
    }
}

impl MembershipChangeError {
    /// Whether the change failed because too few members answered.
    fn lacks_responses(&self) -> bool {
        matches!(self, Self::Group(GroupError::NoQuorum) | Self::QuorumLoss { .. } | Self::SilentLearner(_))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaderTransferError {
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("{0} is not a voter")]
    NotAVoter(FullNodeId),
    #[error("no other voter answers and has caught up")]
    NoCandidate,
    #[error("{to} did not take over in time")]
    TookTooLong { to: FullNodeId },
}

fn stopped(error: impl std::fmt::Display) -> LeaderTransferError {
    GroupError::Stopped(error.to_string()).into()
}

fn raft_change(change: MembershipChange, membership: &Membership) -> ChangeMembers<MemberId, Member> {
    match change {
        MembershipChange::AddLearner(member) => {
            ChangeMembers::AddNodes(BTreeMap::from([(member.id().get(), member)]))
        }
        MembershipChange::Promote(id) => ChangeMembers::AddVoterIds(BTreeSet::from([id.get()])),
        MembershipChange::Swap { learner, voter } => {
            let staying = membership.voters.iter().flatten().filter(|id| **id != voter);
            ChangeMembers::ReplaceAllVoters(staying.chain([&learner]).map(|id| id.get()).collect())
        }
        MembershipChange::Remove(id) if membership.is_voter(id) => {
            ChangeMembers::RemoveVoters(BTreeSet::from([id.get()]))
        }
        MembershipChange::Remove(id) => ChangeMembers::RemoveNodes(BTreeSet::from([id.get()])),
    }
}

impl GroupHandle {
    /// Adds a member without a vote. Does nothing if the node is already a member with the same store id.
    pub async fn add_learner(
        &self,
        member: Member,
        expected: Option<LogIndex>,
        admission: MemberAdmission,
    ) -> Result<LogIndex, MembershipChangeError> {
        self.change(MembershipChange::AddLearner(member), expected, Some(admission)).await
    }

    pub async fn promote(
        &self,
        id: FullNodeId,
        expected: Option<LogIndex>,
        admission: MemberAdmission,
    ) -> Result<LogIndex, MembershipChangeError> {
        self.change(MembershipChange::Promote(id), expected, Some(admission)).await
    }

    /// Promotes a learner, and makes a voter a learner.
    pub async fn swap(
        &self,
        learner: FullNodeId,
        voter: FullNodeId,
        expected: Option<LogIndex>,
        admission: MemberAdmission,
    ) -> Result<LogIndex, MembershipChangeError> {
        self.change(MembershipChange::Swap { learner, voter }, expected, Some(admission)).await
    }

    pub async fn remove(
        &self,
        id: FullNodeId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, MembershipChangeError> {
        self.change(MembershipChange::Remove(id), expected, None).await
    }

    /// Runs the change in a separate task, so that the change continues if the caller is cancelled. This matters
    /// because a change of voters consists of two log entries, and both entries must be written.
    async fn change(
        &self,
        change: MembershipChange,
        expected: Option<LogIndex>,
        admission: Option<MemberAdmission>,
    ) -> Result<LogIndex, MembershipChangeError> {
        let group = self.clone();
        let done = task::spawn(async move {
            let Ok(_guard) = group.inner.membership_lock.try_lock() else {
                return Err(MembershipChangeError::InProgress);
            };
            let Some(admission) = admission else {
                // Raft forbids a change until the leader has committed an entry of its own term.
                group.wait_until_ready_to_lead().await?;
                return group.run_change(change, expected, None).await;
            };
            let _admission_guard = group.inner.admission_lock.lock().await;
            let term = group.check_admission(admission).await?;
            group.run_change(change, expected, Some(term)).await
        });
        done.await.unwrap_or(Err(MembershipChangeError::OutcomeUnknown))
    }

    /// Waits until all entries of earlier leaders are applied, and then checks that the admission is still valid.
    /// Returns the current term. During that term, the admission stays valid unless this leader itself changes the
    /// keys.
    async fn check_admission(&self, admission: MemberAdmission) -> Result<Term, MembershipChangeError> {
        let term = self.wait_until_ready_to_lead().await?;
        let control = self.applied().state.control.clone();
        match control.as_deref().map_or_default(MemberAdmission::at) == admission {
            true => Ok(term),
            false => Err(MembershipChangeError::AdmissionExpired),
        }
    }

    /// Returns the status on which the change was checked.
    pub async fn check_change(
        &self,
        change: &MembershipChange,
        expected: Option<LogIndex>,
    ) -> Result<GroupStatus, MembershipChangeError> {
        let status = self.status();
        let found = LogIndex::of(status.membership_id);
        if let Some(expected) = expected.filter(|expected| *expected != found) {
            return Err(MembershipChangeError::Conflict { expected, found });
        }
        if status.membership_pending {
            return Err(MembershipChangeError::InProgress);
        }
        self.check_majority(change, &status.membership).await?;
        Ok(status)
    }

    async fn run_change(
        &self,
        change: MembershipChange,
        expected: Option<LogIndex>,
        term: Option<Term>,
    ) -> Result<LogIndex, MembershipChangeError> {
        let status = self.check_change(&change, expected).await?;
        let current_id = status.membership_id;
        // The change fails if the membership has changed since the check.
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: current_id.map(convert::raft_log_id),
        };
        let in_term = term
            .map(|term| Precondition::CommittedLeaderId { committed_leader_id: convert::leader_of(term) });
        let preconditions = [unchanged].into_iter().chain(in_term);
        let keep_as_learner = !matches!(change, MembershipChange::Remove(_));
        let change = raft_change(change, &status.membership);
        let changed = self.inner.raft.change_membership_if(change, keep_as_learner, preconditions).await;
        let response = changed.map_err(|error| self.change_error(error, expected))?;
        Ok(LogIndex::new(response.log_id.index))
    }

    /// Runs the [safety check](reconfiguration). A member is considered alive only if it answers during this call.
    /// Earlier answers are ignored, because the member may have stopped in the meantime.
    async fn check_majority(
        &self,
        change: &MembershipChange,
        membership: &Membership,
    ) -> Result<(), MembershipChangeError> {
        if SafetyRule::ReconfigurationCheck.is_disabled() {
            return reconfiguration::check(change, membership, &membership.members.keys().copied().collect());
        }
        let started = Instant::now();
        let timeout = self.config().longest_election_timeout();
        let mut metrics = self.inner.raft.metrics();
        // Ask all members now, instead of waiting for the next regular heartbeat.
        drop(self.inner.raft.trigger().heartbeat().await);
        loop {
            let since = started.elapsed();
            let mut live = self.answered_within(since);
            if matches!(change, MembershipChange::Remove(_)) {
                // The remaining voters must be able to commit at once.
                for member in progress(&self.metrics())
                    .iter()
                    .filter(|member| member.id != self.me() && !self.is_current(member))
                {
                    live.remove(&member.id);
                }
            }
            match reconfiguration::check(change, membership, &live) {
                // Only a leader gets answers.
                Err(error) if error.lacks_responses() && !self.is_leader() => {
                    return Err(GroupError::NotLeader { leader: self.leader() }.into());
                }
                Err(error) if error.lacks_responses() && since < timeout => {
                    drop(tokio::time::timeout(timeout - since, metrics.changed()).await);
                }
                checked => return checked,
            }
        }
    }

    /// The ids of this node and of the responsive members. A member is responsive if it has answered a message that is
    /// at most `age` old.
    fn answered_within(&self, age: Duration) -> BTreeSet<FullNodeId> {
        let members = progress(&self.metrics()).into_iter();
        let answered = members.filter(|member| member.last_contact.is_some_and(|last| last <= age));
        answered.map(|member| member.id).chain([self.inner.me]).collect()
    }

    /// Finishes a membership change that an earlier leader left incomplete. A change of voters consists of two log
    /// entries (joint consensus). While the second entry is missing, no other change is possible.
    pub(super) fn finish_changes(&self) {
        self.repeat_while_leading("membership", CHECK_INTERVAL, self.clone(), |group| async move {
            // Only a lost quorum or a concurrent change can prevent this, so there are no permanent errors.
            group.finish_change().await;
            Ok(())
        });
    }

    async fn finish_change(self) {
        let unfinished = || self.is_leader() && self.status().membership.changing();
        if !unfinished() {
            return;
        }
        // If the lock is held, another task on this node is still running the change and will write the second entry.
        let Ok(_guard) = self.inner.membership_lock.try_lock() else { return };
        let status = self.status();
        if !unfinished() {
            return;
        }
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: status.membership_id.map(convert::raft_log_id),
        };
        // A voter that leaves stays as a learner only in a swap, which also adds a voter.
        let is_swap = matches!(&status.membership.voters[..], [old, new] if !new.is_subset(old));
        // An empty change makes the Raft library write the missing second entry.
        let no_voters = ChangeMembers::AddVoterIds(BTreeSet::new());
        let finished = self.inner.raft.change_membership_if(no_voters, is_swap, [unchanged]);
        let group = self.id().get();
        match tokio::time::timeout(self.config().longest_election_timeout(), finished).await {
            Ok(Ok(done)) => tracing::info!(group, index = done.log_id.index, "completed a membership change"),
            Ok(Err(error)) => tracing::info!(group, %error, "a membership change will be completed later"),
            Err(_) => {}
        }
    }

    fn change_error(
        &self,
        error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
        expected: Option<LogIndex>,
    ) -> MembershipChangeError {
        let found = || LogIndex::of(self.status().membership_id);
        let error = match error {
            RaftError::APIError(error) => error,
            RaftError::Fatal(fatal) => return MembershipChangeError::Refused(fatal.to_string()),
        };
        match error {
            ClientWriteError::ForwardToLeader(forward) => not_leader(&forward).into(),
            ClientWriteError::LogEntryDiscarded(_) => MembershipChangeError::OutcomeUnknown,
            ClientWriteError::PreconditionFailed(PreconditionFailed::CommittedLeaderIdMismatch {
                ..
            }) => GroupError::NotLeader { leader: self.leader() }.into(),
            ClientWriteError::PreconditionFailed(_) => {
                MembershipChangeError::Conflict { expected: expected.unwrap_or_else(found), found: found() }
            }
            ClientWriteError::ChangeMembershipError(error) => match error {
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                    MembershipChangeError::InProgress
                }
                ChangeMembershipError::LearnerNotFound(missing) => {
                    let id = FullNodeId::from_u64(missing.node_id).map(|id| id.to_string());
                    MembershipChangeError::UnknownMember(id.unwrap_or_default())
                }
                other => MembershipChangeError::Refused(other.to_string()),
            },
        }
    }

    /// The voters that answer the leader and could therefore take over the leadership. The voter with the longest
    /// log comes first.
    pub fn transfer_candidates(&self) -> Vec<FullNodeId> {
        let status = self.status();
        let max_age = self.config().longest_election_timeout();
        let mut candidates: Vec<_> = status
            .progress
            .iter()
            .filter(|member| member.id != self.inner.me && status.membership.is_voter(member.id))
            .filter(|member| member.last_contact.is_some_and(|age| age <= max_age))
            .collect();
        candidates.sort_by_key(|member| std::cmp::Reverse(member.matched));
        candidates.iter().map(|member| member.id).collect()
    }

    /// Transfers the leadership to a voter, and waits until that voter is the leader. A transfer cannot be cancelled:
    /// if the voter does not take over, the group elects a leader. The transfer runs in a separate task, so it finishes
    /// even if the caller is cancelled.
    pub async fn transfer_leadership_to(&self, to: FullNodeId) -> Result<(), LeaderTransferError> {
        let group = self.clone();
        let done = task::spawn(async move { group.run_transfer(to).await });
        done.await.unwrap_or_else(|error| Err(stopped(error)))
    }

    async fn run_transfer(&self, to: FullNodeId) -> Result<(), LeaderTransferError> {
        let status = self.status();
        if !self.is_leader() {
            return Err(GroupError::NotLeader { leader: status.leader }.into());
        }
        if !status.membership.is_voter(to) {
            return Err(LeaderTransferError::NotAVoter(to));
        }
        self.inner.declined_successor.send_replace(None);
        let mut declined_successor = self.inner.declined_successor.subscribe();
        self.inner.raft.trigger().transfer_leader(to.get()).await.map_err(stopped)?;
        let mut metrics = self.inner.raft.metrics();
        let timeout = self.config().longest_election_timeout();
        let transferred = metrics.wait_until(|now| now.current_leader == Some(to.get()));
        let transferred = tokio::select! {
            result = tokio::time::timeout(timeout, transferred) => result.ok(),
            _ = declined_successor.wait_for(|by| *by == Some(to)) => None,
        };
        let transferred = transferred.ok_or(LeaderTransferError::TookTooLong { to })?;
        transferred.map(drop).map_err(|_| stopped("it was closed"))
    }

    pub async fn transfer_leadership(&self) -> Result<FullNodeId, LeaderTransferError> {
        self.transfer_to_first(&self.transfer_candidates()).await
    }

    /// Tries the candidates in order until one of them accepts the leadership.
    pub async fn transfer_to_first(
        &self,
        candidates: &[FullNodeId],
    ) -> Result<FullNodeId, LeaderTransferError> {
        let mut last = LeaderTransferError::NoCandidate;
        for &to in candidates {
            match self.transfer_leadership_to(to).await {
                Ok(()) => return Ok(to),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}
