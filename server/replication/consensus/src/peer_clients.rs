//! Connects a [`PeerTransport`](crate::PeerTransport) to openraft's network traits: a client for each member.

use std::future::{Future, ready};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use elastickv_log::Vote;
use elastickv_types::{FullNodeId, GroupId, LogIndex};
use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::append_batching::{CommitIndex, batch_while_not_needed, coalesce_commits};
use crate::append_window::{InFlight, MAX_REQUESTS, WINDOW_BYTES, send_within_window};
use crate::convert::{self, RaftLogId, RaftVote, TypeConfig};
use crate::entry;
use crate::log_repair::DamagedEntries;
use crate::member::{Member, MemberId};
use crate::peer_transport::{
    AppendAnswer, AppendCall, ChunkSource, PeerError, SharedTransport, SnapshotOffer, TakeLeadershipCall,
    VoteAnswer, VoteCall,
};
use crate::quorum::Quorum;
use crate::replica::Replica;
use crate::snapshots::{LogHold, SnapshotBytes, SnapshotError, SnapshotFile, Snapshots};
use crate::term_limit::check_term;

type RpcError = RPCError<TypeConfig>;

/// Minimum bandwidth between members, in bytes per second.
const MIN_BANDWIDTH: f64 = 1024.0 * 1024.0;

/// A snapshot transfer is cancelled if it makes no progress for this time. The time is long enough for a restart of
/// the receiver.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
/// A stream keeps deleted data on the disk of its sender, which may be as full as the receiver.
const FULL_RECEIVER_BACKOFF: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const DISPUTE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const DAMAGE_RETRY_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Clone, Debug)]
pub struct PeerClients {
    pub group: GroupId,
    pub transport: SharedTransport,
    pub snapshots: Arc<Snapshots>,
    pub replica: Arc<Replica>,
    pub(crate) damaged_entries: Arc<DamagedEntries>,
    /// Notified when a new member must start with a snapshot.
    pub snapshot_wanted: Arc<Notify>,
    /// Notified when a member needs a snapshot, but the store of this node is too damaged to provide it.
    pub snapshot_failed: Arc<Notify>,
    pub quorum: Arc<Quorum>,
    /// Time limit for the response to an append call. The time for transferring the entries is added to this limit.
    pub append_timeout: Duration,
    /// The last node that refused a leadership transfer or was unreachable during a transfer.
    pub declined_successor: watch::Sender<Option<FullNodeId>>,
}

#[derive(Debug)]
pub struct PeerClient {
    peers: PeerClients,
    member: Member,
    /// Prevents a purge of the entries that the member will need after it has received the snapshot. The hold is
    /// released when this client is dropped. By then, the Raft library knows the result of the transfer.
    log_hold: Option<Arc<LogHold>>,
    committed_at_response: Arc<AtomicU64>,
}

impl RaftNetworkFactory<TypeConfig> for PeerClients {
    type Network = PeerClient;

    async fn new_client(&mut self, _target: MemberId, member: &Member) -> PeerClient {
        PeerClient {
            peers: self.clone(),
            member: member.clone(),
            log_hold: None,
            committed_at_response: Arc::default(),
        }
    }
}

fn rpc_error(error: PeerError) -> RpcError {
    match error {
        PeerError::Unreachable { .. } | PeerError::Refused { .. } | PeerError::NeedsSnapshot { .. } => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        PeerError::Timeout { .. } => RPCError::Network(NetworkError::new(&error)),
    }
}

fn snapshot_error(reason: impl ToString) -> StreamingError<TypeConfig> {
    StreamingError::Unreachable(Unreachable::new(&io::Error::other(reason.to_string())))
}

