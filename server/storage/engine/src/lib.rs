//! The storage engine: ordered keyspaces with atomic write batches. It holds the state of a replica.
//!
//! `write` makes a batch visible at once and atomically. The batch survives a crash only after `persist`. This is
//! sufficient because the Raft log is durable. If the engine loses batches, the node applies them again from the log.
//!
//! The engine does not know what a key means. It has no notion of Raft or encryption.

mod batch;
mod keyspace;
mod lsm_engine;
#[cfg(any(test, feature = "testing"))]
pub mod model;
#[cfg(any(test, feature = "testing"))]
pub mod test_support;

#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::file_encryption::FilesByKey;

pub use batch::{Batch, BatchOp};
pub use keyspace::{KeyspaceName, KeyspaceNameError};
pub use lsm_engine::{FileLabels, LsmEngine, LsmOptions, StoreCaches};

#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The disk is full. The batch had no effect, reads still work, and writes succeed again once there is
    /// free space.
    #[error("no free disk space for the store in {dir}: {reason}")]
    Full { dir: String, reason: String },
    /// The store is damaged or could not be written. It must not be used any more.
    #[error("the store in {dir} failed: {reason}")]
    Fault { dir: String, reason: String },
    /// A file cannot be read now. The call had no effect, and may succeed later.
    #[error("cannot read the store in {dir}: {reason}")]
    Unreadable { dir: String, reason: String },
    /// The directory is damaged, unreadable, or does not contain a store. The caller may build a new store beside it.
    #[error("cannot open the store in {dir}: {reason}")]
    Unopenable { dir: String, reason: String },
    /// The store is already open, possibly in another process.
    #[error("the store in {dir} is open elsewhere")]
    Locked { dir: String },
    /// A wait has timed out. The store is intact.
    #[error("the store in {dir} is still waiting for {waits_for}")]
    TimedOut { dir: String, waits_for: String },
    /// The operation was cancelled by its caller. The store is intact.
    #[error("erasing in {dir} was cancelled")]
    Cancelled { dir: String },
    /// A key is empty or too long. The batch had no effect.
    #[error("the store in {dir} accepts keys of 1 to {longest} bytes, not of {length}")]
    KeyLength { dir: String, length: usize, longest: usize },
    #[error("the store in {dir} has no keyspace {keyspace}")]
    NoKeyspace { dir: String, keyspace: KeyspaceName },
}

/// Returns whether to stop. It is called frequently.
pub type CancellationCheck<'a> = &'a (dyn Fn() -> bool + Sync);

/// Reads return these bytes in place of a value whose file is damaged. A put of the key repairs it. A put of these
/// bytes records a loss, so they must differ from all real values.
pub const LOST_VALUE: &[u8] = b"\xffEKV lost";

/// Where a pass of [`Engine::scrub`] continues. It stays valid after a restart.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, serde::Serialize, serde::Deserialize)]
#[debug("ScrubPosition({keyspace}, {table})")]
pub struct ScrubPosition {
    keyspace: u64,
    table: u64,
    /// The value files from this number on are newer than the pass.
    value_files: u64,
    key: Bytes,
}

impl ScrubPosition {
    pub const START: Self =
        Self { keyspace: u64::MAX, table: u64::MAX, value_files: u64::MAX, key: Bytes::new() };
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScrubStep {
    pub bytes: u64,
    /// `None` at the end of the pass.
    pub next: Option<ScrubPosition>,
}

/// The damaged files that were found since the store was opened, including the repaired ones.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DamageSummary {
    pub files: u64,
    pub last_file: Option<PathBuf>,
    /// Whether a table and its key list are both unreadable. If that does not end, the store must be replaced.
    pub has_lost_keys: bool,
}

/// Rewrites stored values without changing their meaning, for example by encrypting them with another key.
pub trait ValueRewriter: Send + Sync + std::fmt::Debug {
    /// Returns the new value, or `None` to keep the old one. This method must be fast, because writers may be waiting.
    fn rewrite(&self, keyspace: &str, key: &[u8], value: &Bytes) -> Option<Bytes>;
    /// How long to pause before the next value. The engine calls this method repeatedly until it returns zero. The
    /// engine skips the pause while another task waits for the compaction.
    fn throttle_delay(&self) -> Duration;
}

