//! Errors as SQS reports them.

use std::fmt::Display;

use elastickv_access::AccessRefusal;
use elastickv_aws::{ParseError, Refusal, RefusalKind};
use elastickv_store::{ErrorKind, StoreError};
use serde::{Deserialize, Serialize};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error message repeats at most this many characters of a value.
const MAX_QUOTED_CHARACTERS: usize = 300;

/// The names are the types of the JSON format, unless [`Code::json_type`] has another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Code {
    AccessDenied,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    EmptyBatchRequest,
    IncompleteSignature,
    InternalError,
    InvalidAction,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidClientTokenId,
    InvalidMessageContents,
    InvalidParameterValue,
    MalformedInput,
    MissingAuthenticationToken,
    MissingParameter,
    OverLimit,
    PurgeQueueInProgress,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestThrottled,
    ResourceNotFoundException,
    ServiceUnavailable,
    SignatureDoesNotMatch,
    TooManyEntriesInBatchRequest,
    ExpiredToken,
}

/// The message may contain names and values, so it must never be logged.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Error({code:?})")]
pub struct Error {
    pub code: Code,
    pub message: String,
}

impl Code {
    pub(crate) fn json_type(self) -> String {
        match self {
            Self::AccessDenied
            | Self::ExpiredToken
            | Self::IncompleteSignature
            | Self::InvalidParameterValue => {
                format!("com.amazon.coral.service#{self:?}Exception")
            }
            Self::MissingParameter => "com.amazon.coral.service#MissingRequiredParameterException".to_owned(),
            // The SDKs correct their clocks after this error.
            Self::SignatureDoesNotMatch => "com.amazon.coral.service#InvalidSignatureException".to_owned(),
            _ => format!("com.amazonaws.sqs#{self:?}"),
        }
    }

    /// The code of the Query format. Applications compare it in both formats.
    pub(crate) fn query_code(self) -> String {
        match self {
            Self::BatchEntryIdsNotDistinct
            | Self::BatchRequestTooLong
            | Self::EmptyBatchRequest
            | Self::InvalidBatchEntryId
            | Self::PurgeQueueInProgress
            | Self::TooManyEntriesInBatchRequest => format!("AWS.SimpleQueueService.{self:?}"),
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue".to_owned(),
            Self::QueueNameExists => "QueueAlreadyExists".to_owned(),
            _ => format!("{self:?}"),
        }
    }

    pub(crate) fn status(self) -> u16 {
        match self {
            Self::AccessDenied
            | Self::ExpiredToken
            | Self::InvalidClientTokenId
            | Self::MissingAuthenticationToken
            | Self::OverLimit
            | Self::PurgeQueueInProgress
            | Self::RequestThrottled
            | Self::SignatureDoesNotMatch => 403,
            Self::ReceiptHandleIsInvalid | Self::ResourceNotFoundException => 404,
            Self::InternalError => 500,
            Self::ServiceUnavailable => 503,
            _ => 400,
        }
    }

    pub(crate) fn fault(self) -> &'static str {
        if self.status() < 500 { "Sender" } else { "Receiver" }
    }

    pub(crate) fn with(self, message: impl Into<String>) -> Error {
        Error { code: self, message: message.into() }
    }
}

impl Error {
    pub(crate) fn missing(parameter: &str) -> Self {
        Code::MissingParameter.with(format!("The request must contain the parameter {parameter}."))
    }

    pub(crate) fn invalid(parameter: &str, value: impl Display, reason: impl Display) -> Self {
        let value = quoted(value);
        Code::InvalidParameterValue
            .with(format!("Value {value} for parameter {parameter} is invalid. Reason: {reason}"))
    }

    pub(crate) fn no_queue() -> Self {
        Code::QueueDoesNotExist.with("The specified queue does not exist.")
    }

    pub(crate) fn no_resource(parameter: &str) -> Self {
        Code::ResourceNotFoundException
            .with(format!("The resource that you specified for the {parameter} parameter doesn't exist."))
    }

    pub(crate) fn damaged() -> Self {
        Code::InternalError
            .with("A row of the queue is missing or damaged, or a newer release has written it.")
    }
}

/// The beginning of a client's input, for an error message.
pub fn quoted(value: impl Display) -> String {
    value.to_string().chars().take(MAX_QUOTED_CHARACTERS).collect()
}

/// SDKs retry after throttling and after a status of 500 or 503. Only 500 means an unknown outcome.
impl From<AccessRefusal> for Error {
    fn from(refusal: AccessRefusal) -> Self {
        StoreError::from(refusal).into()
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        let code = match error.kind() {
            ErrorKind::Unavailable | ErrorKind::StorageFull | ErrorKind::Conflict | ErrorKind::Locked => {
                Code::ServiceUnavailable
            }
            ErrorKind::OverQuota => Code::OverLimit,
            ErrorKind::Busy => Code::RequestThrottled,
            ErrorKind::Denied => Code::AccessDenied,
            ErrorKind::Invalid => Code::InvalidParameterValue,
            ErrorKind::OutcomeUnknown | ErrorKind::Damaged => Code::InternalError,
        };
        code.with(error.to_string())
    }
}

impl From<Refusal> for Error {
    fn from(Refusal { kind, message }: Refusal) -> Self {
        let code = match kind {
            RefusalKind::MissingAuthenticationToken => Code::MissingAuthenticationToken,
            RefusalKind::IncompleteSignature => Code::IncompleteSignature,
            RefusalKind::InvalidSignature | RefusalKind::WrongTime => Code::SignatureDoesNotMatch,
            RefusalKind::UnrecognizedClient => Code::InvalidClientTokenId,
            RefusalKind::ExpiredToken => Code::ExpiredToken,
            RefusalKind::AccessDenied => Code::AccessDenied,
            RefusalKind::Throttled => Code::RequestThrottled,
        };
        code.with(message)
    }
}

impl From<ParseError> for Error {
    fn from(error: ParseError) -> Self {
        let code = match error {
            ParseError::NoMemory(_) => Code::RequestThrottled,
            ParseError::Invalid | ParseError::TooManyValues => Code::MalformedInput,
        };
        code.with(error.to_string())
    }
}
