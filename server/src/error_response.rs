//! Converts errors to gRPC statuses. The `ErrorInfo` detail of each status contains a reason, such as "NotLeader".
//! These reasons are stable, so programs can rely on them.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;

use elastickv_access::{AccessRefusal, AuthenticationError};
use elastickv_consensus::{
    GroupError, GroupHandle, InboundError, LeaderTransferError, MembershipChangeError, ProposeError,
    TakeSnapshotError,
};
use elastickv_fsm::Rejection;
use elastickv_lifecycle::{DekError, DeletionError, GateError, Judgement, KeyChangeError, SuppliedError};
use elastickv_repository::BackupError;
use elastickv_store::{StepRejection, StoreError};
use elastickv_txn::{LimitError, ReadFailure, WriteError};
use elastickv_types::{ErrorReason, FullNodeId, Timestamp};
use http::HeaderMap;
use prost::Message;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::convert::encryption;

const DOMAIN: &str = "elastickv";
const JUDGEMENT_TYPE_URL: &str = "type.googleapis.com/elastickv.v1.Judgement";
/// The retry delay that is suggested to clients. A full write queue is usually empty again after a few commits.
const RETRY_AFTER_MS: u64 = 20;

#[derive(Debug)]
pub struct ErrorResponse {
    pub code: Code,
    /// The stable name of the error. Some names come from the replicated state, so the type is not `&'static str`.
    pub reason: Cow<'static, str>,
    pub message: String,
    pub facts: HashMap<String, String>,
    /// The findings of the preflight checks, if they caused the error.
    pub judgement: Option<Arc<Judgement>>,
}

impl ErrorResponse {
    pub fn new(code: Code, reason: ErrorReason, message: impl ToString) -> Self {
        Self::relayed(code, reason.name(), message)
    }

    /// Passes on a reason from another member or from the replicated state. This build may not know the reason.
    fn relayed(code: Code, reason: impl Into<Cow<'static, str>>, message: impl ToString) -> Self {
        let reason = reason.into();
        Self { code, reason, message: message.to_string(), facts: HashMap::new(), judgement: None }
    }

    pub fn with(mut self, fact: &str, value: impl ToString) -> Self {
        self.facts.insert(fact.to_owned(), value.to_string());
        self
    }

    pub fn bad_request(reason: ErrorReason, message: impl ToString) -> Self {
        Self::new(Code::InvalidArgument, reason, message)
    }

    pub fn malformed(message: impl ToString) -> Self {
        Self::bad_request(ErrorReason::Malformed, message)
    }

    pub fn precondition(reason: ErrorReason, message: impl ToString) -> Self {
        Self::new(Code::FailedPrecondition, reason, message)
    }

    pub fn not_permitted(actor: &impl Display, message: impl ToString) -> Self {
        Self::new(Code::PermissionDenied, ErrorReason::NotPermitted, message).with("actor", actor)
    }

    pub fn not_ready(why: &str, message: impl ToString) -> Self {
        Self::new(Code::Unavailable, ErrorReason::NotReady, message).with("why", why)
    }

    /// Adds the name and address of the leader, if this node knows the leader.
    fn not_leader(group: &GroupHandle, leader: Option<FullNodeId>, message: impl ToString) -> Self {
        let Some(leader) = leader else {
            return Self::new(
                Code::Unavailable,
                ErrorReason::NoLeader,
                "this node knows no leader of the group",
            );
        };
        let refusal = Self::precondition(ErrorReason::NotLeader, message);
        match group.member(leader) {
            Some(member) => refusal.with("leader", &member.name).with("leader_address", &member.address),
            None => refusal,
        }
    }

    fn stopped(text: &str) -> Self {
        Self::new(Code::Internal, ErrorReason::Fault, text)
    }

    /// Tells the client that a retry can succeed soon.
    fn retryable(self) -> Self {
        self.with("retry_after_ms", RETRY_AFTER_MS)
    }

    fn moved(message: impl ToString) -> Self {
        Self::new(Code::Unavailable, ErrorReason::RangeMoved, message).retryable()
    }

    fn with_key(self, key: &[u8]) -> Self {
        self.with("key", hex::encode(key))
    }

    fn compacted(requested: Timestamp, oldest: Timestamp, message: impl ToString) -> Self {
        Self::new(Code::OutOfRange, ErrorReason::ReadTimestampCompacted, message)
            .with("value", requested)
            .with("limit", oldest)
    }

