//! The interface to the other members. The server implements it over gRPC, and tests implement it with a simulated
//! network.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_log::{LogEntry, Vote};
use elastickv_types::{FullNodeId, GroupId, LogId};

use crate::group::{CopyRequest, CopyResponse};
use crate::log_repair::{EntriesRequest, EntriesResponse};
use crate::member::Member;
use crate::snapshots::SnapshotId;

pub type TransportFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, PeerError>> + Send + 'a>>;

/// Why a call to another member failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PeerError {
    #[error("cannot reach {member} at {address}: {reason}")]
    Unreachable { member: String, address: String, reason: String },
    #[error("{member} did not answer within {after:?}")]
    Timeout { member: String, after: Duration },
    #[error("{member} rejected the request: {reason}")]
    Refused { member: String, reason: String },
    /// The member is new, and accepts no entries before it has installed a snapshot.
    #[error("{member} must start with a snapshot")]
    NeedsSnapshot { member: String },
}

#[derive(Clone, Debug)]
pub struct AppendCall {
    pub vote: Vote,
    pub previous: Option<LogId>,
    /// The receiver has acknowledged the entry `previous` to this leader.
    pub previous_acknowledged: bool,
    /// The entry `previous` is in an earlier call, which this call may overtake.
    pub previous_in_flight: bool,
    pub entries: Vec<LogEntry>,
    pub committed: Option<LogId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendAnswer {
    /// All entries are durable.
    Matched,
    /// The entry at `previous` is missing in the log of the receiver, or differs.
    Conflict,
    HigherVote(Vote),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoteCall {
    pub vote: Vote,
    pub last_log: Option<LogId>,
    /// The vote of the leader that has asked the candidate to take over. Its followers then ignore its lease.
    pub transfer_from: Option<Vote>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoteAnswer {
    pub vote: Vote,
    pub granted: bool,
    pub last_log: Option<LogId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TakeLeadershipCall {
    pub from: Vote,
    pub to: FullNodeId,
    pub last_log: Option<LogId>,
}

/// Announces a snapshot before its transfer.
#[derive(Clone, Debug)]
pub struct SnapshotOffer {
    pub vote: Vote,
    pub id: SnapshotId,
    pub bytes: u64,
    pub crc32c: u32,
    /// The file has no rows. The receiver asks the sender for them.
    pub is_streamed: bool,
    pub last: Option<LogId>,
    pub membership_id: Option<LogId>,
    pub membership: Bytes,
}

/// Reads the chunk at an offset. Returns an empty chunk at the end of the snapshot.
pub type ChunkSource = Arc<dyn Fn(u64) -> std::io::Result<Bytes> + Send + Sync>;

/// Every call must end, at the latest after `within`. The Raft library waits for a call even after its own deadline, and
/// sends no further heartbeat to that member meanwhile.
pub trait PeerTransport: Send + Sync + std::fmt::Debug + 'static {
    fn append<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        call: AppendCall,
        within: Duration,
    ) -> TransportFuture<'a, AppendAnswer>;
    fn vote<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        call: VoteCall,
        within: Duration,
    ) -> TransportFuture<'a, VoteAnswer>;
    fn pre_vote<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        call: VoteCall,
        within: Duration,
    ) -> TransportFuture<'a, VoteAnswer>;
    fn take_leadership<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        call: TakeLeadershipCall,
    ) -> TransportFuture<'a, Result<(), String>>;
    /// Sends the missing chunks, and then lets the receiver install the snapshot. Returns the receiver's
    /// vote.
    fn snapshot<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        offer: SnapshotOffer,
        chunks: ChunkSource,
    ) -> TransportFuture<'a, Vote>;
    /// The member answers with [`GroupHandle::handle_copy`](crate::GroupHandle::handle_copy).
    fn copy<'a>(
        &'a self,
        group: GroupId,
        from: &'a Member,
        request: CopyRequest,
        within: Duration,
    ) -> TransportFuture<'a, CopyResponse>;
    /// The member also answers while it repairs its own log.
    fn entries<'a>(
        &'a self,
        group: GroupId,
        from: &'a Member,
        request: EntriesRequest,
        within: Duration,
    ) -> TransportFuture<'a, EntriesResponse>;
}

pub type SharedTransport = Arc<dyn PeerTransport>;
