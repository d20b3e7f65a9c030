//! `elastickv.v1.Encryption`: status and control of encryption, for `elastickv-admin`.

use std::time::Duration;

use elastickv_consensus::Membership;
use elastickv_fsm::{GroupState, OperationKind, OperationRecord};
use elastickv_lifecycle::{GateError, SuppliedValues};
use elastickv_proto::v1;
use elastickv_proto::v1::encryption_server::Encryption;
use elastickv_types::{ErrorReason, FullNodeId, KeyId, LogIndex, StoreId};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tonic::{Code, Request, Response, Status};

use super::changes::changes;
use super::operations::{OperationOptions, OperationRunner, operation_id};
use super::{RpcResult, cluster, wire};
use crate::convert::{encryption, index};
use crate::error_response::ErrorResponse;
use crate::lifecycle::{member_facts, sidecar_state};
use crate::listener::previewed;

/// The maximum number of history records in a response.
const MAX_RECORDS: usize = 500;
/// How often the state of a watched operation is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The poll interval after an operation has ended, until all members have applied it. This interval is longer, because
/// each poll queries all members.
const SETTLING_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long members may take to confirm that they no longer need the previous KEK. `elastickv-admin` waits only two
/// seconds for the whole response, so this timeout must be shorter.
const PROOF_TIMEOUT: Duration = Duration::from_secs(1);

impl OperationRunner {
    pub(super) fn not_checked(&self, error: GateError) -> ErrorResponse {
        ErrorResponse::gate(self.node.control_group(), error)
    }

    fn keys(&self, state: &GroupState, retired: bool) -> Vec<v1::EncryptionKey> {
        let Some(control) = state.control.as_deref() else { return Vec::new() };
        let group = self.node.control_group();
        let name = |id: FullNodeId| group.member(id).map_or_default(|member| member.name.to_string());
        let rows = control.keys.iter().filter(|(_, row)| retired || !row.state.is_retired());
        rows.map(|(id, row)| encryption::key(group.id(), state, control, id, row, name)).collect()
    }

    /// Whether the previous KEK is still needed. Only the leader can answer this. If a member does not answer in time,
    /// the answer is unknown, and the KEK must stay.
    async fn previous_kek(&self, state: &GroupState) -> Option<v1::PreviousKek> {
        let members = self.operations.members_needing_previous_kek();
        let waiting = match tokio::time::timeout(PROOF_TIMEOUT, members).await {
            Ok(members) => members.ok()??.iter().map(encryption::waiting).collect(),
            // Without a rewrap, there is no previous KEK.
            Err(_) if state.control.as_deref().and_then(elastickv_lifecycle::rewrapped_at).is_none() => {
                return None;
            }
            Err(_) => vec![v1::Waiting {
                name: "Unknown".to_owned(),
                message: format!(
                    "not every member has confirmed within {PROOF_TIMEOUT:?} that it no longer needs \
                     the previous KEK"
                ),
                since_ms: self.node.clock.unix_ms(),
                ..v1::Waiting::default()
            }],
        };
        Some(v1::PreviousKek { may_go: waiting.is_empty(), waiting })
    }
}

impl Encryption for OperationRunner {
    async fn status(
        &self,
        _request: Request<v1::EncryptionStatusRequest>,
    ) -> RpcResult<v1::EncryptionStatusResponse> {
        let node = &self.node;
        let state = node.control_group().applied().state;
        let running = state.control.as_deref().and_then(|control| control.running.as_ref());
        let group = node.control_group().status();
        let leader = group.leader.and_then(|id| group.membership.members.get(&id));
        Ok(Response::new(v1::EncryptionStatusResponse {
            facts: Some(member_facts(node)),
            members: group.membership.members.values().map(|peer| cluster::member(&group, peer)).collect(),
            leader: leader.map_or_default(|member| member.name.to_string()),
            has_quorum: group.has_quorum,
            keys: self.keys(&state, true),
            running: running.and_then(|running| self.find(running.origin.operation).ok()),
            previous_kek: self.previous_kek(&state).await,
        }))
    }

    async fn check(&self, request: Request<v1::CheckRequest>) -> RpcResult<v1::CheckResponse> {
        let unknown = || ErrorResponse::malformed("this build does not know the requested preflight checks");
        let gate = encryption::gate_from_wire(request.get_ref()).ok_or_else(unknown)?;
        let judgement = self.operations.check(gate).await.map_err(|error| self.not_checked(error))?;
        Ok(Response::new(v1::CheckResponse { judgement: Some(encryption::judgement(&judgement)) }))
    }

    async fn list_keys(&self, request: Request<v1::ListKeysRequest>) -> RpcResult<v1::ListKeysResponse> {
        let applied = self.node.control_group().applied();
        let keys = self.keys(&applied.state, request.into_inner().include_retired);
        Ok(Response::new(v1::ListKeysResponse { keys, applied_index: index(applied.last) }))
    }

