//! Calls to other nodes over gRPC.

mod calls;
mod connections;
pub mod copies;
mod request_stream;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::{
    AppendAnswer, AppendCall, ChunkSource, CopyRequest, CopyResponse, EntriesRequest, EntriesResponse,
    Member, PeerError, PeerTransport, Replica, SnapshotId, SnapshotOffer, TakeLeadershipCall,
    TransportFuture, VoteAnswer, VoteCall,
};
use elastickv_datadir::ClusterSecret;
use elastickv_keyring::FileKeys;
use elastickv_log::Vote;
use elastickv_proto::v1;
use elastickv_proto::v1::peer_client::PeerClient;
use elastickv_proto::v1::register_writers_response::Result as RegistrationAnswer;
use elastickv_store::{EncodedCall, StoreError, Transport, TransportError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{ErrorReason, GroupId, KeyId, LogIndex, NodeName, PeerAddress, StoreId};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, Stream, StreamExt};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{Response, Status};

use crate::convert;
use crate::error_response::reason;
use crate::identity::{ClusterIdentity, LocalIdentity, RequiredSnapshots};
use crate::net::Channel;

pub use connections::PeerConnections;
use connections::{AppendStream, client};
pub(crate) use request_stream::{STREAM_LIFETIME, answer_stream};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a capability request. The member may have to call its KEK provider before it answers.
const CAPABILITY_TIMEOUT: Duration = Duration::from_millis(2500);
/// Appends above this size use the separate connection for bulk transfers.
const BULK_APPEND_BYTES: usize = 256 << 10;
/// A snapshot transfer fails if the receiver reads nothing for this long.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(1);

/// The final response to the registration of a writer. A retry would have the same result.
pub type RegistrationResult = Result<(), v1::WritersRejected>;

#[derive(derive_more::Debug)]
#[debug("RegistrationResponse")]
pub struct RegistrationResponse {
    /// `None` if the member is not the leader.
    pub result: Option<RegistrationResult>,
    /// Whether the member knows that all rows of the cluster are encrypted.
    pub is_rewritten: bool,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{node} has files without encryption, but the cluster has encrypted all its files: they are old copies or forged"
)]
pub struct OldFiles {
    pub node: String,
}

#[derive(Debug)]
pub struct Peers {
    pub me: NodeName,
    /// Set when the control group has started.
    pub control: OnceLock<Weak<Replica>>,
    pub identity: Arc<LocalIdentity>,
    pub file_keys: Arc<FileKeys>,
    pub connections: PeerConnections,
    pub memory: elastickv_store::MemoryBudget,
    /// The member that reported that this node was removed from the cluster.
    pub removed_by: Arc<Mutex<Option<String>>>,
    /// Set if another node has used this node's name before. This node notices it when a member expects a different
    /// store id (the id of the data directory). The values are the member's name and the expected store id.
    pub predecessor: Mutex<Option<(String, StoreId)>>,
    /// The store ids of this node's replicas of data groups.
    pub replica_stores: Mutex<BTreeMap<GroupId, StoreId>>,
    /// The repairs of logs that run before their replicas start.
    pub log_repairs: Mutex<BTreeMap<GroupId, Weak<elastickv_consensus::LogRepair>>>,
}

fn unreachable(member: &str, address: &PeerAddress, reason: impl ToString) -> PeerError {
    PeerError::Unreachable {
        member: member.to_owned(),
        address: address.to_string(),
        reason: reason.to_string(),
    }
}

impl Peers {
    /// Asks the node at an address for its identity.
    pub(crate) async fn identify(
        &self,
        node: &NodeName,
        address: &PeerAddress,
    ) -> Result<v1::IdentifyResponse, PeerError> {
        let failed = |reason: String| unreachable("the node", address, reason);
        let mut client = client(self.connections.to(node, address).map_err(failed)?);
        let response = tokio::time::timeout(REQUEST_TIMEOUT, client.identify(v1::IdentifyRequest {})).await;
        let response = response.map_err(|_| failed(format!("no answer within {REQUEST_TIMEOUT:?}")))?;
        response.map(Response::into_inner).map_err(|status| failed(status.message().to_owned()))
    }

