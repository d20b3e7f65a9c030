//! Background jobs that can fail (ADR 72).
//!
//! No client waits for a background job, so no client sees its errors. A job therefore works in *rounds*, and passes
//! the result of each round to its [`Worker`]. Most errors are *transient*: an election, a conflict or a moving range
//! has interrupted the round, and the next round continues the work. All other errors are *permanent*.
//!
//! A worker is *failing* after three consecutive rounds with a permanent error. It then logs one warning, and its
//! supervisor reports the last error to the metrics and to `doctor`. The report ends after a round without errors, or
//! when the worker is dropped. A job of a leader creates its worker in each term, so a former leader reports nothing.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::periodic;

/// One round is not enough, because the protocols of AWS have one error code for damage and for an unknown outcome.
const ROUNDS_UNTIL_FAILING: u32 = 3;
const MAX_STEP_PAUSE: Duration = Duration::from_secs(1);

/// Why a round, or a step of it, has failed.
#[derive(Clone, Debug)]
pub struct WorkerError {
    /// Appears in the log and in `doctor`. It must not contain keys, values, or names that clients have chosen.
    pub message: String,
    /// Whether the cause ends by itself, or has its own finding in `doctor`, like a full disk or a lost quorum.
    pub is_transient: bool,
}

impl WorkerError {
    pub fn permanent(cause: impl std::fmt::Display) -> Self {
        Self { message: cause.to_string(), is_transient: false }
    }

    /// Names the thing that the step has worked on.
    pub fn context(self, subject: impl std::fmt::Display) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkerStatus {
    pub name: &'static str,
    /// `None` if the worker belongs to the node.
    pub group: Option<u64>,
    /// `None` unless the worker is failing.
    pub last_error: Option<String>,
}

/// Tracks the errors of one background job.
#[derive(Debug)]
pub struct Worker(Arc<Mutex<WorkerState>>);

#[derive(Debug)]
struct WorkerState {
    status: WorkerStatus,
    /// The error of the current round. A permanent error takes precedence over a transient one.
    round_error: Option<WorkerError>,
    /// The number of consecutive rounds with a permanent error.
    failed_rounds: u32,
}

impl Worker {
    /// Runs a round with a clone of `context` after each pause of `interval`. Never returns.
    pub async fn repeat<C, F>(self, interval: Duration, context: C, round: fn(C) -> F)
    where
        C: Clone,
        F: Future<Output = Result<(), WorkerError>>,
    {
        loop {
            periodic::sleep(interval).await;
            let result = round(context.clone()).await;
            self.record_round(result);
        }
    }

    /// Records the result of one step. After an error, the round can continue with other steps, but it cannot succeed.
    pub fn record_step<T>(&self, result: Result<T, impl Into<WorkerError>>) -> Option<T> {
        result.map_err(|error| self.0.lock().add_error(error.into())).ok()
    }

    /// Ends a round whose steps are recorded.
    pub fn end_round(&self) {
        self.0.lock().end_round();
    }

    /// Records the last or only step of a round, and ends the round.
    pub fn record_round<T>(&self, result: Result<T, impl Into<WorkerError>>) -> Option<T> {
        let output = self.record_step(result);
        self.end_round();
        output
    }
}

impl WorkerState {
    fn add_error(&mut self, error: WorkerError) {
        let WorkerStatus { name: worker, group, .. } = self.status;
        tracing::debug!(worker, group, error = error.message, "a step of a background worker has failed");
        if self.round_error.as_ref().is_none_or(|earlier| earlier.is_transient) {
            self.round_error = Some(error);
        }
    }

