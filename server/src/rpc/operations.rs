//! Starts encryption operations and follows their progress, for the services `Encryption` and `EncryptionAdmin`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::CallEffect;
use elastickv_consensus::ProposeError;
use elastickv_fsm::{
    ChangeResult, ControlState, OperationKind, OperationRecord, UnixMillis, check_operation_start,
};
use elastickv_lifecycle::{
    BegunOperation, ClusterView, Judgement, OperationRequest, OperationRequestError, Operations,
    SuppliedValues, WaitReason, new_operation_id,
};
use elastickv_proto::v1;
use elastickv_sys::failpoint;
use elastickv_types::{ClusterId, ErrorReason, LogIndex, OperationId, Purpose};
use tokio::time::Instant;
use tonic::Code;

use super::wire;
use crate::convert::encryption;
use crate::error_response::ErrorResponse;
use crate::listener::Caller;
use crate::node::Node;

/// How often to poll while waiting for an operation.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a response waits for members that have not applied the operation yet.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The fields that are common to all operation requests.
#[derive(Debug)]
pub struct OperationOptions {
    caller: Arc<Caller>,
    operation_id: Bytes,
    reason: String,
    expected_cluster_id: Bytes,
    detach: bool,
    limit_ms: u64,
}

pub trait OperationMessage {
    fn options(&self, caller: Arc<Caller>) -> OperationOptions;
}

impl OperationOptions {
    pub fn with_message<T: OperationMessage>(request: tonic::Request<T>) -> (Self, T) {
        let (caller, message) = Caller::with_message(request);
        (message.options(caller), message)
    }
}

macro_rules! operation_messages {
    ($($message:ty),+) => {
        $(impl OperationMessage for $message {
            fn options(&self, caller: Arc<Caller>) -> OperationOptions {
                OperationOptions {
                    caller,
                    operation_id: self.operation_id.clone(),
                    reason: self.reason.clone(),
                    expected_cluster_id: self.expected_cluster_id.clone(),
                    detach: self.detach,
                    limit_ms: self.limit_ms,
                }
            }
        })+
    };
}

operation_messages!(
    elastickv_proto::BootstrapEncryptionRequest,
    elastickv_proto::RotateDekRequest,
    elastickv_proto::EnableStorageEnvelopeRequest,
    elastickv_proto::EnableRaftEnvelopeRequest,
    v1::RewrapRequest,
    v1::RetireRequest
);

/// The state of an operation at the time of the response.
pub struct OperationOutcome {
    pub operation: v1::Operation,
    /// `None` while the operation is running.
    pub done: Option<ChangeResult>,
    pub judgement: Option<Arc<Judgement>>,
}

/// Implements the services that need the encryption operations: `Encryption`, `EncryptionAdmin` and `Jobs`.
#[derive(Clone, Debug)]
pub struct OperationRunner {
    pub node: Arc<Node>,
    pub operations: Arc<Operations>,
}

impl OperationRunner {
    /// Fails if the request is meant for another cluster.
    pub fn check_cluster(&self, cluster: &Bytes) -> Result<(), ErrorResponse> {
        let own = self.node.identity.cluster_id();
        if cluster.is_empty() || (own.is_some() && ClusterId::from_slice(cluster) == own) {
            return Ok(());
        }
        let own = own.map_or_else(|| "none".to_owned(), |own| own.to_string());
        let text = format!("this node belongs to cluster {own}, but the request is for another one");
        Err(ErrorResponse::precondition(ErrorReason::ForeignCluster, text))
    }

    pub(crate) async fn cluster_view(&self) -> Result<ClusterView, ErrorResponse> {
        self.operations.cluster_view().await.map_err(|error| self.not_proposed(error))
    }

    pub fn not_proposed(&self, error: ProposeError) -> ErrorResponse {
        ErrorResponse::proposal(self.node.control_group(), error)
    }

    pub fn request_failed(&self, error: OperationRequestError) -> ErrorResponse {
        match error {
            OperationRequestError::Propose(error) => self.not_proposed(error),
            OperationRequestError::Rejected(rejection) => ErrorResponse::rejected(&rejection),
        }
    }

    /// The id that the client chose, or a new one.
    pub fn given_or_new_id(&self, raw: &Bytes) -> Result<OperationId, ErrorResponse> {
        match raw.is_empty() {
            true => Ok(new_operation_id(self.node.clock.unix_ms(), &*self.node.random)),
            false => operation_id(raw),
        }
    }