    pub(crate) async fn invite(
        &self,
        to: &Member,
        cluster: &ClusterIdentity,
        secret: &ClusterSecret,
        required: &RequiredSnapshots,
        file_key: Option<v1::SidecarKey>,
    ) -> Result<(), PeerError> {
        let group = |(group, min_index): (&GroupId, &LogIndex)| v1::GroupBeginning {
            group_id: group.get(),
            least_snapshot_index: min_index.get(),
        };
        let request = v1::InviteRequest {
            cluster_id: Bytes::copy_from_slice(cluster.id.as_bytes()),
            cluster_name: cluster.name.to_string(),
            from_node: self.me.to_string(),
            to_node: to.name.to_string(),
            to_store: Bytes::copy_from_slice(to.store_id.as_bytes()),
            beginning: required.iter().map(group).collect(),
            cluster_secret: secret.0.clone(),
            file_key,
        };
        self.wait_for_response(to, REQUEST_TIMEOUT, self.client(to)?.invite(request)).await.map(|_| ())
    }

    /// Asks a node whether it would accept an invitation, and what it would then answer to [`Self::capability`].
    pub(crate) async fn check_invitation(
        &self,
        to: &Member,
        cluster: Option<ClusterIdentity>,
        probe: Option<v1::KekProbe>,
    ) -> Result<v1::CapabilityResponse, PeerError> {
        let v1::Envelope { cluster_id, from_node, to_node, to_store, cluster_secret, .. } =
            self.envelope(GroupId::CONTROL, to);
        let invitation = v1::InviteRequest {
            cluster_id,
            cluster_name: cluster.map_or_default(|cluster| cluster.name.to_string()),
            from_node,
            to_node,
            to_store,
            cluster_secret,
            ..v1::InviteRequest::default()
        };
        let request = v1::CheckInvitationRequest { invitation: Some(invitation), probe };
        self.wait_for_response(to, CAPABILITY_TIMEOUT, self.client(to)?.check_invitation(request)).await
    }

    /// Asks a member for the information that the preflight checks of encryption operations need.
    pub(crate) async fn capability(
        &self,
        to: &Member,
        probe: Option<v1::KekProbe>,
    ) -> Result<v1::CapabilityResponse, PeerError> {
        let request = v1::CapabilityRequest { envelope: Some(self.envelope(GroupId::CONTROL, to)), probe };
        let response =
            self.wait_for_response(to, CAPABILITY_TIMEOUT, self.client(to)?.capability(request)).await?;
        // The member has accepted the envelope. Without this, the leader that ends a rewrite could stay unconfirmed.
        self.file_keys.confirm_plaintext();
        Ok(response)
    }

    /// Asks a member to register this node as a writer.
    pub(crate) async fn register_writers(
        &self,
        to: &Member,
        request: v1::RegisterWritersRequest,
    ) -> Result<RegistrationResponse, PeerError> {
        let mut client = self.client(to)?;
        let envelope = Some(self.envelope(GroupId::CONTROL, to));
        let request = v1::RegisterWritersRequest { envelope, ..request };
        let call = async {
            match client.register_writers(request).await {
                Err(status) if reason(&status).as_deref() == Some(ErrorReason::ForeignStore.name()) => {
                    let (reason, message) = ("ForeignStore".to_owned(), status.message().to_owned());
                    let rejected = v1::WritersRejected { reason, message };
                    let result = Some(RegistrationAnswer::Rejected(rejected));
                    Ok(Response::new(v1::RegisterWritersResponse { result, rewritten: false }))
                }
                response => response,
            }
        };
        let response = self.wait_for_response(to, REQUEST_TIMEOUT, call).await?;
        let result = match response.result.ok_or_else(|| Self::malformed(to))? {
            RegistrationAnswer::Accepted(_) => Some(Ok(())),
            RegistrationAnswer::Rejected(rejected) => Some(Err(rejected)),
            RegistrationAnswer::NotLeader(_) => None,
        };
        Ok(RegistrationResponse { result, is_rewritten: response.rewritten })
    }

    /// Asks a member for the wrapped form of some keys, or of all keys.
    pub(crate) async fn key_wraps(
        &self,
        to: &Member,
        keys: &[KeyId],
        timeout: Duration,
    ) -> Result<Vec<v1::KeyWrap>, PeerError> {
        let mut client = self.client(to)?;
        let envelope = Some(self.envelope(GroupId::CONTROL, to));
        let request = v1::KeyWrapsRequest { envelope, key_ids: keys.iter().map(|key| key.get()).collect() };
        Ok(self.wait_for_response(to, timeout, client.key_wraps(request)).await?.keys)
    }

