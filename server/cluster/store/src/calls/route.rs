//! Routes a request to the leader of its group.
//!
//! The node first tries to execute the request itself. If the node is not the leader, it forwards the request. The
//! receiver forwards it again only if it is asked to, because the node cannot reach the leader of a data group. The
//! node retries if nothing was proposed to Raft. If the outcome of an attempt is unknown, the node retries only if the
//! request cannot take effect twice.
//!
//! The catalog of this node may be outdated, and a range is unavailable for a moment while it moves. So a request that
//! was routed by its keys starts again when the catalog changes.
//!
//! The home of a request may refer it to another group, where it is a *guest*. If that group fails, the request returns
//! to its home, and stays there.

use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_consensus::{GroupError, Member};
use elastickv_fsm::Catalog;
use elastickv_sys::backoff::Backoff;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::{MemoryExhausted, ReadFailure, WriteError};
use elastickv_types::{FullNodeId, GroupId, LogIndex};
use tokio::time::{Instant, sleep, sleep_until};

use super::Router;
use super::kind::{CallKind, CallOrigin, REPEAT_WINDOW, Venue};
use super::leaders::LeaderCheck;
use super::links::{is_still_unreachable, leader_lost, suspect_link};
use super::procedure::{Addressee, Call, EncodedCall, Procedure, TransportError};
use crate::error::{ErrorKind, StoreError};

/// The delay before a retry during an election.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The delay before a retry that is likely to succeed.
pub(crate) const SHORT_RETRY_DELAY: Duration = Duration::from_millis(2);
/// If a blocking procedure fails after it has run for this time, the search for a leader gets a new deadline.
const LONG_ATTEMPT: Duration = Duration::from_secs(1);

/// Why an attempt has no result.
enum AttemptFailure {
    /// Nothing was proposed.
    Refused(StoreError),
    /// The call was not sent.
    Unreachable,
    /// The attempt may have taken effect.
    Unanswered(StoreError),
    /// The procedure has failed, and the route must not retry.
    Final(StoreError),
}

/// The state of one request to a group, across its attempts.
pub(crate) struct Route<'a> {
    router: &'a Router,
    id: GroupId,
    /// The version of the catalog in which the group was found. `None` if the caller has named the group.
    catalog_version: Option<LogIndex>,
    /// If set, each attempt goes to the group that serves this key then.
    key: Option<&'a [u8]>,
    kind: CallKind,
    venue: Venue,
    request_id: &'a str,
    timeout: Duration,
    /// For a long call, this is `None` until an attempt has failed.
    deadline: Option<Instant>,
    /// Set after a write with an unknown outcome: the time at which the first such attempt was sent.
    in_doubt_since: Option<Instant>,
}

impl<'a> Route<'a> {
    pub fn new(router: &'a Router, id: GroupId, kind: CallKind, timeout: Duration) -> Self {
        let deadline = Instant::now().checked_add(timeout).filter(|_| !kind.is_long());
        Self {
            router,
            id,
            catalog_version: None,
            key: None,
            kind,
            venue: Venue::Home,
            request_id: "",
            timeout,
            deadline,
            in_doubt_since: None,
        }
    }

    /// A route that follows a key if its range moves.
    pub fn to_key(router: &'a Router, key: &'a [u8], kind: CallKind) -> Self {
        let id = router.groups().catalog().range_of(key).group;
        Self { key: Some(key), ..Self::new(router, id, kind, router.request_timeout()) }
    }

    /// Makes the route fail with a moved range if the catalog changes before a retry.
    pub fn found_in(self, catalog: &Catalog) -> Self {
        Self { catalog_version: Some(catalog.version), ..self }
    }

    pub fn with_venue(self, venue: Venue) -> Self {
        Self { venue, ..self }
    }

    /// Makes the next attempt as a guest of this group. The route must have a key.
    pub fn visit(&mut self, group: GroupId) {
        self.id = group;
        self.venue = Venue::Guest;
    }

    /// Sets the id under which the leader logs the request.
    pub fn with_request_id(self, request_id: &'a str) -> Self {
        Self { request_id, ..self }
    }