    fn end_round(&mut self) {
        let WorkerStatus { name: worker, group, .. } = self.status;
        let was_failing = self.status.last_error.is_some();
        match self.round_error.take() {
            None => {
                self.failed_rounds = 0;
                self.status.last_error = None;
                if was_failing {
                    tracing::info!(worker, group, "a background worker has recovered");
                }
            }
            // An interrupted round does not show that a failing worker has recovered.
            Some(error) if error.is_transient => self.failed_rounds = 0,
            Some(error) if was_failing => self.status.last_error = Some(error.message),
            Some(error) => {
                self.failed_rounds += 1;
                if self.failed_rounds == ROUNDS_UNTIL_FAILING {
                    tracing::warn!(worker, group, error = error.message, "a background worker keeps failing");
                    self.status.last_error = Some(error.message);
                }
            }
        }
    }
}

/// The workers of one supervisor, in the order of their creation.
#[derive(Default, Debug)]
pub(crate) struct WorkerRegistry(Mutex<Vec<Weak<Mutex<WorkerState>>>>);

impl WorkerRegistry {
    pub fn add(&self, name: &'static str, group: Option<u64>) -> Worker {
        let status = WorkerStatus { name, group, last_error: None };
        let state = Arc::new(Mutex::new(WorkerState { status, round_error: None, failed_rounds: 0 }));
        let mut workers = self.0.lock();
        workers.retain(|worker| worker.strong_count() > 0);
        workers.push(Arc::downgrade(&state));
        Worker(state)
    }

    pub fn statuses(&self) -> Vec<WorkerStatus> {
        self.0.lock().iter().filter_map(Weak::upgrade).map(|state| state.lock().status.clone()).collect()
    }
}

/// Pauses after a step for as long as the step took, up to one second. This leaves half of the time to clients.
pub async fn paced<T>(step: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let output = step.await;
    sleep(began.elapsed().min(MAX_STEP_PAUSE)).await;
    output
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervisor::Supervisor;

    fn permanent(message: &str) -> Result<(), WorkerError> {
        Err(WorkerError::permanent(message))
    }

    fn transient() -> Result<(), WorkerError> {
        Err(WorkerError { message: "no leader".to_owned(), is_transient: true })
    }

    fn errors(supervisor: &Supervisor) -> Vec<String> {
        supervisor.workers().into_iter().filter_map(|worker| worker.last_error).collect()
    }

    fn errors_after(rounds: &[Result<(), WorkerError>]) -> Vec<String> {
        let supervisor = Supervisor::default();
        let worker = supervisor.worker("test");
        for result in rounds {
            worker.record_round(result.clone());
        }
        errors(&supervisor)
    }

    #[test]
    fn only_consecutive_permanent_errors_are_reported() {
        assert_eq!(errors_after(&[permanent("a"), permanent("b"), permanent("c")]), ["c"]);
        assert!(errors_after(&[permanent("a"), permanent("b"), Ok(()), permanent("c")]).is_empty());
        assert!(errors_after(&[permanent("a"), permanent("b"), transient(), permanent("c")]).is_empty());
        assert!(errors_after(&vec![transient(); 100]).is_empty());
    }

    #[test]
    fn the_last_permanent_error_stays_until_a_round_succeeds() {
        let after_failing = |next| errors_after(&[permanent("a"), permanent("a"), permanent("a"), next]);
        assert_eq!(after_failing(permanent("b")), ["b"]);
        assert_eq!(after_failing(transient()), ["a"]);
        assert!(after_failing(Ok(())).is_empty());
    }

    #[test]
    fn other_steps_do_not_hide_a_permanent_error() {
        let supervisor = Supervisor::default();
        let worker = supervisor.worker("test");
        for _ in 0..ROUNDS_UNTIL_FAILING {
            for step in [transient(), permanent("damaged"), transient(), Ok(())] {
                worker.record_step(step);
            }
            worker.end_round();
        }
        assert_eq!(errors(&supervisor), ["damaged"]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_its_own_supervisor_reports_a_job_and_only_until_it_is_cancelled() {
        let supervisor = Supervisor::of_group(7);
        supervisor.repeat("test", Duration::from_secs(1), (), |()| async { permanent("damaged") });
        sleep(Duration::from_secs(10)).await;
        let failing = WorkerStatus { name: "test", group: Some(7), last_error: Some("damaged".to_owned()) };
        assert_eq!(supervisor.workers(), [failing]);
        assert_eq!(Supervisor::of_group(7).workers(), []);
        supervisor.stop().await;
        assert_eq!(supervisor.workers(), []);
    }
}
