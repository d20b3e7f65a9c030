//! Test hooks that observe the store and pause its compactions.

use std::sync::atomic::{AtomicBool, Ordering};

use super::FjallEngine;
use super::compaction_filter::CompactionControl;
use super::store::FjallStore;

impl FjallEngine {
    /// Pauses compactions to simulate that they take very long. `erasing` selects the compactions of an erasure, and
    /// `background` selects the background compactions.
    pub(crate) fn pause_compactions(&self, erasing: bool, background: bool) {
        let set_paused = |store: &FjallStore| {
            let paused = &store.control.paused;
            paused.erasing.store(erasing, Ordering::Release);
            paused.background.store(background, Ordering::Release);
            Ok(())
        };
        self.with_store(set_paused).unwrap();
    }

    pub(crate) fn is_flushing(&self) -> bool {
        self.with_store(|store| Ok(store.is_flushing())).unwrap()
    }

    /// Whether background work or a write to the journal has failed.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.with_store(|store| Ok(store.is_poisoned())).unwrap_or(true)
    }

    pub(crate) fn known_tables(&self) -> usize {
        use fjall::AbstractTree;
        self.with_store(|store| Ok(store.all().map(|keyspace| keyspace.tree.table_count()).sum())).unwrap()
    }

    pub(crate) fn has_paused_compaction(&self) -> bool {
        self.with_store(|store| Ok(store.control.paused.reached_pause.load(Ordering::Acquire))).unwrap()
    }
}

impl CompactionControl {
    pub(super) fn pause_if_requested(&self, erases: bool, last: bool) {
        let paused = || match erases {
            true => last && self.paused.erasing.load(Ordering::Acquire),
            false => self.paused.background.load(Ordering::Acquire),
        };
        while paused() && !self.is_cancelled(erases) {
            self.paused.reached_pause.store(true, Ordering::Release);
            std::thread::sleep(super::POLL_INTERVAL);
        }
    }
}

#[derive(Default)]
pub(super) struct PausedCompactions {
    /// Whether an erasure pauses when it compacts into the last level.
    erasing: AtomicBool,
    background: AtomicBool,
    reached_pause: AtomicBool,
}
