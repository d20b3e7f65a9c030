//! Routes a request to the leader of its group.
//!
//! The node first tries to execute the request itself. If the node is not the leader, it forwards the request. The
//! receiver forwards it again only if it is asked to, because the node cannot reach the leader of a data group. The
//! node retries if nothing was proposed to Raft. If the outcome of an attempt is unknown, the node retries only if the
//! request cannot take effect twice.
//!
//! The catalog of this node may be outdated, and a range is unavailable for a moment while it moves. So a request that
//! was routed by its keys starts again when the catalog changes.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_consensus::{GroupError, Member};
use elastickv_fsm::Catalog;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::{Consistency, MemoryExhausted, ReadFailure, WriteError};
use elastickv_types::{GroupId, LogIndex};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use crate::leaders::LeaderCheck;
use crate::procedure::Addressee;
use crate::{Call, EncodedCall, ErrorKind, Procedure, Requester, Role, Store, StoreError, TransportError};

/// A forwarded [`CallKind::RepeatableWrite`] is repeated only within this time after it was first sent.
pub const REPEAT_WINDOW: Duration = Duration::from_secs(30);
/// The delay before a retry during an election.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The delay before a retry that is likely to succeed.
const SHORT_RETRY_DELAY: Duration = Duration::from_millis(2);
/// If a blocking procedure fails after it has run for this time, the search for a leader gets a new deadline.
const LONG_ATTEMPT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CallOrigin {
    Local,
    /// Another member has sent the request.
    Forwarded,
    /// An earlier attempt of this procedure call was forwarded, and may still take effect.
    Repeated,
}

/// Decides how long a call may run, and whether it is repeated if its outcome is unknown.
///
/// For the last three kinds, the timeout applies only to the search for a leader. Their execution ends when the
/// procedure returns, the quorum is lost, or the leader changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CallKind {
    /// A repeated call has no further effect.
    Read,
    /// Like `Read`, but any replica may answer.
    StaleRead,
    /// Never repeated after an unknown outcome.
    Write,
    LongRead,
    /// A forwarded call is repeated within [`REPEAT_WINDOW`]. So the procedure must deduplicate all calls whose origin is
    /// not [`CallOrigin::Local`]. After an unknown outcome, every failure has the kind [`ErrorKind::OutcomeUnknown`].
    RepeatableWrite,
    /// Like `RepeatableWrite`, but the call may block indefinitely before it writes. So the window does not apply.
    BlockingWrite,
}

/// Why an attempt has no result.
enum AttemptFailure {
    /// Nothing was proposed.
    Refused(StoreError),
    Unreachable,
    /// The attempt may have taken effect.
    Unanswered(StoreError),
    Final(StoreError),
}

impl CallKind {
    pub(crate) fn read(consistency: Consistency) -> Self {
        if consistency == Consistency::Stale { Self::StaleRead } else { Self::Read }
    }

    fn is_read(self) -> bool {
        matches!(self, Self::Read | Self::StaleRead | Self::LongRead)
    }

    fn is_long(self) -> bool {
        matches!(self, Self::LongRead | Self::RepeatableWrite | Self::BlockingWrite)
    }
}

/// The state of one request to a group, across its attempts.
pub(crate) struct Route<'a> {
    store: &'a Store,
    id: GroupId,
    /// The version of the catalog in which the group was found. `None` if the caller has named the group.
    catalog_version: Option<LogIndex>,
    /// If set, each attempt goes to the group that serves this key then.
    key: Option<&'a [u8]>,
    kind: CallKind,
    request_id: &'a str,
    timeout: Duration,
    /// For a long call, this is `None` until an attempt has failed.
    deadline: Option<Instant>,
    /// Set after a write with an unknown outcome: the time at which the first such attempt was sent.
    in_doubt_since: Option<Instant>,
}

impl Store {
    /// Checks the role of the client, and runs its request. If a range has moved, the request runs again with the
    /// current catalog.
    pub(crate) async fn with_catalog<T, F>(
        &self,
        requester: Requester<'_>,
        needs: Role,
        request: impl Fn(Arc<Catalog>) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        requester.identity.require(needs)?;
        // A route gives up shortly before the timeout. It must not start again with a new timeout then.
        let deadline = Instant::now() + self.request_timeout().saturating_sub(RETRY_DELAY);
        loop {
            match request(self.groups().catalog()).await {
                Err(error) if error.is_moved() && Instant::now() < deadline => {}
                result => return result,
            }
            sleep(SHORT_RETRY_DELAY).await;
        }
    }

