//! The client library of elastickv. It needs a Tokio runtime.
//!
#![doc = concat!("```no_run\n", include_str!("../examples/counter.rs"), "```")]
//!
//! A [`Client`] reads and writes single keys, runs [transactions](Client::transaction), [scans](Client::scan) and
//! [watches](Client::watch) ranges of keys, and takes [locks](Client::lock). [`Credentials`] adds TLS and tokens.
//!
//! # Failures
//!
//! The client finds all members through its endpoints. If a call fails, the client retries it on other members until
//! [`Config::timeout`] has passed.
//!
//! - **A retry keeps its request id,** so a write takes effect at most once. If you call a method again, that is a new
//!   write with a new id.
//! - **The closure of a transaction may run more than once.** Only the writes of its last run take effect. Keep other
//!   effects, such as sending a message, out of the closure.
//! - After [`Error::OutcomeUnknown`], the write may have taken effect, or may do so later. After any other error, it
//!   has no effect. If you drop the future of a write, its outcome is unknown too.

mod call;
mod client;
mod connections;
mod credentials;
mod discovery;
mod error;
mod failure;
mod kv;
mod lock;
mod pin;
mod range;
mod retry;
mod route;
mod rpc;
#[cfg(test)]
mod samples;
mod transaction;
mod watch;

pub use bytes::Bytes;
pub use client::{Client, Config, Event};
pub use credentials::Credentials;
pub use elastickv_proto as proto;
pub use elastickv_proto::v1::condition::Expected;
pub use elastickv_tls::{Dialer, TlsError};
pub use elastickv_types::{ClusterId, ErrorReason, PeerAddress, RequestId, Timestamp};
pub use error::Error;
pub use failure::{RejectionDetails, RpcFailure};
pub use kv::{Commit, Entry, Page};
pub use lock::Lock;
pub use pin::ClusterPin;
pub use range::KeyRange;
pub use transaction::{Committed, Transaction, TransactionOptions};
pub use watch::{Change, ChangeBatch};

/// Any RPC of `elastickv-proto`, with the connections and retries of a [`Client`]. Start with [`Client::call`].
pub mod raw {
    pub use crate::call::{CallPlan, CallTarget, NodeResponse, TimeLimit};
    pub use crate::discovery::{DescribedNode, KnownMembers, request_id_at};
    pub use crate::kv::{delete, put};
    pub use crate::retry::{CallKind, RetryDecision, decide_retry, outcome_is_unknown};

    /// One function for each RPC.
    pub mod rpc {
        pub use crate::rpc::*;
    }
}
