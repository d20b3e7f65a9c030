//! Procedures: the only way in which a node calls another member (ADR 71).
//!
//! Every member registers the same procedures. A call contains the name of the procedure and the
//! [serialized](elastickv_fsm::serialized) request. A message gains fields like a stored record.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_consensus::Member;
use elastickv_fsm::serialized;
use elastickv_types::GroupId;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Router;
use super::kind::{CallKind, CallOrigin, Venue};
use crate::error::StoreError;
use crate::groups::Group;

/// Code that runs on the leader of a group, or on a chosen member. Its future is dropped if the caller stops waiting.
pub trait Procedure: Send + Sync + 'static {
    const NAME: &'static str;
    /// How [`Router::call_group`] treats the procedure.
    const KIND: CallKind = CallKind::Read;
    type Request: Serialize + DeserializeOwned + Send + Sync;
    type Response: Serialize + DeserializeOwned + Send + 'static;

    fn execute(
        &self,
        call: Call<'_>,
        request: &Self::Request,
    ) -> impl Future<Output = Result<Self::Response, StoreError>> + Send;
}

/// Where a procedure runs.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    pub router: &'a Router,
    /// The group that the caller has named. For a call to a member, this is the control group.
    pub group: &'a Arc<Group>,
    pub origin: CallOrigin,
    pub venue: Venue,
}

/// Sends calls to other members. The server implements this with gRPC.
pub trait Transport: Debug + Send + Sync {
    /// The member passes the call to [`Router::serve_call`], at most once. Dropping the future cancels the call.
    fn send(&self, to: &Member, call: EncodedCall) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}

impl dyn Transport {
    /// Like [`Router::call_member`] without a time limit, for a node that has no router yet.
    pub async fn call<P: Procedure>(
        &self,
        to: &Member,
        request: &P::Request,
    ) -> Result<P::Response, StoreError> {
        match self.send(to, EncodedCall::new::<P>(Addressee::Member, request, "")).await {
            Ok(response) => serialized::decode(&response).ok_or(StoreError::MalformedMessage),
            Err(TransportError::Failed(error)) => Err(error),
            Err(_) => Err(StoreError::Unreachable),
        }
    }
}

/// Why a call has no response.
#[derive(Debug)]
pub enum TransportError {
    /// The member is unreachable or not ready, so the call had no effect.
    NotSent,
    /// The call may have had an effect.
    ConnectionLost,
    /// The member has executed the call, but this node has no memory for the response.
    NoMemory,
    Failed(StoreError),
}

/// A call on its way to another member.
#[derive(Clone, derive_more::Debug)]
#[debug("EncodedCall({procedure}, {} bytes)", request.len())]
pub struct EncodedCall {
    pub procedure: String,
    pub request: Bytes,
    /// See [`crate::Requester::request_id`]. Empty unless the call is the request of a gRPC client.
    pub request_id: String,
}

/// The role in which the receiver must execute a call.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Addressee {
    Member,
    Leader {
        group: GroupId,
        kind: CallKind,
        origin: CallOrigin,
        venue: Venue,
    },
    /// The caller cannot reach the leader. The receiver passes the call on.
    Relay {
        group: GroupId,
        kind: CallKind,
        origin: CallOrigin,
        venue: Venue,
    },
}

impl EncodedCall {
    pub(crate) fn new<P: Procedure>(to: Addressee, request: &P::Request, request_id: &str) -> Self {
        let request = serialized::encode(&(to, request));
        Self { procedure: P::NAME.to_owned(), request, request_id: request_id.to_owned() }
    }
}
