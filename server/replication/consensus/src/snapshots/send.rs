//! Snapshots that are being sent to another member or into a backup.
//!
//! A transfer keeps its snapshot file open. So the transfer continues even if a newer snapshot is taken and the old
//! file is deleted. For this reason, old rows are completely erased only after such transfers have ended.

use std::io;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use elastickv_sys::files::{File, OpenMode};
use elastickv_sys::task;
use elastickv_types::LogIndex;

use super::key_version::control_position;
use super::{CHUNK_BYTES, SnapshotError, SnapshotFile, SnapshotId, Snapshots};

/// Closing a deleted snapshot frees its disk space, which can take seconds. This guard closes it in place.
type OpenSnapshot = DropGuard<Arc<dyn File>, fn(Arc<dyn File>)>;

#[derive(Clone, Debug)]
pub struct SnapshotBytes {
    pub(super) file: Arc<OpenSnapshot>,
    len: u64,
}

impl SnapshotBytes {
    /// Reads one chunk, and blocks the thread meanwhile. Returns an empty chunk at the end of the file.
    pub fn read_chunk(&self, offset: u64) -> io::Result<Bytes> {
        let part = self.len.saturating_sub(offset).min(CHUNK_BYTES);
        let mut bytes = vec![0; usize::try_from(part).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }
}

/// Prevents a purge of the entries after a snapshot while a member receives that snapshot. Without these entries, the
/// member would immediately need another snapshot. The hold takes effect only when the member accepts the transfer. So
/// a member that is down does not prevent a purge.
#[derive(Debug)]
pub struct LogHold {
    pub snapshot: LogIndex,
    /// The size of the snapshot. If the held entries grow beyond this size, sending a new snapshot is cheaper.
    pub bytes: u64,
    accepted: AtomicBool,
}

impl LogHold {
    pub fn accept(&self) {
        self.accepted.store(true, Ordering::Relaxed);
    }
}

impl Snapshots {
    pub fn hold_log(&self, file: &SnapshotFile) -> Arc<LogHold> {
        let snapshot = LogIndex::of(file.last());
        let bytes = file.bytes + self.stream(file.id).map_or(0, |stream| stream.store_bytes);
        let hold = Arc::new(LogHold { snapshot, bytes, accepted: AtomicBool::new(false) });
        let mut holds = self.log_holds.lock();
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(&hold));
        hold
    }

    pub fn log_holds(&self) -> Vec<Arc<LogHold>> {
        let holds = self.log_holds.lock();
        let alive = holds.iter().filter_map(Weak::upgrade);
        alive.filter(|hold| hold.accepted.load(Ordering::Relaxed)).collect()
    }

    pub fn read_chunk(&self, id: SnapshotId, offset: u64) -> Result<Bytes, SnapshotError> {
        self.bytes_of(id)?
            .ok_or(SnapshotError::Replaced)?
            .read_chunk(offset)
            .map_err(|error| self.dir_error(error))
    }

    /// Opens a snapshot for reading. Returns `None` if a newer snapshot has replaced it.
    pub fn bytes_of(&self, id: SnapshotId) -> Result<Option<SnapshotBytes>, SnapshotError> {
        let is_current = |found: &SnapshotFile| found.id == id && self.can_send(found);
        let Some(found) = self.current().filter(is_current) else { return Ok(None) };
        let file = match self.files.open(&found.path, OpenMode::Read) {
            // A newer snapshot has just replaced this snapshot.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|error| self.dir_error(error))?,
        };
        self.idle_checks.store(0, Ordering::Relaxed);
        self.track(control_position(&found.head), &file);
        // Check again, after `track`, that this snapshot is still current. Otherwise the transfer of an old snapshot
        // could start just after a caller of `oldest_sent` has seen no such transfer.
        let still_current = self.current().as_ref().is_some_and(is_current);
        let file: OpenSnapshot = DropGuard::new(file, |file| task::in_place(|| drop(file)));
        Ok(still_current.then_some(SnapshotBytes { file: Arc::new(file), len: found.bytes }))
    }

    pub(super) fn track(&self, index: LogIndex, file: &Arc<dyn File>) {
        let mut sent = self.transfers.lock();
        sent.retain(|(_, file)| file.strong_count() > 0);
        sent.push((index, Arc::downgrade(file)));
    }

    /// The lowest [`control_position`] of the snapshots that are being sent.
    pub fn oldest_sent(&self) -> Option<LogIndex> {
        let sent = self.transfers.lock();
        sent.iter().filter(|(_, file)| file.strong_count() > 0).map(|(index, _)| *index).min()
    }
}