    fn in_future(requested: Timestamp, now: Timestamp, message: impl ToString) -> Self {
        Self::new(Code::OutOfRange, ErrorReason::ReadInFuture, message)
            .with("value", requested)
            .with("limit", now)
    }

    pub fn group(group: &GroupHandle, error: GroupError) -> Self {
        let message = error.to_string();
        match error {
            GroupError::NotLeader { leader } => Self::not_leader(group, leader, message),
            GroupError::NoQuorum => Self::new(Code::Unavailable, ErrorReason::NoQuorum, message),
            GroupError::Stopped(text) => Self::stopped(&text),
        }
    }

    fn write(group: &GroupHandle, error: WriteError) -> Self {
        let message = error.to_string();
        match error {
            WriteError::Group(error) => Self::group(group, error),
            WriteError::NoKey(_) => {
                Self::new(Code::Unavailable, ErrorReason::KeyNotUnwrapped, message).retryable()
            }
            WriteError::NotOwner => Self::moved(message),
            WriteError::Busy | WriteError::Prepared(_) => {
                Self::new(Code::ResourceExhausted, ErrorReason::Busy, message).retryable()
            }
            WriteError::StorageFull => Self::new(Code::ResourceExhausted, ErrorReason::StorageFull, message),
            WriteError::OutcomeUnknown => Self::new(Code::Aborted, ErrorReason::OutcomeUnknown, message),
            WriteError::Conflict { key, commit_ts } => {
                Self::new(Code::Aborted, ErrorReason::Conflict, message)
                    .with_key(&key)
                    .with("commit_ts", commit_ts)
            }
            WriteError::KeyLocked { key, until } => Self::new(Code::Aborted, ErrorReason::KeyLocked, message)
                .with_key(&key)
                .with("until_ms", until)
                .retryable(),
            WriteError::ConditionFailed { key, found } => {
                let found = found.unwrap_or_default();
                Self::precondition(ErrorReason::ConditionFailed, message)
                    .with_key(&key)
                    .with("commit_ts", found)
            }
            WriteError::RequestExpired { horizon, .. } => {
                Self::new(Code::Aborted, ErrorReason::RequestExpired, message).with("limit", horizon)
            }
            WriteError::RequestAhead { at, .. } => {
                Self::bad_request(ErrorReason::RequestAhead, message).with("limit", at)
            }
            WriteError::ReadTimestampCompacted { asked, oldest } => Self::compacted(asked, oldest, message),
            WriteError::TooMuchRead { limit } => {
                Self::bad_request(ErrorReason::TooMuchRead, message).with("limit", limit)
            }
            WriteError::ReadInFuture { asked, now } => Self::in_future(asked, now, message),
            WriteError::Damaged(_) => Self::new(Code::DataLoss, ErrorReason::Fault, message),
        }
    }

    pub fn proposal(group: &GroupHandle, error: ProposeError) -> Self {
        let message = error.to_string();
        match error {
            ProposeError::Group(error) => Self::group(group, error),
            ProposeError::OutcomeUnknown => Self::new(Code::Aborted, ErrorReason::OutcomeUnknown, message),
            ProposeError::NoKey(_) => Self::new(Code::Unavailable, ErrorReason::KeyNotUnwrapped, message),
        }
    }

    pub fn key_change(group: &GroupHandle, error: KeyChangeError) -> Self {
        use KeyChangeError as E;
        match error {
            E::Propose(error) => Self::proposal(group, error),
            E::Gate(error) => Self::gate(group, error),
            E::Backup(error) => error.into(),
            E::NoKeys => Self::precondition(ErrorReason::NotBootstrapped, error),
            E::KekMismatch(_) => Self::precondition(ErrorReason::KekMismatch, error),
            E::Unreachable(_) => Self::new(Code::Unavailable, ErrorReason::Unreachable, error),
            E::TooManyAccessKeys => Self::malformed(error),
            E::BadResource(_) => Self::bad_request(ErrorReason::BadResource, error),
            E::Deletion(DeletionError::Refused(_)) => Self::precondition(ErrorReason::ErasureRefused, error),
            E::Deletion(DeletionError::Failed(_)) => {
                Self::new(Code::Unavailable, ErrorReason::NotReady, error)
            }
        }
    }

    pub fn gate(group: &GroupHandle, error: GateError) -> Self {
        match error {
            GateError::Propose(error) => Self::proposal(group, error),
            GateError::Key(error) => Self::new(Code::Unavailable, error.reason(), error),
        }
    }

