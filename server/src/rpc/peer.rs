//! `elastickv.v1.Peer`: calls between nodes. Each request names its sender and its receiver. This service checks both
//! names, and checks that the sender is a member (ADR 68).

use std::sync::Arc;

use elastickv_consensus::{GroupHandle, SnapshotOfferAnswer, VoteCall};
use elastickv_datadir::ClusterSecret;
use elastickv_fsm::serialized;
use elastickv_lifecycle::Operations;
use elastickv_proto::v1;
use elastickv_proto::v1::peer_server::Peer;
use elastickv_store::replica_store_id;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{ClusterId, ErrorReason, GroupId, LoadToken, LogIndex, NodeName, StoreId};
use futures_util::stream::{BoxStream, StreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Request, Response, Status, Streaming};

use super::slow_requests::RequestTimer;
use super::{RpcResult, registration, wire};
use crate::config::ClusterSetup;
use crate::convert;
use crate::error_response::ErrorResponse;
use crate::identity::{ClusterIdentity, JoinError, LocalIdentity, RequiredSnapshots};
use crate::lifecycle;
use crate::listener::access::AccessClass;
use crate::listener::{Caller, check_is_node, not_a_member};
use crate::node::Node;
use crate::peers::{STREAM_LIFETIME, answer_stream};

#[derive(Clone, Debug)]
pub struct PeerService {
    pub node: Arc<Node>,
    pub operations: Arc<Operations>,
    /// Becomes true when the server closes its connections. Open streams would delay that.
    pub stopped: watch::Receiver<bool>,
}

/// Builds the response to `Identify`. The token in `load` identifies the current process of this node.
pub fn identify_response(
    identity: &LocalIdentity,
    encryption_enabled: bool,
    load: Option<LoadToken>,
) -> v1::IdentifyResponse {
    let (cluster_id, cluster_name) = convert::cluster(identity.cluster());
    v1::IdentifyResponse {
        node_name: identity.node_name().to_string(),
        store_id: bytes::Bytes::copy_from_slice(identity.store_id().as_bytes()),
        waiting: cluster_id.is_empty(),
        encryption_enabled,
        load_token: load.map_or(0, LoadToken::get),
        build: Some(crate::build::own()),
        cluster_id,
        cluster_name,
    }
}

fn required_snapshot(raw: &v1::GroupBeginning) -> Option<(GroupId, LogIndex)> {
    Some((GroupId::from_u64(raw.group_id)?, LogIndex::new(raw.least_snapshot_index)))
}

fn malformed() -> ErrorResponse {
    ErrorResponse::malformed("cannot decode the request")
}

impl PeerService {
    /// Fails unless a member has sent the request to this node. Returns the sender, and the group that the request is
    /// for.
    fn check(
        &self,
        caller: &Caller,
        envelope: Option<&v1::Envelope>,
    ) -> Result<(NodeName, GroupHandle), ErrorResponse> {
        let envelope = envelope.ok_or_else(malformed)?;
        let (from, group) = self.check_envelope(caller, envelope)?;
        self.check_member(&from, &group, &envelope.cluster_secret)?;
        Ok((from, group))
    }

    /// For a call that can read data. This node does not need it to catch up, so the cluster secret is not enough.
    fn check_may_read(&self, caller: &Caller, envelope: Option<&v1::Envelope>) -> Result<(), ErrorResponse> {
        let (from, _) = self.check(caller, envelope)?;
        self.node.control_group().member(from.full_id()).map(drop).ok_or_else(|| not_a_member(&caller.actor))
    }

    /// Fails if the request is meant for another node, store or cluster.
    fn check_envelope(
        &self,
        caller: &Caller,
        envelope: &v1::Envelope,
    ) -> Result<(NodeName, GroupHandle), ErrorResponse> {
        check_is_node(&caller.actor, &envelope.from_node)?;
        let own = self.node.identity.cluster();
        if own.is_none() {
            self.record_predecessor(envelope);
        }
        let theirs = ClusterId::from_slice(&envelope.cluster_id);
        if own.as_ref().map(|own| own.id) != theirs || theirs.is_none() {
            let ours = own.map_or_else(|| "none".to_owned(), |own| format!("{} ({})", own.name, own.id));
            let theirs = theirs.map_or_else(|| "none".to_owned(), |id| id.to_string());
            let text = format!("this node belongs to cluster {ours}, but the request comes from {theirs}");
            return Err(ErrorResponse::precondition(ErrorReason::ForeignCluster, text));
        }
        self.check_files(envelope)?;
        let id = GroupId::from_u64(envelope.group_id).unwrap_or(GroupId::CONTROL);
        let replica = self.node.hosting.replica(id).ok_or_else(|| wire::unknown_group(id.get()))?;
        let store = replica.id.map_or(self.node.identity.store_id(), |replica| replica_store_id(id, replica));
        self.check_receiver(&envelope.to_node, &envelope.to_store, store)?;
        let from: NodeName = envelope.from_node.parse().map_err(|_| malformed())?;
        self.check_store(replica.handle(), &from, &envelope.from_store)?;
        Ok((from, replica.handle().clone()))
    }

