//! Procedures: code of an adapter that runs on the leader, or on all members.
//!
//! Every member registers the same procedures. A call to another member contains only the name of the procedure and the
//! encoded request, so a new adapter needs no RPC of its own.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::Member;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, NodeName};
use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::{Mutex, RwLock};
use prost::Message;

use crate::routing::RequestKind;
use crate::{CallOrigin, Requester, Store, StoreError, TransportError};

/// How long [`Store::call_members`] waits for a member.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

pub trait Procedure: Send + Sync + 'static {
    /// Other members send this name, so it must never change.
    const NAME: &'static str;
    type Request: Message + Default;
    type Response: Message + Default;

    /// The future is dropped if the caller stops waiting.
    fn execute(
        &self,
        request: Arc<Self::Request>,
        origin: CallOrigin,
    ) -> impl Future<Output = Result<Self::Response, StoreError>> + Send;
}

/// Decides whether a call is repeated if its outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallKind {
    /// The call has no effect, so it can always be repeated.
    Read,
    /// A forwarded call is repeated within [`REPEAT_WINDOW`](crate::REPEAT_WINDOW). So the procedure must deduplicate
    /// all calls whose origin is not [`CallOrigin::Local`].
    Write,
    /// Like `Write`, but the call may block indefinitely before it writes. So the window does not apply.
    BlockingWrite,
}

/// A call on its way to another member.
#[derive(Clone, derive_more::Debug)]
#[debug("EncodedCall({procedure}, {} bytes)", request.len())]
pub struct EncodedCall {
    pub procedure: String,
    pub request: Bytes,
    /// The receiver must refuse the call unless it is the leader.
    pub needs_leader: bool,
    /// See [`CallOrigin::Repeated`].
    pub is_repeated: bool,
}

#[derive(Default)]
pub(crate) struct Procedures {
    by_name: RwLock<HashMap<&'static str, Arc<dyn EncodedProcedure>>>,
    /// The members whose last call from [`Store::call_members`] has timed out.
    silent_members: Mutex<HashSet<FullNodeId>>,
}

impl Procedures {
    pub fn insert(&self, name: &'static str, procedure: Arc<dyn EncodedProcedure>) {
        self.by_name.write().insert(name, procedure);
    }
}

pub(crate) trait EncodedProcedure: Send + Sync {
    fn execute_encoded<'a>(
        &'a self,
        store: &'a Store,
        request: Bytes,
        origin: CallOrigin,
    ) -> BoxFuture<'a, Result<Bytes, StoreError>>;
}

impl<P: Procedure> EncodedProcedure for P {
    fn execute_encoded<'a>(
        &'a self,
        _: &'a Store,
        request: Bytes,
        origin: CallOrigin,
    ) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let response = self.execute(Arc::new(decode(request)?), origin).await?;
            Ok(response.encode_to_vec().into())
        })
    }
}

impl EncodedCall {
    fn new<P: Procedure>(request: &P::Request, needs_leader: bool) -> Self {
        let request = request.encode_to_vec().into();
        Self { procedure: P::NAME.to_owned(), request, needs_leader, is_repeated: false }
    }
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, StoreError> {
    M::decode(bytes).map_err(|_| StoreError::MalformedMessage)
}

impl Store {
    /// Makes a procedure callable by other members.
    pub fn register<P: Procedure>(&self, procedure: Arc<P>) {
        self.procedures.insert(P::NAME, procedure);
    }

    /// Executes a procedure on the leader of the control group.
    ///
    /// The execution has no time limit. It ends when the procedure returns, the quorum is lost, or the leader changes.
    /// After an attempt with an unknown outcome, every failure has the kind [`crate::ErrorKind::OutcomeUnknown`].
    pub async fn call_on_leader<P: Procedure>(
        &self,
        procedure: &P,
        request: Arc<P::Request>,
        kind: CallKind,
    ) -> Result<P::Response, StoreError> {
        let request = &request;
        let local = |_, origin| self.as_leader(procedure.execute(request.clone(), origin));
        let was_sent = AtomicBool::new(false);
        let remote = |leader| {
            let is_repeated = was_sent.swap(true, Ordering::Relaxed);
            let call = EncodedCall { is_repeated, ..EncodedCall::new::<P>(request, true) };
            let response = self.parts.transport.serve_call(leader, call);
            let decode = move |response: Result<Bytes, _>| match response {
                // This node had no memory for the response, but the leader has executed the call.
                Err(TransportError::Failed(StoreError::Memory(_))) if kind != CallKind::Read => {
                    Err(TransportError::ConnectionLost)
                }
                response => decode(response?).map_err(|_| TransportError::ConnectionLost),
            };
            response.map(decode).boxed()
        };
        self.route_to_control(Requester::INTERNAL, RequestKind::Procedure(kind)).run(local, remote).await
    }

    /// Runs a procedure if this node leads the control group. If the procedure then finds no leader, it was looking for
    /// the leader of a data group. Its caller must not retry, because it has already waited for the full timeout.
    async fn as_leader<T>(
        &self,
        procedure: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let term = self.leading_term().ok_or(StoreError::NoLeader)?;
        procedure.await.map_err(|error| match error {
            StoreError::NoLeader if self.leading_term() == Some(term) => StoreError::DataGroupUnavailable,
            error => error,
        })
    }

    /// Executes a procedure on all other members in parallel, and returns the responses that arrive in time.
    ///
    /// If the last call to a member timed out, the member still gets this call, but the caller does not wait for it.
    pub async fn call_members<P: Procedure>(&self, request: &P::Request) -> Vec<(NodeName, P::Response)> {
        let group = self.groups().control().group();
        let (call, mut calls) = (EncodedCall::new::<P>(request, false), Vec::new());
        for (id, member) in group.status().membership.members.into_iter().filter(|(id, _)| *id != group.me())
        {
            let is_silent = self.procedures.silent_members.lock().contains(&id);
            let (name, response) =
                (member.name.clone(), task::spawn(self.clone().call_with_timeout(member, call.clone())));
            calls.extend((!is_silent).then_some((name, response)));
        }
        let mut responses = Vec::new();
        for (name, response) in calls {
            responses
                .extend(response.await.ok().flatten().and_then(|bytes| Some((name, decode(bytes).ok()?))));
        }
        responses
    }

    async fn call_with_timeout(self, member: Member, call: EncodedCall) -> Option<Bytes> {
        let (id, silent_members) = (member.id(), &self.procedures.silent_members);
        let Ok(response) =
            tokio::time::timeout(MEMBER_TIMEOUT, self.parts.transport.serve_call(member, call)).await
        else {
            silent_members.lock().insert(id);
            return None;
        };
        let response = response.ok()?;
        silent_members.lock().remove(&id);
        Some(response)
    }

    /// Executes a call from another member. The server has checked that the sender is a member.
    pub async fn serve_call(&self, call: EncodedCall) -> Result<Bytes, StoreError> {
        let procedure = self.procedures.by_name.read().get(call.procedure.as_str()).cloned();
        let procedure = procedure.ok_or(StoreError::UnknownProcedure(call.procedure))?;
        let origin = if call.is_repeated { CallOrigin::Repeated } else { CallOrigin::Forwarded };
        let response = procedure.execute_encoded(self, call.request, origin);
        if !call.needs_leader {
            return response.await;
        }
        tokio::select! {
            biased;
            response = self.as_leader(response) => response,
            () = self.groups().control.quorum_lost() => Err(StoreError::WriteInterrupted("the quorum was lost")),
        }
    }
}
