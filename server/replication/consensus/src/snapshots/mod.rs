//! The snapshots of a group on this node.
//!
//! ```text
//! snapshots/<index>-<id>.snap            complete: synced before it got this name
//! snapshots/<index>-<id>.head            the same without rows, because the store has them (ADR 81)
//! snapshots/<index>-<id>.streamed        received without rows, which went directly into the store
//! snapshots/<id>.building                being built; removed at the next start
//! snapshots/<id>.incoming                being received; kept over a restart, so that the transfer can continue
//! snapshots/<name>.damaged               a damaged snapshot that was set aside
//! snapshots/<id>.differing               the rows of this replica when they differed from those of a majority
//! ```
//!
//! `<index>` has 16 hex digits and `<id>` has 32. Only one complete snapshot is kept.

mod build;
mod download;
mod evidence;
mod full_members;
mod install;
mod key_version;
mod receive;
mod received_files;
mod send;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use elastickv_engine::{EngineError, KeyspaceName, LOST_VALUE};
use elastickv_fsm::{SnapshotFileError, SnapshotHead, SnapshotReader, SnapshotSection, read_snapshot_head};
use elastickv_mvcc::rewrite::key_of_row;
use elastickv_mvcc::{RowError, RowKey};
use elastickv_sys::file_encryption::{FilesByKey, count_files};
use elastickv_sys::files::{File, OpenMode, SharedFiles};
use elastickv_sys::random::SharedRandom;
use elastickv_types::{GroupId, KeyId, LogId, LogIndex};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::node_keys::NodeKeysError;
use crate::peer_transport::PeerError;
use crate::replica::Replica;

pub use download::Download;
pub use key_version::is_incoming;
pub use receive::{CHUNK_BYTES, IncomingSnapshot};
use received_files::{ReceivedFile, ReceivedFiles};
pub use send::{LogHold, SnapshotBytes};
pub use stream::RowPage;
use stream::RowStream;

pub const FINISHED: &str = ".snap";
const HEAD_ONLY: &str = ".head";
const STREAMED: &str = ".streamed";
const BUILDING: &str = ".building";
const INCOMING: &str = ".incoming";
const DAMAGED: &str = ".damaged";
const DIFFERING: &str = ".differing";
/// Identifies the exact bytes of a snapshot. Snapshots that two replicas take at the same index have different ids.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::Debug,
)]
#[display("{:032x}", u128::from_be_bytes(self.0))]
#[debug("SnapshotId({self})")]
pub struct SnapshotId([u8; 16]);

impl SnapshotId {
    pub fn from_slice(raw: &[u8]) -> Option<Self> {
        raw.try_into().ok().map(Self)
    }

    pub fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotContent {
    /// A copy of all rows.
    Rows,
    /// Only the replicated state. The store is durable up to this snapshot, so the log can be purged.
    HeadOnly,
    /// Everything except the rows, which go from the store of the sender to that of the receiver.
    Streamed,
}

/// A complete snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    pub id: SnapshotId,
    pub path: PathBuf,
    pub bytes: u64,
    pub head: SnapshotHead,
    /// Set if the next generation already has the rows: the key version of the node when it began to write them.
    filled_at: Option<LogIndex>,
    /// This field is set if the snapshot came from another member. When the last clone is dropped, the file is removed,
    /// unless it has become the current snapshot.
    _received: Option<Arc<ReceivedFile>>,
}

impl SnapshotFile {
    pub fn last(&self) -> Option<LogId> {
        self.head.applied.last
    }

    pub fn was_streamed(&self) -> bool {
        content_of(&self.path) == SnapshotContent::Streamed
    }

    pub fn has_rows(&self) -> bool {
        content_of(&self.path) == SnapshotContent::Rows
    }
}

/// Reads a whole snapshot file.
pub(crate) fn read_all(files: &SharedFiles, path: &Path, group: GroupId) -> Result<(), SnapshotFileError> {
    check_rows(files, path, group, false)
}

/// The name of a file is not authenticated, so its content must confirm that it has the rows.
fn reader_of(mut reader: SnapshotReader, path: &Path) -> SnapshotReader {
    if content_of(path) == SnapshotContent::Rows {
        reader.require_all_rows();
    }
    reader
}