fn vote_call(request: &VoteRequest<TypeConfig>) -> VoteCall {
    VoteCall {
        vote: convert::vote(&request.vote),
        last_log: request.last_log_id.as_ref().map(convert::log_id),
        transfer_from: request.leadership_transfer_from.as_ref().map(convert::vote),
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotFile;

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let (quorum, at_response) = (self.peers.quorum.clone(), self.committed_at_response.clone());
        let committed = move || CommitIndex {
            at_response: at_response.load(Ordering::Relaxed),
            now: quorum.committed_index(),
        };
        let client = &*self;
        let send = move |request, ahead| {
            let call = client.append_call(request, ahead);
            (payload_bytes(&call), client.append(call, ahead, option.hard_ttl()))
        };
        let answers = send_within_window(
            batch_while_not_needed(coalesce_commits(requests), committed),
            || client.peers.quorum.long_round_trip().is_some(),
            send,
        );
        // If the stream ends without an error, the Raft library continues after the last acknowledged entry.
        Box::pin(ready(Ok(answers.scan((), |(), answer| ready(answer.transpose())).boxed())))
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let ahead = InFlight::default();
        let answer = self.append(self.append_call(request, ahead), ahead, option.hard_ttl()).await?;
        Ok(answer.expect("the call has overtaken no other call"))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let PeerClients { group, transport, .. } = &self.peers;
        let answer = transport.vote(*group, &self.member, vote_call(&request), option.hard_ttl()).await;
        answer.and_then(|answer| self.vote_response(answer)).map_err(rpc_error)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let PeerClients { group, transport, .. } = &self.peers;
        let answer = transport.pre_vote(*group, &self.member, vote_call(&request), option.hard_ttl()).await;
        answer.and_then(|answer| self.vote_response(answer)).map_err(rpc_error)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let peers = self.peers.clone();
        // A member that is down must not make this node copy or verify its store.
        if peers.replica.is_disputed() {
            let reason = "the rows of this replica are disputed, so it sends no snapshot";
            tracing::warn!(group = peers.group.get(), to = %self.member.name, "{reason}");
            return tokio::select! {
                closed = cancel => Err(StreamingError::Closed(closed)),
                () = tokio::time::sleep(DISPUTE_RETRY_INTERVAL) => Err(snapshot_error(reason)),
            };
        }
        let is_running = self.is_running(convert::vote(&vote)).await;
        if !is_running || !peers.snapshots.can_send(&snapshot.snapshot) {
            if is_running
                && !peers.snapshots.current().is_some_and(|current| peers.snapshots.can_send(&current))
            {
                peers.snapshot_wanted.notify_one();
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            return Err(snapshot_error("the member does not answer, or a snapshot with rows is not ready"));
        }
        let is_listed = snapshot.meta.last_membership.get_node(&self.member.id().get()) == Some(&self.member);
        if !is_listed && (peers.group != GroupId::CONTROL || peers.replica.applied().state.is_encrypted()) {
            peers.snapshot_wanted.notify_one();
            return Err(snapshot_error(
                "the snapshot is older than the registration of this member; a newer one is sent next",
            ));
        }
        // The rows may be plaintext or use a closed key, and the receiver may already have reported that it has none.
        if peers.replica.is_data_group()
            && snapshot.snapshot.head.keyring_version < peers.replica.keys.version()
        {
            peers.snapshot_wanted.notify_one();
            return Err(snapshot_error(
                "the snapshot is older than the last change of keys; a newer one is sent next",
            ));
        }
        let (snapshots, replica) = (peers.snapshots.clone(), peers.replica.clone());
        let verified = elastickv_sys::task::blocking(move || snapshots.verify_current(&replica)).await;
        let verified = match verified.map_err(snapshot_error)? {
            Err(error @ SnapshotError::DamagedRow { .. }) => {
                let (group, to) = (peers.group.get(), &self.member.name);
                tracing::error!(
                    group, %to, %error,
                    "cannot send a snapshot, because the store of this node is damaged: replace this node"
                );
                peers.snapshot_failed.notify_one();
                // Wait before returning the error, because each retry reads the snapshot again.
                return tokio::select! {
                    closed = cancel => Err(StreamingError::Closed(closed)),
                    () = tokio::time::sleep(DAMAGE_RETRY_INTERVAL) => Err(snapshot_error(error)),
                };
            }
            verified => verified.map_err(snapshot_error)?,
        };
        let verified = verified.filter(|(file, ..)| file.id == snapshot.snapshot.id);
        let Some((file, bytes, crc32c)) = verified else {
            return Err(snapshot_error(
                "the snapshot was replaced or is damaged; the current one is sent next",
            ));
        };
        let offer = SnapshotOffer {
            vote: convert::vote(&vote),
            id: file.id,
            bytes: file.bytes,
            crc32c,
            is_streamed: !file.has_rows(),
            last: file.last(),
            membership_id: file.head.membership.id,
            membership: file.head.membership.body.clone(),
        };
        self.log_hold = Some(peers.snapshots.hold_log(&file));
        tokio::select! {
            sent = self.send_snapshot(offer, bytes) => {
                let vote = sent.and_then(|vote| self.checked_vote(vote));
                Ok(SnapshotResponse::new(vote.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?))
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        // All voters get this call, so that they stop waiting for the old leader. Only the successor takes
        // over.
        let successor = FullNodeId::from_u64(*request.to_node_id());
        let call = TakeLeadershipCall {
            from: convert::vote(request.from_leader()),
            to: successor.unwrap_or_else(|| self.member.id()),
            last_log: request.last_log_id().map(convert::log_id),
        };
        let PeerClients { group, transport, declined_successor, .. } = &self.peers;
        let response = transport.take_leadership(*group, &self.member, call).await;
        if successor == Some(self.member.id()) && !matches!(response, Ok(Ok(()))) {
            declined_successor.send_replace(successor);
        }
        let response = response.map_err(rpc_error)?;
        response.map(Ok).map_err(|reason| RPCError::Network(NetworkError::from_string(reason)))
    }
}

impl PeerClient {
    fn append_call(&self, request: AppendEntriesRequest<TypeConfig>, ahead: InFlight) -> AppendCall {
        let term = request.vote.leader_id.term;
        let quorum = &self.peers.quorum;
        quorum.leading_since(term);
        let is_acknowledged =
            |id: &RaftLogId| quorum.has_acknowledged(self.member.id().get(), term, id.index);
        let previous_acknowledged = request.prev_log_id.as_ref().is_some_and(is_acknowledged);
        AppendCall {
            vote: convert::vote(&request.vote),
            previous: request.prev_log_id.as_ref().map(convert::log_id),
            previous_acknowledged,
            previous_in_flight: ahead.requests > 0 && !previous_acknowledged,
            entries: request.entries.iter().map(entry::encode).collect(),
            committed: request.leader_commit.as_ref().map(convert::log_id),
        }
    }

    /// Returns `None` if the call has overtaken an earlier one, and must be sent again. That is no conflict for the Raft
    /// library, because the member may have acknowledged the missing entry by now.
    async fn append(
        &self,
        call: AppendCall,
        ahead: InFlight,
        heartbeat_timeout: Duration,
    ) -> Result<Option<AppendResult<TypeConfig>>, RpcError> {
        let PeerClients { group, transport, snapshot_wanted, quorum, damaged_entries, snapshots, .. } =
            &self.peers;
        let AppendCall { previous, previous_in_flight, .. } = call;
        if call.entries.is_empty() && damaged_entries.is_unreadable(LogIndex::after(previous)) {
            // Only an error ends the attempt to send the entry. Until then, the Raft library delays its purge.
            return Err(RPCError::Unreachable(Unreachable::new(&io::Error::other(
                "the next entry is damaged",
            ))));
        }
        let first = call.entries.first().map(|entry| entry.id.index);
        let last = call.entries.last().map(|entry| entry.id).or(previous);
        let is_heartbeat = first.is_none() && ahead.requests == 0;
        let timeout = if is_heartbeat { heartbeat_timeout } else { self.append_timeout(&call, ahead) };
        let began = Instant::now();
        let answer = transport.append(*group, &self.member, call, timeout).await;
        self.committed_at_response.store(quorum.committed_index(), Ordering::Relaxed);
        if is_heartbeat {
            quorum.record_heartbeat(self.member.id().get(), answer.is_ok().then(|| began.elapsed()));
        }
        // Heartbeats continue while a snapshot is being sent. A rejected heartbeat must not trigger another snapshot.
        if let Some(first) = first {
            if matches!(answer, Err(PeerError::NeedsSnapshot { .. })) {
                snapshot_wanted.notify_one();
            }
            snapshots.full_members.record_append(
                self.member.id(),
                first,
                answer.as_ref().is_err_and(is_full),
            );
        }
        Ok(Some(match answer.map_err(rpc_error)? {
            AppendAnswer::Matched => Ok(last.map(convert::raft_log_id)),
            AppendAnswer::Conflict if previous_in_flight => return Ok(None),
            AppendAnswer::Conflict => {
                let invalid =
                    || NetworkError::from_string("the member reported a conflict before the first entry");
                let log_id = convert::raft_log_id(previous.ok_or_else(invalid)?);
                Err(AppendError::Conflict { log_id, hint: None })
            }
            AppendAnswer::HigherVote(vote) => {
                Err(AppendError::HigherVote(self.checked_vote(vote).map_err(rpc_error)?))
            }
        }))
    }

    /// The limit grows with the size of the entries. With a fixed limit, a large call could time out on every attempt.
    fn append_timeout(&self, call: &AppendCall, ahead: InFlight) -> Duration {
        let own = payload_bytes(call);
        // The calls in flight share the link equally, so later calls delay this one too.
        let shares_link = self.peers.quorum.long_round_trip().is_some();
        let later = if shares_link { (own * MAX_REQUESTS).min(WINDOW_BYTES) } else { 0 };
        self.peers.append_timeout
            + Duration::from_secs_f64((ahead.bytes + own + later) as f64 / MIN_BANDWIDTH)
    }

    /// Sends a heartbeat.
    async fn is_running(&self, vote: Vote) -> bool {
        let PeerClients { group, transport, append_timeout, .. } = &self.peers;
        let probe = AppendCall {
            vote,
            previous: None,
            previous_acknowledged: false,
            previous_in_flight: false,
            entries: Vec::new(),
            committed: None,
        };
        let answer = transport.append(*group, &self.member, probe, *append_timeout).await;
        matches!(answer, Ok(_) | Err(PeerError::NeedsSnapshot { .. }))
    }

    /// Converts the vote in a response. The Raft library adopts its term, so the term has the same limit as in a request.
    fn checked_vote(&self, vote: Vote) -> Result<RaftVote, PeerError> {
        check_term(&self.peers.replica.clock, vote.term).map_err(|error| PeerError::Refused {
            member: self.member.name.to_string(),
            reason: error.to_string(),
        })?;
        Ok(convert::raft_vote(vote))
    }

    fn vote_response(&self, answer: VoteAnswer) -> Result<VoteResponse<TypeConfig>, PeerError> {
        let last_log = answer.last_log.map(convert::raft_log_id);
        Ok(VoteResponse::new(self.checked_vote(answer.vote)?, last_log, answer.granted))
    }

    /// Sends a snapshot, and retries as long as the transfer makes progress. These retries continue where the transfer
    /// stopped. The Raft library's own retries would start from the beginning with the newest snapshot. On a busy
    /// cluster, the transfer might then never finish.
    async fn send_snapshot(&self, offer: SnapshotOffer, bytes: SnapshotBytes) -> Result<Vote, PeerError> {
        let (peers, member, clock) = (&self.peers, &self.member, &self.peers.replica.clock);
        let (group, snapshot, to) = (peers.group.get(), offer.id, &member.name);
        tracing::info!(group, %snapshot, %to, bytes = offer.bytes, "sending a snapshot");
        let read = Arc::new(AtomicU64::new(0));
        let chunks: ChunkSource = Arc::new({
            let (read, log_hold) = (read.clone(), self.log_hold.clone());
            move |offset| {
                // The first chunk is read after the member has accepted the offer.
                if let Some(log_hold) = &log_hold {
                    log_hold.accept();
                }
                read.fetch_max(offset, Ordering::Relaxed);
                bytes.read_chunk(offset)
            }
        });
        let (mut sent, mut progress_at) = (0, clock.now());
        loop {
            let answer = peers.transport.snapshot(peers.group, member, offer.clone(), chunks.clone()).await;
            let Err(error) = answer else {
                tracing::info!(group, %snapshot, %to, "the other member has installed the snapshot");
                peers.snapshots.release_stream(offer.id);
                return answer;
            };
            if is_full(&error) {
                tracing::warn!(group, %snapshot, %to, %error, "stopped sending a snapshot");
                peers.snapshots.full_members.record_refused_snapshot();
                if offer.is_streamed {
                    peers.snapshots.release_stream(offer.id);
                } else {
                    peers.snapshot_wanted.notify_one();
                }
                tokio::time::sleep(FULL_RECEIVER_BACKOFF).await;
                return Err(error);
            }
            let streamed = peers.snapshots.streamed_bytes(offer.id);
            let now = read.load(Ordering::Relaxed) + streamed.unwrap_or(0);
            if now > sent {
                (sent, progress_at) = (now, clock.now());
            }
            if clock.now().since(progress_at) > STALL_TIMEOUT || (offer.is_streamed && streamed.is_none()) {
                tracing::warn!(group, %snapshot, %to, sent, %error, "stopped sending a snapshot");
                return Err(error);
            }
            tracing::debug!(
                group, %snapshot, %to, sent, %error,
                "sending a snapshot was interrupted and continues soon"
            );
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

fn is_full(error: &PeerError) -> bool {
    matches!(error, PeerError::Refused { reason, .. } if reason.starts_with("StorageFull"))
}

fn payload_bytes(call: &AppendCall) -> usize {
    call.entries.iter().map(|entry| entry.payload.len()).sum()
}