    /// The state machine rejected an operation.
    pub fn rejected(rejection: &Rejection) -> Self {
        let refusal =
            |code| Self::relayed(code, rejection.name().to_owned(), rejection).with("code", rejection.code());
        match rejection {
            Rejection::OperationRunning { running, kind, begun } => {
                refusal(Code::Aborted).with("operation_id", running).with("kind", kind).with("index", begun)
            }
            Rejection::JobRunning { job, begun } => {
                refusal(Code::Aborted).with("job_id", job).with("index", begun)
            }
            Rejection::MembershipChanged { .. } => refusal(Code::Aborted),
            Rejection::DeadlinePassed { .. } => refusal(Code::DeadlineExceeded),
            Rejection::UnknownKey { .. } | Rejection::UnknownJob { .. } => refusal(Code::NotFound),
            Rejection::BootstrappedOtherwise { first } => {
                refusal(Code::FailedPrecondition).with("index", first)
            }
            _ => refusal(Code::FailedPrecondition),
        }
    }

    /// The error for an invalid value that an older client supplied. Nothing was proposed to Raft.
    pub fn supplied(error: SuppliedError) -> Self {
        let message = error.to_string();
        match error {
            SuppliedError::Key(DekError::WithoutId | DekError::SameId(_)) => {
                Self::bad_request(ErrorReason::WrappedKeyRefused, message)
            }
            SuppliedError::Key(error) => Self::precondition(error.reason(), message),
            SuppliedError::Rejected(rejection) => Self::rejected(&rejection),
            SuppliedError::NotAMember(node) => {
                Self::new(Code::NotFound, ErrorReason::UnknownMember, message).with("member", node)
            }
            SuppliedError::OtherEpoch { found, .. } => {
                Self::precondition(ErrorReason::LocalEpochRollback, message).with("epoch", found)
            }
        }
    }

    pub fn store(group: &GroupHandle, error: StoreError) -> Self {
        let message = error.to_string();
        match error {
            StoreError::Read(error) => Self::read(group, &error),
            StoreError::Write(error) => Self::write(group, error),
            StoreError::Limit(error) => error.into(),
            StoreError::Rejected(rejections) => match rejections.into_iter().next() {
                None => Self::new(Code::Aborted, ErrorReason::OutcomeUnknown, message),
                Some(StepRejection { reason, commit_ts: 0, .. }) => {
                    Self::relayed(Code::FailedPrecondition, reason, message)
                }
                Some(StepRejection { reason, commit_ts, .. }) => {
                    Self::relayed(Code::FailedPrecondition, reason, message)
                        .with("commit_ts", Timestamp::from_u64(commit_ts))
                }
            },
            StoreError::Access(AccessRefusal::Denied { identity, needs }) => {
                Self::not_permitted(&identity, message).with("needs", needs.requirement())
            }
            StoreError::Access(AccessRefusal::NotGranted { user, .. }) => {
                Self::not_permitted(&format!("user:{user}"), message).with("needs", "a grant")
            }
            StoreError::ReservedKey => Self::bad_request(ErrorReason::ReservedKey, message),
            StoreError::NoLeader | StoreError::Unreachable => {
                Self::new(Code::Unavailable, ErrorReason::NoLeader, message)
            }
            StoreError::ReadInterrupted(_)
            | StoreError::DataGroupUnavailable
            | StoreError::JournalUnavailable => Self::new(Code::Unavailable, ErrorReason::NoQuorum, message),
            StoreError::WriteInterrupted(_) => {
                Self::new(Code::DeadlineExceeded, ErrorReason::OutcomeUnknown, message)
            }
            StoreError::Stopping => Self::not_ready("Stopping", message),
            StoreError::Lagging => Self::not_ready("Lagging", message),
            StoreError::ReadTimedOut(_)
            | StoreError::TooManyLongReads
            | StoreError::Referred(_)
            | StoreError::Memory(_)
            | StoreError::Access(AccessRefusal::UserLimit { .. } | AccessRefusal::WriteBudgetExceeded)
            | StoreError::TooManyCalls => {
                Self::new(Code::ResourceExhausted, ErrorReason::Busy, message).retryable()
            }
            StoreError::Access(AccessRefusal::QuotaExceeded { .. }) => {
                Self::new(Code::ResourceExhausted, ErrorReason::QuotaExceeded, message)
            }
            StoreError::JournalFull { .. } => {
                Self::new(Code::ResourceExhausted, ErrorReason::JournalFull, message)
            }
            StoreError::MalformedMessage => Self::malformed(message),
            StoreError::Refused { reason, .. } => Self::relayed(Code::Unavailable, reason, message),
        }
    }