    /// The caller must pass the response to [`Self::check_response`]. Otherwise, the connection is considered dead.
    fn client(&self, to: &Member) -> Result<PeerClient<Channel>, PeerError> {
        let channel = self.connections.for_request(&to.name, &to.address);
        channel.map(client).map_err(|reason| unreachable(to.name.as_str(), &to.address, reason))
    }

    fn bulk_client(&self, to: &Member) -> Result<PeerClient<Channel>, PeerError> {
        let channel = self.connections.bulk(&to.name, &to.address);
        channel.map(client).map_err(|reason| unreachable(to.name.as_str(), &to.address, reason))
    }

    fn replace_bulk_after_timeout<T>(&self, to: &Member, result: &Result<T, PeerError>) {
        if matches!(result, Err(PeerError::Timeout { .. })) {
            self.connections.bulk_unanswered(&to.address);
        }
    }

    fn envelope(&self, group: GroupId, to: &Member) -> v1::Envelope {
        let from_store = self.replica_stores.lock().get(&group).copied().unwrap_or(self.identity.store_id());
        v1::Envelope {
            cluster_id: convert::cluster(self.identity.cluster()).0,
            from_node: self.me.to_string(),
            from_store: Bytes::copy_from_slice(from_store.as_bytes()),
            to_node: to.name.to_string(),
            to_store: Bytes::copy_from_slice(to.store_id.as_bytes()),
            group_id: group.get(),
            cluster_secret: self.identity.cluster_secret().map_or_default(|secret| secret.0),
            refuses_plaintext_files: self.file_keys.refuses_plaintext(),
            has_unconfirmed_files: self.file_keys.has_unconfirmed_plaintext(),
        }
    }

    /// Finds a node that has used plaintext files after the cluster has encrypted all its files (ADR 110). A forger can
    /// remove each trace of that event from one disk, but not from the other members.
    pub(crate) fn check_files(&self, envelope: &v1::Envelope) -> Result<(), OldFiles> {
        if SafetyRule::NoOldFiles.is_disabled() {
            return Ok(());
        }
        if envelope.refuses_plaintext_files && self.file_keys.has_unconfirmed_plaintext() {
            return Err(OldFiles { node: self.me.to_string() });
        }
        if envelope.has_unconfirmed_files && self.file_keys.refuses_plaintext() {
            return Err(OldFiles { node: envelope.from_node.clone() });
        }
        // A forged membership can make a node call itself.
        if !envelope.refuses_plaintext_files && envelope.from_node != self.me.as_str() {
            self.file_keys.confirm_plaintext();
        }
        Ok(())
    }

