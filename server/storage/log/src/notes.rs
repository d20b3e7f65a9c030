//! Small files that say what a log should contain (docs/internals/formats/raft-log.md).

use std::io;
use std::path::{Path, PathBuf};

use elastickv_sys::atomic_file;
use elastickv_sys::files::{Files, is_damage};
use elastickv_types::LogId;

use crate::LogError;
use crate::format::fields::FixedFieldReader;
use crate::format::header::{check_preamble, with_preamble};
use crate::segment::remove_if_exists;

pub(crate) const LOST_FILE: &str = "lost.log";
const LOST_MAGIC: &[u8; 8] = b"ekv-lost";
const LOST_BYTES: usize = 56;
pub(crate) const FORMAT: u32 = 1;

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
        // Unlike a search for the file, this fails if the whole directory is missing.
        if !files
            .list(log_dir)
            .map_err(LogError::io("listing", log_dir))?
            .iter()
            .any(|name| name == LOST_FILE)
        {
            return Ok(None);
        }
        let decode = |fields: &mut FixedFieldReader<'_>| match (fields.u64()?, fields.log_id()?) {
            (1, last) => Some(Self::Entries { last }),
            (2, last) => Some(Self::Vote { last: Some(last) }),
            _ => None,
        };
        let decoded = match files.read(&path, LOST_BYTES as u64) {
            Ok(bytes) if bytes.len() == LOST_BYTES => {
                check_preamble(LOST_MAGIC, FORMAT, &bytes).ok().and_then(|mut fields| decode(&mut fields))
            }
            Err(error) if !is_damage(&error) => return Err(LogError::io("reading", &path)(error)),
            _ => None,
        };
        Ok(Some(decoded.unwrap_or(Self::EVERYTHING)))
    }

    pub fn write(self, files: &dyn Files, log_dir: &Path) -> Result<(), LogError> {
        let fields = match self {
            Self::Entries { last } => [1, last.term.get(), last.index.get()],
            Self::Vote { last: Some(last) } => [2, last.term.get(), last.index.get()],
            Self::Vote { last: None } => [3, 0, 0],
        };
        let path = Self::path(log_dir);
        atomic_file::replace(files, &path, &with_preamble::<LOST_BYTES>(LOST_MAGIC, FORMAT, &fields))
            .map_err(LogError::io("writing", &path))
    }

    pub fn remove(files: &dyn Files, log_dir: &Path) -> Result<(), LogError> {
        let path = Self::path(log_dir);
        remove_if_exists(files, &path)?;
        // An earlier process may have removed the file without a sync.
        sync_parent(files, &path).map_err(LogError::io("syncing the directory of", &path))
    }
}

pub(crate) fn sync_parent(files: &dyn Files, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| files.sync_dir(parent))
}
