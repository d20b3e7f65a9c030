//! Streams the changes in a key range. If a node fails, the stream is resumed on another node.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::PeerAddress;
use tonic::{Status, Streaming};

use super::range::KeyBounds;
use crate::client::retry::{RetryDecision, decide_retry};
use crate::client::{CallPlan, CallTarget, RpcFailure, Session, rpc};
use crate::error::CliError;

/// A working node sends a heartbeat every second. A node without a leader sends an error after five seconds.
const MAX_SILENCE: Duration = Duration::from_secs(8);
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

pub struct ChangeStream<'a> {
    session: &'a Session,
    /// `after_ts` is the resolved timestamp of the last response.
    request: v1::WatchRequest,
    open: Option<(PeerAddress, Streaming<v1::WatchResponse>)>,
    /// Changes of an incomplete transaction. One transaction can be split over several responses.
    unresolved: Vec<v1::KeyChange>,
    /// True if the last response made progress (it advanced the resolved timestamp). Only progress resets the deadline.
    /// So the command times out if the nodes keep failing.
    has_advanced: bool,
}

impl<'a> ChangeStream<'a> {
    /// If `after_ts` is zero, the stream starts at the current time.
    pub fn new(session: &'a Session, range: KeyBounds, after_ts: u64) -> Self {
        let request = v1::WatchRequest { range: Some(range.into()), after_ts };
        Self { session, request, open: None, unresolved: Vec::new(), has_advanced: true }
    }

    /// Waits for the next response. The result contains only complete transactions, and may be empty.
    pub(crate) async fn next(&mut self) -> Result<v1::WatchResponse, CliError> {
        if self.has_advanced {
            self.session.begin_step();
        }
        let mut response = self.receive().await?;
        self.unresolved.append(&mut response.changes);
        let is_resolved = |change: &v1::KeyChange| {
            change.version.as_ref().is_none_or(|version| version.commit_ts <= response.resolved_ts)
        };
        response.changes = self.unresolved.drain(..self.unresolved.partition_point(is_resolved)).collect();
        self.has_advanced = response.resolved_ts > self.request.after_ts;
        self.request.after_ts = response.resolved_ts;
        Ok(response)
    }

    async fn receive(&mut self) -> Result<v1::WatchResponse, CliError> {
        let plan = CallPlan::read(CallTarget::Anyone);
        loop {
            let (address, mut stream) = match self.open.take() {
                Some(open) => open,
                None => {
                    // The new stream sends these changes again.
                    self.unresolved.clear();
                    let opened =
                        self.session.call_through_outages(plan.clone(), &self.request, rpc::watch).await?;
                    (opened.from, opened.message)
                }
            };
            let status = match tokio::time::timeout(MAX_SILENCE, stream.message()).await {
                Ok(Ok(Some(response))) => {
                    self.open = Some((address, stream));
                    return Ok(response);
                }
                Ok(Ok(None)) => Status::unavailable("the node has ended the watch"),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("no heartbeat"),
            };
            let failure = RpcFailure::of_status(&address, &status, MAX_SILENCE);
            if decide_retry(plan.kind, &failure) == RetryDecision::Stop
                || !self.session.sleep(RECONNECT_DELAY).await
            {
                return Err(self.session.error_of(&plan, &failure, &[]));
            }
        }
    }
}
