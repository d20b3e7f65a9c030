//! Keeps the rows of a replica that is rebuilt because they differ (ADR 109). If a bug has affected the majority, these
//! are the only correct rows.

use std::path::{Path, PathBuf};

use elastickv_engine::Direction;
use elastickv_fsm::{SnapshotHead, SnapshotWriter};
use elastickv_mvcc::RowKey;

use super::build::STEP_BYTES;
use super::{DIFFERING, SnapshotError, SnapshotId, Snapshots};
use crate::replica::Replica;

/// The file may use the spare space divided by this number.
const SPARE_PER_EVIDENCE: u64 = 8;

impl Snapshots {
    /// Writes the rows as they are stored. If they do not fit, the file has only the first rows from the key `start` on.
    pub(crate) fn keep_evidence(&self, replica: &Replica, start: &[u8]) -> Result<PathBuf, SnapshotError> {
        let _building = self.building.lock();
        let path = self.dir.join(format!("{}{DIFFERING}", SnapshotId(self.random.bytes16())));
        self.write_evidence(replica, start, &path).inspect_err(|_| drop(self.files.remove_file(&path)))?;
        self.files.sync_dir(&self.dir).map_err(|error| self.dir_error(error))?;
        Ok(path)
    }

    fn write_evidence(&self, replica: &Replica, start: &[u8], path: &Path) -> Result<(), SnapshotError> {
        self.check_free_space(STEP_BYTES, self.reserve)?;
        let room = self.free_bytes().saturating_sub(self.reserve) / SPARE_PER_EVIDENCE;
        let start = if replica.engine.disk_bytes()? <= room { &[] } else { start };
        let (read, membership) = replica.consistent_view()?;
        let head = SnapshotHead {
            group: self.group,
            applied: read.applied.clone(),
            membership,
            keyring_version: None,
        };
        let mut writer = SnapshotWriter::create(&*self.files, path, &head)?;
        let mut synced = 0;
        for pair in read.view.range(&read.rows, RowKey::range(start, &[]), Direction::Forward)? {
            let (key, value) = pair?;
            writer.row(&key, &value)?;
            if writer.bytes() >= room {
                break;
            }
            if writer.bytes() >= synced + STEP_BYTES {
                synced = writer.bytes();
                writer.sync()?;
            }
        }
        writer.finish_without_all_rows()?;
        Ok(())
    }
}