    async fn history(
        &self,
        request: Request<v1::EncryptionHistoryRequest>,
    ) -> RpcResult<v1::EncryptionHistoryResponse> {
        let request = request.into_inner();
        let applied = self.node.control_group().applied();
        let limit = match request.limit {
            0 => MAX_RECORDS,
            limit => usize::try_from(limit).unwrap_or(MAX_RECORDS).min(MAX_RECORDS),
        };
        let below = |index: LogIndex| request.before_index == 0 || index.get() < request.before_index;
        let control = applied.state.control.as_deref();
        let records = control.into_iter().flat_map(|control| control.history.iter().rev());
        let mut records = records.filter(|(index, _)| below(*index));
        let page: Vec<_> = records.by_ref().take(limit).collect();
        let more = records.next().is_some();
        let last = page.last().map_or(0, |(index, _)| index.get());
        let operation = |(index, record): &(LogIndex, &OperationRecord)| {
            let found = self.operations.judgement(record.operation);
            encryption::ended_operation(*index, record, found.as_deref(), &applied.state)
        };
        Ok(Response::new(v1::EncryptionHistoryResponse {
            operations: page.iter().map(operation).collect(),
            next_before_index: if more { last } else { 0 },
            applied_index: index(applied.last),
        }))
    }

    async fn rewrap(&self, request: Request<v1::RewrapRequest>) -> RpcResult<v1::RewrapResponse> {
        let (options, _) = OperationOptions::with_message(request);
        let kind = OperationKind::Rewrap;
        let Some(outcome) = self.perform(kind, None, options, SuppliedValues::default(), |_| None).await?
        else {
            return Ok(previewed(&[]));
        };
        Ok(Response::new(v1::RewrapResponse { operation: Some(outcome.operation) }))
    }

    async fn retire(&self, request: Request<v1::RetireRequest>) -> RpcResult<v1::RetireResponse> {
        let (options, request) = OperationOptions::with_message(request);
        let unknown = || ErrorResponse::malformed("the request contains no key id");
        let retires = Some(KeyId::from_u32(request.key_id).ok_or_else(unknown)?);
        let supplied = SuppliedValues { retires, ..SuppliedValues::default() };
        let Some(outcome) = self.perform(OperationKind::Retire, None, options, supplied, |_| None).await?
        else {
            return Ok(previewed(&[]));
        };
        Ok(Response::new(v1::RetireResponse { operation: Some(outcome.operation) }))
    }

    async fn get_operation(
        &self,
        request: Request<v1::GetOperationRequest>,
    ) -> RpcResult<v1::GetOperationResponse> {
        let operation = operation_id(&request.into_inner().operation_id)?;
        let applied_index = index(self.node.control_group().applied().last);
        let operation = self.find_with_waiting(operation).await?;
        Ok(Response::new(v1::GetOperationResponse { operation: Some(operation), applied_index }))
    }

    async fn sidecar_state(
        &self,
        request: Request<v1::SidecarStateRequest>,
    ) -> RpcResult<v1::SidecarStateResponse> {
        let request = request.into_inner();
        self.check_cluster(&request.expected_cluster_id)?;
        let view = self.cluster_view().await?;
        let node = member_id(&view.membership, &request)?;
        let state = self.node.control_group().applied().state;
        let response = sidecar_state(&view, &state, node).ok_or_else(|| {
            ErrorResponse::precondition(ErrorReason::NotBootstrapped, "the cluster has no keys")
        })?;
        Ok(Response::new(response))
    }

    type WatchOperationStream = BoxStream<'static, Result<v1::WatchOperationResponse, Status>>;

    async fn watch_operation(
        &self,
        request: Request<v1::WatchOperationRequest>,
    ) -> RpcResult<Self::WatchOperationStream> {
        let operation = operation_id(&request.into_inner().operation_id)?;
        self.cluster_view().await?;
        let first = self.find_with_waiting(operation).await?;
        let runner = self.clone();
        let poll = move |previous: v1::Operation| {
            let runner = runner.clone();
            async move {
                let interval = if previous.done.is_some() { SETTLING_POLL_INTERVAL } else { POLL_INTERVAL };
                drop(tokio::time::timeout(interval, runner.operations.progress().changed()).await);
                // Only the leader knows the current state.
                runner.cluster_view().await?;
                runner.find_with_waiting(operation).await
            }
        };
        let operations = changes(first, |operation| operation.settled, poll);
        let response = |operation| v1::WatchOperationResponse { operation: Some(operation) };
        Ok(Response::new(operations.map(move |operation| operation.map(response)).boxed()))
    }
}

/// Checks that the node name and store id in the request belong to a member. Returns the id of that member.
fn member_id(
    membership: &Membership,
    request: &v1::SidecarStateRequest,
) -> Result<FullNodeId, ErrorResponse> {
    let name = wire::node_name(&request.node_name)?;
    let Some(member) = membership.by_name(&name) else {
        return Err(ErrorResponse::new(
            Code::NotFound,
            ErrorReason::UnknownMember,
            format!("{name} is not a member"),
        ));
    };
    if StoreId::from_slice(&request.store_id) != Some(member.store_id) {
        let store = member.store_id;
        let text =
            format!("the membership lists {name} with store {store}, but the request names another one");
        return Err(ErrorResponse::precondition(ErrorReason::DataDirRolledBack, text));
    }
    Ok(member.id())
}