    pub fn read(group: &GroupHandle, error: &ReadFailure) -> Self {
        match error {
            ReadFailure::Limit(error) => error.clone().into(),
            ReadFailure::Group(error) => Self::group(group, error.clone()),
            ReadFailure::NotOwner => Self::moved(error),
            ReadFailure::Memory(_) => {
                Self::new(Code::ResourceExhausted, ErrorReason::Busy, error).retryable()
            }
            ReadFailure::InFuture { asked, now } => Self::in_future(*asked, *now, error),
            ReadFailure::ScanTooLarge { pairs } => {
                Self::new(Code::OutOfRange, ErrorReason::ScanTooLarge, error).with("pairs", pairs)
            }
            ReadFailure::Compacted { asked, oldest } => Self::compacted(*asked, *oldest, error),
            ReadFailure::BadToken(_) => Self::bad_request(ErrorReason::MalformedToken, error),
            ReadFailure::NoKey(_) => {
                Self::new(Code::Unavailable, ErrorReason::KeyNotUnwrapped, error).retryable()
            }
            ReadFailure::PlaintextRow => Self::new(Code::DataLoss, ErrorReason::PlaintextRow, error),
            ReadFailure::Damaged(_) => Self::new(Code::DataLoss, ErrorReason::Fault, error),
        }
    }

    pub fn change(group: &GroupHandle, error: MembershipChangeError) -> Self {
        let message = error.to_string();
        match error {
            MembershipChangeError::Group(error) => Self::group(group, error),
            MembershipChangeError::Conflict { expected, found } => {
                Self::new(Code::Aborted, ErrorReason::MembershipConflict, message)
                    .with("index", found)
                    .with("expected", expected)
            }
            MembershipChangeError::InProgress | MembershipChangeError::AdmissionExpired => {
                Self::new(Code::Aborted, ErrorReason::ChangeInProgress, message)
            }
            MembershipChangeError::UnknownMember(name) => {
                Self::new(Code::NotFound, ErrorReason::UnknownMember, message).with("member", name)
            }
            MembershipChangeError::LastVoter(name) => {
                Self::precondition(ErrorReason::LastVoter, message).with("member", name)
            }
            MembershipChangeError::QuorumLoss { removed, silent, .. } => {
                Self::precondition(ErrorReason::QuorumLoss, message)
                    .with("member", removed)
                    .with("silent", silent.join(","))
            }
            MembershipChangeError::SilentLearner(name) => {
                Self::precondition(ErrorReason::LaggingLearner, message).with("member", name)
            }
            MembershipChangeError::OutcomeUnknown => {
                Self::new(Code::Aborted, ErrorReason::OutcomeUnknown, message)
            }
            MembershipChangeError::Refused(_) => Self::precondition(ErrorReason::ChangeRefused, message),
        }
    }

    pub fn transfer(group: &GroupHandle, error: LeaderTransferError) -> Self {
        let message = error.to_string();
        let name = |id: FullNodeId| group.member(id).map_or_else(|| id.to_string(), |m| m.name.to_string());
        match error {
            LeaderTransferError::Group(error) => Self::group(group, error),
            LeaderTransferError::NotAVoter(id) => {
                let name = name(id);
                Self::precondition(ErrorReason::NotAVoter, format!("{name} is not a voter"))
                    .with("member", name)
            }
            LeaderTransferError::NoCandidate => Self::precondition(ErrorReason::NoCandidate, message),
            LeaderTransferError::TookTooLong { to } => {
                let name = name(to);
                let message = format!("{name} did not take over in time");
                Self::new(Code::Aborted, ErrorReason::TransferTimedOut, message).with("member", name)
            }
        }
    }

    pub fn snapshot(error: TakeSnapshotError) -> Self {
        match &error {
            TakeSnapshotError::Snapshots(inner) if inner.is_full() => {
                Self::new(Code::ResourceExhausted, ErrorReason::StorageFull, error)
            }
            TakeSnapshotError::Snapshots(_) => Self::new(Code::Internal, ErrorReason::SnapshotFailed, error),
            TakeSnapshotError::Stopped(text) => Self::stopped(text),
        }
    }
}

