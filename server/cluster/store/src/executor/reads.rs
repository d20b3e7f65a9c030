//! Runs the reads of clients in parallel, each on its own snapshot, with limits for their time and memory (ADR 66).
//!
//! The cost of a read is unknown in advance. So every read starts with a short time slice, on the threads that also do
//! the lookups of all other clients. If the read needs more time, it is interrupted and starts again with a longer
//! slice, on another thread. Only a few reads of each length run at a time. A read that waits for its place holds no
//! thread and no data.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::GroupError;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use elastickv_txn::ReadFailure;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Executor;
use super::attempts::Attempts;
use super::commit::is_contention;
use super::job::Home;
use super::transaction::{FinishedTransaction, Freshness, Obstacles, PendingTransaction, Transaction};
use super::turns::Turns;
use crate::error::{ErrorKind, StoreError};
use crate::groups::Group;

const FIRST_SLICE: Duration = Duration::from_millis(10);
/// A read of several groups spends most of its time waiting for other nodes, on a thread of its own.
const FIRST_REMOTE_SLICE: Duration = Duration::from_millis(100);
const SECOND_SLICE: Duration = Duration::from_millis(400);

/// How a read shares the threads with other reads.
#[derive(Clone, Debug)]
pub enum ReadPace {
    /// The read runs in growing slices. After this time, all methods of the transaction fail.
    Sliced(Duration),
    /// The read waits for a permit, and keeps it until its thread has ended. The caller gets
    /// [`StoreError::ReadTimedOut`] after the time limit, even if the thread is still busy.
    Queued { permits: Arc<Semaphore>, time_limit: Duration },
    /// For small steps of background work.
    Unlimited,
}

/// The places for the reads in their second slice, and for the reads in their last one.
#[derive(Debug)]
pub(crate) struct ReadQueues([Arc<Semaphore>; 2]);

impl Default for ReadQueues {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self([(); 2].map(|()| Arc::new(Semaphore::new(cores.max(2)))))
    }
}

/// One execution of a read.
enum ReadRun<T> {
    Obstructed(Obstacles),
    Ended {
        output: T,
        is_late: bool,
        needs_settled_snapshot: bool,
        /// Set if other groups must validate the reads.
        unvalidated: Option<FinishedTransaction>,
    },
}