    /// Stops this node if its own files are the problem. Its membership may then be forged, so it is not checked first.
    fn check_files(&self, envelope: &v1::Envelope) -> Result<(), ErrorResponse> {
        self.node.peers.check_files(envelope).map_err(|old| {
            if old.node == self.node.config.node_name.as_str() {
                self.node.store.supervisor().fail(old.to_string());
            }
            ErrorResponse::precondition(ErrorReason::ForeignStore, old)
        })
    }

    /// Fails unless the sender is a member of the cluster. That is enough for data groups too, because all members
    /// trust each other, and Raft tolerates the messages of a former replica.
    ///
    /// A new or lagging node may not know its leader's name yet, and only that leader can tell it. So while this node
    /// follows no other leader, it also accepts an unknown sender that has the cluster secret.
    fn check_member(&self, from: &NodeName, group: &GroupHandle, secret: &str) -> Result<(), ErrorResponse> {
        if SafetyRule::SenderMembership.is_disabled() {
            return Ok(());
        }
        let (control, id) = (self.node.control_group(), from.full_id());
        if control.was_removed(id) {
            return Err(ErrorResponse::precondition(
                ErrorReason::Removed,
                format!("{from} was removed from the cluster"),
            ));
        }
        let may_lag = || !control.has_quorum() || control.leader() == Some(id);
        if control.is_member(id)
            || group.is_member(id)
            || (may_lag() && self.node.identity.is_cluster_secret(secret))
        {
            return Ok(());
        }
        let text = format!("{} does not know {from} as a member", self.node.config.node_name);
        Err(ErrorResponse::precondition(ErrorReason::NotAMember, text))
    }

    /// Detects that another node has used this node's name before. In that case, members call this node with the right
    /// name but a different store id.
    fn record_predecessor(&self, envelope: &v1::Envelope) {
        let identity = &self.node.identity;
        if envelope.to_node == identity.node_name().as_str()
            && let Some(store) = StoreId::from_slice(&envelope.to_store)
            && store != identity.store_id()
        {
            *self.node.peers.predecessor.lock() = Some((envelope.from_node.clone(), store));
        }
    }

    /// Returns the message of a request and its group, after [`Self::check`].
    fn checked_message<T>(
        &self,
        request: Request<T>,
        envelope: impl FnOnce(&mut T) -> Option<v1::Envelope>,
    ) -> Result<(T, GroupHandle), ErrorResponse> {
        let (caller, mut message) = Caller::with_message(request);
        let (_, group) = self.check(&caller, envelope(&mut message).as_ref())?;
        Ok((message, group))
    }