    /// Executes an operation. If the cluster is already in the requested state, `reached` returns the log index at
    /// which it entered that state. A preview returns `None`. It omits the preflight checks, which have their own RPC.
    pub(crate) async fn perform(
        &self,
        kind: OperationKind,
        purpose: Option<Purpose>,
        options: OperationOptions,
        supplied: SuppliedValues,
        reached: impl Fn(&ControlState) -> Option<LogIndex>,
    ) -> Result<Option<OperationOutcome>, ErrorResponse> {
        self.check_cluster(&options.expected_cluster_id)?;
        let operation = self.given_or_new_id(&options.operation_id)?;
        let actor = options.caller.for_history();
        let reason = wire::reason(options.reason)?;
        let limit = (options.limit_ms != 0).then(|| Duration::from_millis(options.limit_ms));
        // A follower only redirects the caller, so it writes no entry.
        self.cluster_view().await?;
        // Until its keys change, a cluster may be unable to write. A retirement is never needed for that.
        let (effect, subject) = match supplied.retires {
            Some(key) => (CallEffect::Changes, format!("key {key}")),
            None => (CallEffect::Repairs, purpose.map_or_default(|purpose| purpose.to_string())),
        };
        options.caller.announce(&self.node.store, effect, subject).await?;
        let request = OperationRequest { operation, actor, reason, kind, purpose, limit, supplied };
        let view = self.cluster_view().await?;
        let control = &view.control;
        let known = control.history.find(operation).is_some()
            || control.running.as_ref().is_some_and(|running| running.origin.operation == operation);
        if !known {
            let validated = self.operations.validate_supplied(&view, purpose, &request.supplied).await;
            validated.map_err(ErrorResponse::supplied)?;
            // Data groups may still be behind, for example after a deadline. The operation then waits for them again.
            let concerns_groups = view.has_placement() && kind != OperationKind::Bootstrap;
            if let Some(first) = reached(control).filter(|_| !concerns_groups) {
                return Ok((!options.caller.is_preview).then_some(self.already_reached(request, first).await));
            }
        }
        if options.caller.is_preview {
            let checked = if known { Ok(()) } else { check_operation_start(control, kind) };
            return checked.map(|()| None).map_err(|rejection| ErrorResponse::rejected(&rejection));
        }
        self.run(request, options.detach).await.map(Some)
    }

    async fn run(&self, request: OperationRequest, detach: bool) -> Result<OperationOutcome, ErrorResponse> {
        let operation = request.operation;
        match self.operations.begin(request).await.map_err(|error| self.request_failed(error))? {
            BegunOperation::Ended(at, record) => self.finish(at, record, detach).await,
            BegunOperation::Running if detach => Ok(OperationOutcome {
                operation: self.find(operation)?,
                done: None,
                judgement: self.operations.judgement(operation),
            }),
            BegunOperation::Running => {
                let (at, record) = self.wait_for_end(operation).await?;
                self.finish(at, record, false).await
            }
        }
    }

    /// Builds the result for a cluster that is already in the requested state. Nothing is proposed or recorded.
    async fn already_reached(&self, request: OperationRequest, first: LogIndex) -> OperationOutcome {
        let done = ChangeResult { changed: false, first, key: None };
        let at = UnixMillis::new(self.node.clock.unix_ms());
        let OperationRequest { operation, kind, actor, reason, .. } = request;
        let record = OperationRecord { operation, kind, at, actor, reason, outcome: Ok(done) };
        let waiting = self.members_behind(first).await;
        let operation = self.ended_message(first, &record, None, &waiting);
        OperationOutcome { operation, done: Some(done), judgement: None }
    }

    /// Waits until the operation has ended. If this node loses the leadership, the wait fails, but the operation
    /// continues.
    async fn wait_for_end(
        &self,
        operation: OperationId,
    ) -> Result<(LogIndex, OperationRecord), ErrorResponse> {
        let mut progress = self.operations.progress();
        loop {
            let found = self.operations.find(operation).await.map_err(|error| {
                let text =
                    format!("the operation has started, but this node can no longer follow it: {error}");
                ErrorResponse::new(Code::Aborted, ErrorReason::OutcomeUnknown, text)
                    .with("operation_id", operation)
            })?;
            if let Some(found) = found {
                return Ok(found);
            }
            drop(tokio::time::timeout(POLL_INTERVAL, progress.changed()).await);
        }
    }

    async fn finish(
        &self,
        at: LogIndex,
        record: OperationRecord,
        detached: bool,
    ) -> Result<OperationOutcome, ErrorResponse> {
        let judgement = self.operations.judgement(record.operation);
        let timeout = if detached { Duration::ZERO } else { SETTLE_TIMEOUT };
        let waiting = match &record.outcome {
            Ok(done) => self.wait_for_members(done.first, timeout).await,
            Err(rejection) if !detached => {
                return Err(match judgement.filter(|found| !found.passed()) {
                    Some(found) => gate_refused(found).with("operation_id", record.operation),
                    None => ErrorResponse::rejected(rejection).with("operation_id", record.operation),
                });
            }
            Err(_) => Vec::new(),
        };
        let operation = self.ended_message(at, &record, judgement.as_deref(), &waiting);
        failpoint!(AnswerDue);
        Ok(OperationOutcome { operation, done: record.outcome.ok(), judgement })
    }

