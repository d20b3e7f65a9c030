//! Receives a snapshot in chunks. An interrupted transfer continues after the last durable chunk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use elastickv_fsm::{SnapshotFileError, SnapshotHead, read_snapshot_head};
use elastickv_sys::file_encryption::is_outdated;
use elastickv_sys::files::{File, OpenMode};
use elastickv_sys::safety_rules::SafetyRule;

use super::{INCOMING, SnapshotContent, SnapshotError, SnapshotFile, SnapshotId, Snapshots, parse_id};

/// Chunks start at multiples of this size. So after a crash, the file length shows where the last chunk starts.
/// Only that chunk may be incomplete.
pub const CHUNK_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub struct IncomingSnapshot {
    id: SnapshotId,
    path: PathBuf,
    file: Arc<dyn File>,
    durable: u64,
}

impl Snapshots {
    /// Whether this snapshot was received completely. The sender may offer it again if the answer was lost or if this
    /// node has restarted.
    pub fn has_arrived(&self, id: SnapshotId) -> bool {
        self.received_files.contains(id) || self.current().is_some_and(|current| current.id == id)
    }

    /// Starts or continues a transfer, and returns how many bytes are already durable. Cancels the transfer
    /// of any other snapshot.
    pub fn offer(&self, id: SnapshotId, bytes: u64) -> Result<u64, SnapshotError> {
        let continued_at = self.open_incoming(id, bytes)?;
        tracing::info!(group = self.group.get(), snapshot = %id, bytes, continued_at, "receiving a snapshot");
        Ok(continued_at)
    }

    fn open_incoming(&self, id: SnapshotId, bytes: u64) -> Result<u64, SnapshotError> {
        let mut incoming = self.incoming.lock();
        if let Some(transfer) = incoming.as_ref().filter(|transfer| transfer.id == id) {
            return Ok(transfer.durable);
        }
        *incoming = None;
        let path = self.dir.join(format!("{id}{INCOMING}"));
        self.remove_other_incoming(id)?;
        let (file, durable) = self.continue_or_create(&path, bytes).map_err(|error| self.dir_error(error))?;
        *incoming = Some(IncomingSnapshot { id, path, file, durable });
        Ok(durable)
    }

    /// Also returns the offset at which the transfer continues.
    fn continue_or_create(&self, path: &Path, bytes: u64) -> io::Result<(Arc<dyn File>, u64)> {
        if self.files.exists(path)? {
            let file = self.files.open(path, OpenMode::Write)?;
            // The last chunk may be incomplete after a crash. In an encrypted file, it shares a page with the one before.
            let durable = file.len()?.min(bytes).saturating_sub(1) / CHUNK_BYTES * CHUNK_BYTES;
            if durable > 0
                && file.read_exact_at(&mut [0], durable - 1).is_ok()
                && !is_outdated(&*self.files, path)
            {
                return Ok((file, durable));
            }
            self.files.remove_file(path)?;
        }
        Ok((self.files.open(path, OpenMode::New)?, 0))
    }

    fn remove_other_incoming(&self, id: SnapshotId) -> Result<(), SnapshotError> {
        for name in self.files.list(&self.dir).map_err(|error| self.dir_error(error))? {
            let other = name.strip_suffix(INCOMING).is_some_and(|found| parse_id(found) != Some(id));
            if other {
                self.files.remove_file(&self.dir.join(name)).map_err(|error| self.dir_error(error))?;
            }
        }
        Ok(())
    }

    /// The head of a received snapshot. `None` if there is no such snapshot, or if the head cannot be read.
    pub fn incoming_head(&self, id: SnapshotId) -> Result<Option<SnapshotHead>, SnapshotError> {
        let transfer = self.incoming.lock().clone().filter(|transfer| transfer.id == id);
        let Some(transfer) = transfer else { return Ok(None) };
        match read_snapshot_head(&*self.files, &transfer.path, self.group) {
            Ok(head) => Ok(Some(head)),
            Err(error @ SnapshotFileError::Io { .. }) => Err(error.into()),
            // `complete` will detect and report the damage.
            Err(_) => Ok(None),
        }
    }

