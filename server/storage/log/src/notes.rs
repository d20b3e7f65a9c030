//! Two small files that say what a log should contain (docs/internals/formats/raft-log.md).

use std::io;
use std::path::{Path, PathBuf};

use elastickv_sys::atomic_file;
use elastickv_sys::files::{Files, is_damage};
use elastickv_types::{FullNodeId, LogId, Term};

use crate::format::fields::FixedFieldReader;
use crate::format::header::{check_preamble, with_preamble};
use crate::segment::remove_if_exists;
use crate::{Log, LogError, Vote};

/// 0.1.0 takes this name for an invalid segment, so it refuses a log that has lost records.
pub(crate) const LOST_FILE: &str = "lost.log";
const LOST_MAGIC: &[u8; 8] = b"ekv-lost";
const END_MAGIC: &[u8; 8] = b"ekv-rend";
const FORMAT: u32 = 1;
const FILE_BYTES: usize = 56;

/// The state in which a log was closed. The file is outside the log's directory, so it survives the loss of that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEnd {
    pub vote: Vote,
    pub last: LogId,
}

impl LogEnd {
    pub fn of(log: &Log) -> Option<Self> {
        Some(Self { vote: log.vote()?, last: log.last_id()? })
    }

    pub fn path(log_dir: &Path) -> PathBuf {
        log_dir.with_extension("end")
    }

    /// Returns `None` if the file is missing or damaged.
    pub fn read(files: &dyn Files, log_dir: &Path) -> Result<Option<Self>, LogError> {
        let decode = |fields: &mut FixedFieldReader<'_>| {
            let term = Term::new(fields.u64()?);
            let voted_for = FullNodeId::from_u64(fields.u64()?);
            let committed = fields.u64()? != 0;
            Some(Self { vote: Vote { term, voted_for, committed }, last: fields.log_id()? })
        };
        read(files, &Self::path(log_dir), END_MAGIC, decode)
    }

    pub fn write(self, files: &dyn Files, log_dir: &Path) -> Result<(), LogError> {
        let Self { vote, last } = self;
        let voted_for = vote.voted_for.map_or(0, FullNodeId::get);
        let fields = [vote.term.get(), voted_for, vote.committed.into(), last.term.get(), last.index.get()];
        write(files, &Self::path(log_dir), END_MAGIC, &fields)
    }

    /// Must be called before the log changes.
    pub fn remove(files: &dyn Files, log_dir: &Path) -> Result<(), LogError> {
        remove(files, &Self::path(log_dir))
    }
}

/// What a repaired log lacks. Its node has made promises with these records, and must still keep them (ADR 107).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LostRecords {
    /// The log had entries up to this one.
    Entries { last: LogId },
    /// The node may have voted in any term. Without `last`, it may also have acknowledged any entry.
    Vote { last: Option<LogId> },
}

impl LostRecords {
    pub const EVERYTHING: Self = Self::Vote { last: None };

    pub fn last(self) -> Option<LogId> {
        match self {
            Self::Entries { last } => Some(last),
            Self::Vote { last } => last,
        }
    }

    pub(crate) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Entries { last }, Self::Entries { last: other }) => {
                Self::Entries { last: last.max(other) }
            }
            _ => Self::Vote { last: self.last().zip(other.last()).map(|(last, other)| last.max(other)) },
        }
    }

    pub fn path(log_dir: &Path) -> PathBuf {
        log_dir.join(LOST_FILE)
    }

    /// Returns `None` if nothing is lost.
    pub fn read(files: &dyn Files, log_dir: &Path) -> Result<Option<Self>, LogError> {
        let path = Self::path(log_dir);
        if !files.exists(&path).map_err(LogError::io("looking for", &path))? {
            return Ok(None);
        }
        let decode = |fields: &mut FixedFieldReader<'_>| match (fields.u64()?, fields.log_id()?) {
            (1, last) => Some(Self::Entries { last }),
            (2, last) => Some(Self::Vote { last: Some(last) }),
            _ => None,
        };
        Ok(Some(read(files, &path, LOST_MAGIC, decode)?.unwrap_or(Self::EVERYTHING)))
    }

    pub fn write(self, files: &dyn Files, log_dir: &Path) -> Result<(), LogError> {
        let fields = match self {
            Self::Entries { last } => [1, last.term.get(), last.index.get()],
            Self::Vote { last: Some(last) } => [2, last.term.get(), last.index.get()],
            Self::Vote { last: None } => [3, 0, 0],
        };
        write(files, &Self::path(log_dir), LOST_MAGIC, &fields)
    }

    pub fn remove(files: &dyn Files, log_dir: &Path) -> Result<(), LogError> {
        remove(files, &Self::path(log_dir))
    }
}

fn read<T>(
    files: &dyn Files,
    path: &Path,
    magic: &[u8; 8],
    decode: impl FnOnce(&mut FixedFieldReader<'_>) -> Option<T>,
) -> Result<Option<T>, LogError> {
    match files.read(path, FILE_BYTES as u64) {
        Ok(bytes) if bytes.len() == FILE_BYTES => {
            Ok(check_preamble(magic, FORMAT, &bytes).ok().and_then(|mut fields| decode(&mut fields)))
        }
        Err(error) if !is_damage(&error) => Err(LogError::io("reading", path)(error)),
        _ => Ok(None),
    }
}

fn write(files: &dyn Files, path: &Path, magic: &[u8; 8], fields: &[u64]) -> Result<(), LogError> {
    atomic_file::replace(files, path, &with_preamble::<FILE_BYTES>(magic, FORMAT, fields))
        .map_err(LogError::io("writing", path))
}

fn remove(files: &dyn Files, path: &Path) -> Result<(), LogError> {
    remove_if_exists(files, path)?;
    // An earlier process may have removed the file without a sync.
    sync_parent(files, path).map_err(LogError::io("syncing the directory of", path))
}

pub(crate) fn sync_parent(files: &dyn Files, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| files.sync_dir(parent))
}