    /// Executes a procedure on this node, or on the leader if that is another member.
    pub async fn run<P: Procedure>(
        mut self,
        procedure: &P,
        request: &P::Request,
    ) -> Result<P::Response, StoreError> {
        // The first refusal from a data group usually names its leader.
        let first_delay = if self.id == GroupId::CONTROL { RETRY_DELAY } else { SHORT_RETRY_DELAY };
        let mut backoff = Backoff::new(first_delay, RETRY_DELAY);
        let mut remote_origin = CallOrigin::Forwarded;
        let mut has_followed_hint = false;
        loop {
            let began = Instant::now();
            let origin = match (self.in_doubt_since, self.venue) {
                (Some(_), _) => CallOrigin::Repeated,
                // A guest may have to be repeated at its home, even if this node leads the host.
                (None, Venue::Guest) => CallOrigin::Forwarded,
                (None, Venue::Home | Venue::HomeOrReferral) => CallOrigin::Local,
            };
            let refusal = match self.attempt_locally(procedure, request, origin).await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let mut failure = self.classify(refusal.clone(), origin);
            if matches!(failure, AttemptFailure::Refused(_))
                && let Some(leader) = self.other_leader()
            {
                let origin = remote_origin;
                remote_origin = CallOrigin::Repeated;
                let group = self.id;
                let kind = self.kind;
                let venue = self.venue;
                let (receiver, to) = match self.router.leaders().relay_to(group, leader.id()) {
                    Some(relay) => (relay, Addressee::Relay { group, kind, origin, venue }),
                    None => (leader, Addressee::Leader { group, kind, origin, venue }),
                };
                // This future is large. Without the box, requests that are not forwarded would also have to copy it.
                match Box::pin(self.forward::<P>(receiver, to, request)).await {
                    Ok(done) => return Ok(done),
                    Err(remote_failure) => failure = remote_failure,
                }
            }
            match &failure {
                AttemptFailure::Final(StoreError::Referred(group)) if self.venue == Venue::HomeOrReferral => {
                    self.visit(*group);
                    continue;
                }
                AttemptFailure::Refused(error)
                    if self.venue == Venue::Guest && error.named_leader().is_some() && !has_followed_hint =>
                {
                    has_followed_hint = true;
                    continue;
                }
                _ if self.venue == Venue::Guest => self.venue = Venue::Home,
                _ => {}
            }
            let refusal = self.error_at_deadline(&failure, refusal);
            if let Err(error) = self.prepare_retry(failure, began, refusal) {
                return Err(if self.in_doubt_since.is_some() {
                    StoreError::outcome_unknown()
                } else {
                    error
                });
            }
            backoff.sleep().await;
            if self.catalog_version.is_some_and(|version| version != self.router.groups().catalog().version) {
                return Err(WriteError::NotOwner.into());
            }
            self.id = self.key.map_or(self.id, |key| self.router.groups().catalog().range_of(key).group);
        }
    }

    /// The error that the caller gets if there is no time for another attempt.
    fn error_at_deadline(&self, failure: &AttemptFailure, local_refusal: StoreError) -> StoreError {
        if let AttemptFailure::Refused(error) = failure
            && error.is_moved()
        {
            return error.clone();
        }
        let is_control = self.id == GroupId::CONTROL;
        if is_control && !self.kind.is_long() {
            // Only a gRPC client can act on the name of a leader, and only for the control group.
            local_refusal
        } else if !is_control && self.kind.is_long() {
            StoreError::DataGroupUnavailable
        } else {
            StoreError::NoLeader
        }
    }

    /// Makes one attempt for another member, on this node or on the leader that it hears from.
    pub async fn relay<P: Procedure>(
        self,
        procedure: &P,
        request: &P::Request,
        origin: CallOrigin,
    ) -> Result<P::Response, StoreError> {
        let leader = self.router.leaders().known_leader(self.id).filter(|leader| *leader != self.router.me());
        let Some(leader) = leader.and_then(|leader| self.router.member(leader)) else {
            return self.attempt_locally(procedure, request, origin).await;
        };
        let to = Addressee::Leader { group: self.id, kind: self.kind, origin, venue: self.venue };
        Box::pin(self.forward::<P>(leader, to, request)).await.map_err(|failure| match failure {
            AttemptFailure::Refused(error)
            | AttemptFailure::Unanswered(error)
            | AttemptFailure::Final(error) => error,
            AttemptFailure::Unreachable => StoreError::NoLeader,
        })
    }

