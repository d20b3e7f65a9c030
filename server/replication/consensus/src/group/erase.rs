//! Removes old plaintext from the files of this node. This is the last step after old rows were encrypted.
//!
//! Overwriting or deleting data does not remove it from disk at once. Old rows remain in the
//! tables of the store, and in old snapshots. A purge of the log only deletes whole segments. Damaged files
//! that were set aside may also contain old data. The files are therefore cleaned in this order:
//!
//! ```text
//! store      the engine removes overwritten and deleted bytes
//! log        1. start a new segment        2. apply everything in the old ones
//!            3. take a snapshot            4. purge the log up to the snapshot, which deletes the old segments
//! leftovers  delete damaged snapshots, stores and sidecars that were set aside, and interrupted transfers
//! ```
//!
//! Plaintext can reach the log even after the cutover (the entry that turns encryption on). This happens if a leader
//! does not know of the cutover yet. Its plaintext command has no effect, but the bytes are on the disk. So this module
//! also checks whether a plaintext entry has arrived during the purge.

use std::time::Duration;

use elastickv_engine::{CancellationCheck, Engine, EngineError};
use elastickv_fsm::{GroupKeyspaces, Payload, decode_command, is_always_clear};
use elastickv_keyring::KeyringError;
use elastickv_log::{Log, LogError};
use elastickv_sys::task;
use elastickv_sys::worker::WorkerError;
use elastickv_types::LogIndex;

use super::{GroupHandle, TakeSnapshotError};
use crate::entry;
use crate::log_store::entries_from;
use crate::replica::{CompactionPacer, CompactionRewrite, RewriteError, RewriteProgress};

/// How long to wait for a purge. A purge is delayed while another member still needs the entries.
const PURGE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a wait for an entry checks that the entry has not been truncated.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub enum EraseError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Snapshot(#[from] TakeSnapshotError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Sidecars(#[from] KeyringError),
    #[error("cannot decode a log entry: {0}")]
    Entry(String),
    /// A member still needs the entries, or the disk is too full to record the purge.
    #[error("the log files still start at index {first}, but must start after {end}")]
    NotPurged { first: LogIndex, end: LogIndex },
    #[error("the replica still needs its old log, because it has not caught up since the repair")]
    OldLogNeeded,
    #[error("the group has stopped: {0}")]
    Stopped(String),
}

impl From<EraseError> for WorkerError {
    fn from(error: EraseError) -> Self {
        let is_transient = error.is_full() || error.is_cancelled() || matches!(error, EraseError::Stopped(_));
        Self { message: error.to_string(), is_transient }
    }
}

impl EraseError {
    pub fn is_cancelled(&self) -> bool {
        matches!(self, EraseError::Engine(EngineError::Cancelled { .. }))
    }

    pub fn is_full(&self) -> bool {
        match self {
            EraseError::Engine(error) => matches!(error, EngineError::Full { .. }),
            EraseError::Snapshot(TakeSnapshotError::Snapshots(error)) => error.is_full(),
            EraseError::Log(error) => error.is_full(),
            _ => false,
        }
    }
}

pub(super) fn stopped(error: impl std::fmt::Display) -> EraseError {
    EraseError::Stopped(error.to_string())
}

