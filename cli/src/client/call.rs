//! Calls through the client library, and converts its errors and events for the operator.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use elastickv_client::raw::rpc::Preview;
use elastickv_client::{Client, Error, Event, RejectionDetails};
use elastickv_tls::TLS_REQUIRED;
use elastickv_types::{ErrorReason, PeerAddress};
use futures_util::{FutureExt, TryFutureExt};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{CallKind, CallPlan, ClusterAccess, NodeResponse, RpcFailure, Session, TimeLimit};
use crate::args::credentials::quoted;
use crate::error::{Blocker, CliError, Code};
use crate::output::notation::Notation;
use crate::progress::ProgressText;

fn as_preview_if<M>(is_preview: bool, mut request: Request<M>) -> Request<M> {
    if is_preview {
        request.extensions_mut().insert(Preview);
    }
    request
}

impl Session {
    /// The client for the current step. All its calls end with the deadline of that step.
    pub fn client(&self) -> Client {
        self.client_for_steps().with_timeout(self.remaining()).within(self.remaining())
    }

    /// The client for work with many steps, such as a watch. Each of its calls has the full time limit of the command.
    pub fn client_for_steps(&self) -> Client {
        self.client.with_metadata(self.metadata())
    }

    /// Like [`Self::client_for_steps`]. The journal records its scans as exports.
    pub fn client_for_export(&self) -> Client {
        let mut metadata = self.metadata();
        metadata.insert("x-elastickv-export", MetadataValue::from_static("1"));
        self.client.with_metadata(metadata)
    }

