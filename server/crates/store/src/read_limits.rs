//! Limits the time and the memory of the reads that adapters run for their clients (ADR 66).
//!
//! The cost of a read is unknown in advance. So every read starts with a short time slice, on the threads that also do
//! the lookups of all other clients. If the read needs more time, it is interrupted and starts again with a longer
//! slice, on another thread. Only a few reads of each length run at a time. A read that waits for its turn holds no
//! thread and no data.

use std::cell::Cell;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use elastickv_consensus::GroupError;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use elastickv_txn::{LargeKeys, MemoryAccount, MemoryCharge, MemoryExhausted, ReadFailure};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::{Freshness, ReadValue, Store, StoreError, Transaction};

const FIRST_SLICE: Duration = Duration::from_millis(10);
/// With data groups, a read spends most of its time waiting for other nodes, on a thread of its own.
const FIRST_REMOTE_SLICE: Duration = Duration::from_millis(100);
const SECOND_SLICE: Duration = Duration::from_millis(400);
/// The meter reads the clock after this much work. So a small read is never interrupted, even if the process stalls.
const WORK_PER_CLOCK_READ: usize = 64 << 10;
/// The work of one check, in addition to its bytes.
const WORK_PER_CHECK: usize = 2 << 10;

/// The turns for the reads in their second slice, and for the reads in their last one.
#[derive(Debug)]
pub(crate) struct ReadQueues([Arc<Semaphore>; 2]);

impl Default for ReadQueues {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self([(); 2].map(|()| Arc::new(Semaphore::new(cores.max(2)))))
    }
}

/// Counts the memory of a transaction. For a read of a client, it also enforces the time limit, and detects that the
/// client has left. Code that works with the data of a transaction must call the meter regularly.
#[derive(Debug)]
pub struct Meter {
    shared: Arc<SharedMeter>,
    /// The memory of the current command or operation.
    working: MemoryCharge,
    /// The rows that the transaction itself keeps.
    rows: MemoryCharge,
    /// When a read of a client began, and how long it may run.
    slice: Option<(Instant, Duration)>,
    /// Set for a read of a client.
    large_keys: Option<LargeKeys>,
    is_first_slice: bool,
    work: Cell<usize>,
    is_late: Cell<bool>,
}

/// The part of a meter that the waiting task has too.
#[derive(Debug)]
struct SharedMeter {
    /// The results. They stay charged until the waiting task has taken them.
    results: MemoryCharge,
    is_cancelled: AtomicBool,
}

struct CancelOnDrop(Arc<SharedMeter>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Ordering::Relaxed);
    }
}

impl Meter {
    pub(crate) fn new(account: &MemoryAccount) -> Self {
        Self {
            shared: Arc::new(SharedMeter { results: account.new_charge(), is_cancelled: false.into() }),
            working: account.new_charge(),
            rows: account.new_charge(),
            slice: None,
            large_keys: None,
            is_first_slice: false,
            work: Cell::new(0),
            is_late: Cell::new(false),
        }
    }

    /// The account of the transaction, for memory with a lifetime of its own.
    pub fn account(&self) -> &MemoryAccount {
        self.working.account()
    }

    /// Charges memory until [`Self::release`], and checks the other limits.
    pub fn charge(&self, bytes: usize) -> Result<(), StoreError> {
        self.check(bytes)?;
        Ok(self.working.grow(bytes)?)
    }

    pub fn release(&self) {
        self.working.record(0);
    }

    /// Charges the memory of a result, until the transaction has ended.
    pub fn charge_result(&self, bytes: usize) -> Result<(), StoreError> {
        self.check(bytes)?;
        Ok(self.shared.results.grow(bytes)?)
    }

    /// Fails if the read must end. The caller has processed this many bytes since its last call.
    pub fn check(&self, bytes: usize) -> Result<(), StoreError> {
        let Some((began, slice)) = self.slice else { return Ok(()) };
        self.work.update(|work| work.saturating_add(bytes).saturating_add(WORK_PER_CHECK));
        if self.work.get() >= WORK_PER_CLOCK_READ {
            self.work.set(0);
            self.is_late.update(|is_late| is_late || began.elapsed() >= slice);
        }
        if self.is_late.get() || self.shared.is_cancelled.load(Ordering::Relaxed) {
            return Err(StoreError::ReadTimedOut(slice));
        }
        if self.account().is_evicted() { Err(MemoryExhausted.into()) } else { Ok(()) }
    }