    /// Makes one attempt on the replica of this node. A follower refuses all calls except stale reads.
    pub async fn attempt_locally<P: Procedure>(
        &self,
        procedure: &P,
        request: &P::Request,
        origin: CallOrigin,
    ) -> Result<P::Response, StoreError> {
        let group = &self.router.groups().by_id(self.id).ok_or(StoreError::NoLeader)?;
        let term = group.handle().leading_term();
        let may_follow = self.kind == CallKind::StaleRead || SafetyRule::FreshReads.is_disabled();
        // A leader that has lost its quorum refuses a long call at once. If it were interrupted later, the caller could
        // not tell whether it has written.
        let is_refused = term.is_none() || (self.kind.is_long() && !group.handle().has_quorum());
        if is_refused && !may_follow {
            return Err(ReadFailure::from(GroupError::NotLeader { leader: group.handle().leader() }).into());
        }
        group.executed_calls.fetch_add(1, Ordering::Relaxed);
        // Without the box, this large future would be a part of all enclosing futures. Each of them would copy it.
        let attempt = Box::pin(
            procedure.execute(Call { router: self.router, group, origin, venue: self.venue }, request),
        );
        let result = tokio::select! {
            biased;
            result = attempt => result,
            () = group.quorum_lost() => Err(self.quorum_loss()),
            () = self.time_limit() => Err(self.interrupted("the deadline passed")),
        };
        match result {
            // The procedure has already waited for the leader of a data group, so its caller must not retry.
            Err(StoreError::NoLeader) if self.kind.is_long() && group.handle().leading_term() == term => {
                Err(StoreError::DataGroupUnavailable)
            }
            result => result,
        }
    }

    /// Makes one attempt on another member, and waits until it answers or counts as lost.
    async fn forward<P: Procedure>(
        &self,
        leader: Member,
        to: Addressee,
        request: &P::Request,
    ) -> Result<P::Response, AttemptFailure> {
        let asked = leader.id();
        let call = EncodedCall::new::<P>(to, request, self.request_id);
        // A write to a silent node would have an unknown outcome. One that is not sent has a definite one.
        if !self.kind.is_read() && is_still_unreachable(self.router, asked).await {
            self.router.leaders().note_wrong_leader(self.id, asked, None);
            return Err(AttemptFailure::Unreachable);
        }
        let is_relayed = matches!(to, Addressee::Relay { .. });
        let is_control = self.id == GroupId::CONTROL;
        // A write that cannot be repeated waits for a silent leader as long as possible.
        let is_lost = |LeaderCheck { is_replaced, is_silent }| {
            (is_replaced && !is_relayed) || (is_silent && self.kind != CallKind::Write)
        };
        // A leader without a quorum stops its heartbeats, but still refuses calls. Its answer may be on the way.
        let contact_lost = async {
            let control = self.router.groups().control();
            control.quorum_lost().await;
            sleep(control.handle().config().election_timeout / 2).await;
        };
        let failure = tokio::select! {
            biased;
            answer = self.router.send(&leader, call) => match answer {
                Ok(done) => return Ok(done),
                Err(error) => self.classify_remote(error),
            },
            () = leader_lost(self.router, self.id, asked, is_lost) => self.unanswered("the leader changed"),
            () = contact_lost, if is_control && self.kind.is_long() => self.unanswered("the quorum was lost"),
            () = self.time_limit() => self.unanswered("the leader did not answer in time"),
        };
        if !is_control {
            self.update_leader_hint(&failure, asked, is_relayed);
        }
        Err(failure)
    }