    /// The route to a group that was found in `catalog`.
    pub(crate) fn route<'a>(
        &'a self,
        requester: Requester<'a>,
        catalog: &Catalog,
        id: GroupId,
        kind: CallKind,
    ) -> Route<'a> {
        Route { id, catalog_version: Some(catalog.version), ..self.route_to_control(requester, kind) }
    }

    pub(crate) fn route_to_control<'a>(&'a self, requester: Requester<'a>, kind: CallKind) -> Route<'a> {
        Route {
            request_id: requester.request_id,
            ..Route::new(self, GroupId::CONTROL, kind, self.request_timeout())
        }
    }

    /// Checks the role of the client, and runs its request in the group of a key.
    pub(crate) async fn run_at_key<P: Procedure>(
        &self,
        requester: Requester<'_>,
        key: &[u8],
        kind: CallKind,
        procedure: &P,
        request: &P::Request,
    ) -> Result<P::Response, StoreError> {
        let needs = if kind.is_read() { Role::Read } else { Role::Write };
        let run = |catalog: Arc<Catalog>| {
            self.route(requester, &catalog, catalog.range_of(key).group, kind).run(procedure, request)
        };
        self.with_catalog(requester, needs, run).await
    }
}

impl<'a> Route<'a> {
    pub fn new(store: &'a Store, id: GroupId, kind: CallKind, timeout: Duration) -> Self {
        let deadline = Instant::now().checked_add(timeout).filter(|_| !kind.is_long());
        Self {
            store,
            id,
            catalog_version: None,
            key: None,
            kind,
            request_id: "",
            timeout,
            deadline,
            in_doubt_since: None,
        }
    }

    pub fn to_key(store: &'a Store, key: &'a [u8], kind: CallKind) -> Self {
        let id = store.groups().catalog().range_of(key).group;
        Self { key: Some(key), ..Self::new(store, id, kind, store.request_timeout()) }
    }

    /// Executes a procedure on this node, or on the leader if that is another member.
    pub async fn run<P: Procedure>(
        mut self,
        procedure: &P,
        request: &P::Request,
    ) -> Result<P::Response, StoreError> {
        // The first refusal from a data group usually names its leader.
        let mut delay = if self.id == GroupId::CONTROL { RETRY_DELAY } else { SHORT_RETRY_DELAY };
        let mut remote_origin = CallOrigin::Forwarded;
        loop {
            let began = Instant::now();
            let origin = if self.in_doubt_since.is_some() { CallOrigin::Repeated } else { CallOrigin::Local };
            let mut refusal = match self.attempt_locally(procedure, request, origin).await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let mut failure = self.classify(refusal.clone(), origin);
            if matches!(failure, AttemptFailure::Refused(_))
                && let Some(leader) = self.other_leader()
            {
                let origin = std::mem::replace(&mut remote_origin, CallOrigin::Repeated);
                let (group, kind) = (self.id, self.kind);
                let (receiver, to) = match self.store.relay_to(group, leader.id()) {
                    Some(relay) => (relay, Addressee::Relay { group, kind, origin }),
                    None => (leader, Addressee::Leader { group, kind, origin }),
                };
                // This future is large. Without the box, requests that are not forwarded would also have to copy it.
                match Box::pin(self.forward::<P>(receiver, to, request)).await {
                    Ok(done) => return Ok(done),
                    Err(remote_failure) => failure = remote_failure,
                }
            }
            match &failure {
                AttemptFailure::Refused(error) if error.is_moved() => refusal = error.clone(),
                _ if self.id != GroupId::CONTROL && self.kind.is_long() => {
                    refusal = StoreError::DataGroupUnavailable
                }
                // Only a gRPC client can act on the name of a leader, and only for the control group.
                _ if self.id != GroupId::CONTROL || self.kind.is_long() => refusal = StoreError::NoLeader,
                _ => {}
            }
            if let Err(error) = self.prepare_retry(failure, began, refusal) {
                return Err(if self.in_doubt_since.is_some() {
                    StoreError::outcome_unknown()
                } else {
                    error
                });
            }
            sleep(delay).await;
            delay = RETRY_DELAY.min(delay * 2);
            if self.catalog_version.is_some_and(|version| version != self.store.groups().catalog().version) {
                return Err(WriteError::NotOwner.into());
            }
            self.id = self.key.map_or(self.id, |key| self.store.groups().catalog().range_of(key).group);
        }
    }

