//! Raft replication of one group.
//!
//! This is the only crate that uses the Raft library (openraft). It connects the library to the log, the state
//! machine and the other members. Calls to other members go through a [`PeerTransport`], which the server
//! implements. The crate's public API contains only types of this project.
//!
//! The crate adds guarantees that the library does not give:
//!
//! - An entry is applied only after it is durable on this node.
//! - An interrupted snapshot transfer continues where it stopped.
//! - A membership change fails if the membership has changed since the caller read it.
//! - A leader without a quorum reports this state, and rejects proposals.

mod append_batching;
mod append_window;
mod config;
mod convert;
mod entry;
mod group;
mod log_repair;
mod log_space;
mod log_store;
mod member;
mod node_keys;
mod peer_clients;
mod peer_transport;
mod quorum;
mod read_lease;
mod recent_waits;
mod replica;
mod round_trips;
mod runtime;
mod snapshots;
mod state_machine;
mod status;
mod stored_group;
mod term_limit;
#[cfg(test)]
mod tests;
mod watchdog;

pub use config::GroupConfig;
pub use convert::ApplyResult;
pub use elastickv_log::LostRecords;
pub use group::{
    CommitState, CommitStatus, ComparisonFindings, ComparisonSchedule, CopyRequest, CopyResponse, EraseError,
    FileCounts, GroupError, GroupHandle, GroupParts, GroupTimestamps, InboundError, Lag, LeaderTransferError,
    MemberAdmission, MembershipChange, MembershipChangeError, OpenGroupError, PreparedGroup, ProposalAnswer,
    ProposalCallback, ProposeError, SnapshotCopy, SnapshotOfferAnswer, SnapshotTaken, StartProgress,
    TakeSnapshotError, claimed_last, open_log,
};
pub use log_repair::{EntriesRequest, EntriesResponse, LogRepair, OpenedLog};
pub use log_store::SyncTimes;
pub use member::{Member, MemberId, Membership};
pub use node_keys::{NodeKeys, NodeKeysError, key_table};
pub use peer_transport::{
    AppendAnswer, AppendCall, ChunkSource, PeerError, PeerTransport, SharedTransport, SnapshotOffer,
    TakeLeadershipCall, TransportFuture, VoteAnswer, VoteCall,
};
pub use replica::{
    CompactionPacer, CompactionRewrite, CopiedRow, GcStepResult, GroupWaitReason, KeyScan, LostRows,
    ReadView, Replica, RewriteError, RewritePhase, RewriteProgress, RewriteStepResult,
};
pub use snapshots::{SnapshotError, SnapshotId};
pub use status::{GroupRole, GroupStatus, MemberProgress};
pub use stored_group::{ReplayedState, StoredGroup, differing_cutovers, log_shows_keys};