    /// Waits until all members have applied the operation. If the timeout expires, this method returns the remaining
    /// members.
    async fn wait_for_members(&self, first: LogIndex, timeout: Duration) -> Vec<WaitReason> {
        let deadline = Instant::now() + timeout;
        loop {
            let waiting = self.members_behind(first).await;
            if waiting.is_empty() || Instant::now() >= deadline {
                return waiting;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A node that has lost the leadership cannot ask the members. An empty list would claim that all have answered.
    async fn members_behind(&self, first: LogIndex) -> Vec<WaitReason> {
        self.operations.members_behind(first).await.unwrap_or_else(|error| {
            let text = format!("cannot ask the members whether they have applied the operation: {error}");
            vec![WaitReason::new("Unknown", text, self.node.clock.unix_ms())]
        })
    }

    fn ended_message(
        &self,
        at: LogIndex,
        record: &OperationRecord,
        found: Option<&Judgement>,
        waiting: &[WaitReason],
    ) -> v1::Operation {
        let state = self.node.control_group().applied().state;
        let found = found.filter(|_| record.outcome.is_err());
        v1::Operation {
            settled: waiting.is_empty(),
            waiting: waiting.iter().map(encryption::waiting).collect(),
            ..encryption::ended_operation(at, record, found, &state)
        }
    }

    /// Finds an operation in the state that this node has applied.
    pub fn find(&self, operation: OperationId) -> Result<v1::Operation, ErrorResponse> {
        let state = self.node.control_group().applied().state;
        let control = state.control.as_deref();
        let running = control.and_then(|control| control.running.as_ref());
        if let Some(running) = running.filter(|running| running.origin.operation == operation) {
            let progress = self.operations.progress().borrow().clone();
            return Ok(encryption::running_operation(running, &progress, &state));
        }
        let found = control.and_then(|control| control.history.find(operation));
        let (at, record) = found.ok_or_else(|| {
            ErrorResponse::new(
                Code::NotFound,
                ErrorReason::UnknownOperation,
                format!("unknown operation {operation}"),
            )
        })?;
        let judgement = self.operations.judgement(operation).filter(|_| record.outcome.is_err());
        Ok(encryption::ended_operation(at, record, judgement.as_deref(), &state))
    }

    /// Like [`Self::find`], but also lists the members that have not applied the operation yet. Only the leader can
    /// provide this list.
    pub(crate) async fn find_with_waiting(
        &self,
        operation: OperationId,
    ) -> Result<v1::Operation, ErrorResponse> {
        let mut found = self.find(operation)?;
        let Some(done) = &found.done else {
            found.settled = found.state() == v1::OperationState::Refused;
            return Ok(found);
        };
        if let Ok(waiting) = self.operations.members_behind(LogIndex::new(done.first_index)).await {
            found.settled = waiting.is_empty();
            found.waiting = waiting.iter().map(encryption::waiting).collect();
        }
        let has_placement = elastickv_lifecycle::has_placement(&self.node.store.groups().catalog());
        if found.kind() == v1::OperationKind::EnableRaft && has_placement {
            let cutovers = self.operations.data_group_cutovers().await.unwrap_or_default().into_iter();
            let cutovers = cutovers
                .map(|(group, at)| v1::Cutover { group_id: group.get(), index: at.map(LogIndex::get) });
            found.cutovers.extend(cutovers);
        }
        Ok(found)
    }
}

pub fn operation_id(raw: &Bytes) -> Result<OperationId, ErrorResponse> {
    OperationId::from_slice(raw).ok_or_else(|| {
        ErrorResponse::bad_request(ErrorReason::OperationIdUntimed, "an operation id must have 16 bytes")
    })
}

/// The error for failed preflight checks. It lists all blocking problems.
fn gate_refused(found: Arc<Judgement>) -> ErrorResponse {
    let blocked = elastickv_lifecycle::GateBlockers(found.blockers().cloned().collect());
    let members: BTreeSet<_> =
        found.blockers().filter_map(|blocker| Some(blocker.member.as_ref()?.to_string())).collect();
    let text = format!("the preflight checks failed: {blocked}");
    let refusal = ErrorResponse::precondition(ErrorReason::GateRefused, text)
        .with("members", Vec::from_iter(members).join(","));
    ErrorResponse { judgement: Some(found), ..refusal }
}
