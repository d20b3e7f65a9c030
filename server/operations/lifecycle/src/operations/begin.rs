//! Begins operations, and looks up their results. The leader executes the operations ([`super::driver`]).

use std::sync::Arc;

use elastickv_consensus::{GroupError, ProposeError};
use elastickv_fsm::{
    ActorName, Command, CommandAnswer, CommandOrigin, ControlState, OperationCommand, OperationKind,
    OperationPhase, OperationRecord, ReasonText, Rejection,
};
use elastickv_sys::failpoint;
use elastickv_types::{KeyId, LogIndex, OperationId, Purpose, millis};

use super::driver::{GateError, Operations};
use super::request::{
    DEFAULT_TIME_LIMIT, MAX_TIME_LIMIT, OperationRequest, OperationRequestError, SuppliedValues,
    new_operation_id,
};
use super::{MAX_ATTEMPTS, WaitReason};
use crate::member_report::MemberReport;
use crate::ports::ClusterView;
use crate::preflight::{Gate, Judgement};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BegunOperation {
    Running,
    /// The operation has ended, possibly long ago. The fields are the log index and the record from the history.
    Ended(LogIndex, OperationRecord),
}

impl Operations {
    /// Runs the preflight checks. Nothing is proposed.
    pub async fn check(&self, gate: Gate) -> Result<Arc<Judgement>, GateError> {
        let view = self.cluster_view().await?;
        Ok(self.judge(gate, &view).await?.0)
    }

    /// Begins an operation, which the leader then executes. If an operation with this id has already begun, this method
    /// returns the state of that operation.
    pub async fn begin(&self, request: OperationRequest) -> Result<BegunOperation, OperationRequestError> {
        for _ in 0..MAX_ATTEMPTS {
            let view = self.cluster_view().await?;
            if let Some(begun) = find_begun(&view.control, &request)? {
                self.begun.notify_one();
                return Ok(begun);
            }
            self.begun_here.insert(request.operation, request.supplied.clone());
            match self.propose_begin(&view, &request).await {
                Ok(CommandAnswer::Done(Err(rejection))) => return Err(rejection.into()),
                // The next attempt reads the outcome from the state.
                Ok(_) | Err(ProposeError::OutcomeUnknown) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ProposeError::OutcomeUnknown.into())
    }

    /// The current state of the cluster. Fails if this node is not the leader.
    pub async fn cluster_view(&self) -> Result<ClusterView, ProposeError> {
        self.parts.cluster.cluster_view().await
    }

    /// The record of an operation that has ended.
    pub async fn find(
        &self,
        operation: OperationId,
    ) -> Result<Option<(LogIndex, OperationRecord)>, ProposeError> {
        Ok(find_record(&self.cluster_view().await?.control, operation))
    }

    /// Returns the members that have not applied the control group's log up to the index `first`.
    pub async fn members_behind(&self, first: LogIndex) -> Result<Vec<WaitReason>, ProposeError> {
        let (_, reports) = self.ask_all_members().await?;
        let now = self.now_ms();
        Ok(reports.iter().filter_map(|report| lagging(report, first, now)).collect())
    }

    /// Begins an automatic rotation, which no client has requested.
    pub async fn rotate(
        &self,
        purpose: Purpose,
        reason: &str,
    ) -> Result<BegunOperation, OperationRequestError> {
        let request = OperationRequest {
            operation: new_operation_id(self.now_ms(), &*self.parts.random),
            actor: ActorName::truncated("elastickv"),
            reason: ReasonText::truncated(reason),
            kind: OperationKind::Rotate,
            purpose: Some(purpose),
            limit: None,
            supplied: SuppliedValues::default(),
        };
        self.begin(request).await
    }

    async fn propose_begin(
        &self,
        view: &ClusterView,
        request: &OperationRequest,
    ) -> Result<CommandAnswer, ProposeError> {
        // Without a membership there is no cluster yet, and therefore no leader.
        let membership = view.membership_id.ok_or(GroupError::NoQuorum)?;
        let since = self.now();
        let limit = request.limit.unwrap_or(DEFAULT_TIME_LIMIT).min(MAX_TIME_LIMIT);
        let deadline = since.saturating_add(millis(limit));
        let origin = CommandOrigin {
            operation: request.operation,
            actor: request.actor.clone(),
            reason: request.reason.clone(),
            at: since,
        };
        let (kind, purpose) = (request.kind, request.purpose);
        let phase = OperationPhase::Begin { kind, purpose, since, deadline, membership };
        let begin = Command::Operation(OperationCommand { origin, phase });
        failpoint!(BeginDue);
        let begun = self.parts.cluster.propose(begin).await?;
        failpoint!(BeginAnswered);
        Ok(begun.result)
    }
}

fn find_record(control: &ControlState, operation: OperationId) -> Option<(LogIndex, OperationRecord)> {
    let (at, record) = control.history.find(operation)?;
    Some((at, record.clone()))
}

/// Looks for an operation with the id of the request. That operation must have the same kind, purpose and key as the
/// request. If it differs, the request is rejected, so that the client does not get the result of another operation.
fn find_begun(
    control: &ControlState,
    request: &OperationRequest,
) -> Result<Option<BegunOperation>, Rejection> {
    let operation = request.operation;
    let check_same = |kind: OperationKind, purpose: Option<Purpose>, key: Option<KeyId>| {
        let purpose = purpose.or_else(|| Some(control.keys.get(key?)?.purpose));
        let other_purpose =
            request.purpose.is_some_and(|requested| purpose.is_some_and(|found| found != requested));
        let other_key =
            request.supplied.retires.is_some_and(|requested| key.is_some_and(|found| found != requested));
        let reused = kind != request.kind || other_purpose || other_key;
        if reused { Err(Rejection::OperationIdReused { operation, kind }) } else { Ok(()) }
    };
    if let Some((at, record)) = find_record(control, operation) {
        check_same(record.kind, None, record.outcome.as_ref().ok().and_then(|done| done.key))?;
        return Ok(Some(BegunOperation::Ended(at, record)));
    }
    match &control.running {
        Some(running) if running.origin.operation == operation => {
            check_same(running.kind, running.purpose, running.steps.iter().find_map(|(_, done)| done.key))?;
            Ok(Some(BegunOperation::Running))
        }
        _ => Ok(None),
    }
}

fn lagging(report: &MemberReport, first: LogIndex, now_ms: u64) -> Option<WaitReason> {
    let member = report.member.name.clone();
    match &report.answer {
        Err(no_answer) => Some(WaitReason::of_member(member, "Unreachable", no_answer, now_ms)),
        Ok(facts) if facts.control.applied < first => {
            let text = format!("it has applied index {}, but must reach {first}", facts.control.applied);
            Some(WaitReason::of_member(member, "NotApplied", text, now_ms))
        }
        Ok(_) => None,
    }
}