pub type Result<T, E = EngineError> = std::result::Result<T, E>;

pub type KeyValue = (Bytes, Bytes);

/// Key-value pairs in the requested direction. The iterator ends after an error.
pub type KeyValueIter<'v, V = Bytes> = Box<dyn Iterator<Item = Result<(Bytes, V)>> + Send + 'v>;

/// A value, or only its beginning.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("ValueHead({is_large})")]
pub struct ValueHead {
    pub bytes: Bytes,
    /// The value has a file of its own, or the next flush gives it one. `bytes` may be incomplete and unverified.
    pub is_large: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Direction {
    Forward,
    Backward,
}

/// A range of keys. `start` is the lower bound, even for a backward scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRange {
    pub start: Bound<Bytes>,
    pub end: Bound<Bytes>,
}

impl KeyRange {
    pub const ALL: KeyRange = KeyRange { start: Bound::Unbounded, end: Bound::Unbounded };

    fn with_prefix(prefix: &[u8]) -> Self {
        let last = Bytes::from([prefix, &[u8::MAX; SUFFIX_BYTES]].concat());
        Self { start: Bound::Included(last.slice(..prefix.len())), end: Bound::Included(last) }
    }

    fn starts_after(&self, key: &[u8]) -> bool {
        match &self.start {
            Bound::Included(start) => **start > *key,
            Bound::Excluded(start) => **start >= *key,
            Bound::Unbounded => false,
        }
    }

    fn ends_before(&self, key: &[u8]) -> bool {
        match &self.end {
            Bound::Included(end) => **end < *key,
            Bound::Excluded(end) => **end <= *key,
            Bound::Unbounded => false,
        }
    }

    /// Whether the range ends before it starts, so that it cannot contain any key.
    pub fn is_empty(&self) -> bool {
        match (&self.start, &self.end) {
            (Bound::Included(start), Bound::Included(end)) => start > end,
            (
                Bound::Included(start) | Bound::Excluded(start),
                Bound::Included(end) | Bound::Excluded(end),
            ) => start >= end,
            _ => false,
        }
    }
}

/// A consistent snapshot of an engine. Later writes are not visible in it. It keeps its tables on the disk.
pub trait View: Send + Sync + std::fmt::Debug {
    fn get(&self, keyspace: &KeyspaceName, key: &[u8]) -> Result<Option<Bytes>>;
    /// A range that ends before it starts is empty.
    fn range<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        direction: Direction,
    ) -> Result<KeyValueIter<'v>>;
    /// Like a forward [`Self::range`], but it may read only the first `length` bytes of large values.
    fn heads<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        _length: usize,
    ) -> Result<KeyValueIter<'v, ValueHead>> {
        let pairs = self.range(keyspace, range, Direction::Forward)?;
        Ok(Box::new(pairs.map(|pair| pair.map(|(key, bytes)| (key, ValueHead { bytes, is_large: false })))))
    }
    /// The first pair whose key starts with `prefix`. All such keys must be [`SUFFIX_BYTES`] longer than the prefix. The
    /// result may come from a cache. While [`Engine::rewrite_values`] runs, it may have the old or the new value.
    fn first_with_prefix(&self, keyspace: &KeyspaceName, prefix: &[u8]) -> Result<Option<KeyValue>> {
        self.range(keyspace, KeyRange::with_prefix(prefix), Direction::Forward)?.next().transpose()
    }
    /// Reports that readers at `time` or later find nothing of use between two prefixes. Deleting keys there must not
    /// change this. The engine may ignore or forget the report.
    fn report_gap(&self, _keyspace: &KeyspaceName, _start: Bytes, _end: Bytes, _time: u64) {}
    /// The prefix at which a reader can continue, if `start` is in a reported gap without a later put.
    fn end_of_gap(&self, _keyspace: &KeyspaceName, _start: &[u8], _time: u64) -> Option<Bytes> {
        None
    }
}

/// The length of the last part of a key, such as a version. See [`View::first_with_prefix`].
pub const SUFFIX_BYTES: usize = 8;