    /// Whether a read that consists of independent steps should return the results that it has.
    pub fn should_yield(&self) -> bool {
        self.slice.is_some_and(|(began, slice)| began.elapsed() >= slice.min(FIRST_REMOTE_SLICE) / 2)
            || self.account().is_evicted()
    }

    /// Loads the value of a key. A large value does not fit into the first slice.
    pub(crate) fn load(
        &self,
        key: &[u8],
        load: impl FnOnce() -> Result<Option<ReadValue>, StoreError>,
    ) -> Result<Option<ReadValue>, StoreError> {
        let Some(large_keys) = &self.large_keys else { return load() };
        if self.is_first_slice && large_keys.contains(key) {
            self.is_late.set(true);
        }
        self.check(0)?;
        let found = load()?;
        large_keys.record(key, found.as_ref().map_or(0, |found| found.value.len()));
        Ok(found)
    }

    /// The transaction has loaded `loaded` bytes, and now has `kept` bytes of rows in memory.
    pub(crate) fn record_rows(&self, loaded: usize, kept: usize) -> Result<(), StoreError> {
        // A writer must be able to read its own records, whatever the clients do.
        if self.slice.is_some() {
            self.check(loaded)?;
            self.rows.resize(kept)?;
        }
        Ok(())
    }
}

/// One execution of a read.
struct ReadAttempt<T> {
    output: T,
    is_late: bool,
    needs_settled_snapshot: bool,
}

impl Store {
    /// Runs a read-only transaction of a client on this node, which must be the leader. `read` may run several times.
    ///
    /// After `time_limit`, all methods of the transaction fail. They also fail after this future was dropped.
    pub async fn read_local<T: Send + 'static>(
        &self,
        mut freshness: Freshness,
        time_limit: Duration,
        read: impl Fn(&Transaction) -> T + Clone + Send + 'static,
    ) -> Result<T, StoreError> {
        let first_slice = if self.is_distributed() { FIRST_REMOTE_SLICE } else { FIRST_SLICE };
        let (mut slice, mut queue) = (first_slice.min(time_limit), None::<&Arc<Semaphore>>);
        if SafetyRule::MemoryBudget.is_disabled() {
            slice = Duration::MAX;
        }
        let mut longer = self.read_queues.0.iter().zip([SECOND_SLICE.min(time_limit), time_limit]);
        loop {
            let turn = match queue {
                Some(queue) => {
                    let turn = timeout(self.request_timeout(), queue.clone().acquire_owned()).await;
                    turn.map_err(|_| StoreError::TooManyLongReads)?.ok()
                }
                None => None,
            };
            let attempt = self.attempt_read(freshness, slice, turn, read.clone()).await?;
            if attempt.is_late {
                let Some((next_queue, next_slice)) = longer.next() else { return Ok(attempt.output) };
                (queue, slice) = (Some(next_queue), next_slice);
            } else if attempt.needs_settled_snapshot && freshness != Freshness::Settled {
                freshness = Freshness::Settled;
            } else {
                return Ok(attempt.output);
            }
        }
    }

    async fn attempt_read<T: Send + 'static>(
        &self,
        freshness: Freshness,
        slice: Duration,
        turn: Option<OwnedSemaphorePermit>,
        read: impl FnOnce(&Transaction) -> T + Send + 'static,
    ) -> Result<ReadAttempt<T>, StoreError> {
        let mut pending = self.begin_local(freshness).await?;
        let _cancel = CancelOnDrop(pending.meter.shared.clone());
        // A thread of the pool must not wait for another lookup, which may need a thread of the pool too.
        let uses_pool = turn.is_none() && pending.is_local();
        pending.meter.large_keys = Some(self.groups().control().read_pool().large_keys().clone());
        pending.meter.is_first_slice = turn.is_none() && !SafetyRule::MemoryBudget.is_disabled();
        let run = move || {
            let _turn = turn;
            pending.meter.slice = Some((Instant::now(), slice));
            let transaction = pending.open_read_only()?;
            Ok(ReadAttempt {
                output: read(&transaction),
                is_late: transaction.meter().is_late.get(),
                needs_settled_snapshot: transaction.needs_settled_snapshot(),
            })
        };
        let attempt: Option<Result<_, StoreError>> = if uses_pool {
            self.groups().control().read_pool().run(run).await
        } else {
            task::blocking_for_client(run).await.ok()
        };
        attempt.ok_or_else(|| ReadFailure::from(GroupError::Stopped("a read panicked".to_owned())))?
    }
}
