//! Wait for a condition with a deadline.
//!
//! A *probe* is a function that checks the condition. It is called repeatedly until it succeeds or the time limit has
//! passed. After a timeout, the error includes the last error of the probe. No test depends on the length of the pause
//! between two calls.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Time limit for any expected event. It is long enough even if other tests keep the machine busy.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A permanent error of a probe. It ends the wait immediately.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PermanentError(pub String);

/// Call `probe` until it returns `Ok`, for at most `limit`.
pub async fn until<T, F, Fut>(what: &str, limit: Duration, mut probe: F) -> Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T>>,
{
    let begun = Instant::now();
    let mut last = anyhow::anyhow!("the first probe did not return");
    loop {
        let remaining = limit.saturating_sub(begun.elapsed());
        match tokio::time::timeout(remaining, probe()).await {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(error)) if error.is::<PermanentError>() => {
                return Err(error).with_context(|| format!("stopped waiting for {what}"));
            }
            Ok(Err(error)) => last = error,
            Err(_) => {}
        }
        if begun.elapsed() >= limit {
            return Err(last).with_context(|| format!("timed out after {limit:?} waiting for {what}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Like [`until`], for a probe that returns a `bool`.
pub async fn until_true<F, Fut>(what: &str, limit: Duration, mut probe: F) -> Result<()>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = bool>,
{
    until(what, limit, || {
        let condition = probe();
        async move { if condition.await { Ok(()) } else { Err(anyhow::anyhow!("not yet")) } }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_timeout_reports_the_last_error() {
        let mut attempts = 0;
        let result = until("the leader", Duration::from_millis(50), || {
            attempts += 1;
            async { Err::<(), _>(anyhow::anyhow!("still a follower")) }
        })
        .await;
        let text = format!("{:#}", result.expect_err("it never succeeds"));
        assert!(text.contains("the leader") && text.contains("still a follower"), "{text}");
        assert!(attempts > 1);
    }

    #[tokio::test]
    async fn a_permanent_error_ends_the_wait() {
        let error =
            || anyhow::Error::new(PermanentError("the process has ended".to_owned())).context("no answer");
        let result = until("an answer", TIMEOUT * 100, || async { Err::<(), _>(error()) });
        let text = format!("{:#}", result.await.expect_err("it never succeeds"));
        assert!(text.contains("the process has ended"), "{text}");
    }

    #[tokio::test]
    async fn a_probe_that_hangs_does_not_outlive_the_limit() {
        let result = until("an answer", Duration::from_millis(20), std::future::pending::<Result<()>>).await;
        assert!(result.is_err());
    }
}
