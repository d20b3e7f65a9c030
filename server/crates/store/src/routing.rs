//! Routes a request to the leader of its group.
//!
//! The node first tries to execute the request itself. If the node is not the leader, it forwards the request. The
//! receiver never forwards the request again. The node retries if nothing was proposed to Raft. If the outcome of an
//! attempt is unknown, the node retries only if the request cannot take effect twice.

use std::future::pending;
use std::time::Duration;

use elastickv_consensus::Member;
use elastickv_txn::Coordinator;
use tokio::time::{Instant, sleep, sleep_until};

use crate::groups::Group;
use crate::{CallKind, ErrorKind, Requester, Role, Store, StoreError, TransportError, TransportFuture};

/// A forwarded [`CallKind::Write`] is repeated only within this time after it was first sent.
pub const REPEAT_WINDOW: Duration = Duration::from_secs(30);
/// The delay before a retry during an election.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// If a procedure fails after it has run for this time, the search for a leader gets a new deadline.
const LONG_ATTEMPT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallOrigin {
    Local,
    /// Another member has sent the request, or the request is a repetition of a forwarded request.
    Forwarded,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestKind {
    Read,
    /// Never repeated after an unknown outcome.
    Write,
    /// The timeout applies only to the search for a leader, not to the execution.
    Procedure(CallKind),
}

/// Why an attempt has no result.
enum Failure {
    /// Nothing was proposed.
    Refused,
    Unreachable,
    /// The attempt may have taken effect.
    Unanswered(StoreError),
    Final(StoreError),
}

/// The state of one request across its attempts.
pub(crate) struct Route<'a> {
    group: &'a Group,
    kind: RequestKind,
    origin: CallOrigin,
    timeout: Duration,
    /// For a procedure, this is `None` until an attempt has failed.
    deadline: Option<Instant>,
    /// Set after a write with an unknown outcome: the time at which the first such attempt was sent.
    in_doubt_since: Option<Instant>,
}

impl Store {
    /// Checks that the client may read or write, and finds the group of the key.
    pub(crate) fn route(
        &self,
        requester: Requester<'_>,
        needs: Role,
        key: &[u8],
    ) -> Result<(Route<'_>, &Coordinator), StoreError> {
        requester.identity.require(needs, requester.origin)?;
        let kind = if needs == Role::Read { RequestKind::Read } else { RequestKind::Write };
        let group = self.groups().of_key(key);
        Ok((Route::new(group, kind, requester.origin, self.request_timeout()), &group.coordinator))
    }
}

impl<'a> Route<'a> {
    pub fn new(group: &'a Group, kind: RequestKind, origin: CallOrigin, timeout: Duration) -> Self {
        let deadline = (!matches!(kind, RequestKind::Procedure(_))).then(|| Instant::now() + timeout);
        Self { group, kind, origin, timeout, deadline, in_doubt_since: None }
    }

