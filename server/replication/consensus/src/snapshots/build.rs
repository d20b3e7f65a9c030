//! Builds a snapshot from a read view, without blocking writes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_crypto::Storage;
use elastickv_engine::{Direction, KeyRange, LOST_VALUE};
use elastickv_fsm::{SnapshotHead, SnapshotWriter, StoredRequests, StoredTransactions};
use elastickv_keyring::{KeyState, Keyring};
use elastickv_mvcc::RowError;
use elastickv_mvcc::rewrite::key_of_row;
use elastickv_sys::{pause_point, task};
use elastickv_types::KeyId;

use super::{BUILDING, SnapshotContent, SnapshotError, SnapshotFile, SnapshotId, Snapshots};
use crate::replica::{ReadView, Replica};

/// After this many bytes, a build syncs its file and checks the free disk space. A single sync of a large snapshot
/// would block the syncs of the log.
pub(super) const STEP_BYTES: u64 = 1 << 20;
const STATE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Clears `in_progress` when a build ends.
struct BuildGuard<'a>(&'a Snapshots);

impl Drop for BuildGuard<'_> {
    fn drop(&mut self) {
        *self.0.in_progress.lock() = None;
    }
}

impl Snapshots {
    /// Writes the current state to a new snapshot file, which becomes the current snapshot. At least
    /// `reserve` bytes of the disk stay free. On failure, the unfinished file is removed and nothing else
    /// changes.
    pub fn build(&self, replica: &Replica, reserve: u64) -> Result<SnapshotFile, SnapshotError> {
        self.build_with(replica, reserve, SnapshotContent::Rows)
    }

    pub fn build_with(
        &self,
        replica: &Replica,
        reserve: u64,
        content: SnapshotContent,
    ) -> Result<SnapshotFile, SnapshotError> {
        let _build_lock = self.building.lock();
        loop {
            match self.try_build(replica, reserve, content) {
                Err(SnapshotError::NewerKey { key }) if replica.keys.knows(key) => {
                    tracing::info!(
                        %key,
                        "restarting a snapshot, because rows are encrypted under a newer key"
                    );
                }
                built => return built,
            }
            // Wait until the applied state contains the newer key. This is usually quick, but can take long while a
            // received snapshot is being installed.
            task::sleep_blocking(STATE_RETRY_INTERVAL);
        }
    }

    fn try_build(
        &self,
        replica: &Replica,
        reserve: u64,
        content: SnapshotContent,
    ) -> Result<SnapshotFile, SnapshotError> {
        // A head is small, and may replace a copy. So it may use the reserve.
        if content == SnapshotContent::Rows {
            // The store can be smaller than the last copy after many deletions, and a part of it is garbage.
            let store = replica.engine.disk_bytes()?;
            let estimate =
                |last: SnapshotFile| if last.has_rows() { last.bytes.min(store) } else { store / 2 };
            self.check_free_space(self.current().map_or(0, estimate), reserve)?;
        }
        self.restore_dir().map_err(|error| self.dir_error(error))?;
        let id = SnapshotId(self.random.bytes16());
        let name = format!("{id}{BUILDING}");
        let building = self.dir.join(&name);
        // This index is read before the view is opened, so the snapshot has at least this index.
        let min_index = replica.control_position();
        *self.in_progress.lock() = Some((name, min_index));
        let _guard = BuildGuard(self);
        // After a crash, the store must not be older than the snapshot. Otherwise, the node would install the snapshot
        // at startup, which needs disk space for a second copy of all rows. Without rows, the store would count as lost.
        let written = self.write(replica, &building, reserve, content).and_then(|written| {
            replica.engine.persist()?;
            Ok(written)
        });
        if written.is_err()
            && let Err(error) = self.files.remove_file(&building)
        {
            tracing::warn!(
                %error, file = %building.display(),
                "cannot remove an unfinished snapshot before the next start"
            );
        }
        let (head, bytes, rows) = written?;
        let is_streamed = content == SnapshotContent::Streamed;
        // After a restart of the sender, only the head of a streamed snapshot is of use.
        let path =
            self.finished_path(&head, id, if is_streamed { SnapshotContent::HeadOnly } else { content });
        self.rename_durably(&building, &path).map_err(|error| self.dir_error(error))?;
        let file = SnapshotFile { id, path, bytes, head, filled_at: None, _received: None };
        if is_streamed {
            self.begin_stream(&file, rows, replica.engine.disk_bytes()?)?;
        }
        self.make_current(file)
    }

