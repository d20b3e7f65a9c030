//! The contract between an adapter and the executor.
//!
//! The executor may discard any run of a [`Job`] and repeat it: after a conflict, after the job has found rows of other
//! groups, or because another job of its batch has failed. Only the last run counts.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::Payer;
use elastickv_types::Span;
use tokio::time::Instant;

use super::transaction::Transaction;
use crate::calls::{Call, Venue};
use crate::error::StoreError;
use crate::groups::Group;

/// A batch ends when its writes reach one of these sizes, or when it has run for this time.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_ROWS: usize = 5_000;
const BATCH_TIME: Duration = Duration::from_millis(20);

/// Older jobs have lower numbers, and run first.
pub(super) type JobNumber = u64;

/// For each key, the jobs that wait for its change.
pub(super) type AwaitedKeys = HashMap<Bytes, BTreeSet<JobNumber>>;

/// Where a request runs.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("Home({group:?})")]
pub struct Home<'a> {
    /// A group that this node leads.
    pub group: &'a Arc<Group>,
    /// If the group no longer serves this partition, the request fails, so that it is routed again. That does not hold
    /// for a guest.
    pub partition: &'a [u8],
    pub(super) venue: Venue,
}

impl<'a> Home<'a> {
    /// For a request that always runs in the group of its partition.
    pub fn new(group: &'a Arc<Group>, partition: &'a [u8]) -> Self {
        Self { group, partition, venue: Venue::Home }
    }

    /// For the request of a call. It may be referred to another group, or be a guest of this one.
    pub fn of_call(call: Call<'a>, partition: &'a [u8]) -> Self {
        Self { group: call.group, partition, venue: call.venue }
    }
}

/// A request that may write.
pub trait Job: Send + 'static {
    type Output: Send + 'static;

    /// Runs any number of times, and must have no effect outside of the transaction. An error undoes its writes.
    fn run(&mut self, rows: &Transaction, batch: &Batch<'_>) -> Result<RunOutcome<Self::Output>, StoreError>;

    /// Each run must end by itself after this time. Otherwise, the node counts as failed (ADR 67).
    fn time_limit(&self) -> Duration;

    /// Whether a waiting job should run again, now that this key has changed.
    fn is_ready(&self, _rows: &Transaction, _key: &Bytes) -> bool {
        true
    }

    /// Whose write budget pays for definitions, and for the rows of new resources.
    fn payer(&self) -> Option<Payer> {
        None
    }

    /// The last run is committed. The jobs of a lane get this call in the order of their runs.
    fn committed(&mut self) {}

    /// Jobs that write the same row should also have the same groups, so that they share a lane. Such a job names keys
    /// whose groups it gets from the start.
    fn extra_keys(&self) -> Option<Span> {
        None
    }
}

/// A [`Job`] that never waits.
#[derive(Debug)]
pub struct Work<F> {
    pub work: F,
    pub time_limit: Duration,
}

impl<T: Send + 'static, F: Fn(&Transaction) -> Result<T, StoreError> + Send + 'static> Job for Work<F> {
    type Output = T;

    fn run(&mut self, rows: &Transaction, _: &Batch<'_>) -> Result<RunOutcome<T>, StoreError> {
        (self.work)(rows).map(RunOutcome::Done)
    }

    fn time_limit(&self) -> Duration {
        self.time_limit
    }
}

/// The result of one run of a [`Job`]. Only `Done` keeps the writes of the run.
#[derive(derive_more::Debug)]
pub enum RunOutcome<T> {
    /// The caller gets the output after the commit.
    #[debug("Done")]
    Done(T),
    /// The caller gets the output at once, so it must not depend on any row.
    #[debug("Declined")]
    Declined(T),
    Waiting(Wait),
}

impl<T> RunOutcome<T> {
    pub(super) fn map<U>(self, convert: impl FnOnce(T) -> U) -> RunOutcome<U> {
        match self {
            Self::Done(output) => RunOutcome::Done(convert(output)),
            Self::Declined(output) => RunOutcome::Declined(convert(output)),
            Self::Waiting(wait) => RunOutcome::Waiting(wait),
        }
    }
}

/// The job runs again after a change of one of the keys, or at a time. It must have read the keys.
#[derive(derive_more::Debug)]
#[debug("Wait({} keys, until {until:?})", keys.len())]
pub struct Wait {
    pub keys: Vec<Bytes>,
    pub until: Option<Instant>,
}

/// What a running job knows about its batch.
#[derive(derive_more::Debug)]
#[debug("Batch")]
pub struct Batch<'a> {
    pub(super) rows: &'a Transaction,
    pub(super) awaited: &'a AwaitedKeys,
    pub(super) began: Instant,
    pub(super) is_alone: bool,
}

impl Batch<'_> {
    /// Whether a job that consists of independent steps should end after the current step.
    pub fn is_full(&self) -> bool {
        self.is_alone || is_full(self.rows, self.began)
    }

    /// Whether another job waits for a change of this key.
    pub fn is_awaited(&self, key: &Bytes) -> bool {
        self.awaited.contains_key(key)
    }
}

pub(super) fn is_full(rows: &Transaction, began: Instant) -> bool {
    is_large(rows) || began.elapsed() >= BATCH_TIME
}

pub(super) fn is_large(rows: &Transaction) -> bool {
    let size = rows.write_size();
    size.bytes >= BATCH_BYTES || size.rows >= BATCH_ROWS
}
