//! Calls between the servers of a cluster: to the leader of any group, or to one member.
//!
//! These calls use the same RPC as a [`Procedure`](crate::Procedure). Their messages are
//! [serialized](elastickv_fsm::serialized), so a changed message needs a new name.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::Member;
use elastickv_fsm::serialized;
use elastickv_types::{FullNodeId, GroupId};
use futures_util::future::{BoxFuture, FutureExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::procedure::EncodedProcedure;
use crate::routing::{RequestKind, Route, not_leader};
use crate::{CallOrigin, EncodedCall, Group, Store, StoreError, TransportError, TransportFuture};

/// Code that runs on the leader of a group. Its future is dropped if the caller stops waiting.
pub trait GroupProcedure: Send + Sync + 'static {
    const NAME: &'static str;
    /// Whether a call is repeated if its outcome is unknown.
    const IS_IDEMPOTENT: bool = true;
    type Request: Serialize + DeserializeOwned + Send + Sync;
    type Response: Serialize + DeserializeOwned + Send + 'static;

    fn execute(
        &self,
        store: &Store,
        group: &Arc<Group>,
        request: &Self::Request,
    ) -> impl Future<Output = Result<Self::Response, StoreError>> + Send;
}

/// Code that runs on a chosen member. Its future is dropped if the caller stops waiting.
pub trait MemberProcedure: Send + Sync + 'static {
    const NAME: &'static str;
    type Request: Serialize + DeserializeOwned + Send + Sync;
    type Response: Serialize + DeserializeOwned + Send + 'static;

    fn execute(
        &self,
        store: &Store,
        request: &Self::Request,
    ) -> impl Future<Output = Result<Self::Response, StoreError>> + Send;
}

struct ForGroups<P>(Arc<P>);
struct ForMembers<P>(Arc<P>);

fn decode<T: DeserializeOwned>(raw: &[u8]) -> Result<T, StoreError> {
    serialized::decode(raw).ok_or(StoreError::MalformedMessage)
}

impl<P: GroupProcedure> EncodedProcedure for ForGroups<P> {
    fn execute_encoded<'a>(
        &'a self,
        store: &'a Store,
        request: Bytes,
        _: CallOrigin,
    ) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let (id, request): (GroupId, P::Request) = decode(&request)?;
            let route = Route::new(store, id, kind::<P>(), CallOrigin::Forwarded, Duration::MAX);
            let response =
                route.attempt_locally(|group| execute_on_leader(&*self.0, store, group, &request)).await?;
            Ok(serialized::encode(&response))
        })
    }
}

impl<P: MemberProcedure> EncodedProcedure for ForMembers<P> {
    fn execute_encoded<'a>(
        &'a self,
        store: &'a Store,
        request: Bytes,
        _: CallOrigin,
    ) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move { Ok(serialized::encode(&self.0.execute(store, &decode(&request)?).await?)) })
    }
}

fn kind<P: GroupProcedure>() -> RequestKind {
    if P::IS_IDEMPOTENT { RequestKind::Read } else { RequestKind::Write }
}

async fn execute_on_leader<P: GroupProcedure>(
    procedure: &P,
    store: &Store,
    group: Arc<Group>,
    request: &P::Request,
) -> Result<P::Response, StoreError> {
    match group.group().is_leader() {
        true => procedure.execute(store, &group, request).await,
        false => Err(not_leader(&group)),
    }
}

impl Store {
    pub fn register_for_groups<P: GroupProcedure>(&self, procedure: Arc<P>) {
        self.procedures.insert(P::NAME, Arc::new(ForGroups(procedure)));
    }

    pub fn register_for_members<P: MemberProcedure>(&self, procedure: Arc<P>) {
        self.procedures.insert(P::NAME, Arc::new(ForMembers(procedure)));
    }

    /// Executes a procedure on the leader of a group. `timeout` includes the search for the leader.
    pub fn call_group<'a, P: GroupProcedure>(
        &'a self,
        procedure: &'a P,
        id: GroupId,
        request: &'a P::Request,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<P::Response, StoreError>> {
        let local = move |group, _| execute_on_leader(procedure, self, group, request);
        let remote = move |leader| self.send(leader, P::NAME, serialized::encode(&(id, request)));
        Box::pin(Route::new(self, id, kind::<P>(), CallOrigin::Local, timeout).run(local, remote))
    }

    /// Executes a procedure on a member, which may be this node. The call is sent only once.
    pub fn call_member<'a, P: MemberProcedure>(
        &'a self,
        procedure: &'a P,
        node: FullNodeId,
        request: &'a P::Request,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<P::Response, StoreError>> {
        let call = async move {
            if node == self.me() {
                return procedure.execute(self, request).await;
            }
            let member = self.member(node).ok_or(StoreError::Unreachable)?;
            self.send(member, P::NAME, serialized::encode(request)).await.map_err(|error| match error {
                TransportError::Failed(error) => error,
                TransportError::NotSent | TransportError::ConnectionLost => StoreError::Unreachable,
            })
        };
        Box::pin(
            async move { tokio::time::timeout(timeout, call).await.unwrap_or(Err(StoreError::Unreachable)) },
        )
    }

    fn send<T: DeserializeOwned + Send + 'static>(
        &self,
        to: Member,
        name: &str,
        request: Bytes,
    ) -> TransportFuture<T> {
        let call =
            EncodedCall { procedure: name.to_owned(), request, needs_leader: false, is_repeated: false };
        let response = self.parts.transport.serve_call(to, call);
        response.map(|response| decode(&response?).map_err(|_| TransportError::ConnectionLost)).boxed()
    }
}