impl GroupHandle {
    /// Removes overwritten and deleted data from the files of the store. Returns early if `wanted` returns false,
    /// or if the group stops.
    pub async fn erase_store(
        &self,
        wanted: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<(), EraseError> {
        self.clean_store(wanted, |engine, cancellation| engine.erase_cancellable(cancellation)).await
    }

    /// Like [`Self::erase_store`], but only for the records of the replicated state. They include the wrapped DEKs.
    pub async fn erase_records(&self) -> Result<(), EraseError> {
        let keyspaces = GroupKeyspaces::new(self.id());
        self.clean_store(
            || true,
            move |engine, cancellation| engine.erase_keyspace(keyspaces.meta(), cancellation),
        )
        .await
    }

    /// Frees the disk space of deleted rows. It also works inside the reserve, because each step returns what it borrows.
    pub async fn reclaim_store(&self) -> Result<(), EraseError> {
        self.clean_store(|| true, |engine, cancellation| engine.reclaim_space(cancellation)).await
    }

    async fn clean_store(
        &self,
        wanted: impl Fn() -> bool + Send + Sync + 'static,
        clean: impl FnOnce(&dyn Engine, CancellationCheck<'_>) -> Result<(), EngineError> + Send + 'static,
    ) -> Result<(), EraseError> {
        let group = self.clone();
        let cleaned =
            task::blocking(move || clean(&*group.inner.replica.engine, &|| group.is_stopped() || !wanted()));
        Ok(cleaned.await.map_err(stopped)??)
    }

    /// Encrypts all rows during a compaction of the store, which also removes the old bytes. Blocks the thread.
    pub fn rewrite_by_compaction(
        &self,
        from: RewriteProgress,
        wanted: impl Fn() -> bool + Sync,
        pacer: CompactionPacer,
    ) -> Result<CompactionRewrite, RewriteError> {
        self.inner.replica.rewrite_by_compaction(from, || self.is_stopped() || !wanted(), pacer)
    }

    fn is_stopped(&self) -> bool {
        self.supervisor().fault().is_some() || self.metrics().running_state.is_err()
    }

    /// Deletes the files of all current log entries. Returns true if no plaintext command arrived meanwhile.
    pub async fn erase_log(&self) -> Result<bool, EraseError> {
        let log = self.inner.log.clone();
        let Some(end) = log.last_id() else { return Ok(true) };
        self.begin_log_segment().await?;
        // More entries may have reached the old segment before the new segment started. The purge must include these
        // entries, or the old segment cannot be deleted.
        let last_in_old_segment = log.last_id().unwrap_or(end);
        self.wait_applied_or_truncated(last_in_old_segment.index).await?;
        let taken = self.take_snapshot().await?;
        let encrypted = self.is_log_encrypted_from(end.index.next()).await?;
        if let Ok(purged) = tokio::time::timeout(PURGE_TIMEOUT, self.purge(taken.last, 0)).await {
            purged?;
        }
        match log.first_index_on_disk() {
            Some(first) if first <= end.index => Err(EraseError::NotPurged { first, end: end.index }),
            _ => Ok(encrypted),
        }
    }

    /// Waits until all entries up to `index` are applied. Does not wait for uncommitted entries that are removed
    /// from the log meanwhile.
    async fn wait_applied_or_truncated(&self, index: LogIndex) -> Result<(), EraseError> {
        loop {
            let last = LogIndex::of(self.inner.log.last_id());
            let applied = self.wait_applied(index.min(last));
            if let Ok(applied) = tokio::time::timeout(CHECK_INTERVAL, applied).await {
                return applied.map_err(stopped);
            }
        }
    }

    /// Returns true if the cutover is before the index `from`, and the log has no plaintext command at or after `from`.
    async fn is_log_encrypted_from(&self, from: LogIndex) -> Result<bool, EraseError> {
        let cutover = self.applied().state.raft.cutover;
        if cutover.is_none_or(|cutover| cutover >= from) {
            return Ok(false);
        }
        let log = self.inner.log.clone();
        let found = task::blocking(move || contains_plaintext(&log, from)).await.map_err(stopped)?;
        Ok(!found?)
    }

    /// Deletes damaged files that were set aside, and the files of interrupted transfers. Returns their names.
    /// With `keeps_evidence`, the rows from before a [rebuild](super::rebuild) stay.
    pub async fn erase_leftovers(&self, keeps_evidence: bool) -> Result<Vec<String>, EraseError> {
        let handle = self.clone();
        task::blocking(move || handle.remove_leftovers(keeps_evidence)).await.map_err(stopped)?
    }

    fn remove_leftovers(&self, keeps_evidence: bool) -> Result<Vec<String>, EraseError> {
        if self.lost_records().is_some() {
            return Err(EraseError::OldLogNeeded);
        }
        let mut removed =
            self.inner.snapshots.remove_leftovers(keeps_evidence).map_err(TakeSnapshotError::from)?;
        removed.extend(self.inner.snapshots.remove_set_aside_stores().map_err(TakeSnapshotError::from)?);
        if let Some(keys) = self.inner.replica.keys.store().filter(|_| !self.inner.replica.is_data_group()) {
            removed.extend(keys.remove_asides()?);
        }
        Ok(removed)
    }

    /// Names of files that may contain old rows or keys. If a directory cannot be read, the error text is added to the
    /// list. Otherwise the caller could wrongly conclude that no files are left.
    pub fn leftovers(&self) -> Vec<String> {
        let failed = |error: &dyn std::fmt::Display| vec![error.to_string()];
        let mut stores = self.inner.snapshots.set_aside_stores().unwrap_or_else(|error| failed(&error));
        stores.extend(self.lost_records().map(|_| "log.aside".to_owned()));
        let mut snapshots = self.inner.snapshots.leftovers().unwrap_or_else(|error| failed(&error));
        if self.inner.replica.is_data_group() {
            // Transfers are routine here, and `snapshot_key_version` covers them. The control group reports sidecars.
            snapshots.retain(|name| !crate::snapshots::is_incoming(name));
            return [stores, snapshots].concat();
        }
        let sidecars = self.inner.replica.keys.store().map_or_else(|| Ok(Vec::new()), |keys| keys.asides());
        let sidecars = sidecars.unwrap_or_else(|error| failed(&error));
        [stores, snapshots, sidecars].concat()
    }
}

fn contains_plaintext(log: &Log, from: LogIndex) -> Result<bool, EraseError> {
    for entry in entries_from(log, from) {
        let payload = entry?.payload;
        if entry::is_command(&payload) && is_clear(payload)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_clear(payload: bytes::Bytes) -> Result<bool, EraseError> {
    let undecodable = |error: elastickv_fsm::CodecError| EraseError::Entry(error.to_string());
    Ok(match Payload::split(payload).map_err(undecodable)? {
        Payload::Encrypted(_) => false,
        Payload::Clear(command) => !is_always_clear(&decode_command(command).map_err(undecodable)?),
    })
}
