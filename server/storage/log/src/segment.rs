//! A segment file. It is created at its full size, filled once from front to back, and removed as a whole.
//!
//! A segment is created under a temporary name, allocated, given its header, synced and then renamed. A file with a
//! segment's name therefore always has a complete header and its full size.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_sys::file_encryption::RecordCipher;
use elastickv_sys::files::{File, Files, OpenMode};
use elastickv_types::{GroupId, LogId, LogIndex};

use crate::format::frame::ENCRYPTED_VERSION;
use crate::format::{Frame, HEADER_BYTES, SegmentHeader, SegmentId, Seq};
use crate::notes::LOST_FILE;
use crate::{LogDamage, LogError};

const EXTENSION: &str = ".log";
const UNFINISHED: &str = ".log.new";
/// The number of bytes to zero between two syncs. A larger step would delay the syncs of the current segment.
const ZEROING_STEP_BYTES: usize = 256 * 1024;

/// The additional bytes that a file system writes to its journal when a sync includes new blocks.
const METADATA_BYTES_PER_SYNC: u64 = 12 * 1024;

/// How the space of a new segment is prepared. In both cases, the segment reads as zeroes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Preallocation {
    /// Later syncs need not write file-system metadata, but each byte of the segment is written twice.
    WriteZeroes,
    AllocateOnly,
}

impl Preallocation {
    /// Chooses the way that writes fewer bytes to the disk.
    pub(crate) fn cheapest(bytes_per_sync: u64) -> Self {
        if bytes_per_sync > METADATA_BYTES_PER_SYNC { Self::AllocateOnly } else { Self::WriteZeroes }
    }
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub seq: Seq,
    pub id: SegmentId,
    pub size: u32,
    pub path: PathBuf,
    pub file: Arc<dyn File>,
    /// `None` if the file system encrypts nothing.
    pub cipher: Option<Arc<dyn RecordCipher>>,
}

/// A segment and the range of entries written to it.
#[derive(Clone, Debug)]
pub(crate) struct UsedSegment {
    pub segment: Arc<Segment>,
    /// The last entry in the segment that was not truncated.
    pub last: Option<LogIndex>,
    /// The lowest index ever written to the segment, including truncated and purged entries.
    pub first: Option<LogIndex>,
}

impl UsedSegment {
    pub(crate) fn blank(segment: Arc<Segment>) -> Self {
        Self { segment, last: None, first: None }
    }

    pub(crate) fn add_entry(&mut self, index: LogIndex) {
        self.last = Some(index);
        self.first = Some(self.first.map_or(index, |first| first.min(index)));
    }

    pub(crate) fn truncate(&mut self, kept: Option<LogId>) {
        self.last = self.last.min(kept.map(|kept| kept.index));
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogFileKind {
    Segment(Seq),
    /// The creation of this segment was interrupted by a crash.
    Unfinished,
    /// The name has the suffix of a segment, but is not a valid segment name.
    Invalid,
    Other,
}

impl LogFileKind {
    pub(crate) fn read(name: &str) -> Self {
        if name.ends_with(UNFINISHED) {
            return Self::Unfinished;
        }
        let Some(number) = name.strip_suffix(EXTENSION).filter(|_| name != LOST_FILE) else {
            return Self::Other;
        };
        let seq = number.parse().ok().and_then(Seq::from_u64);
        seq.filter(|seq| file_name(*seq) == name).map_or(Self::Invalid, Self::Segment)
    }
}

pub(crate) fn file_name(seq: Seq) -> String {
    format!("{:010}{EXTENSION}", seq.get())
}

impl Segment {
    /// Creates a segment that reads as zeroes. Its name is durable when this returns.
    pub(crate) fn create(
        files: &dyn Files,
        dir: &Path,
        header: SegmentHeader,
        preallocation: Preallocation,
    ) -> Result<Self, LogError> {
        let path = dir.join(file_name(header.seq));
        let unfinished = path.with_extension("log.new");
        remove_if_exists(files, &unfinished)?;
        let file = fill(files, &unfinished, &header, preallocation).map_err(|error| {
            // Remove the unfinished file to free its disk space.
            let _ = files.remove_file(&unfinished);
            match error {
                LogError::Io { kind: io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, .. } => {
                    LogError::Full { dir: dir.to_owned(), needed: u64::from(header.size) }
                }
                other => other,
            }
        })?;
        files.rename(&unfinished, &path).map_err(LogError::io("renaming", &unfinished))?;
        files.sync_dir(dir).map_err(LogError::io("syncing", dir))?;
        let cipher = cipher_of(files, &path, header.id);
        Ok(Self { seq: header.seq, id: header.id, size: header.size, path, file, cipher })
    }

    /// Opens an existing segment and checks its header and its size.
    pub(crate) fn open(files: &dyn Files, dir: &Path, seq: Seq, group: GroupId) -> Result<Self, LogError> {
        let path = dir.join(file_name(seq));
        let damaged = |offset, reason| LogError::Damaged { path: path.clone(), offset, reason };
        let file = files.open(&path, OpenMode::Write).map_err(LogError::reading(&path, 0))?;
        let len = file.len().map_err(LogError::io("opening", &path))?;
        if len < u64::from(HEADER_BYTES) {
            return Err(damaged(len, LogDamage::Size { found: len, expected: u64::from(HEADER_BYTES) }));
        }
        let mut bytes = [0; HEADER_BYTES as usize];
        file.read_exact_at(&mut bytes, 0).map_err(LogError::reading(&path, 0))?;
        let header = SegmentHeader::decode(&bytes).map_err(|bad| bad.into_error(path.clone()))?;
        if header.group != group {
            return Err(LogError::ForeignGroup { path, found: header.group.get(), expected: group });
        }
        if header.seq != seq {
            return Err(damaged(32, LogDamage::Sequence));
        }
        let expected = u64::from(header.size);
        if len != expected {
            return Err(damaged(len.min(expected), LogDamage::Size { found: len, expected }));
        }
        let cipher = cipher_of(files, &path, header.id);
        Ok(Self { seq, id: header.id, size: header.size, path, file, cipher })
    }

    /// `None` while new records are not encrypted.
    pub(crate) fn active_cipher(&self) -> Option<&dyn RecordCipher> {
        self.cipher.as_deref().filter(|cipher| cipher.is_active())
    }

    /// Verifies and decrypts a body whose checksum is correct.
    pub(crate) fn content<'b>(&self, frame: &Frame, body: &'b [u8]) -> Result<Cow<'b, [u8]>, LogError> {
        let forged = || self.damaged(frame.offset, LogDamage::NotAuthentic);
        if !frame.is_encrypted {
            let is_allowed = self.cipher.as_ref().is_none_or(|cipher| cipher.use_plaintext());
            return is_allowed.then_some(Cow::Borrowed(body)).ok_or_else(forged);
        }
        // A missing key is no damage.
        let cipher = self.active_cipher().ok_or_else(|| LogError::UnknownRecord {
            path: self.path.clone(),
            offset: frame.offset.into(),
            kind: frame.kind as u8,
            version: ENCRYPTED_VERSION,
        })?;
        let (encrypted, trailer) = body.split_last_chunk().ok_or_else(forged)?;
        let mut content = encrypted.to_vec();
        let decrypted = cipher.decrypt(frame.offset, &frame.authenticated_fields(), &mut content, trailer);
        decrypted.map_err(self.io("decrypting"))?.then_some(Cow::Owned(content)).ok_or_else(forged)
    }