    /// Makes one attempt for another member, on this node or on the leader that it hears from.
    pub async fn relay<P: Procedure>(
        self,
        procedure: &P,
        request: &P::Request,
        origin: CallOrigin,
    ) -> Result<P::Response, StoreError> {
        let leader = self.store.known_leader(self.id).filter(|leader| *leader != self.store.me());
        let Some(leader) = leader.and_then(|leader| self.store.member(leader)) else {
            return self.attempt_locally(procedure, request, origin).await;
        };
        let to = Addressee::Leader { group: self.id, kind: self.kind, origin };
        Box::pin(self.forward::<P>(leader, to, request)).await.map_err(|failure| match failure {
            AttemptFailure::Refused(error)
            | AttemptFailure::Unanswered(error)
            | AttemptFailure::Final(error) => error,
            AttemptFailure::Unreachable => StoreError::NoLeader,
        })
    }

    pub async fn attempt_locally<P: Procedure>(
        &self,
        procedure: &P,
        request: &P::Request,
        origin: CallOrigin,
    ) -> Result<P::Response, StoreError> {
        let group = &self.store.groups().by_id(self.id).ok_or(StoreError::NoLeader)?;
        let term = group.group().leading_term();
        let may_follow = self.kind == CallKind::StaleRead || SafetyRule::FreshReads.is_disabled();
        // A leader that has lost its quorum refuses a long call at once. If it were interrupted later, the caller could
        // not tell whether it has written.
        let is_refused = term.is_none() || (self.kind.is_long() && !group.group().has_quorum());
        if is_refused && !may_follow {
            return Err(ReadFailure::from(GroupError::NotLeader { leader: group.group().leader() }).into());
        }
        group.executed_calls.fetch_add(1, Ordering::Relaxed);
        // Without the box, this large future would be a part of all enclosing futures. Each of them would copy it.
        let attempt = Box::pin(procedure.execute(Call { store: self.store, group, origin }, request));
        let result = tokio::select! {
            biased;
            result = attempt => result,
            () = group.quorum_lost() => Err(match self.kind.is_read() && self.id != GroupId::CONTROL {
                // The read starts again, because the group may be back before the deadline.
                true => ReadFailure::from(GroupError::NoQuorum).into(),
                false => self.interrupted("the quorum was lost"),
            }),
            () = self.time_limit() => Err(self.interrupted("the deadline passed")),
        };
        match result {
            // The procedure has already waited for the leader of a data group, so its caller must not retry.
            Err(StoreError::NoLeader) if self.kind.is_long() && group.group().leading_term() == term => {
                Err(StoreError::DataGroupUnavailable)
            }
            result => result,
        }
    }

    async fn forward<P: Procedure>(
        &self,
        leader: Member,
        to: Addressee,
        request: &P::Request,
    ) -> Result<P::Response, AttemptFailure> {
        let (asked, call) = (leader.id(), EncodedCall::new::<P>(to, request, self.request_id));
        // A write to a silent node would have an unknown outcome. One that is not sent has a definite one.
        if !self.kind.is_read() && self.store.is_still_unreachable(asked).await {
            self.store.note_wrong_leader(self.id, asked, None);
            return Err(AttemptFailure::Unreachable);
        }
        let (is_relayed, is_control) = (matches!(to, Addressee::Relay { .. }), self.id == GroupId::CONTROL);
        // A write that cannot be repeated waits for a silent leader as long as possible.
        let is_lost = |LeaderCheck { is_replaced, is_silent }| {
            (is_replaced && !is_relayed) || (is_silent && self.kind != CallKind::Write)
        };
        let unanswered = |why| {
            tracing::debug!(why, "a forwarded request got no answer");
            AttemptFailure::Unanswered(self.interrupted(why))
        };
        // A leader without a quorum stops its heartbeats, but still refuses calls. Its answer may be on the way.
        let contact_lost = async {
            let control = self.store.groups().control();
            control.quorum_lost().await;
            sleep(control.group().config().election_timeout / 2).await;
        };
        let failure = tokio::select! {
            biased;
            answer = self.store.send(&leader, call) => match answer {
                Ok(done) => return Ok(done),
                Err(TransportError::NotSent) => AttemptFailure::Unreachable,
                Err(TransportError::Failed(error @ StoreError::Stopping)) => AttemptFailure::Refused(error),
                Err(TransportError::Failed(error @ StoreError::ReadInterrupted(_))) if !self.kind.is_long() => AttemptFailure::Unanswered(error),
                Err(TransportError::Failed(error)) => self.classify(error, CallOrigin::Forwarded),
                Err(TransportError::NoMemory) if self.kind.is_read() => AttemptFailure::Final(MemoryExhausted.into()),
                Err(TransportError::NoMemory) => unanswered("this node had no memory for the response"),
                Err(TransportError::ConnectionLost) => unanswered("the connection to the leader was lost"),
            },
            () = self.store.leader_lost(self.id, asked, is_lost) => unanswered("the leader changed"),
            () = contact_lost, if is_control && self.kind.is_long() => unanswered("the quorum was lost"),
            () = self.time_limit() => unanswered("the leader did not answer in time"),
        };
        match &failure {
            _ if is_control => {}
            AttemptFailure::Refused(error) if error.is_moved() => {}
            // The relay does not know the leader, so the search begins again.
            AttemptFailure::Refused(error) if is_relayed => {
                self.store.note_failed_relay(self.id, asked, error.named_leader())
            }
            AttemptFailure::Refused(error) => {
                self.store.note_wrong_leader(self.id, asked, error.named_leader())
            }
            AttemptFailure::Unreachable | AttemptFailure::Unanswered(_) => {
                self.store.note_wrong_leader(self.id, asked, None);
                self.store.suspect_link(asked);
            }
            AttemptFailure::Final(_) => {}
        }
        Err(failure)
    }

