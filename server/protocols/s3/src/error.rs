//! Errors as S3 reports them.

use elastickv_access::AccessRefusal;
use elastickv_aws::{Refusal, RefusalKind};
use elastickv_store::{ErrorKind, MemoryExhausted, StoreError};
use serde::{Deserialize, Serialize};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error repeats at most this many characters of a value.
const MAX_QUOTED_CHARACTERS: usize = 1024;

macro_rules! codes {
    ($($name:ident $status:literal $message:literal)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
        pub enum Code {
            $($name,)*
        }

        impl Code {
            pub(crate) fn status(self) -> u16 {
                match self { $(Self::$name => $status,)* }
            }

            fn message(self) -> &'static str {
                match self { $(Self::$name => $message,)* }
            }
        }
    };
}

codes! {
    AccessControlListNotSupported 400 "The bucket does not allow ACLs"
    AccessDenied 403 "Access Denied"
    AccessForbidden 403 "CORSResponse: This CORS request is not allowed."
    AuthorizationHeaderMalformed 400 "The authorization header is malformed."
    BadDigest 400 "The Content-MD5 you specified did not match what we received."
    BadRequest 400 "Bad Request"
    BucketAlreadyOwnedByYou 409 "Your previous request to create the named bucket succeeded and you already own it."
    BucketNotEmpty 409 "The bucket you tried to delete is not empty"
    EntityTooLarge 400 "Your proposed upload exceeds the maximum allowed size"
    EntityTooSmall 400 "Your proposed upload is smaller than the minimum allowed object size."
    ExpiredToken 400 "The provided token has expired."
    IllegalVersioningConfigurationException 400 "The Versioning element must be specified"
    IncompleteBody 400 "You did not provide the number of bytes specified by the Content-Length HTTP header."
    InternalError 500 "A row of the bucket is missing or damaged, or a newer release has written it."
    InvalidAccessKeyId 403 "The AWS Access Key Id you provided does not exist in our records."
    InvalidArgument 400 "Invalid Argument"
    InvalidBucketName 400 "The specified bucket is not valid."
    InvalidBucketState 409 "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed."
    InvalidDigest 400 "The Content-MD5 you specified was invalid."
    InvalidPart 400 "One or more of the specified parts could not be found.  The part may not have been uploaded, or the specified entity tag may not match the part's entity tag."
    InvalidPartNumber 416 "The requested partnumber is not satisfiable"
    InvalidPartOrder 400 "The list of parts was not in ascending order. Parts must be ordered by part number."
    InvalidPolicyDocument 400 "Invalid Policy: Invalid JSON or an invalid condition."
    InvalidRange 416 "The requested range is not satisfiable"
    InvalidRequest 400 "Invalid Request"
    InvalidStorageClass 400 "The storage class you specified is not valid"
    InvalidTag 400 "The TagKey you have provided is invalid"
    InvalidURI 400 "Couldn't parse the specified URI."
    KeyTooLongError 400 "Your key is too long"
    MalformedPOSTRequest 400 "The body of your POST request is not well-formed multipart/form-data."
    MalformedPolicy 400 "Policies must be valid JSON and the first byte must be '{'"
    MalformedTrailerError 400 "The request contained trailing data that was not well-formed or did not conform to our published schema."
    MalformedXML 400 "The XML you provided was not well-formed or did not validate against our published schema"
    MaxMessageLengthExceeded 400 "Your request was too big."
    MaxPostPreDataLengthExceeded 400 "Your POST request fields preceding the upload file were too large."
    MetadataTooLarge 400 "Your metadata headers exceed the maximum allowed metadata size"
    MethodNotAllowed 405 "The specified method is not allowed against this resource."
    MissingContentLength 411 "You must provide the Content-Length HTTP header."
    MissingRequestBodyError 400 "Request Body is empty"
    NoSuchBucket 404 "The specified bucket does not exist"
    NoSuchBucketPolicy 404 "The bucket policy does not exist"
    NoSuchCORSConfiguration 404 "The CORS configuration does not exist"
    NoSuchKey 404 "The specified key does not exist."
    NoSuchLifecycleConfiguration 404 "The lifecycle configuration does not exist"
    NoSuchObjectLockConfiguration 404 "The specified object does not have a ObjectLock configuration"
    NoSuchPublicAccessBlockConfiguration 404 "The public access block configuration was not found"
    NoSuchTagSet 404 "The TagSet does not exist"
    NoSuchUpload 404 "The specified upload does not exist. The upload ID may be invalid, or the upload may have been aborted or completed."
    NoSuchVersion 404 "The specified version does not exist."
    NoSuchWebsiteConfiguration 404 "The specified bucket does not have a website configuration"
    NotImplemented 501 "A header you provided implies functionality that is not implemented"
    ObjectLockConfigurationNotFoundError 404 "Object Lock configuration does not exist for this bucket"
    OwnershipControlsNotFoundError 404 "The bucket ownership controls were not found"
    PreconditionFailed 412 "At least one of the pre-conditions you specified did not hold"
    QuotaExceeded 403 "The storage quota of the bucket is used up."
    ReplicationConfigurationNotFoundError 404 "The replication configuration was not found"
    RequestTimeTooSkewed 403 "The difference between the request time and the current time is too large."
    RequestTimeout 400 "An outage or a restore has interrupted the upload. Send it again."
    ServerSideEncryptionConfigurationNotFoundError 404 "The server side encryption configuration was not found"
    ServiceUnavailable 503 "Service is unable to handle request."
    SignatureDoesNotMatch 403 "The request signature we calculated does not match the signature you provided. Check your key and signing method."
    SlowDown 503 "Please reduce your request rate."
    TooManyBuckets 400 "The cluster has reached its limit of buckets with object lock. Use an existing one, or delete one."
    XAmzContentSHA256Mismatch 400 "The provided 'x-amz-content-sha256' header does not match what was computed."
}

