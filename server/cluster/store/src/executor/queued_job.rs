//! A job on its way through a lane. The lane owns it until it returns the job to the caller, with an outcome.

use std::any::Any;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::Payer;
use elastickv_types::Timestamp;
use tokio::sync::oneshot;

use super::attempts::Attempts;
use super::job::{Batch, Job, JobNumber, RunOutcome, Wait};
use super::transaction::{Obstacles, Transaction};
use crate::error::StoreError;

pub(super) struct QueuedJob {
    pub number: JobNumber,
    pub job: Box<dyn AnyJob>,
    pub attempts: Attempts,
    pub answer: oneshot::Sender<(Box<dyn AnyJob>, Attempts, JobOutcome)>,
}

/// Why a lane returns a job to its caller.
pub(super) enum JobOutcome {
    /// The caller waits this long before it answers, because the job has used much of a write budget.
    Done(Duration),
    Failed(StoreError),
    Panicked,
    Obstructed(Obstacles),
    /// The job waits for a change after this timestamp, and the lane cannot see all changes.
    Waiting(Wait, Timestamp),
}

impl QueuedJob {
    pub fn finish(self, outcome: JobOutcome) {
        // The receiver is gone if the client has disconnected.
        drop(self.answer.send((self.job, self.attempts, outcome)));
    }
}

/// A [`Job`] that keeps its output, so that a lane can have jobs of different types.
pub(super) trait AnyJob: Any + Send {
    fn run(&mut self, rows: &Transaction, batch: &Batch<'_>) -> Result<RunOutcome<()>, StoreError>;
    fn time_limit(&self) -> Duration;
    fn is_ready(&self, rows: &Transaction, key: &Bytes) -> bool;
    fn payer(&self) -> Option<Payer>;
    fn committed(&mut self);
}

pub(super) struct WithOutput<J: Job> {
    pub job: J,
    pub output: Option<J::Output>,
}

impl<J: Job> AnyJob for WithOutput<J> {
    fn run(&mut self, rows: &Transaction, batch: &Batch<'_>) -> Result<RunOutcome<()>, StoreError> {
        Ok(self.job.run(rows, batch)?.map(|output| self.output = Some(output)))
    }

    fn time_limit(&self) -> Duration {
        self.job.time_limit()
    }

    fn is_ready(&self, rows: &Transaction, key: &Bytes) -> bool {
        self.job.is_ready(rows, key)
    }

    fn payer(&self) -> Option<Payer> {
        self.job.payer()
    }

    fn committed(&mut self) {
        self.job.committed();
    }
}
