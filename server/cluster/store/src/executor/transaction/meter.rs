//! Counts the memory of a transaction, and limits the time of a read (ADR 66).

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use elastickv_mvcc::ReadValue;
use elastickv_txn::{LargeKeys, MemoryAccount, MemoryCharge, MemoryExhausted};
use tokio::time::Instant;

use crate::error::StoreError;

/// A read that consists of independent steps returns its first results after this time.
const YIELD_TIME: Duration = Duration::from_millis(50);
/// The meter reads the clock after this much work. So a small read is never interrupted, even if the process stalls.
const WORK_PER_CLOCK_READ: usize = 64 << 10;
/// The work of one check, in addition to its bytes.
const WORK_PER_CHECK: usize = 2 << 10;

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
    slice: Cell<Option<(Instant, Duration)>>,
    /// Set for a read of a client.
    large_keys: Option<LargeKeys>,
    is_first_slice: bool,
    is_last_slice: bool,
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

pub(crate) struct CancelOnDrop(Arc<SharedMeter>);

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
            slice: Cell::new(None),
            large_keys: None,
            is_first_slice: false,
            is_last_slice: false,
            work: Cell::new(0),
            is_late: Cell::new(false),
        }
    }

    /// Makes this the meter of a client's read. The read is cancelled when the result is dropped.
    pub(crate) fn limit(&mut self, large_keys: LargeKeys, is_first_slice: bool) -> CancelOnDrop {
        self.large_keys = Some(large_keys);
        self.is_first_slice = is_first_slice;
        CancelOnDrop(self.shared.clone())
    }

    pub(crate) fn begin_slice(&mut self, slice: Duration, is_last: bool) {
        self.is_last_slice = is_last;
        self.slice.set(Some((Instant::now(), slice)));
    }

    /// The time until now does not count.
    pub(crate) fn restart_slice(&self) {
        self.slice.update(|slice| slice.map(|(_, length)| (Instant::now(), length)));
    }

    pub(crate) fn is_late(&self) -> bool {
        self.is_late.get()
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
        let Some((began, slice)) = self.slice.get() else { return Ok(()) };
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
        self.slice.get().is_some_and(|(began, slice)| began.elapsed() >= YIELD_TIME.min(slice / 2))
            || self.account().is_evicted()
    }

    /// Whether a read should return a partial result, because it will get no longer slice.
    pub fn has_used_half_of_limit(&self) -> bool {
        self.is_last_slice && self.slice.get().is_some_and(|(began, slice)| began.elapsed() >= slice / 2)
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
        if self.slice.get().is_some() {
            self.check(loaded)?;
            self.rows.resize(kept)?;
        }
        Ok(())
    }
}