    async fn wait_for_response<T>(
        &self,
        to: &Member,
        timeout: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, PeerError> {
        match tokio::time::timeout(timeout, call).await {
            Ok(response) => self.check_response(to, response),
            Err(_) => Err(PeerError::Timeout { member: to.name.to_string(), after: timeout }),
        }
    }

    fn check_response<T>(&self, to: &Member, response: Result<Response<T>, Status>) -> Result<T, PeerError> {
        let response = response.map_err(|status| self.to_peer_error(to, &status))?;
        self.connections.answered(&to.address);
        Ok(response.into_inner())
    }

    fn to_peer_error(&self, to: &Member, status: &Status) -> PeerError {
        let member = to.name.to_string();
        let Some(reason) = reason(status) else { return unreachable(&member, &to.address, status.message()) };
        self.connections.answered(&to.address);
        match ErrorReason::parse(&reason) {
            Some(ErrorReason::SnapshotNeeded) => return PeerError::NeedsSnapshot { member },
            Some(ErrorReason::Removed) => *self.removed_by.lock() = Some(member.clone()),
            _ => {}
        }
        PeerError::Refused { member, reason: format!("{reason}: {}", status.message()) }
    }

    fn malformed(to: &Member) -> PeerError {
        PeerError::Refused { member: to.name.to_string(), reason: "cannot decode its response".to_owned() }
    }

    async fn send_append(
        &self,
        mut peer: PeerClient<Channel>,
        to: &Member,
        request: v1::AppendRequest,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        let answered = match self.connections.take_stream(&to.address) {
            Some(stream) => stream.send(request.clone()).await,
            None => None,
        };
        // Appends are idempotent, so they can be repeated after any failure.
        let (stream, response) = match answered {
            Some(Ok(answered)) => answered,
            Some(Err(_)) | None => AppendStream::open(request, |requests| peer.append(requests)).await?,
        };
        self.connections.keep_stream(&to.address, stream);
        Ok(Response::new(response))
    }

    async fn send_snapshot(
        &self,
        group: GroupId,
        to: &Member,
        offer: SnapshotOffer,
        chunks: ChunkSource,
    ) -> Result<Vote, PeerError> {
        let mut bulk = self.bulk_client(to)?;
        let (vote, meta) = (Some(convert::vote_to_wire(offer.vote)), Some(convert::meta_to_wire(&offer)));
        let envelope = || Some(self.envelope(group, to));
        let request = v1::OfferSnapshotRequest { envelope: envelope(), vote, meta: meta.clone() };
        let response = self.wait_for_response(to, REQUEST_TIMEOUT, bulk.offer_snapshot(request)).await?;
        if let Some(higher) = response.higher_vote {
            return Ok(convert::vote_from_wire(higher));
        }
        if response.durable_bytes < offer.bytes {
            let last_read = Arc::new(Mutex::new(Instant::now()));
            let stream =
                chunk_stream(envelope(), offer.id, response.durable_bytes, chunks, last_read.clone());
            let Some(response) = wait_while_transferring(&last_read, bulk.send_snapshot(stream)).await else {
                return Err(PeerError::Timeout { member: to.name.to_string(), after: TRANSFER_TIMEOUT });
            };
            self.check_response(to, response)?;
        }
        let install = v1::InstallSnapshotRequest { envelope: envelope(), vote, meta };
        // There is no timeout, because installing a snapshot can take very long. A retry could not start during the
        // installation anyway. If the connection breaks, the call ends.
        let installed = self.check_response(to, bulk.install_snapshot(install).await)?;
        installed.vote.map(convert::vote_from_wire).ok_or_else(|| Self::malformed(to))
    }
}

/// Waits for the response to a snapshot transfer. Returns `None` if the member stops reading for too long.
async fn wait_while_transferring<T>(last_read: &Mutex<Instant>, call: impl Future<Output = T>) -> Option<T> {
    tokio::pin!(call);
    loop {
        let until = *last_read.lock() + TRANSFER_TIMEOUT;
        match tokio::time::timeout_at(until, &mut call).await {
            Ok(response) => return Some(response),
            Err(_) if *last_read.lock() + TRANSFER_TIMEOUT > until => {}
            Err(_) => return None,
        }
    }
}

/// Streams the chunks of a snapshot, starting at offset `from`. Only the first chunk has the envelope (the names of
/// sender and receiver). `last_read` records when the transport last took a chunk.
fn chunk_stream(
    mut envelope: Option<v1::Envelope>,
    id: SnapshotId,
    from: u64,
    chunks: ChunkSource,
    last_read: Arc<Mutex<Instant>>,
) -> impl Stream<Item = v1::SnapshotChunk> + Send + 'static {
    let snapshot_id = Bytes::copy_from_slice(id.as_bytes());
    stream::unfold(from, move |offset| {
        let (envelope, snapshot_id, chunks) = (envelope.take(), snapshot_id.clone(), chunks.clone());
        *last_read.lock() = Instant::now();
        async move {
            let data = elastickv_sys::task::blocking(move || chunks(offset)).await.ok()?.ok()?;
            if data.is_empty() {
                return None;
            }
            let next = offset + data.len() as u64;
            let crc32c = elastickv_crc::crc32c(&data);
            Some((v1::SnapshotChunk { envelope, snapshot_id, offset, data, crc32c }, next))
        }
    })
    .boxed()
}

impl Transport for Peers {
    fn send(&self, to: &Member, call: EncodedCall) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let connections = self.connections.for_calls(&to.name, &to.address);
        let EncodedCall { procedure, request, request_id } = call;
        let request = v1::CallRequest {
            envelope: Some(self.envelope(GroupId::CONTROL, to)),
            procedure,
            request,
            request_id,
        };
        let (memory, removed_by, member) = (self.memory.clone(), self.removed_by.clone(), to.name.clone());
        Box::pin(async move {
            let result = connections.map_err(|_| TransportError::NotSent)?.call(request, &memory).await;
            // A learner whose groups are all on removed nodes sends nothing but calls to the members.
            if matches!(&result, Err(TransportError::Failed(StoreError::Refused { reason, .. })) if reason == ErrorReason::Removed.name())
            {
                *removed_by.lock() = Some(member.to_string());
            }
            result
        })
    }
}