fn check_rows(
    files: &SharedFiles,
    path: &Path,
    group: GroupId,
    refuses_plaintext: bool,
) -> Result<(), SnapshotFileError> {
    let mut reader = reader_of(SnapshotReader::open(&**files, path, group)?, path);
    while content_of(path) != SnapshotContent::HeadOnly
        && let Some(section) = reader.next_section()?
    {
        let (SnapshotSection::Rows(rows) | SnapshotSection::Locks(rows)) = section else { continue };
        if refuses_plaintext && rows.into_iter().any(|(_, value)| matches!(key_of_row(&value), Ok(None))) {
            return Err(SnapshotFileError::Damaged {
                file: path.display().to_string(),
                offset: reader.offset(),
                reason: RowError::PlaintextRow.to_string(),
            });
        }
    }
    Ok(())
}

fn is_damage(error: &SnapshotFileError) -> bool {
    match error {
        SnapshotFileError::Io { error, .. } => elastickv_sys::files::is_damage(error),
        SnapshotFileError::Damaged { .. } | SnapshotFileError::HeaderUnknownMagic { .. } => true,
        SnapshotFileError::OtherGroup { .. } | SnapshotFileError::Unsupported { .. } => false,
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotFileError),
    #[error(transparent)]
    Perform(#[from] elastickv_fsm::PerformError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Row(#[from] RowError),
    #[error(transparent)]
    Keys(#[from] NodeKeysError),
    #[error("cannot access the snapshot directory {dir}: {error}")]
    Dir { dir: String, error: io::Error },
    #[error(
        "the snapshot {id} arrived with checksum {found:08x} instead of {expected:08x}; it will be sent again"
    )]
    Checksum { id: SnapshotId, found: u32, expected: u32 },
    #[error("a chunk of the snapshot {id} starts at byte {offset}, but {durable} bytes have arrived")]
    Gap { id: SnapshotId, offset: u64, durable: u64 },
    #[error("a snapshot in {dir} needs {needed} free bytes, including the reserve, but only {free} are free")]
    Full { dir: String, free: u64, needed: u64 },
    #[error("{row} in the keyspace {keyspace} is damaged on this member, so it sends no snapshot: {error}")]
    DamagedRow { row: String, keyspace: KeyspaceName, error: Box<RowError> },
    #[error("a row is encrypted under key {key}, which is newer than the snapshot")]
    NewerKey { key: KeyId },
    #[error("no log entry has been applied yet")]
    Nothing,
    #[error("the transfer of the snapshot has ended, or a newer snapshot has replaced it")]
    Replaced,
    #[error("the other member cannot send its data: {0}")]
    Source(String),
    #[error(transparent)]
    Peer(#[from] PeerError),
}

impl SnapshotError {
    /// Whether the disk is full. This is not a fault; the caller can retry later.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Snapshot(SnapshotFileError::Io { error, .. }) | Self::Dir { error, .. } => {
                error.kind() == io::ErrorKind::StorageFull
            }
            Self::Full { .. } | Self::Engine(EngineError::Full { .. }) => true,
            _ => false,
        }
    }
}

#[derive(Debug)]
pub struct Snapshots {
    pub(crate) full_members: full_members::FullMembers,
    group: GroupId,
    dir: PathBuf,
    files: SharedFiles,
    random: SharedRandom,
    /// The disk space that must stay free after a snapshot is written. `take_snapshot_to_purge` uses its own limit.
    pub reserve: u64,
    current: Mutex<Option<SnapshotFile>>,
    /// Held while a snapshot is built.
    building: Mutex<()>,
    /// File name of the snapshot that is being built, and the index of the control group before the build started.
    in_progress: Mutex<Option<(String, LogIndex)>>,
    /// A complete snapshot that the Raft library does not know of yet.
    ready: Mutex<Option<SnapshotFile>>,
    /// The open snapshot files that are being sent, each with its index of the control group.
    transfers: Mutex<Vec<(LogIndex, Weak<dyn File>)>>,
    /// Each transfer keeps the entries after its snapshot in the log, because the receiver will need them.
    log_holds: Mutex<Vec<Weak<LogHold>>>,
    streams: Mutex<BTreeMap<SnapshotId, Arc<RowStream>>>,
    incoming: Mutex<Option<IncomingSnapshot>>,
    received_files: Arc<ReceivedFiles>,
    received: AtomicU64,
    /// See [`Self::count_idle_check`].
    idle_checks: AtomicU64,
    /// A description of the last damaged snapshot, for error messages.
    damage: Mutex<Option<String>>,
    found_damaged: Mutex<Option<SnapshotId>>,
    /// The snapshots that could not be read at the start. They keep their names while the replica may need them.
    unreadable: Mutex<Vec<PathBuf>>,
}