    fn write(
        &self,
        replica: &Replica,
        path: &std::path::Path,
        reserve: u64,
        content: SnapshotContent,
    ) -> Result<(SnapshotHead, u64, OutgoingRows), SnapshotError> {
        let (read, membership) = replica.consistent_view()?;
        pause_point!(SnapshotBegun);
        if read.applied.last.is_none() || replica.lacks_rows() {
            return Err(SnapshotError::Nothing);
        }
        // The previous snapshot and the log may have the only copy of a lost row. A restart rebuilds the store from them.
        let can_rebuild = |file: SnapshotFile| {
            file.has_rows() && super::read_all(&self.files, &file.path, self.group).is_ok()
        };
        let replaces_only_copy =
            std::cell::LazyCell::new(|| replica.has_one_voter() && self.current().is_none_or(can_rebuild));
        if !replica.engine.lost_values(&read.rows, &Bytes::new(), 1)?.is_empty() && *replaces_only_copy {
            return Err(RowError::Lost.into());
        }
        // The receiver knows the keys in the snapshot. For a data group, it waits for the keys that this node uses now.
        let keyring = replica.keys.store().map(|store| Arc::clone(&store.keyring()));
        let control = read.applied.state.control.as_deref();
        let keyring_version =
            control.map_or_else(|| keyring.as_ref()?.version(), |state| state.keyring_version);
        let outgoing = OutgoingRows { read: read.clone(), keyring };
        let (keyspaces, generation) = (&replica.keyspaces, read.applied.generation);
        let head =
            SnapshotHead { group: self.group, applied: read.applied.clone(), membership, keyring_version };
        let mut writer = SnapshotWriter::create(&*self.files, path, &head)?;
        if content == SnapshotContent::HeadOnly {
            // Without its last section, the file cannot be mistaken for the snapshot of an empty store.
            writer.sync()?;
            return Ok((head, writer.bytes(), outgoing));
        }
        for pair in (StoredRequests { keyspaces, generation }).read(&*read.view)? {
            let (request, first) = pair?;
            writer.request(&request, first)?;
        }
        for pair in (StoredTransactions { keyspaces, generation }).read(&*read.view)? {
            let (start_ts, outcome) = pair?;
            writer.transaction(start_ts, outcome)?;
        }
        let locks = keyspaces.locks(generation);
        for pair in read.view.range(&locks, KeyRange::ALL, Direction::Forward)? {
            let (key, value) = pair?;
            writer.lock(&key, &outgoing.prepare(&key, value)?)?;
        }
        if content == SnapshotContent::Streamed {
            return Ok((head, writer.finish_without_all_rows()?.bytes, outgoing));
        }
        let mut checked = 0;
        for pair in read.view.range(&read.rows, KeyRange::ALL, Direction::Forward)? {
            let (key, value) = pair?;
            let value = outgoing.prepare(&key, value)?;
            if value == LOST_VALUE && *replaces_only_copy {
                return Err(RowError::Lost.into());
            }
            writer.row(&key, &value)?;
            if writer.bytes() >= checked + STEP_BYTES {
                checked = writer.bytes();
                writer.sync()?;
                self.check_free_space(0, reserve)?;
            }
        }
        let summary = writer.finish()?;
        Ok((head, summary.bytes, outgoing))
    }
}

/// The rows of a snapshot, and the keys that this node had when it took the snapshot.
#[derive(Debug)]
pub(super) struct OutgoingRows {
    pub(super) read: ReadView,
    keyring: Option<Arc<Keyring>>,
}

impl OutgoingRows {
    /// A plaintext row may have to be encrypted first, with the latest key. Fails if the receiver may not know that key.
    pub(super) fn prepare(&self, row_key: &[u8], value: Bytes) -> Result<Bytes, SnapshotError> {
        let value = self.read.cipher.prepare_outgoing(row_key, value)?;
        match key_of_row(&value) {
            Ok(Some(key)) if !self.is_known(key) => Err(SnapshotError::NewerKey { key }),
            Ok(_) | Err(RowError::Lost) => Ok(value),
            Err(error) => Err(error.into()),
        }
    }

    fn is_known(&self, key: KeyId) -> bool {
        match (&self.read.applied.state.control, &self.keyring) {
            (Some(control), _) => control.keys.get(key).is_some(),
            (None, Some(keyring)) => keyring.state::<Storage>(key) > Some(KeyState::Installed),
            (None, None) => false,
        }
    }
}
