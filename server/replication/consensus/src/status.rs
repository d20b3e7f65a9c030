//! The status of a group.

use std::time::Duration;

use elastickv_log::LogStats;
use elastickv_types::{FullNodeId, LogId, LogIndex, Term, Timestamp};

use crate::member::Membership;
use crate::replica::GroupWaitReason;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupRole {
    Leader,
    Candidate,
    Follower,
    /// A member without a vote, or a node that is not a member yet.
    Learner,
    Stopped,
}

/// What the leader knows about another member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberProgress {
    pub id: FullNodeId,
    pub matched: Option<LogIndex>,
    pub last_contact: Option<Duration>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct GroupStatus {
    pub role: GroupRole,
    pub leader: Option<FullNodeId>,
    pub term: Term,
    pub committed: Option<LogId>,
    pub applied: Option<LogId>,
    pub last_log: Option<LogId>,
    pub first_log_index: LogIndex,
    pub snapshot: Option<LogId>,
    pub membership: Membership,
    pub membership_id: Option<LogId>,
    /// Whether the current membership is uncommitted or is a joint configuration.
    pub membership_pending: bool,
    /// For a leader: a majority has answered within two election timeouts. For other nodes: a message from a leader has
    /// arrived within two election timeouts.
    pub has_quorum: bool,
    /// How long this node has been leader. A member without a `last_contact` has not answered during this
    /// time.
    pub leading_for: Option<Duration>,
    pub progress: Vec<MemberProgress>,
    pub last_commit_ts: Timestamp,
    pub waiting: Option<GroupWaitReason>,
    pub fault: Option<String>,
    pub log: LogStats,
}