    async fn answer_stream<Q: Send + 'static, R: Send + 'static, F>(
        &self,
        request: Request<Streaming<Q>>,
        answer: fn(Self, Arc<Caller>, Q) -> F,
    ) -> RpcResult<BoxStream<'static, Result<R, Status>>>
    where
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        let (deadline, mut stopped) = (Instant::now() + STREAM_LIFETIME, self.stopped.clone());
        let expired = async move { drop(timeout_at(deadline, stopped.wait_for(|stopped| *stopped)).await) };
        let (service, (caller, requests)) = (self.clone(), Caller::with_message(request));
        answer_stream(requests, expired, move |request| answer(service.clone(), caller.clone(), request))
            .await
    }

    async fn answer_call(
        self,
        caller: Arc<Caller>,
        call: v1::CallRequest,
    ) -> Result<v1::CallResponse, Status> {
        let v1::CallRequest { envelope, procedure, request, request_id } = call;
        self.check_may_read(&caller, envelope.as_ref())?;
        // Reads and writes of keys count as requests of clients, also if an adapter has sent them.
        let timer = procedure.starts_with("kv.").then(|| {
            let client = Caller { path: procedure.clone(), request_id, ..Caller::default() };
            RequestTimer::start(self.node.clone(), AccessClass::Read, Arc::new(client))
        });
        let result = self.node.store.serve_call(&procedure, request).await;
        if let Some(timer) = timer {
            timer.finish(
                result.as_ref().map_or_else(|error| self.node.refusal(error.clone()).code(), |_| Code::Ok),
            );
        }
        let is_error = result.is_err();
        Ok(v1::CallResponse { response: result.unwrap_or_else(|error| serialized::encode(&error)), is_error })
    }

    async fn answer_append(
        self,
        caller: Arc<Caller>,
        request: v1::AppendRequest,
    ) -> Result<v1::AppendResponse, Status> {
        let (_, group) = self.check(&caller, request.envelope.as_ref())?;
        let call = convert::append_from_wire(request).ok_or_else(malformed)?;
        let answer = group.handle_append(call).await.map_err(ErrorResponse::from)?;
        Ok(convert::append_answer_to_wire(answer))
    }

    fn checked_vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<(VoteCall, GroupHandle), ErrorResponse> {
        let (request, group) = self.checked_message(request, |request| request.envelope.take())?;
        Ok((convert::vote_call_from_wire(&request).ok_or_else(malformed)?, group))
    }

    /// Returns the cluster that invites this node.
    fn check_invitation_from(
        &self,
        caller: &Caller,
        request: &v1::InviteRequest,
    ) -> Result<ClusterIdentity, ErrorResponse> {
        check_is_node(&caller.actor, &request.from_node)?;
        self.check_receiver(&request.to_node, &request.to_store, self.node.identity.store_id())?;
        let id = ClusterId::from_slice(&request.cluster_id).ok_or_else(malformed)?;
        let name = request.cluster_name.parse().map_err(|_| malformed())?;
        let expected = self.node.config.cluster_name.as_ref();
        if expected.is_some_and(|expected| *expected != name) {
            let text = format!("this node was not started for cluster {name}");
            return Err(ErrorResponse::precondition(ErrorReason::ForeignCluster, text));
        }
        if self.node.identity.cluster().is_none() && !self.may_be_invited_by(&request.from_node) {
            let text = format!("this node does not wait for an invitation from {}", request.from_node);
            return Err(ErrorResponse::precondition(ErrorReason::NotWaiting, text));
        }
        if self.node.identity.cluster_id() == Some(id) {
            let from = request.from_node.parse().map_err(|_| malformed())?;
            self.check_member(&from, self.node.control_group(), &request.cluster_secret)?;
        }
        if let Some(ClusterIdentity { name, id }) = self.node.identity.cluster().filter(|own| own.id != id) {
            return Err(ErrorResponse::precondition(
                ErrorReason::ForeignCluster,
                JoinError::Foreign { name, id },
            ));
        }
        Ok(ClusterIdentity { id, name })
    }

    fn check_receiver(&self, to_node: &str, to_store: &[u8], store: StoreId) -> Result<(), ErrorResponse> {
        let name = &self.node.config.node_name;
        if to_node == name.as_str() && to_store == store.as_bytes() {
            return Ok(());
        }
        let text =
            format!("this is {name} with store {store}, but the request is for {to_node} with another store");
        Err(ErrorResponse::precondition(ErrorReason::WrongNode, text))
    }

    /// Fails if the sender has the name of a member, but a different store id. A lagging replica of a data group may
    /// still list an earlier replica of the sender, so the catalog counts as well.
    fn check_store(&self, group: &GroupHandle, from: &NodeName, store: &[u8]) -> Result<(), ErrorResponse> {
        let is_in_catalog = || {
            let replica = self.node.store.groups().catalog().replica(group.id(), from.full_id());
            replica.is_some_and(|replica| replica_store_id(group.id(), replica.id).as_bytes() == store)
        };
        let listed = group.member(from.full_id());
        if listed.is_some_and(|member| member.store_id.as_bytes() != store) && !is_in_catalog() {
            let text = format!("{from} is a member, but the sender has another store id");
            return Err(ErrorResponse::precondition(ErrorReason::ForeignStore, text));
        }
        Ok(())
    }

    /// Whether the node `from` may invite this node.
    fn may_be_invited_by(&self, from: &str) -> bool {
        match &self.node.config.cluster_setup {
            ClusterSetup::Join => true,
            ClusterSetup::BootstrapMembers(members) => members.iter().any(|(name, _)| name.as_str() == from),
            ClusterSetup::Bootstrap | ClusterSetup::None => false,
        }
    }
}

