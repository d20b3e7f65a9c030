//! The error of all methods.

use elastickv_types::ErrorReason;

use crate::RpcFailure;
use crate::retry::{CallKind, outcome_is_unknown};

/// Why a method of [`Client`](crate::Client) has failed. Its text contains no value and no token.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// Nothing was sent.
    #[error("{0}")]
    InvalidArgument(String),
    /// The time of [`Client::within`](crate::Client::within) was over before the write. Nothing was sent.
    #[error("the deadline has passed before the write was sent")]
    DeadlinePassed,
    /// The call has no effect. A node has rejected it, or no node could execute it before the timeout.
    #[error("{failure}")]
    Failed {
        /// The most informative failure of all attempts.
        failure: Box<RpcFailure>,
        /// The nodes to which the last round of attempts could not connect.
        unconnected: Vec<RpcFailure>,
    },
    /// The write may have taken effect, or may take effect later. Read the keys to find out.
    #[error("the write may or may not take effect; it was sent to {failure}")]
    OutcomeUnknown {
        /// The attempt whose outcome is unknown.
        failure: Box<RpcFailure>,
        /// A later attempt, which has no effect.
        later: Option<Box<RpcFailure>>,
    },
    #[error("another client has the lock {name}")]
    LockBusy { name: String },
    /// Another client may have the lock now.
    #[error("the lock {name} was lost: {cause}")]
    LockLost { name: String, cause: String },
}

impl Error {
    /// The error of a call that has ended with this failure.
    pub fn of(kind: CallKind, failure: RpcFailure, unconnected: Vec<RpcFailure>) -> Self {
        if outcome_is_unknown(kind, &failure) {
            return Self::OutcomeUnknown { failure: Box::new(failure), later: None };
        }
        Self::Failed { failure: Box::new(failure), unconnected }
    }

    /// Why a node has rejected the call. `None` for all other errors, including an unknown outcome.
    pub fn reason(&self) -> Option<ErrorReason> {
        match self {
            Self::Failed { failure, .. } => failure.reason(),
            _ => None,
        }
    }
}