    pub(crate) fn damaged(&self, offset: u32, reason: LogDamage) -> LogError {
        LogError::Damaged { path: self.path.clone(), offset: u64::from(offset), reason }
    }

    pub(crate) fn io(&self, doing: &'static str) -> impl FnOnce(io::Error) -> LogError + '_ {
        LogError::io(doing, &self.path)
    }

    /// No failed read stops the log. Its users try again, or ask other members.
    pub(crate) fn read(&self, at: u32, bytes: &mut [u8]) -> Result<(), LogError> {
        self.file.read_exact_at(bytes, u64::from(at)).map_err(|_| self.damaged(at, LogDamage::Unreadable))
    }
}

pub(crate) fn cipher_of(files: &dyn Files, path: &Path, id: SegmentId) -> Option<Arc<dyn RecordCipher>> {
    files.encryption()?.record_cipher(path, id.get())
}

pub(crate) fn remove_if_exists(files: &dyn Files, path: &Path) -> Result<(), LogError> {
    match files.remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(LogError::io("removing", path)(error)),
        _ => Ok(()),
    }
}

fn fill(
    files: &dyn Files,
    path: &Path,
    header: &SegmentHeader,
    mut preallocation: Preallocation,
) -> Result<Arc<dyn File>, LogError> {
    let failed = |doing| LogError::io(doing, path);
    let file = files.open(path, OpenMode::New).map_err(failed("creating"))?;
    match file.allocate(u64::from(header.size)) {
        // Some file systems do not support preallocation. Writing the zeroes then allocates the space.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            preallocation = Preallocation::WriteZeroes
        }
        other => other.map_err(failed("allocating space for"))?,
    }
    let size = if preallocation == Preallocation::WriteZeroes { header.size as usize } else { 0 };
    let zeroes = vec![0; size.min(ZEROING_STEP_BYTES)];
    for at in (0..size).step_by(ZEROING_STEP_BYTES) {
        let chunk = zeroes.get(..zeroes.len().min(size - at)).unwrap_or_default();
        file.write_all_at(chunk, at as u64).map_err(failed("filling"))?;
        if at + chunk.len() < size {
            file.sync_data().map_err(failed("syncing"))?;
        }
    }
    file.write_all_at(&header.encode(), 0).map_err(failed("filling"))?;
    file.sync_data().map_err(failed("syncing"))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_have_one_valid_form() {
        let seq = Seq::from_u64(12).unwrap();
        assert_eq!(LogFileKind::read(&file_name(seq)), LogFileKind::Segment(seq));
        assert_eq!(LogFileKind::read("0000000012.log.new"), LogFileKind::Unfinished);
        for invalid in ["12.log", "0000000000.log", "+000000012.log", "x.log", "9999999999.log"] {
            assert_eq!(LogFileKind::read(invalid), LogFileKind::Invalid, "{invalid}");
        }
        assert_eq!(LogFileKind::read("identity"), LogFileKind::Other);
    }
}
