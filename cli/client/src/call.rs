//! Executes an RPC. After a failure, the call is redirected to the leader or retried until the deadline.
//!
//! The steps of a call are boxed, so that their state and drop code are not repeated in every caller.

use std::time::Duration;

use elastickv_types::PeerAddress;
use futures_util::FutureExt;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::retry::{CallKind, RetryDecision, decide_retry, outcome_is_unknown};
use crate::route::{CallRoute, MIN_BACKOFF};
use crate::{Client, Error, Event, RpcFailure};

/// A retry with less time would often get no answer, and so turn a clear refusal into an unknown outcome.
const MIN_RETRY_TIME: Duration = Duration::from_millis(250);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallTarget {
    /// Any member. The endpoints are tried in turn.
    Anyone,
    /// Only the configured endpoints, and no other members.
    Endpoints,
    /// The leader, with its last known address. If that address fails, the endpoints are tried.
    Leader(PeerAddress),
    Only(PeerAddress),
}

/// The default time limit of one attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeLimit {
    /// A query that is answered from memory.
    Probe,
    Read,
    Write,
    /// A call that processes all data. Only the timeout of the whole call applies.
    Work,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CallPlan {
    pub kind: CallKind,
    pub target: CallTarget,
    pub time_limit: TimeLimit,
    /// Retry until the timeout, even if no node accepts a connection.
    pub outlasts_outages: bool,
}

impl CallPlan {
    pub fn read(target: CallTarget) -> Self {
        Self { kind: CallKind::Read, target, time_limit: TimeLimit::Read, outlasts_outages: false }
    }

    pub fn write(target: CallTarget) -> Self {
        Self { kind: CallKind::Write, time_limit: TimeLimit::Write, ..Self::read(target) }
    }

    /// An idempotent write. Its time limit is shorter, so that there is time for retries.
    pub fn idempotent_write(target: CallTarget) -> Self {
        Self { kind: CallKind::IdempotentWrite, ..Self::read(target) }
    }

    pub fn through_outages(self) -> Self {
        Self { outlasts_outages: true, ..self }
    }
}

#[derive(Clone, Debug)]
pub struct NodeResponse<T> {
    pub message: T,
    pub from: PeerAddress,
    pub took: Duration,
}

impl Client {
    /// Repeats an RPC until it succeeds, fails permanently or reaches the timeout.
    pub async fn call<M: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        plan: CallPlan,
        message: &M,
        rpc: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<NodeResponse<T>, Error> {
        let client = self.start_timeout();
        let route = client.route_to(&plan.target).boxed().await;
        let mut call = Attempts { client: &client, plan: &plan, route, in_doubt: None };
        loop {
            let address = call.next_node().boxed().await.map_err(|error| call.with_doubt(error))?;
            let time_limit = client.time_limit(plan.time_limit);
            match Box::pin(client.attempt(plan.kind, &address, time_limit, message, &rpc)).await {
                Ok(response) => {
                    client.prefer(address);
                    return Ok(response);
                }
                Err(failure) => call.failed(failure).boxed().await.map_err(|error| call.with_doubt(error))?,
            }
        }
    }

    /// Calls one node, without retries.
    pub async fn ask<M: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        address: &PeerAddress,
        time_limit: TimeLimit,
        message: &M,
        rpc: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<NodeResponse<T>, RpcFailure> {
        Box::pin(self.attempt(CallKind::Read, address, self.time_limit(time_limit), message, &rpc)).await
    }

    /// How long an attempt may take that starts now.
    pub fn time_limit(&self, time_limit: TimeLimit) -> Duration {
        let default = match time_limit {
            TimeLimit::Probe => Duration::from_secs(2),
            TimeLimit::Read => Duration::from_secs(5),
            TimeLimit::Write => Duration::from_secs(10),
            TimeLimit::Work => Duration::MAX,
        };
        // Even near the deadline, allow enough time for an answer on a local network.
        self.shared.config.attempt_timeout.unwrap_or(default).min(self.remaining()).max(MIN_BACKOFF)
    }

    async fn route_to(&self, target: &CallTarget) -> CallRoute {
        let mut candidates = self.shared.config.endpoints.clone();
        if *target != CallTarget::Endpoints {
            candidates.extend(self.other_members());
        }
        let preferred = match target {
            CallTarget::Only(address) => return CallRoute::new(None, vec![address.clone()]),
            CallTarget::Leader(address) => Some(address.clone()),
            _ => self.live_node().await.filter(|live| candidates.contains(live)),
        };
        CallRoute::new(preferred, candidates)
    }

