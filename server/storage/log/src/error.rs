//! Errors of the log. They are cloneable because a failed log returns its first failure to every later call.

use std::io;
use std::path::{Path, PathBuf};

use elastickv_sys::files::is_damage;
use elastickv_types::{GroupId, LogId, LogIndex};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// An I/O error. The log accepts nothing more until it is reopened.
    #[error("{doing} {path}: {text}", path = path.display())]
    Io { doing: &'static str, path: PathBuf, kind: io::ErrorKind, text: String },
    /// The disk is full. The call had no effect and may be retried.
    #[error("no free disk space for {needed} bytes of the log in {dir}", dir = dir.display())]
    Full { dir: PathBuf, needed: u64 },
    #[error("{path} is damaged at byte {offset}: {reason}", path = path.display())]
    Damaged { path: PathBuf, offset: u64, reason: LogDamage },
    #[error("{path} has format {found}, which this version does not support", path = path.display())]
    UnknownFormat { path: PathBuf, found: u32 },
    #[error("{path} has a record of kind {kind} version {version} at byte {offset}, which this version does not support",
        path = path.display())]
    UnknownRecord { path: PathBuf, offset: u64, kind: u8, version: u8 },
    #[error("{path} belongs to group {found}, not to {expected}", path = path.display())]
    ForeignGroup { path: PathBuf, found: u64, expected: GroupId },
    #[error("{path} is missing", path = path.display())]
    SegmentMissing { path: PathBuf },
    #[error("{path} lacks records that this node has written", path = path.display())]
    Outdated { path: PathBuf },
    #[error(
        "{path} is damaged or unreadable, and still lacks records of the earlier log in {aside}",
        path = path.display(), aside = aside.display()
    )]
    RepairUnfinished { path: PathBuf, aside: PathBuf },
    #[error("{path} is not a valid name of a segment", path = path.display())]
    UnknownFile { path: PathBuf },
    #[error("the next entry must have index {expected}, not {found}")]
    Gap { expected: LogIndex, found: LogIndex },
    #[error("the payload of entry {id} has {bytes} bytes; the limit is {limit}")]
    TooLarge { id: LogId, bytes: u64, limit: u64 },
    #[error("entry {requested} was purged; the log is purged up to {purged}")]
    Purged { requested: LogIndex, purged: LogId },
    #[error("cannot purge up to {requested}: the log contains {held} at this index")]
    Conflict { requested: LogId, held: LogId },
    /// Internal inconsistency: the index lists the entry, but it has no location.
    #[error("internal error: entry {index} has no location")]
    MissingLocation { index: LogIndex },
    #[error("the log is closed")]
    Closed,
    #[error("the log's writer stopped unexpectedly")]
    WriterStopped,
    #[error("the log has used up its segment numbers")]
    SegmentNumbersExhausted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogDamage {
    #[error("it does not start with the expected bytes")]
    Magic,
    #[error("the checksum of the header does not match")]
    HeaderChecksum,
    #[error("the header contains an invalid value")]
    HeaderFields,
    #[error("the sequence number in the header does not match the file name")]
    Sequence,
    #[error("the file has {found} bytes instead of {expected}")]
    Size { found: u64, expected: u64 },
    #[error("synced data is missing")]
    MissingData,
    #[error("the checksum of a record's frame does not match")]
    FrameChecksum,
    #[error("a record belongs to another segment or offset")]
    Misplaced,
    #[error("a record of {0} bytes exceeds the segment")]
    TooLong(u64),
    #[error("the checksum of a record's body does not match")]
    BodyChecksum,
    #[error("the padding after a record is not zero")]
    Padding,
    #[error("the body of a record is invalid")]
    Body,
    #[error("the opening record is missing or in the wrong place")]
    Opening,
    #[error("the opening record contradicts the segment before it")]
    MetadataMismatch,
    #[error("a record is out of order")]
    OutOfOrder,
    #[error("this segment was not closed, but a later one is in use")]
    NotClosed,
    #[error("an unused segment contains data")]
    NotBlank,
    #[error("the segment does not follow the one before it")]
    BrokenChain,
    #[error("the record contains another entry than expected")]
    WrongEntry,
    #[error("a record is not authentic")]
    NotAuthentic,
    #[error("the disk cannot read it")]
    Unreadable,
}

impl LogError {
    pub fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Io { doing, path: path.to_owned(), kind: error.kind(), text: error.to_string() }
    }

    /// The file that the disk has changed or lost. Intact files of another log are not such damage.
    pub fn damaged_file(&self) -> Option<&Path> {
        use LogDamage::{BrokenChain, MetadataMismatch, OutOfOrder, Sequence};
        match self {
            Self::Damaged { reason: BrokenChain | MetadataMismatch | OutOfOrder | Sequence, .. } => None,
            Self::Damaged { path, .. } | Self::SegmentMissing { path } | Self::Outdated { path } => {
                Some(path)
            }
            _ => None,
        }
    }

    pub(crate) fn reading(path: &Path, offset: u32) -> impl FnOnce(io::Error) -> Self {
        move |error| match error.kind() {
            io::ErrorKind::NotFound => Self::SegmentMissing { path: path.to_owned() },
            _ if is_damage(&error) => {
                Self::Damaged { path: path.to_owned(), offset: offset.into(), reason: LogDamage::Unreadable }
            }
            _ => Self::io("reading", path)(error),
        }
    }

    /// Whether the call may be retried once there is free space again.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. })
    }
}
