//! A compaction filter for lsm-tree that can cancel and throttle a compaction, and can rewrite values.
//!
//! A compaction can take minutes in a large keyspace, and delays closing the store. lsm-tree has no call to cancel it.
//! However, lsm-tree passes every key-value pair to a filter, and aborts the compaction if the filter fails. The input
//! tables then stay unchanged, and incomplete output tables are removed afterwards.
//!
//! The filter can also replace values (*rewriting*). While rewriting is on, all compactions rewrite values, including
//! background compactions. Otherwise a background compaction could copy an old value unchanged, and the rewrite would
//! miss that value.

use std::cell::Cell;
use std::io;
use std::panic::RefUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};
use parking_lot::Mutex;

use super::incremental_sync::{IncrementalSync, TableDir};
use super::value_files::StoredValue;
use crate::{KeyspaceName, SharedValueRewriter};

/// How often a throttled compaction checks whether it was cancelled.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

thread_local! {
    static THREAD_ERASES: Cell<bool> = const { Cell::new(false) };
}

#[derive(Default)]
pub(super) struct CompactionControl {
    closing: AtomicBool,
    erasing_cancelled: AtomicBool,
    rewriter: Mutex<Option<SharedValueRewriter>>,
    throttle_disabled: AtomicBool,
    #[cfg(test)]
    pub(super) paused: super::tests::PausedCompactions,
}

impl CompactionControl {
    /// Cancels all compactions permanently.
    pub(super) fn close(&self) {
        self.closing.store(true, Ordering::Release);
    }

    pub(super) fn set_erasing_cancelled(&self, cancelled: bool) {
        self.erasing_cancelled.store(cancelled, Ordering::Release);
    }

    pub(super) fn is_erasing_cancelled(&self) -> bool {
        self.erasing_cancelled.load(Ordering::Acquire)
    }

    /// Starts or stops rewriting values. Compactions that are already running keep the old setting.
    pub(super) fn set_rewriter(&self, rewriter: Option<SharedValueRewriter>) {
        *self.rewriter.lock() = rewriter;
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Turns the throttling of an erasure off or on. Throttling must be off while other work waits for the erasure.
    pub(super) fn disable_throttle(&self, throttle_disabled: bool) {
        self.throttle_disabled.store(throttle_disabled, Ordering::Relaxed);
    }

    pub(super) fn is_cancelled(&self, erases: bool) -> bool {
        self.is_closing() || (erases && self.is_erasing_cancelled())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the compaction was cancelled")]
struct Cancelled;

pub(super) fn is_cancellation(error: &lsm_tree::Error) -> bool {
    matches!(error, lsm_tree::Error::Io(system) if system.get_ref().is_some_and(|cause| cause.is::<Cancelled>()))
}

pub(super) fn mark_thread_as_erasing() {
    THREAD_ERASES.set(true);
}

/// Creates the filter for every compaction of a keyspace.
#[derive(Clone)]
pub(super) struct ControlFilterFactory {
    pub(super) control: Arc<CompactionControl>,
    pub(super) keyspace: KeyspaceName,
    /// Dropping the keyspace cancels its compactions.
    pub(super) dropped: Arc<AtomicBool>,
    /// Set as soon as the tree is open.
    pub(super) tables: Arc<OnceLock<TableDir>>,
}

/// A panic cannot leave any field in an inconsistent state.
impl RefUnwindSafe for ControlFilterFactory {}

impl Factory for ControlFilterFactory {
    fn name(&self) -> &str {
        "control"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        let Self { control, keyspace, dropped, tables } = self.clone();
        let rewriter = control.rewriter.lock().clone();
        let sync = tables.get().cloned().map(IncrementalSync::new);
        let erases = THREAD_ERASES.get();
        Box::new(ControlFilter { control, keyspace, dropped, rewriter, erases, sync })
    }
}

struct ControlFilter {
    control: Arc<CompactionControl>,
    keyspace: KeyspaceName,
    dropped: Arc<AtomicBool>,
    rewriter: Option<SharedValueRewriter>,
    erases: bool,
    sync: Option<IncrementalSync>,
}

impl ControlFilter {
    fn check_cancelled(&self) -> lsm_tree::Result<()> {
        match self.control.is_cancelled(self.erases) || self.dropped.load(Ordering::Acquire) {
            true => Err(lsm_tree::Error::Io(io::Error::other(Cancelled))),
            false => Ok(()),
        }
    }

    fn throttle(&self, rewriter: &SharedValueRewriter) -> lsm_tree::Result<()> {
        while !self.control.throttle_disabled.load(Ordering::Relaxed) {
            let delay = rewriter.throttle_delay();
            if delay.is_zero() {
                break;
            }
            std::thread::sleep(delay.min(CHECK_INTERVAL));
            self.check_cancelled()?;
        }
        Ok(())
    }
}

impl CompactionFilter for ControlFilter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _context: &Context) -> lsm_tree::Result<Verdict> {
        #[cfg(test)]
        self.control.pause_if_requested(self.erases, _context.is_last_level);
        self.check_cancelled()?;
        let value = item.value()?;
        if let Some(sync) = &mut self.sync {
            sync.count(item.key(), &value)?;
        }
        let Some(rewriter) = &self.rewriter else { return Ok(Verdict::Keep) };
        if self.erases {
            self.throttle(rewriter)?;
        }
        // The erasure rewrites the value files after the tables.
        let StoredValue::Inline(value) = StoredValue::decode(value.into())? else { return Ok(Verdict::Keep) };
        let rewritten = rewriter.rewrite(self.keyspace.as_str(), item.key(), &value);
        Ok(rewritten
            .map_or(Verdict::Keep, |value| Verdict::ReplaceValue(StoredValue::Inline(value).encode().into())))
    }
}