    fn classify(&self, error: StoreError, origin: CallOrigin) -> AttemptFailure {
        let is_repeatable = self.kind.is_long() && origin != CallOrigin::Local;
        match error.kind() {
            _ if error.needs_leader()
                || (error.is_moved() && (self.catalog_version.is_some() || self.key.is_some())) =>
            {
                AttemptFailure::Refused(error)
            }
            // The other replicas of a data group may have a quorum without the node that was asked.
            _ if self.id != GroupId::CONTROL && error.lacks_quorum() => AttemptFailure::Refused(error),
            ErrorKind::OutcomeUnknown if is_repeatable => AttemptFailure::Unanswered(error),
            _ => AttemptFailure::Final(error),
        }
    }

    /// Fails if the request must not be tried again. `refusal` is the error to report at the deadline.
    fn prepare_retry(
        &mut self,
        failure: AttemptFailure,
        began: Instant,
        refusal: StoreError,
    ) -> Result<(), StoreError> {
        let now = Instant::now();
        // A client may be blocked through any number of leader changes. All other requests have one deadline.
        let may_block = self.kind == CallKind::BlockingWrite;
        if may_block && now - began >= LONG_ATTEMPT && !matches!(failure, AttemptFailure::Unreachable) {
            self.deadline = None;
        }
        match failure {
            AttemptFailure::Final(error) => return Err(error),
            AttemptFailure::Unanswered(error) if self.kind == CallKind::Write => return Err(error),
            AttemptFailure::Unanswered(_) if !self.kind.is_read() => {
                self.in_doubt_since = self.in_doubt_since.or(Some(began))
            }
            AttemptFailure::Unanswered(_) | AttemptFailure::Refused(_) | AttemptFailure::Unreachable => {}
        }
        let mut deadline = *self.deadline.get_or_insert_with(|| now + self.timeout);
        if let (CallKind::RepeatableWrite, Some(sent)) = (self.kind, self.in_doubt_since) {
            deadline = deadline.min(sent + REPEAT_WINDOW);
        }
        if now + RETRY_DELAY < deadline { Ok(()) } else { Err(refusal) }
    }

    fn other_leader(&self) -> Option<Member> {
        let group = self.store.groups().control().group();
        if self.id != GroupId::CONTROL {
            return group.member(self.store.likely_leader(self.id).filter(|leader| *leader != group.me())?);
        }
        // A long call has no time limit. So it must not wait for a leader that this node no longer hears from.
        let may_wait = !self.kind.is_long() || group.has_quorum();
        group.member(group.leader().filter(|leader| may_wait && *leader != group.me())?)
    }

    /// Waits until the current attempt must end.
    async fn time_limit(&self) {
        match self.deadline {
            Some(deadline) if !self.kind.is_long() => sleep_until(deadline).await,
            _ => pending().await,
        }
    }

    fn interrupted(&self, why: &'static str) -> StoreError {
        if self.kind.is_read() {
            StoreError::ReadInterrupted(why.into())
        } else {
            StoreError::WriteInterrupted(why.into())
        }
    }
}
