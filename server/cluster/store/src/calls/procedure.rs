//! Procedures: the only way in which the store and its users call another member (ADR 71).
//!
//! Every member registers the same procedures. A call contains the name of the procedure and the
//! [serialized](elastickv_fsm::serialized) request. So a changed message needs a new name and a new cluster version.

use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::Member;
use elastickv_fsm::serialized;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, GroupId, NodeName};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::routing::Route;
use crate::{CallKind, CallOrigin, ErrorKind, Group, Store, StoreError};

/// How long [`Store::call_members`] waits for a member.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

/// Code that runs on the leader of a group, or on a chosen member. Its future is dropped if the caller stops waiting.
pub trait Procedure: Send + Sync + 'static {
    const NAME: &'static str;
    /// How [`Store::call_group`] treats the procedure.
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
    pub store: &'a Store,
    /// The group that the caller has named. For a call to a member, this is the control group.
    pub group: &'a Arc<Group>,
    pub origin: CallOrigin,
}

/// Sends calls to other members. The server implements this with gRPC.
pub trait Transport: Debug + Send + Sync {
    /// The member passes the call to [`Store::serve_call`], at most once. Dropping the future cancels the call.
    fn send(&self, to: &Member, call: EncodedCall) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}

impl dyn Transport {
    /// Like [`Store::call_member`] without a time limit, for a node that has no `Store` yet.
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
    },
    /// The caller cannot reach the leader. The receiver passes the call on.
    Relay {
        group: GroupId,
        kind: CallKind,
        origin: CallOrigin,
    },
}

#[derive(Default)]
pub(crate) struct Procedures {
    by_name: RwLock<HashMap<&'static str, Arc<dyn EncodedProcedure>>>,
    /// The members whose last call from [`Store::call_members`] has timed out.
    silent_members: Mutex<HashSet<FullNodeId>>,
    sent_calls: AtomicU64,
}

trait EncodedProcedure: Send + Sync {
    fn serve<'a>(&'a self, store: &'a Store, request: Bytes) -> BoxFuture<'a, Result<Bytes, StoreError>>;
}

impl<P: Procedure> EncodedProcedure for P {
    fn serve<'a>(&'a self, store: &'a Store, request: Bytes) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        let decoded = serialized::decode::<(Addressee, P::Request)>(&request);
        Box::pin(async move {
            let response = match decoded.ok_or(StoreError::MalformedMessage)? {
                (Addressee::Member, request) => {
                    self.execute(
                        Call { origin: CallOrigin::Forwarded, ..store.local_call(store.groups().control()) },
                        &request,
                    )
                    .await
                }
                (Addressee::Leader { group, kind, origin }, request) => {
                    Route::new(store, group, kind, Duration::MAX)
                        .attempt_locally(self, &request, origin)
                        .await
                }
                (Addressee::Relay { group, kind, origin }, request) => {
                    Route::new(store, group, kind, Duration::MAX).relay(self, &request, origin).await
                }
            };
            Ok(serialized::encode(&response?))
        })
    }
}

impl EncodedCall {
    pub(crate) fn new<P: Procedure>(to: Addressee, request: &P::Request, request_id: &str) -> Self {
        let request = serialized::encode(&(to, request));
        Self { procedure: P::NAME.to_owned(), request, request_id: request_id.to_owned() }
    }
}

impl Store {
    /// Makes a procedure callable by other members.
    pub fn register<P: Procedure>(&self, procedure: Arc<P>) {
        self.procedures.by_name.write().insert(P::NAME, procedure);
    }

