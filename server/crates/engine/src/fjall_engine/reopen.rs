//! The open store of an engine, which can be closed and reopened in place.

use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::clock::MonotonicTime;
use parking_lot::RwLockWriteGuard;

use super::error_context::ErrorContext;
use super::store::FjallStore;
use super::wait_closed::wait_until_closed;
use super::{FjallEngine, POLL_INTERVAL, check};
use crate::{EngineError, Result};

/// While the engine waits for views to close, it blocks new views for this time, and then allows them for this time.
const VIEW_PAUSE: Duration = Duration::from_millis(10);

pub(super) enum StoreSlot {
    Open(FjallStore),
    /// The store is closed, because reopening it has failed.
    Closed {
        /// The number of the last visible batch.
        last: u64,
        /// Why the store is closed, and whether the disk was full.
        reason: String,
        full: bool,
    },
}

impl StoreSlot {
    pub(super) fn store(&self, context: &ErrorContext) -> Result<&FjallStore> {
        match self {
            Self::Open(store) => Ok(store),
            Self::Closed { reason, full: true, .. } => Err(context.full(reason)),
            Self::Closed { reason, .. } => Err(context.fault(reason)),
        }
    }

    fn closed(last: u64, reason: impl ToString) -> Self {
        Self::Closed { last, reason: reason.to_string(), full: false }
    }
}

impl FjallEngine {
    /// Waits until no view is open, and returns the lock that prevents new views.
    pub(super) fn without_views(&self, deadline: MonotonicTime) -> Result<RwLockWriteGuard<'_, StoreSlot>> {
        loop {
            let slot = self.slot.write();
            // Block new views for a moment, so that the open views can finish. Otherwise a busy store would always have
            // an open view.
            let block_until = self.options.clock.now().after(VIEW_PAUSE);
            let views = loop {
                match Arc::strong_count(&self.views) - 1 {
                    0 => return Ok(slot),
                    views if self.options.clock.now() >= block_until => break views,
                    _ => std::thread::sleep(POLL_INTERVAL),
                }
            };
            drop(slot);
            std::thread::sleep(VIEW_PAUSE);
            self.pause(POLL_INTERVAL, deadline, || format!("{views} open views"))?;
        }
    }

    /// Closes the store, runs `between` on its files, and reopens it with the same batches.
    pub(super) fn reopen(&self, slot: &mut StoreSlot, between: impl FnOnce() -> Result<()>) -> Result<()> {
        let last = match slot {
            StoreSlot::Open(store) => store.last(),
            StoreSlot::Closed { last, .. } => *last,
        };
        // Dropping the store closes it.
        *slot = StoreSlot::closed(last, "it is being reopened");
        let opened = wait_until_closed(&self.dir, &self.context, &self.options).and_then(|()| {
            between()?;
            self.context.guard_opening(|| FjallStore::open(&self.dir, &self.context, &self.options, last))
        });
        match opened {
            Ok(store) if store.last() == last => *slot = StoreSlot::Open(store),
            Ok(store) => {
                *slot = StoreSlot::closed(last, format!("it has only {} of {last} batches", store.last()))
            }
            Err(error) => {
                let full = matches!(error, EngineError::Full { .. });
                *slot = StoreSlot::Closed { last, reason: error.to_string(), full };
                return Err(error);
            }
        }
        slot.store(&self.context).map(|_| ())
    }

    pub(super) fn close(&mut self, deadline: MonotonicTime) -> Result<()> {
        let StoreSlot::Open(store) =
            std::mem::replace(self.slot.get_mut(), StoreSlot::closed(0, "it is closed"))
        else {
            return Ok(());
        };
        while store.is_flushing() && !store.is_poisoned() && self.options.clock.now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        let (last, poisoned) = (store.last(), store.is_poisoned());
        drop(store);
        if poisoned && Arc::strong_count(&self.views) == 1 {
            // fjall may have written a refused batch to the journal while closing. `inspect` removes that batch.
            wait_until_closed(&self.dir, &self.context, &self.options)?;
            check::inspect(&self.dir, &self.context, &self.options, last)?;
        }
        Ok(())
    }

    pub(super) fn pause(
        &self,
        pause: Duration,
        deadline: MonotonicTime,
        waits_for: impl FnOnce() -> String,
    ) -> Result<()> {
        if self.options.clock.now() >= deadline {
            return Err(self.context.timed_out(waits_for()));
        }
        std::thread::sleep(pause);
        Ok(())
    }
}