    /// The servers log a change with its operation id and its reason.
    fn metadata(&self) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        if let Ok(id) = self.op_id.get().to_string().parse() {
            metadata.insert("x-request-id", id);
        }
        if !self.reason.is_empty() {
            metadata.insert_bin("x-reason-bin", MetadataValue::from_bytes(self.reason.as_bytes()));
        }
        metadata
    }

    /// Repeats a call until it succeeds, fails permanently or reaches the deadline. In a dry run, the server only checks
    /// a write, and the command ends there.
    pub(crate) async fn call<M: Clone, T>(
        &self,
        plan: CallPlan,
        message: &M,
        rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<NodeResponse<T>, CliError> {
        self.send(plan, message, rpc).await?.ok_or_else(|| self.end_dry_run())
    }

    /// In a dry run, the server checks a write, and the command continues. Otherwise, this does nothing.
    pub(crate) async fn check<M: Clone, T>(
        &self,
        plan: CallPlan,
        message: &M,
        rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<(), CliError> {
        if self.is_dry_run() {
            self.send(plan, message, rpc).await?;
        }
        Ok(())
    }

    /// Returns `None` after a preview that the server has not refused.
    async fn send<M: Clone, T>(
        &self,
        mut plan: CallPlan,
        message: &M,
        rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<Option<NodeResponse<T>>, CliError> {
        let is_preview = plan.kind != CallKind::Read && self.is_dry_run();
        if is_preview {
            plan.kind = CallKind::Read;
        } else if plan.kind != CallKind::Read {
            self.op_id_is_fixed.set(true);
        }
        let rpc = |channel, request| {
            let response = rpc(channel, as_preview_if(is_preview, request));
            response.inspect_ok(|response| self.read_unchecked(response.metadata()))
        };
        let call = async || self.client().call(plan.clone(), message, rpc).boxed_local().await;
        let mut result = call().await;
        if let Err(Error::Failed { failure, .. }) = &result
            && self.refresh_outdated_cache(failure).boxed_local().await
        {
            result = call().await;
        }
        let response = result.map_err(|error| self.error(error))?;
        // If `survey` has run, it has already warned about the use of a cached address.
        if self.facts.borrow().cluster_id.is_none() && self.client.other_members().contains(&response.from) {
            self.warn_of_remembered_member(&response.from);
        }
        Ok((!is_preview).then_some(response))
    }

    /// Calls a member that a survey has found, without retries.
    pub(crate) async fn ask<M: Clone, T>(
        &self,
        address: &PeerAddress,
        time_limit: TimeLimit,
        message: &M,
        rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<NodeResponse<T>, RpcFailure> {
        let rpc = |channel, request| rpc(channel, request);
        self.client().ask(address, time_limit, message, rpc).await.map_err(with_flag_hint)
    }

    /// Like [`Self::ask`], for a change. In a dry run, the member only checks it, and the response is empty.
    pub(crate) async fn change_member<M: Clone, T>(
        &self,
        address: &PeerAddress,
        time_limit: TimeLimit,
        message: &M,
        rpc: impl AsyncFn(Channel, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<T, RpcFailure> {
        let rpc = async |channel, request| {
            let response = rpc(channel, as_preview_if(self.is_dry_run(), request)).await;
            response.inspect(|response| self.read_unchecked(response.metadata()))
        };
        Ok(self.ask(address, time_limit, message, rpc).await?.message)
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

    pub fn error(&self, error: Error) -> CliError {
        let error = self.access.error(&error);
        if error.code() == Code::OutcomeUnknown {
            self.unknown_outcome(error.message().to_owned())
        } else {
            error
        }
    }

    /// The error for a single attempt.
    pub fn error_of(&self, kind: CallKind, failure: &RpcFailure) -> CliError {
        self.error(Error::of(kind, failure.clone(), Vec::new()))
    }
}

/// Shows the events of the client as progress, and records whether a write is in flight.
pub(super) fn observer(
    access: ClusterAccess,
    progress: ProgressText,
    in_flight: Arc<AtomicBool>,
) -> Arc<dyn Fn(Event<'_>) + Send + Sync> {
    Arc::new(move |event| match event {
        Event::WriteSent => in_flight.store(true, Ordering::Relaxed),
        Event::WriteSettled => in_flight.store(false, Ordering::Relaxed),
        Event::Paused(failure) => progress.set(format!("{failure}; retrying")),
        Event::Retrying(error) => progress.set(format!("{}; retrying", access.error(error).message())),
        Event::Conflict { retry } => {
            progress.set(format!("conflict with another transaction; retry {retry}"))
        }
        Event::WaitingForLock(name) => progress.set(format!("waiting for the lock {name}")),
    })
}

impl ClusterAccess {
    fn error(&self, error: &Error) -> CliError {
        match error {
            Error::InvalidArgument(text) => CliError::new(Code::Usage, text),
            Error::DeadlinePassed => CliError::new(Code::NoAnswer, error.to_string()),
            Error::Failed { failure, unconnected } => self.rejection(failure, unconnected),
            Error::OutcomeUnknown { failure, .. }
                if failure.reason() == Some(ErrorReason::RequestExpired) =>
            {
                CliError::new(Code::RequestExpired, failure.to_string())
            }
            Error::OutcomeUnknown { failure, .. } => {
                CliError::new(Code::OutcomeUnknown, format!("the change was sent to {failure}"))
            }
            Error::LockBusy { name } => CliError::new(Code::LockBusy, error.to_string())
                .hint(format!("{{cli}} kv get {}   # shows the holder", quoted(&format!("{name}/holder")))),
            Error::LockLost { .. } => CliError::new(Code::LockLost, error.to_string()),
        }
    }

    fn rejection(&self, failure: &RpcFailure, unconnected: &[RpcFailure]) -> CliError {
        let text = with_flag_hint(failure.clone()).to_string();
        match failure {
            RpcFailure::Unconnected { .. } if unconnected.is_empty() => {
                self.cannot_connect(std::slice::from_ref(failure))
            }
            RpcFailure::Unconnected { .. } => self.cannot_connect(unconnected),
            RpcFailure::Untrusted { address, cause } if cause.ends_with(": CertificateExpired") => {
                self.credentials.expired(address)
            }
            RpcFailure::Untrusted { address, .. } => {
                CliError::new(Code::TlsFailed, text + &self.source_of(address))
            }
            RpcFailure::Foreign { found, .. } => {
                let error = CliError::new(Code::PinnedOtherwise, text);
                match self.context.as_ref().zip(*found) {
                    Some((context, id)) => error.fill("NAME", context).fill("ID", id),
                    None => error.hint("check the endpoints; each of them must be a member of the cluster"),
                }
            }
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

    pub(super) fn cannot_connect(&self, failures: &[RpcFailure]) -> CliError {
        let (texts, blocking) = describe_failures(failures);
        let sources = failures.iter().map(|failure| self.source_of(failure.address()));
        let text = format!("cannot connect to {texts}{}", sources.max().unwrap_or_default());
        CliError::new(Code::CannotConnect, text).blocked_by(blocking)
    }

    /// Returns a note that names the source of an endpoint, such as a context or an environment variable. Returns an
    /// empty string if the address is not an endpoint.
    pub(super) fn source_of(&self, address: &PeerAddress) -> String {
        let source = &self.endpoint_source;
        let has_source = self.endpoints.contains(address) && !source.is_empty();
        if has_source { format!("; endpoint source: {source}") } else { String::new() }
    }
}

pub(super) fn with_flag_hint(mut failure: RpcFailure) -> RpcFailure {
    if let RpcFailure::Untrusted { cause, .. } = &mut failure
        && cause == TLS_REQUIRED
    {
        cause.push_str(": use --tls-ca");
    }
    failure
}

/// An error about a user's key. Servers send the key separately from the message.
fn key_error(code: Code, text: &str, key: &[u8]) -> CliError {
    let (shown, typed) = (Notation::Escaped.show(key), quoted(&Notation::Text.show(key)));
    CliError::new(code, format!("{text} (key \"{shown}\")"))
        .hint(code.entry().hint.replace("KEY", &typed))
        .blocked_by(vec![Blocker::new(shown, text)])
}

fn describe_failures(failures: &[RpcFailure]) -> (String, Vec<Blocker>) {
    let blocker = |failure: &RpcFailure| Blocker::new(failure.address().as_str(), failure.brief());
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
