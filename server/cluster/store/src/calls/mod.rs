//! Calls to members (ADR 71).
//!
//! A [`Procedure`] is code that every member can execute. The [`Router`] runs it on a chosen member, on all members, or
//! on the leader of a group. A call to a member is sent once. A call to a leader follows a [`Route`], which finds the
//! leader and retries as far as the [`CallKind`] allows.
//!
//! Members trust each other. This module checks no roles and no grants, and does not know what a procedure does.

mod kind;
mod leaders;
mod links;
mod procedure;
mod route;
mod serve;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::{CommitState, Member};
use elastickv_fsm::{ReplicaState, serialized};
use elastickv_sys::supervisor::Supervisor;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, GroupId, NodeName, Term};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;

use crate::error::{ErrorKind, StoreError};
use crate::groups::{Group, Groups};
use leaders::Leaders;
use links::{FindLeader, search_leaders, test_links};
use procedure::Addressee;
use serve::EncodedProcedure;

pub use kind::{CallKind, CallOrigin, REPEAT_WINDOW, Venue};
pub use procedure::{Call, EncodedCall, Procedure, Transport, TransportError};
pub(crate) use route::{RETRY_DELAY, Route, SHORT_RETRY_DELAY};

/// How long [`Router::call_members`] waits for a member.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberInfo {
    pub id: FullNodeId,
    pub name: NodeName,
    pub is_leader: bool,
    pub is_me: bool,
    pub is_voter: bool,
}

/// Knows the members and groups of the cluster, and executes procedures on them. Clones share their state.
#[derive(Clone, derive_more::Debug)]
#[debug("Router({:?})", _0.groups)]
pub struct Router(Arc<RouterState>);

struct RouterState {
    groups: Arc<Groups>,
    supervisor: Supervisor,
    transport: Arc<dyn Transport>,
    request_timeout: Duration,
    leaders: Leaders,
    procedures: RwLock<HashMap<&'static str, Arc<dyn EncodedProcedure>>>,
    /// The members whose last call from [`Router::call_members`] has timed out.
    silent_members: Mutex<HashSet<FullNodeId>>,
    sent_calls: AtomicU64,
}

impl Router {
    pub(crate) fn start(
        groups: Groups,
        supervisor: Supervisor,
        transport: Arc<dyn Transport>,
        request_timeout: Duration,
    ) -> Self {
        let groups = Arc::new(groups);
        let router = Self(Arc::new(RouterState {
            leaders: Leaders::new(groups.clone()),
            groups,
            supervisor,
            transport,
            request_timeout,
            procedures: RwLock::default(),
            silent_members: Mutex::default(),
            sent_calls: AtomicU64::new(0),
        }));
        router.register(Arc::new(FindLeader));
        router.supervisor().start("link tests", test_links(router.clone()));
        router.supervisor().start("leader search", search_leaders(router.clone()));
        router
    }

    pub fn supervisor(&self) -> &Supervisor {
        &self.0.supervisor
    }

    pub fn groups(&self) -> &Arc<Groups> {
        &self.0.groups
    }

    pub fn request_timeout(&self) -> Duration {
        self.0.request_timeout
    }

    /// Whether keys may be stored in data groups.
    pub fn is_distributed(&self) -> bool {
        self.groups().catalog().is_distributed()
    }

    /// The current term, if this node believes that it is the leader of the control group.
    pub fn leading_term(&self) -> Option<Term> {
        self.groups().control().handle().leading_term()
    }

    /// The members of the control group.
    pub fn members(&self) -> Vec<MemberInfo> {
        let group = self.groups().control().handle();
        let status = group.status();
        let info = |member: &Member| MemberInfo {
            is_leader: status.leader == Some(member.id()),
            is_me: member.id() == group.me(),
            is_voter: status.membership.is_voter(member.id()),
            name: member.name.clone(),
            id: member.id(),
        };
        status.membership.members.values().map(info).collect()
    }

    pub fn me(&self) -> FullNodeId {
        self.groups().control().handle().me()
    }

    fn member(&self, id: FullNodeId) -> Option<Member> {
        self.groups().control().handle().member(id)
    }

    fn leaders(&self) -> &Leaders {
        &self.0.leaders
    }

    /// The node that most likely leads a data group.
    pub(crate) fn likely_leader(&self, id: GroupId) -> Option<FullNodeId> {
        self.leaders().likely_leader(id)
    }

    /// The members that have not answered the last call of this node.
    pub fn unreachable_members(&self) -> Vec<NodeName> {
        self.leaders().unreachable_members()
    }