    /// Executes a procedure on the leader of a group. `timeout` includes the search for the leader.
    pub fn call_group<'a, P: Procedure>(
        &'a self,
        procedure: &'a P,
        group: GroupId,
        request: &'a P::Request,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<P::Response, StoreError>> {
        Box::pin(Route::new(self, group, P::KIND, timeout).run(procedure, request))
    }

    /// Like [`Self::call_group`], for a request that runs on the leader of another group. The error never looks like a
    /// refusal by that leader.
    pub(crate) async fn call_other_group<P: Procedure>(
        &self,
        procedure: &P,
        group: GroupId,
        request: &P::Request,
    ) -> Result<P::Response, StoreError> {
        self.call_group(procedure, group, request, self.request_timeout()).await.map_err(|error| {
            let is_unavailable = error.kind() == ErrorKind::Unavailable && !error.is_moved();
            if is_unavailable { StoreError::DataGroupUnavailable } else { error }
        })
    }

    /// Executes a procedure on the leader of the group that serves a key. The call follows the key if its range moves.
    pub async fn call_home<P: Procedure>(
        &self,
        procedure: &P,
        key: &[u8],
        request: &P::Request,
        kind: CallKind,
    ) -> Result<P::Response, StoreError> {
        Route::to_key(self, key, kind).run(procedure, request).await
    }

    /// Executes a procedure on a member, which may be this node. The call is sent only once.
    pub fn call_member<'a, P: Procedure>(
        &'a self,
        procedure: &'a P,
        node: FullNodeId,
        request: &'a P::Request,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<P::Response, StoreError>> {
        let call = async move {
            if node == self.me() {
                return procedure.execute(self.local_call(self.groups().control()), request).await;
            }
            let member = self.member(node).ok_or(StoreError::Unreachable)?;
            let response = self.send(&member, EncodedCall::new::<P>(Addressee::Member, request, "")).await;
            response.map_err(|error| match error {
                TransportError::Failed(error) => error,
                _ => StoreError::Unreachable,
            })
        };
        Box::pin(
            async move { tokio::time::timeout(timeout, call).await.unwrap_or(Err(StoreError::Unreachable)) },
        )
    }

    /// Executes a procedure on all other members in parallel, and returns the responses that arrive in time.
    ///
    /// If the last call to a member timed out, the member still gets this call, but the caller does not wait for it.
    pub async fn call_members<P: Procedure>(&self, request: &P::Request) -> Vec<(NodeName, P::Response)> {
        let call = EncodedCall::new::<P>(Addressee::Member, request, "");
        let members = self.groups().control().group().status().membership.members;
        let mut calls = Vec::new();
        for (id, member) in members.into_iter().filter(|(id, _)| *id != self.me()) {
            let is_silent = self.procedures.silent_members.lock().contains(&id);
            let response = task::spawn(self.clone().send_with_timeout(member, call.clone()));
            calls.extend((!is_silent).then_some(response));
        }
        let mut responses = Vec::new();
        for response in calls {
            responses.extend(response.await.ok().flatten());
        }
        responses
    }

    async fn send_with_timeout<T: DeserializeOwned>(
        self,
        to: Member,
        call: EncodedCall,
    ) -> Option<(NodeName, T)> {
        let silent_members = &self.procedures.silent_members;
        let Ok(response) = tokio::time::timeout(MEMBER_TIMEOUT, self.send(&to, call)).await else {
            silent_members.lock().insert(to.id());
            return None;
        };
        let response = response.ok()?;
        silent_members.lock().remove(&to.id());
        Some((to.name, response))
    }

    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        to: &Member,
        call: EncodedCall,
    ) -> Result<T, TransportError> {
        self.procedures.sent_calls.fetch_add(1, Ordering::Relaxed);
        serialized::decode(&self.parts.transport.send(to, call).await?).ok_or(TransportError::ConnectionLost)
    }

    pub(crate) fn local_call<'a>(&'a self, group: &'a Arc<Group>) -> Call<'a> {
        Call { store: self, group, origin: CallOrigin::Local }
    }

    /// The number of procedure calls that this node has sent to other members.
    pub fn sent_calls(&self) -> u64 {
        self.procedures.sent_calls.load(Ordering::Relaxed)
    }

    /// Executes a call from another member. The server has checked that the sender is a member.
    pub async fn serve_call(&self, procedure: &str, request: Bytes) -> Result<Bytes, StoreError> {
        let procedure = self.procedures.by_name.read().get(procedure).cloned();
        procedure.ok_or(StoreError::MalformedMessage)?.serve(self, request).await
    }
}