impl Peer for PeerService {
    async fn identify(&self, _request: Request<v1::IdentifyRequest>) -> RpcResult<v1::IdentifyResponse> {
        let encryption = self.node.config.encryption.enabled;
        let load = self.node.keys.as_ref().map(|keys| keys.store.load_token());
        Ok(Response::new(identify_response(&self.node.identity, encryption, load)))
    }

    async fn invite(&self, request: Request<v1::InviteRequest>) -> RpcResult<v1::InviteResponse> {
        let (caller, request) = Caller::with_message(request);
        let cluster = self.check_invitation_from(&caller, &request)?;
        let id = cluster.id;
        let secret = (!request.cluster_secret.is_empty()).then_some(ClusterSecret(request.cluster_secret));
        let required = request.beginning.iter().map(required_snapshot).collect::<Option<RequiredSnapshots>>();
        let required = required.ok_or_else(malformed)?;
        self.node.identity.join(&cluster, secret, &required).map_err(|error| match error {
            JoinError::Foreign { .. } => ErrorResponse::precondition(ErrorReason::ForeignCluster, error),
            JoinError::Write(_) => ErrorResponse::new(Code::Internal, ErrorReason::Fault, error),
        })?;
        self.node.require_first_snapshot();
        if let (Some(keys), Some(key)) = (&self.node.keys, &request.file_key) {
            let encrypted = keys.encrypt_files_of_new_member(id, key, self.node.control_group()).await;
            encrypted.map_err(|error| ErrorResponse::new(Code::Internal, ErrorReason::Fault, error))?;
        }
        Ok(Response::new(v1::InviteResponse {}))
    }

    async fn check_invitation(
        &self,
        request: Request<v1::CheckInvitationRequest>,
    ) -> RpcResult<v1::CapabilityResponse> {
        let (caller, request) = Caller::with_message(request);
        let cluster = self.check_invitation_from(&caller, &request.invitation.ok_or_else(malformed)?)?;
        Ok(Response::new(lifecycle::capability_in(&self.node, Some(cluster), request.probe).await))
    }

    type AppendStream = BoxStream<'static, Result<v1::AppendResponse, Status>>;

    async fn append(&self, request: Request<Streaming<v1::AppendRequest>>) -> RpcResult<Self::AppendStream> {
        self.answer_stream(request, Self::answer_append).await
    }

    async fn vote(&self, request: Request<v1::VoteRequest>) -> RpcResult<v1::VoteResponse> {
        let (call, group) = self.checked_vote(request)?;
        let response = group.handle_vote(call).await.map_err(ErrorResponse::from)?;
        Ok(Response::new(convert::vote_answer_to_wire(response)))
    }

    async fn pre_vote(&self, request: Request<v1::VoteRequest>) -> RpcResult<v1::VoteResponse> {
        let (call, group) = self.checked_vote(request)?;
        let response = group.handle_pre_vote(call).await.map_err(ErrorResponse::from)?;
        Ok(Response::new(convert::vote_answer_to_wire(response)))
    }

    async fn take_leadership(
        &self,
        request: Request<v1::TakeLeadershipRequest>,
    ) -> RpcResult<v1::TakeLeadershipResponse> {
        let (caller, request) = Caller::with_message(request);
        let envelope = request.envelope.as_ref().ok_or_else(malformed)?;
        let (from, group) = self.check_envelope(&caller, envelope)?;
        // A leader that has removed itself hands over the leadership afterwards.
        if group.leader() != Some(from.full_id()) {
            self.check_member(&from, &group, &envelope.cluster_secret)?;
        }
        let call = convert::take_from_wire(&request).ok_or_else(malformed)?;
        let result = group.handle_take_leadership(call).await.map_err(ErrorResponse::from)?;
        let accepted = result.is_ok();
        Ok(Response::new(v1::TakeLeadershipResponse { accepted, reason: result.err().unwrap_or_default() }))
    }