impl From<LimitError> for ErrorResponse {
    fn from(error: LimitError) -> Self {
        let message = error.to_string();
        let limited = |reason, found: usize, limit: usize| {
            Self::bad_request(reason, &message).with("limit", limit).with("value", found)
        };
        match error {
            LimitError::EmptyKey => Self::bad_request(ErrorReason::EmptyKey, &message),
            LimitError::KeyTooLarge { found, limit } => limited(ErrorReason::KeyTooLarge, found, limit),
            LimitError::ValueTooLarge { found, limit } => limited(ErrorReason::ValueTooLarge, found, limit),
            LimitError::TooManyMutations { found, limit } => {
                limited(ErrorReason::TooManyMutations, found, limit)
            }
            LimitError::WriteTooLarge { found, limit } => limited(ErrorReason::WriteTooLarge, found, limit),
            LimitError::TooManyStamps { found, limit } => {
                limited(ErrorReason::TooManyStamps, found as usize, limit as usize)
            }
            LimitError::LockTooLong { found, limit } => Self::bad_request(ErrorReason::LockTooLong, &message)
                .with("limit", limit)
                .with("value", found),
        }
    }
}

impl From<AuthenticationError> for ErrorResponse {
    fn from(AuthenticationError { why, message, actor }: AuthenticationError) -> Self {
        let mut refusal =
            Self::new(Code::Unauthenticated, ErrorReason::Unauthenticated, message).with("why", why);
        refusal.facts.extend(actor.map(|actor| ("actor".to_owned(), actor)));
        refusal
    }
}

impl From<InboundError> for ErrorResponse {
    fn from(error: InboundError) -> Self {
        match &error {
            InboundError::Stopped(text) => Self::stopped(text),
            InboundError::Invalid(_) => Self::malformed(error),
            InboundError::Term(_) => Self::bad_request(ErrorReason::TermTooHigh, error),
            InboundError::LostEntries => Self::precondition(ErrorReason::DataDirRolledBack, error),
            InboundError::LeaderLacksEntries { .. } => Self::stopped(&error.to_string()),
            InboundError::LostVote => Self::not_ready("LostVote", error.to_string()),
            InboundError::Full => Self::new(Code::ResourceExhausted, ErrorReason::StorageFull, error),
            InboundError::Snapshot(inner) if inner.is_full() => {
                Self::new(Code::ResourceExhausted, ErrorReason::StorageFull, error)
            }
            InboundError::BeforeSnapshot { least } => {
                Self::new(Code::Unavailable, ErrorReason::SnapshotNeeded, &error).with("index", least.get())
            }
            InboundError::NoKey(_) => Self::new(Code::Unavailable, ErrorReason::KeyNotUnwrapped, error),
            InboundError::Snapshot(_) => Self::new(Code::Aborted, ErrorReason::SnapshotFailed, error),
        }
    }
}

impl From<BackupError> for ErrorResponse {
    fn from(BackupError { kind, message }: BackupError) -> Self {
        let is_invalid = kind == elastickv_repository::ErrorKind::BadTarget;
        Self::new(
            if is_invalid { Code::InvalidArgument } else { Code::FailedPrecondition },
            kind.reason(),
            message,
        )
    }
}

impl From<ErrorResponse> for Status {
    fn from(refusal: ErrorResponse) -> Status {
        let details = ErrorDetails::with_error_info(refusal.reason, DOMAIN, refusal.facts);
        let status = Status::with_error_details(refusal.code, refusal.message, details);
        let Some(judgement) = refusal.judgement else { return status };
        let Ok(mut details) = tonic_types::pb::Status::decode(status.details()) else { return status };
        let value = encryption::judgement(&judgement).encode_to_vec();
        details.details.push(prost_types::Any { type_url: JUDGEMENT_TYPE_URL.to_owned(), value });
        Status::with_details(status.code(), status.message(), details.encode_to_vec().into())
    }
}

/// The status code in the headers or trailers of a response.
pub fn grpc_code(headers: &HeaderMap) -> Option<Code> {
    headers.get("grpc-status").map(|value| Code::from_bytes(value.as_bytes()))
}

/// The reason in a status that was received from another node.
pub fn reason(status: &Status) -> Option<String> {
    status.get_details_error_info().map(|info| info.reason)
}
