//! Calls with retries on other nodes.
//!
//! If a call fails, it is retried on the next node. A retried write keeps its request id, so it takes effect only once.
//! The server reports whether an earlier attempt was already applied.
//!
//! Some errors prove that the write can never take effect. These errors end the call. Earlier attempts cannot take
//! effect either, because all attempts have the same id.

use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;

use crate::client::{CallError, CallResult, ErrorOutcome, NodeClient};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a call, including retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of attempts for a transaction that fails with a conflict.
const MAX_ATTEMPTS: u64 = 12;

/// Delay before a retry. Errors can be immediate, so without a delay the clients would use all CPU time.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// One in this many writes is retried early: the client calls the next node before the first node can respond.
const EARLY_RETRY_ONE_IN: u32 = 16;
const MAX_EARLY_RETRY_DELAY_US: u64 = 8_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum CallFailure {
    /// The data that the transaction read has changed or is no longer readable. The transaction had no effect and can
    /// be retried with a new read timestamp.
    Conflict(String),
    /// The call had no effect.
    Refused(String),
    /// The write may have taken effect, or may take effect later.
    Unknown(String),
}

#[derive(Debug)]
pub(super) struct RetryingClient {
    /// The next attempt goes to the first node in this list.
    nodes: Vec<NodeClient>,
    pub random: StdRng,
}

impl RetryingClient {
    pub fn new(nodes: &[NodeClient], first: usize, random: StdRng) -> Self {
        let mut nodes: Vec<_> = nodes.iter().map(|node| node.with_deadline(ATTEMPT_TIMEOUT)).collect();
        let first = first % nodes.len();
        nodes.rotate_left(first);
        Self { nodes, random }
    }

    /// Call a method that only reads.
    pub async fn read<T, F>(&mut self, call: impl Fn(NodeClient) -> F) -> Result<T, CallFailure>
    where
        F: Future<Output = CallResult<T>>,
    {
        self.call(None, call).await.map_err(|failure| match failure {
            CallFailure::Unknown(reason) => CallFailure::Refused(reason),
            other => other,
        })
    }

    /// Call a method that writes. All attempts have the same request id.
    pub async fn write<T, F>(&mut self, call: impl Fn(NodeClient) -> F) -> Result<T, CallFailure>
    where
        F: Future<Output = CallResult<T>>,
    {
        let retries_early = self.random.random_ratio(1, EARLY_RETRY_ONE_IN);
        let first_timeout = Duration::from_micros(self.random.random_range(0..MAX_EARLY_RETRY_DELAY_US));
        self.call(retries_early.then_some(first_timeout), call).await
    }

    async fn call<T, F: Future<Output = CallResult<T>>>(
        &mut self,
        first_timeout: Option<Duration>,
        call: impl Fn(NodeClient) -> F,
    ) -> Result<T, CallFailure> {
        let begun = Instant::now();
        let mut unknown_reason = None;
        let mut timeout = first_timeout;
        loop {
            let attempt = call(self.current_node());
            let response = match timeout.take() {
                Some(timeout) => tokio::time::timeout(timeout, attempt).await.ok(),
                None => Some(attempt.await),
            };
            let error = match response {
                Some(Ok(response)) => return Ok(response),
                Some(Err(error)) => error,
                None => {
                    unknown_reason = Some("retried early".to_owned());
                    self.nodes.rotate_left(1);
                    continue;
                }
            };
            if let Some(failure) = final_failure(&error, unknown_reason.is_some()) {
                return Err(failure);
            }
            if error.outcome() == ErrorOutcome::Unknown {
                unknown_reason.get_or_insert_with(|| error.kind());
            }
            if begun.elapsed() > CALL_TIMEOUT {
                return Err(
                    unknown_reason.map_or_else(|| CallFailure::Refused(error.kind()), CallFailure::Unknown)
                );
            }
            self.nodes.rotate_left(1);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    pub fn current_node(&self) -> NodeClient {
        self.nodes.first().expect("a cluster has nodes").clone()
    }

    /// Count an attempt of a transaction, and decide whether to retry it. Before a retry, wait for a random
    /// time that grows with the number of attempts.
    pub async fn should_retry(&mut self, failure: Option<&CallFailure>, attempts: &mut u64) -> bool {
        *attempts += 1;
        let retries = matches!(failure, Some(CallFailure::Conflict(_))) && *attempts < MAX_ATTEMPTS;
        if retries {
            let backoff_us = self.random.random_range(0..=2_000 * (*attempts).min(10));
            tokio::time::sleep(Duration::from_micros(backoff_us)).await;
        }
        retries
    }
}

/// Returns the failure if this error ends the call. Returns `None` if the call should be retried.
fn final_failure(error: &CallError, response_lost: bool) -> Option<CallFailure> {
    let kind = error.kind();
    match error.reason.as_str() {
        // The server checks the request id before it checks for conflicts. So a conflict proves that no earlier attempt
        // has taken effect. No attempt can take effect later, because the conflicting version remains.
        "Conflict" => Some(CallFailure::Conflict(kind)),
        // If the response to an earlier attempt was lost, that attempt may still take effect after the lock is
        // released.
        "KeyLocked" if !response_lost => Some(CallFailure::Conflict(kind)),
        "ReadTimestampCompacted" | "ReadInFuture" if !response_lost => Some(CallFailure::Conflict(kind)),
        "ReadTimestampCompacted" | "ReadInFuture" | "RequestExpired" => Some(CallFailure::Unknown(kind)),
        _ => None,
    }
}
