//! Multi-version concurrency control (MVCC). Each version of a user key is one row in the storage engine.
//!
//! Every write adds a row. The row key consists of the user key and the commit timestamp. A deletion adds a tombstone.
//! A reader at a timestamp sees the newest version of each key at or below that timestamp. Versions of one key are
//! adjacent, newest first, so a point read is a single seek.
//!
//! - **Visibility.** [`RowReader`] reads single keys, ranges and the history of a key. It decrypts and
//!   authenticates a version before it decides whether the version is visible.
//! - **Changes.** A [`ChangeFeed`] returns the new versions of a range in commit order. A [`VersionExport`] returns
//!   all readable versions of a range in key order. A [`Selection`] describes the versions of a backup.
//! - **Encryption.** A [`RowCipher`] encrypts and decrypts rows. [`rewrite`] re-encrypts old rows that are in
//!   plaintext or encrypted with a replaced key.
//! - **Garbage collection.** [`gc`] removes versions that are visible only below a watermark. Long-running
//!   readers can hold the watermark back with [`ReadPins`].
//! - **Concurrency.** A task must hold the group's [`RowLatch`] to change existing rows.
//!
//! This crate does not know Raft and has no clock.

mod changes;
mod checksum_frame;
mod delete_range;
mod digest;
pub mod expiry;
mod export;
mod feed_position;
pub mod gc;
mod history;
mod key_iter;
mod latch;
mod lockkey;
mod newer_versions;
mod pins;
mod read;
pub mod rewrite;
mod row;
mod row_cipher;
mod row_encryption;
mod row_reader;
mod rowkey;
mod scan;
mod scan_token;
mod selection;
mod sizes;

#[cfg(test)]
mod tests;

use elastickv_crypto::CryptoError;
use elastickv_keyring::{KeyLookupError, KeyringError};
use elastickv_types::Timestamp;

pub use changes::{AddedRows, ChangeFeed, ChangedVersion, FeedLimits, RecentChanges};
pub use delete_range::{DeletableKeys, DeleteRangeLimit};
pub use digest::RowsDigest;
pub use elastickv_engine::LOST_VALUE;
pub use export::VersionExport;
pub use feed_position::FeedPosition;
pub use history::{KeyHistory, KeyVersion};
pub use latch::{LatchVersion, ReplaceResult, RowLatch, RowLatchGuard, RowReplacement};
pub use lockkey::LockKey;
pub use newer_versions::{ReadSummary, ValueExpiry, first_newer_version, newer_version, summarize_reads};
pub use pins::{ReadPin, ReadPins, Watermark};
pub use read::ReadValue;
pub use row::{ROW_HEADER_BYTES, RowDraft, RowHeader, RowState};
pub use row_cipher::{CleartextCipher, DecryptedRow, EncryptedOnly, RowCipher, SharedRowCipher};
pub use row_encryption::KeystoreCipher;
pub use row_reader::RowReader;
pub use rowkey::{RowKey, escaped_len};
pub use scan::{Gaps, PageLimit, ScannedPage, ScannedPair};
pub use scan_token::{ScanRequest, ScanToken};
pub use selection::{SelectedPage, Selection};

/// Why rows could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum RowError {
    #[error(transparent)]
    Engine(#[from] elastickv_engine::EngineError),
    #[error("invalid row key in keyspace {keyspace}: {reason}")]
    RowKey { keyspace: String, reason: &'static str },
    #[error("a row header has reserved bits set: {flags:#04x}")]
    ReservedRowState { flags: u8 },
    #[error("a row value of {len} bytes is shorter than its header")]
    ShortRow { len: usize },
    #[error("a tombstone has a body of {len} bytes")]
    TombstoneWithBody { len: usize },
    #[error("the row that was committed at {commit_ts} is missing")]
    MissingRow { commit_ts: Timestamp },
    #[error(
        "the stored value is damaged, and no other replica has sent an intact copy; run `elastickv-admin doctor`"
    )]
    Lost,
    #[error("a row is encrypted, but this node has no keys")]
    Encrypted,
    /// The cluster has encrypted all rows of this group, so a plaintext row may be forged.
    #[error("a row is plaintext, although all rows were encrypted")]
    PlaintextRow,
    /// The data key for this row is not available. The key may become available later.
    #[error(transparent)]
    Key(#[from] KeyLookupError),
    /// The keyring has failed, so this node must not use its keys.
    #[error(transparent)]
    Keyring(KeyringError),
    /// The row was altered, or was moved from another location in the store.
    #[error("cannot decrypt a row: {0}")]
    Envelope(#[from] CryptoError),
    /// Versions visible at this timestamp may have been collected.
    #[error("timestamp {asked} can no longer be read; the oldest readable timestamp is {oldest}")]
    ReadTimestampCompacted { asked: Timestamp, oldest: Timestamp },
    #[error("invalid scan token: {reason}")]
    MalformedToken { reason: &'static str },
    #[error("the scan token belongs to a request with another {differs}")]
    ForeignToken { differs: &'static str },
    #[error("invalid garbage collection cursor: {reason}")]
    MalformedCursor { reason: &'static str },
    /// Continuing from this cursor would remove versions that can still be read.
    #[error(
        "a garbage collection cursor has watermark {cursor}, but versions from {oldest} on can still be read"
    )]
    CursorAhead { cursor: Timestamp, oldest: Timestamp },
}

impl From<KeyringError> for RowError {
    fn from(error: KeyringError) -> Self {
        match error {
            KeyringError::Lookup(lookup) => Self::Key(lookup),
            KeyringError::Crypto(error) => Self::Envelope(error),
            other => Self::Keyring(other),
        }
    }
}

impl RowError {
    /// Whether the row itself is damaged. Returns `false` for a problem with this node's keys or store.
    pub fn is_damage(&self) -> bool {
        self.waits_for().is_none() && !matches!(self, RowError::Engine(_) | RowError::Keyring(_))
    }

    /// Returns `Some` if the operation has to wait until a data key is unwrapped (decrypted). The row itself is not
    /// damaged in this case.
    pub fn waits_for(&self) -> Option<KeyLookupError> {
        match self {
            RowError::Key(key) if key.is_temporary() => Some(*key),
            _ => None,
        }
    }
}

pub type Result<T, E = RowError> = std::result::Result<T, E>;