    /// Makes the next attempt for a data group go to a better member.
    fn update_leader_hint(&self, failure: &AttemptFailure, asked: FullNodeId, is_relayed: bool) {
        match failure {
            AttemptFailure::Refused(error) if error.is_moved() => {}
            // The relay does not know the leader, so the search begins again.
            AttemptFailure::Refused(error) if is_relayed => {
                self.router.leaders().note_failed_relay(self.id, asked, error.named_leader())
            }
            AttemptFailure::Refused(error) => {
                self.router.leaders().note_wrong_leader(self.id, asked, error.named_leader())
            }
            AttemptFailure::Unreachable | AttemptFailure::Unanswered(_) => {
                self.router.leaders().note_wrong_leader(self.id, asked, None);
                suspect_link(self.router, asked);
            }
            AttemptFailure::Final(_) => {}
        }
    }

    fn classify_remote(&self, error: TransportError) -> AttemptFailure {
        match error {
            TransportError::NotSent => AttemptFailure::Unreachable,
            TransportError::Failed(error @ StoreError::Stopping) => AttemptFailure::Refused(error),
            TransportError::Failed(error @ StoreError::ReadInterrupted(_)) if !self.kind.is_long() => {
                AttemptFailure::Unanswered(error)
            }
            TransportError::Failed(error) => self.classify(error, CallOrigin::Forwarded),
            TransportError::NoMemory if self.kind.is_read() => AttemptFailure::Final(MemoryExhausted.into()),
            TransportError::NoMemory => self.unanswered("this node had no memory for the response"),
            TransportError::ConnectionLost => self.unanswered("the connection to the leader was lost"),
        }
    }

    fn classify(&self, error: StoreError, origin: CallOrigin) -> AttemptFailure {
        let is_repeatable = self.kind.is_long() && origin != CallOrigin::Local;
        let follows_moves = self.catalog_version.is_some() || self.key.is_some();
        // The other replicas of a data group may have a quorum without the node that was asked.
        let may_have_quorum_elsewhere = self.id != GroupId::CONTROL && error.lacks_quorum();
        let may_work_at_home = self.venue == Venue::Guest
            && matches!(
                error,
                StoreError::Write(WriteError::StorageFull | WriteError::NoKey(_))
                    | StoreError::ReadInterrupted(_)
            );
        if error.needs_leader()
            || (error.is_moved() && follows_moves)
            || may_have_quorum_elsewhere
            || may_work_at_home
        {
            AttemptFailure::Refused(error)
        } else if error.kind() == ErrorKind::OutcomeUnknown && is_repeatable {
            AttemptFailure::Unanswered(error)
        } else {
            AttemptFailure::Final(error)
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

    /// The member to which the next attempt should go, unless that is this node.
    fn other_leader(&self) -> Option<Member> {
        let group = self.router.groups().control().handle();
        if self.id != GroupId::CONTROL {
            return group.member(self.router.likely_leader(self.id).filter(|leader| *leader != group.me())?);
        }
        // A long call has no time limit. So it must not wait for a leader that this node no longer hears from.
        let may_wait = !self.kind.is_long() || group.has_quorum();
        group.member(group.leader().filter(|leader| may_wait && *leader != group.me())?)
    }

    /// Waits until the current attempt must end.
    async fn time_limit(&self) {
        match self.deadline {
            Some(deadline) if !self.kind.is_long() => sleep_until(deadline).await,
            // A group that cannot commit must not stop the reads of other groups.
            _ if self.venue == Venue::Guest && self.kind.is_read() => {
                sleep(self.router.groups().control().handle().config().election_timeout).await
            }
            _ => pending().await,
        }
    }

    fn quorum_loss(&self) -> StoreError {
        if self.kind.is_read() && self.id != GroupId::CONTROL {
            // The read starts again, because the group may be back before the deadline.
            ReadFailure::from(GroupError::NoQuorum).into()
        } else {
            self.interrupted("the quorum was lost")
        }
    }

    fn unanswered(&self, why: &'static str) -> AttemptFailure {
        tracing::debug!(why, "a forwarded request got no answer");
        AttemptFailure::Unanswered(self.interrupted(why))
    }

    fn interrupted(&self, why: &'static str) -> StoreError {
        if self.kind.is_read() {
            StoreError::ReadInterrupted(why.into())
        } else {
            StoreError::WriteInterrupted(why.into())
        }
    }
}