/// It may contain names and values, so only its code may be logged.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Error({code:?})")]
pub struct Error {
    pub code: Code,
    pub message: String,
    /// Further elements of the response.
    pub(crate) details: Vec<(String, String)>,
    pub(crate) headers: Vec<(String, String)>,
}

impl Code {
    pub(crate) fn with(self, message: impl ToString) -> Error {
        Error { code: self, message: quoted(message), details: Vec::new(), headers: Vec::new() }
    }

    pub(crate) fn detail(self, name: &str, value: impl ToString) -> Error {
        Error::from(self).detail(name, value)
    }
}

impl Error {
    pub(crate) fn detail(mut self, name: &str, value: impl ToString) -> Self {
        self.details.push((name.to_owned(), quoted(value)));
        self
    }

    pub(crate) fn header(mut self, name: &str, value: impl ToString) -> Self {
        self.headers.push((name.to_owned(), value.to_string()));
        self
    }

    pub(crate) fn argument(name: &str, value: impl ToString, message: impl ToString) -> Self {
        Code::InvalidArgument.with(message).detail("ArgumentName", name).detail("ArgumentValue", value)
    }

    pub(crate) fn unsupported(what: impl std::fmt::Display) -> Self {
        Code::NotImplemented.with(format!("elastickv does not support {what}"))
    }
}

fn quoted(value: impl ToString) -> String {
    value.to_string().chars().take(MAX_QUOTED_CHARACTERS).collect()
}

impl From<Code> for Error {
    fn from(code: Code) -> Self {
        code.with(code.message())
    }
}

/// SDKs retry after a status of 500 or 503. Only 500 means an unknown outcome.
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
            ErrorKind::OverQuota => Code::QuotaExceeded,
            ErrorKind::Busy => Code::SlowDown,
            ErrorKind::Denied => Code::AccessDenied,
            ErrorKind::Invalid => Code::InvalidRequest,
            ErrorKind::OutcomeUnknown | ErrorKind::Damaged => Code::InternalError,
        };
        code.with(error)
    }
}

impl From<MemoryExhausted> for Error {
    fn from(error: MemoryExhausted) -> Self {
        Code::SlowDown.with(error)
    }
}

impl From<Refusal> for Error {
    fn from(Refusal { kind, message }: Refusal) -> Self {
        match kind {
            RefusalKind::MissingAuthenticationToken | RefusalKind::AccessDenied => {
                Code::AccessDenied.with(message)
            }
            RefusalKind::IncompleteSignature => Code::AuthorizationHeaderMalformed.with(message),
            RefusalKind::InvalidSignature => Code::SignatureDoesNotMatch.with(message),
            RefusalKind::WrongTime => Code::RequestTimeTooSkewed.into(),
            RefusalKind::UnrecognizedClient => Code::InvalidAccessKeyId.into(),
            RefusalKind::ExpiredToken => Code::ExpiredToken.into(),
            RefusalKind::Throttled => Code::SlowDown.with(message),
        }
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.code)
    }
}

impl std::error::Error for Error {}
