//! Syncs new tables in small steps, while lsm-tree is still writing them.
//!
//! lsm-tree syncs a table only when it is complete. The disk then gets 16 MiB at once, and each sync of the Raft log
//! waits behind them. A compaction even syncs its last table under a lock that blocks all reads and writes. RocksDB has
//! the setting `bytes_per_sync` for this problem, but lsm-tree has none.

use std::io;
use std::path::PathBuf;

use elastickv_sys::files::{OpenMode, SharedFiles};
use lsm_tree::SequenceNumberCounter;

/// A smaller step delays the log less, but makes flushes and compactions slower.
const BYTES_PER_SYNC: usize = 512 * 1024;

/// The directory with the tables of one tree.
#[derive(Clone)]
pub(super) struct TableDir {
    pub(super) files: SharedFiles,
    pub(super) path: PathBuf,
    /// The id of the next new table.
    pub(super) next_id: SequenceNumberCounter,
}

/// Belongs to one flush or compaction, and must be created before its first table.
///
/// lsm-tree does not tell which table it is writing. So each step syncs all new tables that have grown. This can
/// include the table of a concurrent flush or compaction, which is harmless.
pub(super) struct IncrementalSync {
    dir: TableDir,
    first_unseen_id: u64,
    /// The id and the synced length of each table that has grown in the last step.
    growing: Vec<(u64, u64)>,
    unsynced_bytes: usize,
}

impl IncrementalSync {
    pub(super) fn new(dir: TableDir) -> Self {
        Self { first_unseen_id: dir.next_id.get(), dir, growing: Vec::new(), unsynced_bytes: 0 }
    }

    /// Syncs if the earlier pairs have completed a step, and then counts a pair that is about to be written.
    pub(super) fn count(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.unsynced_bytes >= BYTES_PER_SYNC {
            self.unsynced_bytes = 0;
            self.sync()?;
        }
        self.unsynced_bytes += key.len() + value.len();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let new_ids = self.first_unseen_id..self.dir.next_id.get();
        self.first_unseen_id = new_ids.end;
        for (id, synced) in std::mem::take(&mut self.growing).into_iter().chain(new_ids.map(|id| (id, 0))) {
            // The file does not stay open, because it would keep the space of a deleted table in use.
            let opened = self.dir.files.open(&self.dir.path.join(id.to_string()), OpenMode::Read);
            // The steps are optional, so a deleted table or a lack of file descriptors is no error.
            let Ok((len, file)) = opened.and_then(|file| Ok((file.len()?, file))) else { continue };
            // The first bytes of a new table may still be in lsm-tree's buffer.
            if len > synced || len == 0 {
                file.sync_data()?;
                self.growing.push((id, len));
            }
        }
        Ok(())
    }
}