impl PeerTransport for Peers {
    fn append<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        call: AppendCall,
        timeout: Duration,
    ) -> TransportFuture<'a, AppendAnswer> {
        Box::pin(async move {
            // After a recovery, the lost members can still be a majority of the old voters. They must commit nothing.
            if let Some(by) =
                self.removed_by.lock().clone().filter(|_| !SafetyRule::RemovedNodeStops.is_disabled())
            {
                return Err(PeerError::Refused { member: by, reason: "this node was removed".to_owned() });
            }
            // Large messages must not delay heartbeats.
            let bytes: usize = call.entries.iter().map(|entry| entry.payload.len()).sum();
            let request = convert::append_to_wire(self.envelope(group, to), call);
            let response = if bytes > BULK_APPEND_BYTES {
                let mut peer = self.bulk_client(to)?;
                let append = async {
                    let (stream, response) =
                        AppendStream::open(request, |requests| peer.append(requests)).await?;
                    stream.close();
                    Ok(Response::new(response))
                };
                let response = self.wait_for_response(to, timeout, append).await;
                self.replace_bulk_after_timeout(to, &response);
                response
            } else {
                self.wait_for_response(to, timeout, self.send_append(self.client(to)?, to, request)).await
            };
            convert::append_answer_from_wire(response?).ok_or_else(|| Self::malformed(to))
        })
    }

    fn vote<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        call: VoteCall,
        timeout: Duration,
    ) -> TransportFuture<'a, VoteAnswer> {
        Box::pin(async move {
            let request = convert::vote_call_to_wire(self.envelope(group, to), call);
            let response = self.wait_for_response(to, timeout, self.client(to)?.vote(request)).await?;
            convert::vote_answer_from_wire(response).ok_or_else(|| Self::malformed(to))
        })
    }

    fn pre_vote<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        call: VoteCall,
        timeout: Duration,
    ) -> TransportFuture<'a, VoteAnswer> {
        Box::pin(async move {
            let request = convert::vote_call_to_wire(self.envelope(group, to), call);
            let response = self.wait_for_response(to, timeout, self.client(to)?.pre_vote(request)).await?;
            convert::vote_answer_from_wire(response).ok_or_else(|| Self::malformed(to))
        })
    }

    fn take_leadership<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        call: TakeLeadershipCall,
    ) -> TransportFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let mut peer = self.client(to)?;
            let request = convert::take_to_wire(self.envelope(group, to), call);
            let response = self.wait_for_response(to, REQUEST_TIMEOUT, peer.take_leadership(request)).await?;
            Ok(if response.accepted { Ok(()) } else { Err(response.reason) })
        })
    }

    fn copy<'a>(
        &'a self,
        group: GroupId,
        from: &'a Member,
        request: CopyRequest,
        within: Duration,
    ) -> TransportFuture<'a, CopyResponse> {
        Box::pin(self.request_copy(group, from, request, within))
    }

    fn entries<'a>(
        &'a self,
        group: GroupId,
        from: &'a Member,
        request: EntriesRequest,
        within: Duration,
    ) -> TransportFuture<'a, EntriesResponse> {
        Box::pin(self.request_entries(group, from, request, within))
    }

    fn snapshot<'a>(
        &'a self,
        group: GroupId,
        to: &'a Member,
        offer: SnapshotOffer,
        chunks: ChunkSource,
    ) -> TransportFuture<'a, Vote> {
        Box::pin(async move {
            let result = self.send_snapshot(group, to, offer, chunks).await;
            self.replace_bulk_after_timeout(to, &result);
            result
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 100 chunks to a member that pauses after each chunk. Returns the number of chunks that arrived.
    async fn transfer(pause_after: impl Fn(u64) -> Duration) -> Option<usize> {
        let chunks: ChunkSource = Arc::new(|offset| Ok(if offset < 100 { "x".into() } else { Bytes::new() }));
        let last_read = Arc::new(Mutex::new(Instant::now()));
        let id = SnapshotId::from_slice(&[1; 16]).unwrap();
        let stream = chunk_stream(None, id, 0, chunks, last_read.clone());
        let member = stream.then(|chunk| tokio::time::sleep(pause_after(chunk.offset))).count();
        wait_while_transferring(&last_read, member).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_transfer_times_out_only_if_it_stalls() {
        let slow = Duration::from_secs(50);
        let started = Instant::now();
        assert_eq!(transfer(|_| slow).await, Some(100));
        assert!(started.elapsed() >= Duration::from_secs(5000));

        let stall = TRANSFER_TIMEOUT + Duration::from_secs(1);
        assert_eq!(transfer(|offset| if offset == 20 { stall } else { slow }).await, None);
    }
}
