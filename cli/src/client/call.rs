//! Executes an RPC. After a failure, the call is redirected to the leader or retried until the deadline.
//!
//! The steps of a call are boxed, so that their state and drop code are not repeated in every caller.

use std::time::Duration;

use elastickv_types::{ClusterId, ErrorReason, PeerAddress};
use futures_util::FutureExt;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::failure::RejectionDetails;
use super::retry::{CallKind, RetryDecision, decide_retry, outcome_is_unknown};
use super::route::{CallRoute, MIN_BACKOFF};
use super::{RpcFailure, Session};
use crate::args::credentials::quoted;
use crate::error::{Blocker, CliError, Code};
use crate::output::notation::Notation;

/// A retry with less time would often get no answer, and so turn a clear refusal into an unknown outcome.
const MIN_RETRY_TIME: Duration = Duration::from_millis(250);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallTarget {
    /// Any member. The endpoints are tried in turn.
    Anyone,
    /// Only the configured endpoints, and no other members. This target is used for `--stale`.
    Endpoints,
    /// The leader, with its last known address. If that address fails, the endpoints are tried.
    Leader(PeerAddress),
    Only(PeerAddress),
}

/// The default time limit of one call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeLimit {
    /// A query that is answered from memory.
    Probe,
    Read,
    Write,
    /// A call that processes all data. Only the deadline of the command applies.
    Work,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CallPlan {
    pub kind: CallKind,
    pub target: CallTarget,
    pub time_limit: TimeLimit,
}

impl CallPlan {
    pub fn read(target: CallTarget) -> Self {
        Self { kind: CallKind::Read, target, time_limit: TimeLimit::Read }
    }

    pub fn write(target: CallTarget) -> Self {
        Self { kind: CallKind::Write, target, time_limit: TimeLimit::Write }
    }

    /// An idempotent write. Its time limit is shorter, so that there is time for retries.
    pub fn idempotent_write(target: CallTarget) -> Self {
        Self { kind: CallKind::IdempotentWrite, target, time_limit: TimeLimit::Read }
    }
}

#[derive(Clone, Debug)]
pub struct NodeResponse<T> {
    pub message: T,
    pub from: PeerAddress,
    pub took: Duration,
}