    /// The number of snapshot bytes that this node has received since it started, including unfinished transfers.
    pub fn received_bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Writes a chunk. Returns the total number of durable bytes.
    pub fn receive(&self, id: SnapshotId, offset: u64, data: &[u8]) -> Result<u64, SnapshotError> {
        let transfer = self.incoming.lock().clone().filter(|transfer| transfer.id == id);
        let durable = transfer.as_ref().map_or(0, |transfer| transfer.durable);
        let gap = SnapshotError::Gap { id, offset, durable };
        let Some(transfer) = transfer.filter(|transfer| transfer.durable == offset) else { return Err(gap) };
        let durable = offset + data.len() as u64;
        self.check_free_space(data.len() as u64, self.space_to_leave(durable))?;
        let synced = transfer.file.write_all_at(data, offset).and_then(|()| transfer.file.sync_data());
        synced.map_err(|error| self.dir_error(error))?;
        self.received.fetch_add(data.len() as u64, Ordering::Relaxed);
        if let Some(current) = self.incoming.lock().as_mut().filter(|current| current.id == id) {
            current.durable = durable;
        }
        Ok(durable)
    }

    /// The free space that must remain beside an incoming file of this size.
    fn space_to_leave(&self, file_bytes: u64) -> u64 {
        // A full node must be able to receive the small file of a streamed snapshot, after which it drops its old rows.
        if file_bytes < self.reserve / 8 {
            return self.reserve / 32;
        }
        if SafetyRule::SpaceToApply.is_disabled() {
            return self.reserve;
        }
        // The store needs the same space again, and an installation cannot be cancelled. After a refusal, the leader
        // streams the rows instead.
        self.reserve.max(file_bytes + self.reserve / 2)
    }

    /// Verifies a completely received snapshot and gives it its final name.
    pub fn complete(
        &self,
        id: SnapshotId,
        bytes: u64,
        crc32c: u32,
        content: SnapshotContent,
    ) -> Result<SnapshotFile, SnapshotError> {
        let incoming = self.check_incoming(id, bytes, crc32c)?;
        self.incoming.lock().take_if(|transfer| transfer.id == id);
        let path = self.finished_path(&incoming.head, id, content);
        let rename = |path: &Path| self.rename_durably(&incoming.path, path);
        let received =
            self.received_files.add(path.clone(), rename).map_err(|error| self.dir_error(error))?;
        Ok(SnapshotFile { path, _received: Some(received), ..incoming })
    }

    pub(super) fn is_receiving(&self, id: SnapshotId) -> bool {
        self.incoming.lock().as_ref().is_some_and(|transfer| transfer.id == id)
    }

    /// Verifies a completely received snapshot, and removes it if it is invalid.
    pub(super) fn check_incoming(
        &self,
        id: SnapshotId,
        bytes: u64,
        crc32c: u32,
    ) -> Result<SnapshotFile, SnapshotError> {
        let transfer = self.incoming.lock().clone().filter(|transfer| transfer.id == id);
        let durable = transfer.as_ref().map_or(0, |transfer| transfer.durable);
        let gap = SnapshotError::Gap { id, offset: bytes, durable };
        let Some(transfer) = transfer.filter(|transfer| transfer.durable >= bytes) else { return Err(gap) };
        let checked = self.check_complete(&transfer, bytes, crc32c);
        if let Err(error) = &checked {
            *self.incoming.lock() = None;
            tracing::warn!(
                group = self.group.get(), %error,
                "removing an invalid snapshot that was received"
            );
            self.files.remove_file(&transfer.path).map_err(|error| self.dir_error(error))?;
        }
        checked
    }

    fn check_complete(
        &self,
        transfer: &IncomingSnapshot,
        bytes: u64,
        crc32c: u32,
    ) -> Result<SnapshotFile, SnapshotError> {
        let synced = transfer.file.set_len(bytes).and_then(|()| transfer.file.sync_data());
        synced.map_err(|error| self.dir_error(error))?;
        let found = self.checksum(&*transfer.file)?;
        if found != crc32c {
            return Err(SnapshotError::Checksum { id: transfer.id, found, expected: crc32c });
        }
        let head = read_snapshot_head(&*self.files, &transfer.path, self.group)?;
        Ok(SnapshotFile {
            id: transfer.id,
            path: transfer.path.clone(),
            bytes,
            head,
            filled_at: None,
            _received: None,
        })
    }
}
