//! Retries with exponential backoff. A backup or a restore must outlast elections, moves and short outages of its target.

use std::time::Duration;

use elastickv_repository::{BackupError, ErrorKind, Result};
use elastickv_sys::backoff::Backoff;
use elastickv_types::GroupId;
use tokio::time::Instant;

pub(crate) const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(50);
pub(crate) const MAX_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A transient error of the cluster.
pub(crate) fn unavailable(cause: impl ToString) -> BackupError {
    ErrorKind::GroupUnavailable.with(cause)
}

pub(crate) fn group_unavailable(group: GroupId, cause: impl std::fmt::Display) -> BackupError {
    unavailable(format!("group {group}: {cause}"))
}

/// The pauses between the attempts of some work.
pub(crate) struct Retries {
    /// How long the work may fail before its error is final.
    timeout: Duration,
    failing_since: Option<Instant>,
    backoff: Backoff,
}

impl Retries {
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, failing_since: None, backoff: Backoff::new(FIRST_RETRY_PAUSE, MAX_RETRY_PAUSE) }
    }

    /// Returns the error if it is final. Otherwise, waits for the next attempt.
    pub async fn after(&mut self, error: BackupError) -> Result<()> {
        let failing_since = *self.failing_since.get_or_insert_with(Instant::now);
        if !error.is_transient() || failing_since.elapsed() >= self.timeout {
            return Err(error);
        }
        tracing::debug!(%error, "repeating a step of a backup or a restore");
        self.backoff.sleep().await;
        Ok(())
    }
}

/// Repeats `attempt` after transient errors, for at most `timeout`.
pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(
    timeout: Duration,
    attempt: impl Fn() -> F,
) -> Result<T> {
    let mut retries = Retries::new(timeout);
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => retries.after(error).await?,
        }
    }
}
