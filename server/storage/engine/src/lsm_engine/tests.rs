//! Test hooks that observe the store and pause its compactions.

use std::sync::atomic::{AtomicBool, Ordering};

use lsm_tree::AbstractTree;

use super::LsmEngine;
use super::compaction_filter::CompactionControl;
use super::manifest::{self, ManifestEntry, TableList};
use crate::KeyspaceName;

impl LsmEngine {
    /// Pauses the compactions of an erasure, background compactions, or both. A pause simulates a very long compaction.
    pub(crate) fn pause_compactions(&self, erasing: bool, background: bool) {
        let paused = &self.store.control.paused;
        paused.erasing.store(erasing, Ordering::Release);
        paused.background.store(background, Ordering::Release);
        paused.reached_pause.store(false, Ordering::Release);
    }

    pub(crate) fn is_flushing(&self) -> bool {
        self.store.background.flusher.is_running()
    }

    pub(crate) fn known_tables(&self) -> usize {
        self.store.trees().values().map(|tree| tree.lsm.table_count()).sum()
    }

    /// The size of all memtables that lsm-tree keeps, including flushed ones.
    pub(crate) fn retained_memtable_bytes(&self) -> u64 {
        self.store.trees().values().map(|tree| tree.lsm.get_version_history_lock().memtable_size_sum()).sum()
    }

    pub(crate) fn has_paused_compaction(&self) -> bool {
        self.store.control.paused.reached_pause.load(Ordering::Acquire)
    }

    /// Flushes and compacts one keyspace without a checkpoint. A crash during a checkpoint leaves such files.
    pub(crate) fn flush_only(&self, keyspace: &KeyspaceName) {
        let tree = &self.store.trees()[keyspace];
        let _locked = tree.compaction_lock.lock();
        tree.seal_memtable();
        tree.flush(self.store.watermark(), usize::MAX).unwrap();
        tree.lsm.major_compact(u64::MAX, self.store.watermark()).unwrap();
    }

    /// Removes the tables that were left by closed views or by failed work.
    pub(crate) fn remove_unused_tables(&self) {
        self.store.record_compactions().unwrap();
    }

    /// Waits until the background work has ended or is paused.
    pub(crate) fn wait_for_background_work(&self) {
        let work = &self.store.background;
        while (self.is_flushing()
            || [&work.compactor, &work.filter_builder, &work.cleaner].iter().any(|it| it.is_running()))
            && !self.has_paused_compaction()
        {
            std::thread::yield_now();
        }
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

#[test]
fn a_manifest_matches_the_documented_bytes() {
    let list = TableList { version: 7, bytes: b"list".to_vec() };
    let values = super::value_files::ValueFileList { next: 5, live: 3, dead: vec![4] };
    let entries = [ManifestEntry { id: 2, name: KeyspaceName::new("rows").unwrap(), list, values }];
    let documented = crate::tests::documented_bytes("The manifest");
    assert_eq!(manifest::encode(&entries), documented, "{:02x?}", manifest::encode(&entries));
    assert_eq!(manifest::decode(&documented).unwrap(), entries);
}