fn split_suffix(key: &[u8]) -> (&[u8], [u8; SUFFIX_BYTES]) {
    key.split_last_chunk().map_or_default(|(prefix, suffix)| (prefix, *suffix))
}

pub trait Engine: Send + Sync + std::fmt::Debug + 'static {
    /// Creates a keyspace unless it exists. When this returns, the keyspace and all earlier writes are
    /// durable.
    fn create_keyspace(&self, keyspace: &KeyspaceName) -> Result<()>;
    /// Removes a keyspace with its content, if it exists. Open views still see the keyspace. When this returns, the
    /// removal and all earlier writes are durable.
    fn drop_keyspace(&self, keyspace: &KeyspaceName) -> Result<()>;
    fn keyspaces(&self) -> Result<Vec<KeyspaceName>>;
    /// Applies a batch atomically. Can be called from an async task: other tasks continue if the write must wait.
    fn write(&self, batch: Batch) -> Result<()>;
    /// Returns once all earlier writes are durable.
    fn persist(&self) -> Result<()>;
    fn view(&self) -> Result<Arc<dyn View>>;
    /// Removes from the store's files all values that were overwritten or deleted before this call. Other tasks can
    /// read and write meanwhile. The call waits for open views, so the caller must not hold a view. If files are
    /// encrypted, it also replaces those that have an older key.
    fn erase(&self) -> Result<()> {
        self.erase_cancellable(&|| false)
    }
    /// Like [`Self::erase`], but can end with [`EngineError::Cancelled`].
    fn erase_cancellable(&self, is_cancelled: CancellationCheck<'_>) -> Result<()>;
    /// Like [`Self::erase_cancellable`], but only one keyspace must be erased.
    fn erase_keyspace(&self, _keyspace: &KeyspaceName, is_cancelled: CancellationCheck<'_>) -> Result<()> {
        self.erase_cancellable(is_cancelled)
    }
    /// Frees the space of all deleted values, even if that is expensive. Open views can delay the effect.
    fn reclaim_space(&self, is_cancelled: CancellationCheck<'_>) -> Result<()>;
    /// Like [`Self::erase_cancellable`], but also rewrites every value that existed before the call. The rewriter may see
    /// a value again. An interruption keeps the finished work.
    fn rewrite_values(&self, is_cancelled: CancellationCheck<'_>, rewriter: &dyn ValueRewriter)
    -> Result<()>;
    /// Verifies the next file.
    fn scrub(&self, position: &ScrubPosition) -> Result<ScrubStep>;
    /// The first keys after `after` whose persisted values are known to be [lost](LOST_VALUE).
    fn lost_values(&self, keyspace: &KeyspaceName, after: &Bytes, limit: usize) -> Result<Vec<Bytes>>;
    /// Reads the replaced files of lost values again, and returns the pairs that they still have. The keys must ascend.
    fn find_lost_values(&self, _keyspace: &KeyspaceName, _keys: &[Bytes]) -> Result<Vec<KeyValue>> {
        Ok(Vec::new())
    }

    /// Ends the verdicts on files that are readable again, and removes the files that no lost value needs.
    fn review_damage(&self) -> Result<()> {
        Ok(())
    }

    /// Fails if a write has failed, so that the store accepts no more changes.
    fn check_fault(&self) -> Result<()> {
        Ok(())
    }

    fn damage(&self) -> DamageSummary;
    fn disk_bytes(&self) -> Result<u64>;
    /// Reads the beginning of each file.
    fn count_files(&self) -> Result<FilesByKey> {
        Ok(FilesByKey::new())
    }

    /// About how many entries and bytes a keyspace has, with its garbage. Reads no file.
    fn estimate_size(&self, keyspace: &KeyspaceName) -> Result<(u64, u64)>;
}

/// The maximum key length: lsm-tree stores it in 16 bits.
pub const MAX_KEY_BYTES: usize = u16::MAX as usize;

fn check_key(dir: &str, key: &[u8]) -> Result<()> {
    match key.len() {
        1..=MAX_KEY_BYTES => Ok(()),
        length => Err(EngineError::KeyLength { dir: dir.to_owned(), length, longest: MAX_KEY_BYTES }),
    }
}

pub type SharedEngine = Arc<dyn Engine>;