impl Snapshots {
    /// Finds the latest complete snapshot, and removes unfinished ones.
    pub fn open(
        group: GroupId,
        dir: &Path,
        files: SharedFiles,
        random: SharedRandom,
        reserve: u64,
    ) -> Result<Self, SnapshotError> {
        let dir_error = |error| SnapshotError::Dir { dir: dir.display().to_string(), error };
        files.create_dir(dir).map_err(dir_error)?;
        let received_files = ReceivedFiles::new(files.clone());
        let snapshots = Self {
            group,
            dir: dir.to_owned(),
            files,
            random,
            reserve,
            current: Mutex::new(None),
            building: Mutex::new(()),
            in_progress: Mutex::new(None),
            ready: Mutex::new(None),
            transfers: Mutex::default(),
            log_holds: Mutex::default(),
            streams: Mutex::default(),
            full_members: full_members::FullMembers::default(),
            incoming: Mutex::new(None),
            received_files,
            received: AtomicU64::new(0),
            idle_checks: AtomicU64::new(0),
            damage: Mutex::new(None),
            found_damaged: Mutex::new(None),
            unreadable: Mutex::default(),
        };
        for name in snapshots.files.list(dir).map_err(dir_error)? {
            let path = dir.join(&name);
            if name.ends_with(BUILDING) {
                snapshots.files.remove_file(&path).map_err(dir_error)?;
            } else if let Some(id) = finished_id(&name) {
                // The names are sorted by index, so the latest snapshot comes last.
                snapshots.adopt(id, path)?;
            }
        }
        Ok(snapshots)
    }

    fn dir_error(&self, error: io::Error) -> SnapshotError {
        SnapshotError::Dir { dir: self.dir.display().to_string(), error }
    }