    /// Makes one attempt at one node, after checking that the node belongs to the expected cluster.
    async fn attempt<M: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        kind: CallKind,
        address: &PeerAddress,
        time_limit: Duration,
        message: &M,
        rpc: &impl Fn(Channel, Request<M>) -> F,
    ) -> Result<NodeResponse<T>, RpcFailure> {
        self.verify_cluster(address, time_limit).boxed().await?;
        self.exchange(kind, address, time_limit, message, rpc).await
    }

    pub(crate) async fn exchange<M: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        kind: CallKind,
        address: &PeerAddress,
        time_limit: Duration,
        message: &M,
        rpc: &impl Fn(Channel, Request<M>) -> F,
    ) -> Result<NodeResponse<T>, RpcFailure> {
        let started = Instant::now();
        let connections = &self.shared.connections;
        let connect_timeout = self.shared.config.attempt_timeout.unwrap_or(CONNECT_TIMEOUT);
        let connection = connections.to(address, time_limit.min(connect_timeout)).boxed().await?;
        let left = time_limit.saturating_sub(started.elapsed());
        let mut request = Request::from_parts(self.metadata.clone(), Default::default(), message.clone());
        request.set_timeout(left);
        // An automatic reconnect may reach a node of another cluster. With this id, that node rejects the request.
        if let Some(cluster) = self.cluster_id().and_then(|id| id.to_string().parse().ok()) {
            request.metadata_mut().insert("x-elastickv-cluster-id", cluster);
        }
        self.shared.config.credentials.sign(request.metadata_mut());
        self.report_write(kind, Event::WriteSent);
        let failure = match tokio::time::timeout(left, rpc(connection.channel(), request)).await {
            Ok(Ok(response)) => {
                self.report_write(kind, Event::WriteSettled);
                let took = started.elapsed();
                return Ok(NodeResponse { message: response.into_inner(), from: address.clone(), took });
            }
            Ok(Err(status)) => RpcFailure::of_status(address, &status, time_limit),
            Err(_) => RpcFailure::TimedOut { address: address.clone(), after: time_limit },
        };
        let failure = connection.refusal(address).unwrap_or(failure);
        if !matches!(failure, RpcFailure::Refused { .. } | RpcFailure::Unnamed { .. }) {
            connections.forget(address);
        }
        Err(failure)
    }

    fn report_write(&self, kind: CallKind, event: Event<'_>) {
        if kind != CallKind::Read {
            self.report(event);
        }
    }
}

/// The attempts of one call.
struct Attempts<'a> {
    client: &'a Client,
    plan: &'a CallPlan,
    route: CallRoute,
    /// The failure of the first attempt that may have taken effect.
    in_doubt: Option<RpcFailure>,
}

impl Attempts<'_> {
    /// If the call has failed on every node, this method waits before the nodes are tried again.
    async fn next_node(&mut self) -> Result<PeerAddress, Error> {
        loop {
            if let Some(address) = self.route.next() {
                return Ok(address);
            }
            if let Some(rejection) = self.route.rejection_by_all() {
                return Err(Error::of(self.plan.kind, rejection.clone(), Vec::new()));
            }
            let Some(failure) = self.route.most_informative_failure() else {
                return Err(Error::InvalidArgument("no endpoint given".to_owned()));
            };
            let error = Error::of(self.plan.kind, failure.clone(), self.route.unconnected());
            if self.route.should_give_up() && !self.plan.outlasts_outages {
                return Err(error);
            }
            self.client.report(Event::Retrying(&error));
            if !self.client.sleep(self.route.backoff.next_delay()).await {
                return Err(error);
            }
            self.route.restart();
        }
    }

    /// Returns an error if this failure ends the call.
    async fn failed(&mut self, failure: RpcFailure) -> Result<(), Error> {
        let kind = self.plan.kind;
        if outcome_is_unknown(kind, &failure) {
            self.in_doubt.get_or_insert_with(|| failure.clone());
        } else if self.in_doubt.is_none() {
            self.client.report_write(kind, Event::WriteSettled);
        }
        match decide_retry(kind, &failure) {
            // Another cluster may have taken over the address of a removed member.
            RetryDecision::Stop if failure.is_from_stranger() && self.client.has_connected() => {}
            RetryDecision::Follow(leader)
                if self.plan.target != CallTarget::Only(failure.address().clone()) =>
            {
                self.route.follow(leader);
            }
            RetryDecision::Follow(_) | RetryDecision::Stop => {
                return Err(Error::of(kind, failure, Vec::new()));
            }
            RetryDecision::Elsewhere => {}
            RetryDecision::Pause(retry_after) => {
                self.client.report(Event::Paused(&failure));
                let pause = self.route.backoff.next_delay().max(retry_after.unwrap_or_default());
                if self.client.remaining().saturating_sub(pause) < MIN_RETRY_TIME {
                    return Err(Error::of(kind, failure, Vec::new()));
                }
                tokio::time::sleep(pause).await;
                self.route.preferred = Some(failure.address().clone());
            }
        }
        self.route.failed(failure);
        match &self.in_doubt {
            // There is no time left to learn the outcome from another node.
            Some(first) if self.client.remaining().is_zero() => {
                Err(Error::of(kind, first.clone(), Vec::new()))
            }
            _ => Ok(()),
        }
    }

    /// An earlier attempt may have taken effect, even though later attempts failed.
    fn with_doubt(&self, error: Error) -> Error {
        match (&self.in_doubt, error) {
            (Some(first), Error::Failed { failure, .. }) => {
                Error::OutcomeUnknown { failure: Box::new(first.clone()), later: Some(failure) }
            }
            (_, error) => error,
        }
    }
}
