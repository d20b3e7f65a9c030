//! Conversions between the types of openraft and the types of this project.

use std::io;

use elastickv_types::{FullNodeId, LogId, LogIndex, Term};
use openraft::EntryPayload;
use openraft::impls::leader_id_std::LeaderId;

use crate::member::{Member, MemberId, Membership};

/// The payload of a proposed entry, encoded as in the log.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, derive_more::Display)]
#[debug("Proposal({} bytes)", _0.len())]
#[display("{self:?}")]
pub struct Proposal(pub bytes::Bytes);

/// The result of applying an entry. The proposer of the entry receives this result.
pub type ApplyResult = elastickv_fsm::CommandAnswer;

/// Passes the result of an entry to a closure. One closure can answer many callers, which saves one task per caller.
pub struct Callback<T>(pub Box<dyn FnOnce(T) + Send>);

impl<T: Send + 'static> openraft::raft::responder::Responder<TypeConfig, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = ApplyResult;
    type NodeId = MemberId;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId<u64, MemberId>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = openraft::ChangeMembers<MemberId, Member>;
    type Payload = EntryPayload<Proposal, RaftMembership>;
    type Entry = openraft::alias::DefaultEntryOf<Self>;
    type AsyncRuntime = crate::runtime::RaftRuntime;
    type Responder<T>
        = Callback<T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::AnyError;
}

pub type RaftLogId = openraft::alias::LogIdOf<TypeConfig>;
pub type RaftVote = openraft::alias::VoteOf<TypeConfig>;
pub type RaftEntry = openraft::alias::EntryOf<TypeConfig>;
pub type RaftMembership = openraft::Membership<MemberId, Member>;
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

pub fn log_id(id: &RaftLogId) -> LogId {
    LogId::new(Term::new(id.leader_id.term), LogIndex::new(id.index))
}

pub fn raft_log_id(id: LogId) -> RaftLogId {
    openraft::LogId::new_term_index(id.term.get(), id.index.get())
}

/// The id of the leader of a term. The id consists only of the term, because a term has at most one leader.
pub fn leader_of(term: Term) -> openraft::alias::CommittedLeaderIdOf<TypeConfig> {
    raft_log_id(LogId::new(term, LogIndex::default())).leader_id
}

pub fn vote(vote: &RaftVote) -> elastickv_log::Vote {
    elastickv_log::Vote {
        term: Term::new(vote.leader_id.term),
        voted_for: FullNodeId::from_u64(vote.leader_id.voted_for),
        committed: vote.committed,
    }
}

pub fn raft_vote(vote: elastickv_log::Vote) -> RaftVote {
    // The Raft library's vote always names a candidate. Id 0 means "no candidate", because no node has this id.
    let voted_for = vote.voted_for.map_or(0, FullNodeId::get);
    openraft::Vote { leader_id: LeaderId { term: vote.term.get(), voted_for }, committed: vote.committed }
}

pub fn membership(from: &RaftMembership) -> Membership {
    let id = |raw: &MemberId| FullNodeId::from_u64(*raw);
    Membership {
        voters: from.get_joint_config().iter().map(|set| set.iter().filter_map(id).collect()).collect(),
        members: from.nodes().filter_map(|(raw, member)| Some((id(raw)?, member.clone()))).collect(),
    }
}

pub fn raft_membership(from: &Membership) -> io::Result<RaftMembership> {
    let voters = from.voters.iter().map(|set| set.iter().map(|id| id.get()).collect()).collect();
    let members: std::collections::BTreeMap<_, _> =
        from.members.iter().map(|(id, member)| (id.get(), member.clone())).collect();
    openraft::Membership::new(voters, members).map_err(io::Error::other)
}