impl Executor {
    /// Runs a transaction that is never committed. `read` may run several times. If this future is dropped, a sliced
    /// read ends soon.
    pub async fn read<T: Send + 'static>(
        &self,
        home: Home<'_>,
        mut freshness: Freshness,
        pace: ReadPace,
        read: impl Fn(&Transaction) -> T + Clone + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = &self.0.shared;
        let mut attempts = Attempts::default();
        let mut turns = None;
        let mut late_runs = 0_usize;
        loop {
            if let Freshness::At(_) = freshness {
                // A snapshot without other groups would see all applied writes.
                attempts.others.insert(home.group.id());
            }
            let is_validated = !matches!(freshness, Freshness::Stale | Freshness::At(_));
            let read = read.clone();
            let keys = attempts.keys.clone();
            let execute = move |pending: PendingTransaction| run(pending, &keys, is_validated, read);
            let begin = shared.begin_transaction(home.group, &attempts.others, freshness, turns.as_mut());
            let error = match self.run_at_pace(home.group, &pace, late_runs, begin, execute).await {
                Ok(ReadRun::Obstructed(obstacles)) => {
                    Box::pin(attempts.overcome(shared, home, obstacles)).await?;
                    continue;
                }
                Ok(ReadRun::Ended { is_late: true, .. }) if late_runs < shared.read_queues.0.len() => {
                    late_runs += 1;
                    continue;
                }
                Ok(ReadRun::Ended { needs_settled_snapshot: true, .. })
                    if matches!(freshness, Freshness::Acknowledged | Freshness::Validated) =>
                {
                    freshness = Freshness::Settled;
                    continue;
                }
                Ok(ReadRun::Ended { output, unvalidated: None, .. }) => return Ok(output),
                Ok(ReadRun::Ended { output, unvalidated: Some(finished), .. }) => {
                    match Box::pin(shared.commit_transaction(finished, None)).await {
                        Ok(()) => return Ok(output),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            if error.is_moved() {
                Box::pin(attempts.overcome(shared, home, Obstacles::default())).await?;
            } else if freshness == Freshness::Validated
                && error.kind() != ErrorKind::Unavailable
                && !attempts.others.is_empty()
            {
                // The clock of another leader may be ahead.
                freshness = Freshness::Acknowledged;
            } else if is_contention(&error) && attempts.count_setback(&shared.router) {
                turns = turns.or_else(|| Turns::new(&shared.router));
            } else {
                return Err(error);
            }
        }
    }

    async fn run_at_pace<T: Send + 'static>(
        &self,
        group: &Group,
        pace: &ReadPace,
        late_runs: usize,
        begin: impl Future<Output = Result<PendingTransaction, StoreError>>,
        execute: impl FnOnce(PendingTransaction) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = &self.0.shared;
        let acquire =
            async |permits: &Arc<Semaphore>, limit| timeout(limit, permits.clone().acquire_owned()).await;
        let output = match *pace {
            ReadPace::Unlimited => {
                let pending = begin.await?;
                task::blocking_for_client(move || execute(pending)).await.ok()
            }
            ReadPace::Queued { ref permits, time_limit } => {
                let pending = begin.await?;
                let permit =
                    acquire(permits, time_limit.saturating_add(shared.router.request_timeout())).await;
                let permit = permit.map_err(|_| StoreError::TooManyCalls)?;
                let running = task::blocking(move || {
                    let _permit = permit;
                    execute(pending)
                });
                timeout(time_limit, running).await.map_err(|_| StoreError::ReadTimedOut(time_limit))?.ok()
            }
            ReadPace::Sliced(time_limit) => {
                let permit = match late_runs.checked_sub(1).and_then(|index| shared.read_queues.0.get(index))
                {
                    Some(queue) => {
                        let permit = acquire(queue, shared.router.request_timeout()).await;
                        permit.map_err(|_| StoreError::TooManyLongReads)?.ok()
                    }
                    None => None,
                };
                let mut pending = begin.await?;
                let slice = time_slice(late_runs, pending.is_local(), time_limit);
                let is_first = late_runs == 0 && !SafetyRule::MemoryBudget.is_disabled();
                let _cancel = pending.meter.limit(group.read_pool().large_keys().clone(), is_first);
                // A thread of the pool must not wait for another lookup, which may need a thread of the pool too.
                let uses_pool = permit.is_none() && pending.is_local();
                let execute = move || {
                    pending.meter.begin_slice(slice, slice == time_limit);
                    let _permit = permit;
                    execute(pending)
                };
                if uses_pool {
                    group.read_pool().run(execute).await
                } else {
                    task::blocking_for_client(execute).await.ok()
                }
            }
        };
        output.ok_or_else(|| ReadFailure::from(GroupError::Stopped("a read panicked".to_owned())))?
    }
}

/// How long the next run of a read may take, after `late_runs` runs have exceeded their slices.
fn time_slice(late_runs: usize, is_local: bool, time_limit: Duration) -> Duration {
    match late_runs {
        _ if SafetyRule::MemoryBudget.is_disabled() => Duration::MAX,
        0 if is_local => FIRST_SLICE.min(time_limit),
        0 => FIRST_REMOTE_SLICE.min(time_limit),
        1 => SECOND_SLICE.min(time_limit),
        _ => time_limit,
    }
}

/// Runs a read once. `keys` are fetched from other groups in advance. Blocks the thread.
fn run<T>(
    pending: PendingTransaction,
    keys: &[Bytes],
    is_validated: bool,
    read: impl FnOnce(&Transaction) -> T,
) -> Result<ReadRun<T>, StoreError> {
    let is_validated = is_validated && !pending.is_local();
    let rows = pending.open(is_validated)?;
    rows.prefetch(keys)?;
    // After a slow call, a pipeline would end before it has used the fetched rows.
    rows.meter().restart_slice();
    let output = read(&rows);
    rows.check_reads()?;
    rows.discard_writes();
    if let Some(obstacles) = rows.take_obstacles() {
        return Ok(ReadRun::Obstructed(obstacles));
    }
    let is_late = rows.meter().is_late();
    let needs_settled_snapshot = rows.needs_settled_snapshot();
    let unvalidated = is_validated.then(|| rows.finish()).transpose()?;
    Ok(ReadRun::Ended { output, is_late, needs_settled_snapshot, unvalidated })
}