    /// Calls `local` on this node, and `remote` if another member is the leader.
    pub async fn run<T, L>(
        mut self,
        local: impl Fn(CallOrigin) -> L,
        remote: impl Fn(Member) -> TransportFuture<T>,
    ) -> Result<T, StoreError>
    where
        L: Future<Output = Result<T, StoreError>>,
    {
        loop {
            let began = Instant::now();
            let origin = if self.in_doubt_since.is_some() { CallOrigin::Forwarded } else { self.origin };
            let attempt = tokio::select! {
                biased;
                result = local(origin) => result,
                () = self.group.quorum_lost() => Err(self.interrupted("the quorum was lost")),
                () = self.time_limit() => Err(self.interrupted("the deadline passed")),
            };
            let refusal = match attempt {
                Ok(done) => return Ok(done),
                Err(error) if self.origin == CallOrigin::Forwarded => return Err(error),
                Err(error) => error,
            };
            let mut failure = self.classify(refusal.clone(), origin);
            if matches!(failure, Failure::Refused)
                && let Some(leader) = self.other_leader()
            {
                // This future is large. Without the box, requests that are not forwarded would also have to copy it.
                match Box::pin(self.forward(leader, &remote)).await {
                    Ok(done) => return Ok(done),
                    Err(remote_failure) => failure = remote_failure,
                }
            }
            if let Err(error) = self.prepare_retry(failure, began, refusal) {
                return Err(if self.in_doubt_since.is_some() {
                    StoreError::outcome_unknown()
                } else {
                    error
                });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn forward<T>(
        &self,
        leader: Member,
        remote: &impl Fn(Member) -> TransportFuture<T>,
    ) -> Result<T, Failure> {
        let id = leader.id();
        let why = tokio::select! {
            biased;
            answer = remote(leader) => match answer {
                Ok(done) => return Ok(done),
                Err(TransportError::NotSent) => return Err(Failure::Unreachable),
                Err(TransportError::Failed(error)) => return Err(self.classify(error, CallOrigin::Forwarded)),
                Err(TransportError::ConnectionLost) => "the connection to the leader was lost",
            },
            // The old leader may have failed without closing the connection.
            () = self.group.handle().wait_for_leader_change(id) => "the leader changed",
            () = self.group.quorum_lost(), if self.is_procedure() => "the quorum was lost",
            () = self.time_limit() => "the leader did not answer in time",
        };
        tracing::debug!(why, "a forwarded request got no answer");
        Err(Failure::Unanswered(self.interrupted(why)))
    }

    fn classify(&self, error: StoreError, origin: CallOrigin) -> Failure {
        let is_repeatable = self.is_procedure() && origin == CallOrigin::Forwarded;
        match error.kind() {
            _ if error.needs_leader() => Failure::Refused,
            ErrorKind::OutcomeUnknown if is_repeatable => Failure::Unanswered(error),
            _ => Failure::Final(error),
        }
    }

    /// Fails if the request must not be tried again. `refusal` is the error of the local attempt.
    fn prepare_retry(
        &mut self,
        failure: Failure,
        began: Instant,
        refusal: StoreError,
    ) -> Result<(), StoreError> {
        let now = Instant::now();
        if self.is_procedure() && now - began >= LONG_ATTEMPT && !matches!(failure, Failure::Unreachable) {
            self.deadline = None;
        }
        match failure {
            Failure::Final(error) => return Err(error),
            Failure::Unanswered(error) if self.kind == RequestKind::Write => return Err(error),
            Failure::Unanswered(_) if !self.is_read() => {
                self.in_doubt_since = self.in_doubt_since.or(Some(began))
            }
            Failure::Unanswered(_) | Failure::Refused | Failure::Unreachable => {}
        }
        let mut deadline = *self.deadline.get_or_insert(now + self.timeout);
        if let (RequestKind::Procedure(CallKind::Write), Some(sent)) = (self.kind, self.in_doubt_since) {
            deadline = deadline.min(sent + REPEAT_WINDOW);
        }
        if now + RETRY_DELAY < deadline { Ok(()) } else { Err(refusal) }
    }

    fn other_leader(&self) -> Option<Member> {
        let group = self.group.handle();
        // A procedure has no time limit. So it must not wait for a leader that this node no longer hears from.
        let may_wait = !self.is_procedure() || group.has_quorum();
        group.member(group.leader().filter(|leader| may_wait && *leader != group.me())?)
    }

    /// Waits until the current attempt must end.
    async fn time_limit(&self) {
        match self.deadline {
            Some(deadline) if !self.is_procedure() => sleep_until(deadline).await,
            _ => pending().await,
        }
    }

    fn interrupted(&self, why: &'static str) -> StoreError {
        if self.is_read() { StoreError::ReadInterrupted(why) } else { StoreError::WriteInterrupted(why) }
    }

    fn is_read(&self) -> bool {
        matches!(self.kind, RequestKind::Read | RequestKind::Procedure(CallKind::Read))
    }

    fn is_procedure(&self) -> bool {
        matches!(self.kind, RequestKind::Procedure(_))
    }
}