impl Session {
    /// Repeats a call until it succeeds, fails permanently or reaches the deadline.
    pub(crate) async fn call<M: Clone, T>(
        &self,
        plan: CallPlan,
        message: &M,
        rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<NodeResponse<T>, CliError> {
        if self.is_dry_run() && plan.kind != CallKind::Read {
            return Err(
                CliError::new(Code::Unexpected, "this change has no preview").state("nothing was changed")
            );
        }
        let mut route = self.route_to(&plan.target).boxed_local().await;
        // The failure of the first attempt that may have taken effect.
        let mut in_doubt: Option<RpcFailure> = None;
        let error = loop {
            let Some(address) = route.next() else {
                match self.between_rounds(&plan, &mut route).boxed_local().await {
                    Ok(()) => continue,
                    Err(error) => break error,
                }
            };
            let time_limit = self.time_limit(plan.time_limit);
            let failure =
                match self.attempt(plan.kind, &address, time_limit, message, &rpc).boxed_local().await {
                    Ok(response) => {
                        *self.preferred.borrow_mut() = Some(address.clone());
                        // If `survey` has run, it has already warned about the use of a cached address.
                        let is_surveyed = self.facts.borrow().cluster_id.is_some();
                        if !is_surveyed && self.remembered_members().contains(&address) {
                            self.warn_of_remembered_member(&address);
                        }
                        return Ok(response);
                    }
                    Err(failure) => failure,
                };
            if outcome_is_unknown(plan.kind, &failure) {
                in_doubt = in_doubt.or_else(|| Some(failure.clone()));
            } else if in_doubt.is_none() {
                self.settle(plan.kind);
            }
            match decide_retry(plan.kind, &failure) {
                RetryDecision::Follow(leader) if plan.target != CallTarget::Only(address.clone()) => {
                    route.follow(leader)
                }
                RetryDecision::Follow(_) | RetryDecision::Stop => break self.error_of(&plan, &failure, &[]),
                RetryDecision::Elsewhere => {}
                RetryDecision::Pause(retry_after) => {
                    self.progress().say(format!("{address}: {}; retrying", failure.brief()));
                    let pause = route.backoff().max(retry_after.unwrap_or_default());
                    if self.remaining().saturating_sub(pause) < MIN_RETRY_TIME || !self.sleep(pause).await {
                        break self.error_of(&plan, &failure, &[]);
                    }
                    route.preferred = Some(address);
                }
            }
            route.failed(failure);
            // There is no time left to learn the outcome from another node.
            if let Some(first) = in_doubt.as_ref().filter(|_| self.remaining().is_zero()) {
                return Err(self.error_of(&plan, first, &[]));
            }
        };
        // An earlier attempt may have taken effect, even though later attempts failed. Report the outcome as unknown.
        match in_doubt {
            Some(first) if error.exit() != Code::OutcomeUnknown.exit() => {
                Err(self.error_of(&plan, &first, &[]))
            }
            _ => Err(error),
        }
    }

    /// Like [`Self::call`], but also retries if all nodes are down or the outcome is unknown. The call must be
    /// idempotent.
    pub(crate) async fn call_through_outages<M: Clone, T>(
        &self,
        plan: CallPlan,
        message: &M,
        rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<NodeResponse<T>, CliError> {
        loop {
            let result = self.call(plan.clone(), message, &rpc).await;
            let is_outage =
                |error: &CliError| matches!(error.code(), Code::CannotConnect | Code::OutcomeUnknown);
            if !result.as_ref().is_err_and(is_outage) || !self.sleep(MIN_BACKOFF).await {
                return result;
            }
        }
    }

    async fn route_to(&self, target: &CallTarget) -> CallRoute {
        let mut candidates = self.access.endpoints.clone();
        if *target != CallTarget::Endpoints {
            candidates.extend(self.remembered_members());
        }
        let preferred = match target {
            CallTarget::Only(address) => return CallRoute::new(None, vec![address.clone()]),
            CallTarget::Leader(address) => Some(address.clone()),
            _ => self.live_endpoint().await.filter(|live| candidates.contains(live)),
        };
        CallRoute::new(preferred, candidates)
    }

    /// Calls one member, without retries.
    pub(crate) async fn ask<M: Clone, T>(
        &self,
        address: &PeerAddress,
        time_limit: TimeLimit,
        message: &M,
        rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<NodeResponse<T>, RpcFailure> {
        self.attempt(CallKind::Read, address, self.time_limit(time_limit), message, &rpc).boxed_local().await
    }

    /// Makes one attempt at one node, after checking that the node belongs to the expected cluster.
    async fn attempt<M: Clone, T>(
        &self,
        kind: CallKind,
        address: &PeerAddress,
        time_limit: Duration,
        message: &M,
        rpc: &impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<NodeResponse<T>, RpcFailure> {
        self.verify_cluster(address, time_limit).boxed_local().await?;
        let result = self.exchange(kind, address, time_limit, message, rpc).await;
        let is_foreign =
            result.as_ref().is_err_and(|failure| failure.reason() == Some(ErrorReason::ForeignCluster));
        // The cached cluster id is outdated. For example, a restored cluster now runs at the same addresses.
        if is_foreign && self.known_cluster().is_none() && self.access.endpoints.contains(address) {
            self.refresh_known_cluster(address).boxed_local().await;
            return self.exchange(kind, address, time_limit, message, rpc).await;
        }
        result
    }

    pub(super) async fn exchange<M: Clone, T>(
        &self,
        kind: CallKind,
        address: &PeerAddress,
        time_limit: Duration,
        message: &M,
        rpc: &impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<NodeResponse<T>, RpcFailure> {
        let started = self.clock.now();
        let connect_timeout = self.deadlines.call.unwrap_or(CONNECT_TIMEOUT);
        let channel = self.connections.to(address, time_limit.min(connect_timeout)).await?;
        let left = time_limit.saturating_sub(self.clock.now().since(started));
        let mut request = Request::new(message.clone());
        request.set_timeout(left);
        // The servers log a change with its operation id. After a change was sent, the id must stay the same.
        self.op_id_is_fixed.set(self.op_id_is_fixed.get() || kind != CallKind::Read);
        if let Ok(id) = self.op_id.get().to_string().parse() {
            request.metadata_mut().insert("x-request-id", id);
        }
        if !self.reason.is_empty() {
            let reason = MetadataValue::from_bytes(self.reason.as_bytes());
            request.metadata_mut().insert_bin("x-reason-bin", reason);
        }
        let remembered = || self.known.borrow().as_ref()?.cluster_id.parse().ok();
        let cluster = self.known_cluster().or_else(remembered);
        if let Some(cluster) = cluster.and_then(|id| id.to_string().parse().ok()) {
            request.metadata_mut().insert("x-elastickv-cluster-id", cluster);
        }
        self.access.credentials.sign(&mut request);
        self.in_flight.set(self.in_flight.get() || kind != CallKind::Read);
        let result = tokio::time::timeout(left, rpc(channel, request)).await;
        let failure = match result {
            Ok(Ok(response)) => {
                self.settle(kind);
                let took = self.clock.now().since(started);
                return Ok(NodeResponse { message: response.into_inner(), from: address.clone(), took });
            }
            Ok(Err(status)) => RpcFailure::of_status(address, &status, time_limit),
            Err(_) => RpcFailure::TimedOut { address: address.clone(), after: time_limit },
        };
        let failure = self.connections.refusal(address).unwrap_or(failure);
        if !matches!(failure, RpcFailure::Refused { .. } | RpcFailure::Unnamed { .. }) {
            self.connections.forget(address);
        }
        Err(failure)
    }

    /// Returns the id of the expected cluster, if it is known. An automatic reconnect may reach a node of another
    /// cluster. Every request carries this id, so that such a node rejects the request.
    fn known_cluster(&self) -> Option<ClusterId> {
        let discovered = || self.facts.borrow().cluster_id.as_deref().and_then(|id| id.parse().ok());
        self.access.pin.as_ref().map(|pin| pin.cluster_id).or_else(discovered)
    }

    /// Records that the outcome of the last write is known.
    fn settle(&self, kind: CallKind) {
        if kind != CallKind::Read {
            self.in_flight.set(false);
        }
    }

    pub(super) fn time_limit(&self, time_limit: TimeLimit) -> Duration {
        let default = match time_limit {
            TimeLimit::Probe => Duration::from_secs(2),
            TimeLimit::Read => Duration::from_secs(5),
            TimeLimit::Write => Duration::from_secs(10),
            TimeLimit::Work => Duration::MAX,
        };
        // Even near the deadline, allow enough time for an answer on a local network.
        self.deadlines.call.unwrap_or(default).min(self.remaining()).max(MIN_BACKOFF)
    }

    /// Runs after the call has failed on every node. Waits before the nodes are tried again, or returns an error.
    async fn between_rounds(&self, plan: &CallPlan, route: &mut CallRoute) -> Result<(), CliError> {
        let error = match route.most_informative_failure() {
            Some(failure) => self.error_of(plan, failure, &route.unconnected()),
            None => CliError::new(Code::CannotConnect, "no endpoint given"),
        };
        if route.should_give_up() {
            return Err(error);
        }
        self.wait_to_retry(error, route.backoff()).await?;
        route.restart();
        Ok(())
    }

    /// Shows the error and sleeps. Returns the error if the deadline comes first.
    pub(crate) async fn wait_to_retry(&self, error: CliError, backoff: Duration) -> Result<(), CliError> {
        self.progress().say(format!("{}; retrying", error.message()));
        if self.sleep(backoff).await { Ok(()) } else { Err(error) }
    }

    /// Sleeps, unless the deadline comes first. Returns whether it slept.
    pub(crate) async fn sleep(&self, pause: Duration) -> bool {
        if pause >= self.remaining() {
            return false;
        }
        tokio::time::sleep(pause).await;
        true
    }

    pub fn error_of(&self, plan: &CallPlan, failure: &RpcFailure, unconnected: &[&RpcFailure]) -> CliError {
        let text = format!("{}: {}", failure.address(), failure.brief());
        if failure.reason() == Some(ErrorReason::RequestExpired) {
            return CliError::new(Code::RequestExpired, text);
        }
        if outcome_is_unknown(plan.kind, failure) {
            return self.unknown_outcome(format!("the change was sent to {text}"));
        }
        match failure {
            RpcFailure::Unconnected { .. } if unconnected.is_empty() => self.cannot_connect(&[failure]),
            RpcFailure::Unconnected { .. } => self.cannot_connect(unconnected),
            RpcFailure::Untrusted { address, cause } if cause.ends_with(": CertificateExpired") => {
                self.access.credentials.expired(address)
            }
            RpcFailure::Untrusted { address, .. } => {
                CliError::new(Code::TlsFailed, text + &self.source_of(address))
            }
            RpcFailure::Foreign { .. } => CliError::new(Code::PinnedOtherwise, text),
            RpcFailure::TimedOut { address, .. } | RpcFailure::Broken { address, .. } => {
                CliError::new(Code::NoAnswer, text + &self.source_of(address))
            }
            RpcFailure::Refused { reason: ErrorReason::NotLeader, .. } if !unconnected.is_empty() => {
                let (texts, blocking) = describe_failures(unconnected);
                CliError::new(Code::LeaderMoved, format!("{text}; cannot connect to {texts}"))
                    .blocked_by(blocking)
            }
            RpcFailure::Refused { reason, details: RejectionDetails { key: Some(key), .. }, .. } => {
                key_error(Code::from(*reason), &text, key)
            }
            RpcFailure::Refused { reason, .. } => CliError::new(Code::from(*reason), text),
            RpcFailure::Unnamed { status, .. } => CliError::new(code_of(*status), text),
        }
    }

    pub(super) fn cannot_connect(&self, failures: &[&RpcFailure]) -> CliError {
        let (texts, blocking) = describe_failures(failures);
        let sources = failures.iter().map(|failure| self.source_of(failure.address()));
        let text = format!("cannot connect to {texts}{}", sources.max().unwrap_or_default());
        CliError::new(Code::CannotConnect, text).blocked_by(blocking)
    }

    /// Returns a note that names the source of an endpoint, such as a context or an environment variable. Returns an
    /// empty string if the address is not an endpoint.
    pub(super) fn source_of(&self, address: &PeerAddress) -> String {
        let source = &self.access.endpoint_source;
        let has_source = self.access.endpoints.contains(address) && !source.is_empty();
        if has_source { format!("; endpoint source: {source}") } else { String::new() }
    }
}

/// An error about a user's key. Servers send the key separately from the message.
fn key_error(code: Code, text: &str, key: &[u8]) -> CliError {
    let (shown, typed) = (Notation::Escaped.show(key), quoted(&Notation::Text.show(key)));
    CliError::new(code, format!("{text} (key \"{shown}\")"))
        .hint(code.entry().hint.replace("KEY", &typed))
        .blocked_by(vec![Blocker::new(shown, text)])
}

fn describe_failures(failures: &[&RpcFailure]) -> (String, Vec<Blocker>) {
    let blocker = |failure: &&RpcFailure| Blocker::new(failure.address().as_str(), failure.brief());
    let blockers: Vec<Blocker> = failures.iter().map(blocker).collect();
    let texts: Vec<String> =
        blockers.iter().map(|node| format!("{} ({})", node.member, node.reason)).collect();
    (texts.join(", "), blockers)
}

fn code_of(status: tonic::Code) -> Code {
    match status {
        tonic::Code::Unimplemented => Code::NotElastickv,
        tonic::Code::Unauthenticated => Code::Unauthenticated,
        tonic::Code::PermissionDenied => Code::NotPermitted,
        _ => Code::Unexpected,
    }
}