    async fn offer_snapshot(
        &self,
        request: Request<v1::OfferSnapshotRequest>,
    ) -> RpcResult<v1::OfferSnapshotResponse> {
        let (request, group) = self.checked_message(request, |request| request.envelope.take())?;
        let offer = convert::offer_from_wire(request.vote, request.meta).ok_or_else(malformed)?;
        let response = group.handle_snapshot_offer(&offer).await.map_err(ErrorResponse::from)?;
        let (durable_bytes, higher_vote) = match response {
            SnapshotOfferAnswer::ContinueAt(offset) => (offset, None),
            SnapshotOfferAnswer::HigherVote(vote) => (0, Some(convert::vote_to_wire(vote))),
        };
        Ok(Response::new(v1::OfferSnapshotResponse { durable_bytes, higher_vote }))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotChunk>>,
    ) -> RpcResult<v1::SendSnapshotResponse> {
        let (caller, mut chunks) = Caller::with_message(request);
        let mut envelope = None;
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk?;
            // Check each chunk, because the sender may be removed during the transfer.
            envelope = envelope.or(chunk.envelope);
            let (_, group) = self.check(&caller, envelope.as_ref())?;
            if elastickv_crc::crc32c(&chunk.data) != chunk.crc32c {
                let text = format!("the chunk at byte {} was damaged in transit", chunk.offset);
                return Err(ErrorResponse::new(Code::Aborted, ErrorReason::DamagedChunk, text).into());
            }
            let id = elastickv_consensus::SnapshotId::from_slice(&chunk.snapshot_id).ok_or_else(malformed)?;
            group.handle_snapshot_chunk(id, chunk.offset, chunk.data).await.map_err(ErrorResponse::from)?;
        }
        Ok(Response::new(v1::SendSnapshotResponse {}))
    }

    async fn install_snapshot(
        &self,
        request: Request<v1::InstallSnapshotRequest>,
    ) -> RpcResult<v1::InstallSnapshotResponse> {
        let (request, group) = self.checked_message(request, |request| request.envelope.take())?;
        let offer = convert::offer_from_wire(request.vote, request.meta).ok_or_else(malformed)?;
        let vote = group.handle_snapshot_install(&offer).await.map_err(ErrorResponse::from)?;
        Ok(Response::new(v1::InstallSnapshotResponse { vote: Some(convert::vote_to_wire(vote)) }))
    }

    async fn capability(&self, request: Request<v1::CapabilityRequest>) -> RpcResult<v1::CapabilityResponse> {
        let (request, _) = self.checked_message(request, |request| request.envelope.take())?;
        Ok(Response::new(lifecycle::capability(&self.node, request.probe).await))
    }

    async fn key_wraps(&self, request: Request<v1::KeyWrapsRequest>) -> RpcResult<v1::KeyWrapsResponse> {
        let (request, _) = self.checked_message(request, |request| request.envelope.take())?;
        Ok(Response::new(lifecycle::key_wraps(&self.node, &request.key_ids)))
    }

    async fn register_writers(
        &self,
        request: Request<v1::RegisterWritersRequest>,
    ) -> RpcResult<v1::RegisterWritersResponse> {
        let (caller, request) = Caller::with_message(request);
        let (from, _) = self.check(&caller, request.envelope.as_ref())?;
        let result = registration::register(&self.node, &self.operations, &from, &request).await?;
        let rewritten = self.node.control_state().rewritten().is_some();
        Ok(Response::new(v1::RegisterWritersResponse { result: Some(result), rewritten }))
    }

    async fn copy_entries(
        &self,
        request: Request<v1::CopyEntriesRequest>,
    ) -> RpcResult<v1::CopyEntriesResponse> {
        let (caller, request) = Caller::with_message(request);
        self.check_may_read(&caller, request.envelope.as_ref())?;
        let (group, request) = serialized::decode(&request.request).ok_or_else(malformed)?;
        let response = match (self.node.peers.log_repair(group), self.node.hosting.replica(group)) {
            (Some(repair), _) => repair.handle_entries(request),
            (None, Some(replica)) => replica.handle().handle_entries(request),
            (None, None) => return Err(wire::unknown_group(group.get()).into()),
        };
        Ok(Response::new(v1::CopyEntriesResponse { response: serialized::encode(&response) }))
    }

    type CallStream = BoxStream<'static, Result<v1::CallResponse, Status>>;

    async fn call(&self, request: Request<Streaming<v1::CallRequest>>) -> RpcResult<Self::CallStream> {
        self.answer_stream(request, Self::answer_call).await
    }
}