    /// Makes a procedure callable by other members.
    pub fn register<P: Procedure>(&self, procedure: Arc<P>) {
        self.0.procedures.write().insert(P::NAME, procedure);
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
        let may_be_referred = kind == CallKind::RepeatableWrite && self.is_distributed();
        let venue = if may_be_referred { Venue::HomeOrReferral } else { Venue::Home };
        Route::to_key(self, key, kind).with_venue(venue).run(procedure, request).await
    }

    /// Like [`Self::call_home`], for a read of several groups. Any leader has to call these groups. So if this node leads
    /// a group, it runs the read itself, and saves the call to the home.
    pub async fn read_across_groups<P: Procedure>(
        &self,
        procedure: &P,
        home: &[u8],
        request: &P::Request,
    ) -> Result<P::Response, StoreError> {
        let works = |group: &Arc<Group>| {
            group.handle().is_leader() && group.handle().commit_status().state == CommitState::Committing
        };
        let mut route = Route::to_key(self, home, CallKind::LongRead);
        let leads_home =
            self.groups().by_id(self.groups().catalog().range_of(home).group).is_some_and(|it| works(&it));
        if !leads_home
            && self.is_distributed()
            && let Some(own) = self.groups().all().into_iter().rfind(works)
        {
            route.visit(own.id());
        }
        route.run(procedure, request).await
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
        let members = self.groups().control().handle().status().membership.members;
        let mut calls = Vec::new();
        for (id, member) in members.into_iter().filter(|(id, _)| *id != self.me()) {
            let is_silent = self.0.silent_members.lock().contains(&id);
            let response = task::spawn(self.clone().send_with_timeout(member, call.clone()));
            if !is_silent {
                calls.push(response);
            }
        }
        let mut responses = Vec::new();
        for response in calls {
            responses.extend(response.await.ok().flatten());
        }
        responses
    }

    /// Whether the group of a key probably has no quorum. This is only a hint for a caller that has a choice.
    pub fn seems_unavailable(&self, key: &[u8]) -> bool {
        self.leaders().seems_down(self.groups().catalog().range_of(key).group)
    }

    pub(crate) fn seems_down(&self, group: GroupId) -> bool {
        self.leaders().seems_down(group)
    }

    /// How long ago another member has said that it hears from a leader of the control group.
    pub fn since_others_heard_leader(&self) -> Option<Duration> {
        self.leaders().control_leader_heard.lock().map(|heard| heard.elapsed())
    }

    /// Whether most voters of a group have answered the last test of their link, and are not known to lack a leader.
    pub fn may_have_quorum(&self, group: GroupId) -> bool {
        let voters = self.voters_of(group);
        let is_reached = |node: &&FullNodeId| {
            self.member(**node).is_some() && !self.leaders().unreachable.lock().contains(node)
        };
        voters.iter().filter(is_reached).count() > voters.len() / 2
            && !self.leaders().leaderless.lock().contains(&group)
    }

    fn voters_of(&self, group: GroupId) -> Vec<FullNodeId> {
        match self.groups().catalog().groups.get(&group) {
            Some(data_group) => {
                let joined =
                    data_group.replicas.iter().filter(|(_, replica)| replica.state != ReplicaState::Joining);
                joined.map(|(node, _)| *node).collect()
            }
            None => self.members().iter().filter(|member| member.is_voter).map(|member| member.id).collect(),
        }
    }

    async fn send_with_timeout<T: DeserializeOwned>(
        self,
        to: Member,
        call: EncodedCall,
    ) -> Option<(NodeName, T)> {
        let silent_members = &self.0.silent_members;
        let Ok(response) = tokio::time::timeout(MEMBER_TIMEOUT, self.send(&to, call)).await else {
            silent_members.lock().insert(to.id());
            return None;
        };
        let response = response.ok()?;
        silent_members.lock().remove(&to.id());
        Some((to.name, response))
    }

    async fn send<T: DeserializeOwned>(&self, to: &Member, call: EncodedCall) -> Result<T, TransportError> {
        self.0.sent_calls.fetch_add(1, Ordering::Relaxed);
        serialized::decode(&self.0.transport.send(to, call).await?).ok_or(TransportError::ConnectionLost)
    }

    pub(crate) fn local_call<'a>(&'a self, group: &'a Arc<Group>) -> Call<'a> {
        Call { router: self, group, origin: CallOrigin::Local, venue: Venue::Home }
    }

    /// The number of procedure calls that this node has sent to other members.
    pub fn sent_calls(&self) -> u64 {
        self.0.sent_calls.load(Ordering::Relaxed)
    }

    /// Executes a call from another member. The server has checked that the sender is a member.
    pub async fn serve_call(&self, procedure: &str, request: Bytes) -> Result<Bytes, StoreError> {
        let procedure = self.0.procedures.read().get(procedure).cloned();
        procedure.ok_or(StoreError::MalformedMessage)?.serve(self, request).await
    }
}
