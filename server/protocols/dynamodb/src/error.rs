//! Errors as DynamoDB reports them. SDKs choose their behaviour by the name of the exception and by the HTTP status.

use elastickv_access::AccessRefusal;
use elastickv_aws::ParseError;
use elastickv_store::{ErrorKind, StoreError};

use crate::json_text::JsonText;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exception {
    AccessDenied,
    BackupInUse,
    BackupNotFound,
    ConditionalCheckFailed,
    DuplicateItem,
    ExpiredToken,
    IdempotentParameterMismatch,
    IncompleteSignature,
    InternalServerError,
    InvalidRestoreTime,
    InvalidSignature,
    ItemCollectionSizeLimitExceeded,
    LimitExceeded,
    MissingAuthenticationToken,
    PointInTimeRecoveryUnavailable,
    PolicyNotFound,
    ResourceInUse,
    ResourceNotFound,
    Serialization,
    ServiceUnavailable,
    TableAlreadyExists,
    TableInUse,
    TableNotFound,
    Throttling,
    TransactionCanceled,
    TrimmedDataAccess,
    UnknownOperation,
    UnrecognizedClient,
    Validation,
}

/// The message may contain attribute values, so it must never be logged.
#[derive(Clone, PartialEq, derive_more::Debug)]
#[debug("Error({exception:?})")]
pub struct Error {
    pub exception: Exception,
    pub message: String,
    /// Further members of the response body.
    details: Vec<(&'static str, JsonText)>,
}

impl Exception {
    /// The name that SDKs show, such as `ValidationException`.
    pub fn name(self) -> String {
        match self {
            Self::InternalServerError | Self::ServiceUnavailable => format!("{self:?}"),
            _ => format!("{self:?}Exception"),
        }
    }

    fn namespace(self) -> &'static str {
        match self {
            Self::Validation => "com.amazon.coral.validate",
            Self::Throttling => "com.amazon.coral.availability",
            Self::AccessDenied
            | Self::ExpiredToken
            | Self::IncompleteSignature
            | Self::InvalidSignature
            | Self::MissingAuthenticationToken
            | Self::Serialization
            | Self::UnknownOperation
            | Self::UnrecognizedClient => "com.amazon.coral.service",
            _ => "com.amazonaws.dynamodb.v20120810",
        }
    }

    /// AWS is not consistent in the name of this member.
    fn message_member(self) -> &'static str {
        match self {
            Self::AccessDenied
            | Self::IdempotentParameterMismatch
            | Self::Serialization
            | Self::TransactionCanceled => "Message",
            _ => "message",
        }
    }
}

impl Error {
    /// An empty message is omitted from the response.
    pub fn new(exception: Exception, message: impl Into<String>) -> Self {
        Self { exception, message: message.into(), details: Vec::new() }
    }

    pub fn validation(message: impl Into<String>) -> Self {
        Self::new(Exception::Validation, message)
    }

    pub fn invalid_parameter(reason: impl std::fmt::Display) -> Self {
        Self::validation(format!("One or more parameter values were invalid: {reason}"))
    }

    pub fn serialization(message: impl Into<String>) -> Self {
        Self::new(Exception::Serialization, message)
    }

    /// A stored row cannot be decoded.
    pub fn damaged(what: &str) -> Self {
        let message = format!("Cannot decode {what}: it is damaged, or a newer release has written it");
        Self::new(Exception::InternalServerError, message)
    }

    pub fn with(mut self, member: &'static str, value: JsonText) -> Self {
        self.details.push((member, value));
        self
    }

    pub fn status(&self) -> u16 {
        match self.exception {
            Exception::InternalServerError => 500,
            Exception::ServiceUnavailable => 503,
            _ => 400,
        }
    }

    /// Whether the operation had no effect, and may succeed if it runs again.
    pub fn is_temporary(&self) -> bool {
        matches!(self.exception, Exception::ServiceUnavailable | Exception::Throttling)
    }

    pub fn into_body(self) -> JsonText {
        let Self { exception, message, details } = self;
        let kind = ("__type", JsonText::new(format!("{}#{}", exception.namespace(), exception.name())));
        let message = (!message.is_empty()).then(|| (exception.message_member(), JsonText::new(message)));
        JsonText::object([kind].into_iter().chain(message).chain(details))
    }

    /// The form for one failed part of a transaction or a batch.
    pub fn into_reason(self, code: &str) -> JsonText {
        let members = [("Code", JsonText::new(code)), ("Message", JsonText::new(self.message))];
        JsonText::object(members.into_iter().chain(self.details))
    }
}

/// SDKs retry after throttling and after a status of 500 or 503. As on AWS, only 500 means an unknown outcome.
impl From<AccessRefusal> for Error {
    fn from(refusal: AccessRefusal) -> Self {
        StoreError::from(refusal).into()
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        let exception = match error.kind() {
            _ if matches!(error, StoreError::JournalFull { .. }) => Exception::LimitExceeded,
            ErrorKind::Unavailable | ErrorKind::StorageFull | ErrorKind::Conflict | ErrorKind::Locked => {
                Exception::ServiceUnavailable
            }
            // Of the exceptions that writes declare, only this one is about size. The SDKs do not retry it.
            ErrorKind::OverQuota => Exception::ItemCollectionSizeLimitExceeded,
            ErrorKind::Busy => Exception::Throttling,
            ErrorKind::Denied => Exception::AccessDenied,
            ErrorKind::Invalid => Exception::Validation,
            ErrorKind::OutcomeUnknown | ErrorKind::Damaged => Exception::InternalServerError,
        };
        Self::new(exception, error.to_string())
    }
}

impl From<ParseError> for Error {
    fn from(error: ParseError) -> Self {
        match error {
            ParseError::Invalid => Self::serialization(""),
            ParseError::TooManyValues => Self::validation(error.to_string()),
            ParseError::NoMemory(_) => Self::new(Exception::Throttling, error.to_string()),
        }
    }
}