    fn adopt(&self, id: SnapshotId, path: PathBuf) -> Result<(), SnapshotError> {
        match read_snapshot_head(&*self.files, &path, self.group) {
            Ok(head) if self.finished_path(&head, id, content_of(&path)) == path => {
                let bytes = self.files.open(&path, OpenMode::Read).and_then(|file| file.len());
                let bytes = bytes.map_err(|error| self.dir_error(error))?;
                self.make_current(SnapshotFile { id, path, bytes, head, filled_at: None, _received: None })
                    .map(drop)
            }
            Ok(_) => {
                let (file, reason) =
                    (path.display().to_string(), "its name does not match its content".to_owned());
                self.record_unreadable(path, &SnapshotFileError::Damaged { file, offset: 0, reason });
                Ok(())
            }
            Err(error) if is_damage(&error) => {
                self.record_unreadable(path, &error);
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Compares `file` with the current snapshot, keeps the newer snapshot, and deletes the older snapshot. An older
    /// snapshot must never become current, because the log may already be purged up to the newer snapshot. `file` may
    /// already be the current snapshot. This happens at startup, when an outdated store is restored from that snapshot.
    pub(crate) fn make_current(&self, file: SnapshotFile) -> Result<SnapshotFile, SnapshotError> {
        let mut current = self.current.lock();
        let (kept, obsolete) = match current.take() {
            Some(newer) if newer.last() > file.last() => (newer, Some(file)),
            older => (file, older),
        };
        self.received_files.set_current(&kept.path);
        *current = Some(kept.clone());
        self.idle_checks.store(0, Ordering::Relaxed);
        drop(current);
        if let Some(obsolete) = obsolete.filter(|obsolete| obsolete.path != kept.path) {
            match self.files.remove_file(&obsolete.path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(self.dir_error(error)),
                _ => {}
            }
        }
        Ok(kept)
    }

    /// Creates the directory again if it was deleted, unless the whole replica is gone.
    fn restore_dir(&self) -> io::Result<()> {
        match self.dir.parent() {
            Some(parent) if !self.files.exists(&self.dir)? && self.files.exists(parent)? => {
                self.files.create_dir(&self.dir)?;
                self.files.sync_dir(parent)
            }
            _ => Ok(()),
        }
    }

    /// Verifies the current snapshot, and returns its size.
    pub(crate) fn scrub(&self, replica: &Replica) -> Result<u64, SnapshotError> {
        let Some(file) = self.current().filter(|_| !self.is_current_damaged()) else { return Ok(0) };
        let refuses_plaintext = replica.keys.store().is_some_and(|store| store.refuses_plaintext());
        match check_rows(&self.files, &file.path, self.group, refuses_plaintext) {
            Err(_) if self.current().is_none_or(|current| current.id != file.id) => {}
            Err(error) if is_damage(&error) => {
                replica.record_damage(&file.path, &error);
                *self.found_damaged.lock() = Some(file.id);
            }
            read => read?,
        }
        Ok(file.bytes)
    }

    pub(crate) fn is_current_damaged(&self) -> bool {
        self.current().is_some_and(|current| *self.found_damaged.lock() == Some(current.id))
    }

    /// Returns the number of these calls since the current snapshot was made or read.
    pub fn count_idle_check(&self) -> u64 {
        if self.oldest_sent().is_some() {
            self.idle_checks.store(0, Ordering::Relaxed);
        }
        self.idle_checks.fetch_add(1, Ordering::Relaxed)
    }

    fn record_unreadable(&self, path: PathBuf, damage: &SnapshotFileError) {
        *self.damage.lock() = Some(damage.to_string());
        self.unreadable.lock().push(path);
    }

    /// Call this when the store and the log have proved to be complete without these snapshots.
    pub(crate) fn set_unreadable_aside(&self) -> Result<(), SnapshotError> {
        for path in std::mem::take(&mut *self.unreadable.lock()) {
            let damage = self.damage.lock().clone();
            tracing::error!(group = self.group.get(), damage, "set aside a damaged snapshot");
            let aside = path.with_added_extension(DAMAGED.trim_start_matches('.'));
            self.rename_durably(&path, &aside).map_err(|error| self.dir_error(error))?;
        }
        Ok(())
    }

    fn rename_durably(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)?;
        self.files.sync_dir(&self.dir)
    }

    /// Describes the available snapshot, for an error message.
    pub fn describe(&self) -> String {
        let current = self.current().map(|file| match file.last() {
            Some(_) if !file.has_rows() => format!("{} has no rows", file.path.display()),
            Some(last) => format!("{} ends at {last}", file.path.display()),
            None => format!("{} is empty", file.path.display()),
        });
        let damage = || self.damage.lock().clone();
        current.or_else(damage).unwrap_or_else(|| format!("there is no snapshot in {}", self.dir.display()))
    }

    pub fn current(&self) -> Option<SnapshotFile> {
        self.current.lock().clone()
    }

    /// The index of the control group before the running build started.
    pub fn building(&self) -> Option<LogIndex> {
        self.in_progress.lock().as_ref().map(|(_, min_index)| *min_index)
    }

    /// Names of files that may still contain old rows: damaged snapshots, differing rows, interrupted transfers, and
    /// unfinished builds that could not be removed.
    pub fn leftovers(&self) -> Result<Vec<String>, SnapshotError> {
        let in_progress = self.in_progress.lock().as_ref().map(|(name, _)| name.clone());
        let names = self.files.list(&self.dir).map_err(|error| self.dir_error(error))?;
        let is_leftover = |name: &String| {
            name.ends_with(DAMAGED)
                || name.ends_with(DIFFERING)
                || name.ends_with(INCOMING)
                || name.ends_with(BUILDING) && in_progress.as_ref() != Some(name)
        };
        Ok(names.into_iter().filter(is_leftover).collect())
    }

    /// Waits until no snapshot is being built, and removes the leftovers. An incoming transfer restarts from the
    /// beginning.
    pub fn remove_leftovers(&self, keeps_evidence: bool) -> Result<Vec<String>, SnapshotError> {
        let _guard = self.building.lock();
        let mut incoming = self.incoming.lock();
        *incoming = None;
        let mut names = self.leftovers()?;
        names.retain(|name| !(keeps_evidence && name.ends_with(DIFFERING)));
        for name in &names {
            self.files.remove_file(&self.dir.join(name)).map_err(|error| self.dir_error(error))?;
        }
        self.files.sync_dir(&self.dir).map_err(|error| self.dir_error(error))?;
        Ok(names)
    }

    pub(crate) fn count_files(&self, counts: &mut FilesByKey) -> Result<(), SnapshotError> {
        let names = self.files.list(&self.dir).map_err(|error| self.dir_error(error))?;
        // The leftovers have their own check.
        let paths = names.iter().filter(|name| finished_id(name).is_some()).map(|name| self.dir.join(name));
        count_files(&*self.files, paths, counts).map_err(|error| self.dir_error(error))
    }

    pub fn set_aside_stores(&self) -> Result<Vec<String>, SnapshotError> {
        elastickv_datadir::set_aside_stores(&*self.files, self.group_dir())
            .map_err(|error| self.dir_error(error))
    }

    /// Lets [`Self::remove_set_aside_stores`] remove the store that this replica is replacing, if there is one.
    fn give_up_old_store(&self) -> Result<(), SnapshotError> {
        let aside = elastickv_datadir::set_store_aside(&*self.files, self.group_dir());
        if aside.map_err(|error| self.dir_error(error))?.is_some() {
            tracing::warn!(
                group = self.group.get(),
                "a majority has all data, so the old store makes room for its copy"
            );
        }
        Ok(())
    }

    pub fn remove_set_aside_stores(&self) -> Result<Vec<String>, SnapshotError> {
        let names = self.set_aside_stores()?;
        for name in &names {
            let removed = self.files.remove_dir_all(&self.group_dir().join(name));
            removed
                .and_then(|()| self.files.sync_dir(self.group_dir()))
                .map_err(|error| self.dir_error(error))?;
        }
        Ok(names)
    }

    fn group_dir(&self) -> &Path {
        self.dir.parent().unwrap_or(&self.dir)
    }

    /// Zero if the space cannot be measured.
    pub fn free_bytes(&self) -> u64 {
        self.files.space(&self.dir).map_or(0, |space| space.free)
    }

    pub fn take_ready(&self) -> Option<SnapshotFile> {
        self.ready.lock().take()
    }

    pub fn has_ready(&self) -> bool {
        self.ready.lock().is_some()
    }

    pub fn set_ready(&self, file: SnapshotFile) {
        *self.ready.lock() = Some(file);
    }

    /// Verifies the whole current snapshot, so that no damaged data is sent. Returns the snapshot with its open file
    /// and checksum. The open file stays readable even if a newer snapshot is taken.
    ///
    /// If the file is damaged, this function builds a new snapshot and returns `None`. The next call verifies the
    /// new snapshot. A damaged row in the store is an error.
    pub fn verify_current(
        &self,
        replica: &Replica,
    ) -> Result<Option<(SnapshotFile, SnapshotBytes, u32)>, SnapshotError> {
        let Some(file) = self.current().filter(|file| self.can_send(file)) else { return Ok(None) };
        // The receiver will need the log after this snapshot, even if a newer snapshot is taken meanwhile.
        let log_hold = self.hold_log(&file);
        log_hold.accept();
        let Some(bytes) = self.bytes_of(file.id)? else { return Ok(None) };
        match self.verify(&file.path, &bytes.file, replica) {
            Ok(crc32c) => Ok(Some((file, bytes, crc32c))),
            Err(SnapshotError::Snapshot(error)) if is_damage(&error) => {
                tracing::error!(
                    group = self.group.get(), %error,
                    "replacing a damaged snapshot with a new one"
                );
                let content = if file.has_rows() { SnapshotContent::Rows } else { SnapshotContent::Streamed };
                self.build_with(replica, self.reserve, content).map(|_| None)
            }
            Err(error) => Err(error),
        }
    }

    /// Verifies all sections and rows. Returns the checksum of the file.
    fn verify(&self, path: &Path, file: &Arc<dyn File>, replica: &Replica) -> Result<u32, SnapshotError> {
        let mut reader = reader_of(SnapshotReader::from_file(file.clone(), path, self.group)?, path);
        while let Some(section) = reader.next_section()? {
            let (SnapshotSection::Rows(rows) | SnapshotSection::Locks(rows)) = section else { continue };
            for (key, value) in rows.into_iter().filter(|(_, value)| value != LOST_VALUE) {
                if let Err(error) = replica.cipher.decrypt(&key, value) {
                    return Err(explain_damage(replica, &key, error, path, reader.offset())?);
                }
            }
        }
        self.checksum(&**file)
    }

    fn checksum(&self, file: &dyn File) -> Result<u32, SnapshotError> {
        let read = || -> io::Result<u32> {
            let len = file.len()?;
            let mut buffer = vec![0; 1 << 20];
            let (mut offset, mut crc) = (0, 0);
            while offset < len {
                let part = usize::try_from(len - offset).unwrap_or(usize::MAX).min(buffer.len());
                let (bytes, _) = buffer.split_at_mut(part);
                file.read_exact_at(bytes, offset)?;
                crc = elastickv_crc::crc32c_append(crc, bytes);
                offset += part as u64;
            }
            Ok(crc)
        };
        read().map_err(|error| self.dir_error(error))
    }

    /// Fails if fewer than `reserve` bytes would remain free.
    pub(crate) fn check_free_space(&self, bytes: u64, reserve: u64) -> Result<(), SnapshotError> {
        let free = self.files.space(&self.dir).map_err(|error| self.dir_error(error))?.free;
        let needed = reserve.saturating_add(bytes);
        if free >= needed {
            return Ok(());
        }
        Err(SnapshotError::Full { dir: self.dir.display().to_string(), free, needed })
    }

    fn finished_path(&self, head: &SnapshotHead, id: SnapshotId, content: SnapshotContent) -> PathBuf {
        let path = finished_path_in(&self.dir, head, id.0);
        match content {
            SnapshotContent::Rows => path,
            SnapshotContent::Streamed => path.with_extension(STREAMED.trim_start_matches('.')),
            SnapshotContent::HeadOnly => path.with_extension(HEAD_ONLY.trim_start_matches('.')),
        }
    }
}

fn content_of(path: &Path) -> SnapshotContent {
    match path.to_string_lossy() {
        name if name.ends_with(HEAD_ONLY) => SnapshotContent::HeadOnly,
        name if name.ends_with(STREAMED) => SnapshotContent::Streamed,
        _ => SnapshotContent::Rows,
    }
}

/// Explains why a row of a snapshot cannot be decrypted. If the row in the store is intact, only the snapshot
/// is damaged.
fn explain_damage(
    replica: &Replica,
    key: &[u8],
    error: RowError,
    path: &Path,
    offset: u64,
) -> Result<SnapshotError, EngineError> {
    if !error.is_damage() {
        return Ok(error.into());
    }
    let read = replica.read_view()?;
    let (row, keyspace) = match RowKey::decode(key) {
        Ok(row) => (format!("{row:?}"), read.rows.clone()),
        Err(_) => ("a lock".to_owned(), replica.keyspaces.locks(read.applied.generation)),
    };
    let opened = read.view.get(&keyspace, key)?.map(|value| read.cipher.decrypt(key, value));
    if opened.is_some_and(|opened| opened.is_err_and(|error| error.is_damage())) {
        return Ok(SnapshotError::DamagedRow { row, keyspace, error: Box::new(error) });
    }
    let (file, reason) = (path.display().to_string(), error.to_string());
    Ok(SnapshotFileError::Damaged { file, offset, reason }.into())
}

pub fn finished_path_in(dir: &Path, head: &SnapshotHead, id: [u8; 16]) -> PathBuf {
    let (index, id) = (head.applied.last.map_or(0, |last| last.index.get()), SnapshotId(id));
    dir.join(format!("{index:016x}-{id}{FINISHED}"))
}

pub fn dir(group_dir: &Path) -> PathBuf {
    group_dir.join("snapshots")
}

pub fn finished_id(name: &str) -> Option<SnapshotId> {
    let (index, id) = [FINISHED, HEAD_ONLY, STREAMED]
        .into_iter()
        .find_map(|suffix| name.strip_suffix(suffix))?
        .split_once('-')?;
    u64::from_str_radix(index, 16).ok().filter(|_| index.len() == 16)?;
    parse_id(id)
}

fn parse_id(text: &str) -> Option<SnapshotId> {
    let raw = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32)?;
    Some(SnapshotId(raw.to_be_bytes()))
}
