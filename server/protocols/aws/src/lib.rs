//! What the protocols of AWS have in common: HTTP connections, their limits, signatures, and typed commands.
//!
//! A protocol implements [`HttpHandler`]. It parses the [`Signature`] of each request, and passes it to
//! [`HttpConnection::authenticate`].

mod commands;
mod connection;
mod json;
mod protection;
mod signature;
pub mod sts;

pub use commands::{CommandEntry, CommandSet, Commands, LeaderCommand, Mode};
pub use connection::{
    ClientStream, FinishedRequest, HttpConnection, HttpHandler, Interruption, Port, PortStatistics,
    RequestBody, Transfer, is_local_host, serve,
};
pub use json::{ParseError, ParsedBody, parse_json};
pub use protection::{IneffectiveSetting, Protection, admits_events};
pub use signature::{ChunkVerifier, KeyName, S3Signature, Service, Signature, header, query_parameters};

/// The account in ARNs and URLs. A cluster has only one.
pub const ACCOUNT: &str = "123456789012";

/// Why a request is not accepted. Each protocol has its own names and formats for these errors.
#[derive(Debug)]
pub struct Refusal {
    pub kind: RefusalKind,
    pub message: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusalKind {
    MissingAuthenticationToken,
    IncompleteSignature,
    InvalidSignature,
    /// The signature is too old, or from the future.
    WrongTime,
    UnrecognizedClient,
    /// The temporary credentials have expired.
    ExpiredToken,
    AccessDenied,
    /// The user has reached a limit. The SDKs retry after a pause.
    Throttled,
}

impl Refusal {
    fn new(kind: RefusalKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}
