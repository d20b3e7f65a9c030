//! The file `log.end`, which says how far the log was durable (docs/internals/formats/raft-log.md).
//!
//! Zeroes at the end of a segment look like space that was never written. So the evidence must be in another file. The
//! log overwrites it after each sync, but does not wait for the disk. An outdated content is still true.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_sys::file_encryption::{RecordCipher, RecordTrailer};
use elastickv_sys::files::{File, Files, OpenMode, SharedFiles, is_damage};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{FullNodeId, LogId, Term};
use parking_lot::Mutex;

use crate::format::SegmentId;
use crate::format::fields::FixedFieldReader;
use crate::format::header::{check_preamble, with_preamble};
use crate::segment::{Segment, cipher_of, remove_if_exists};
use crate::{LogError, Vote, notes};

const MAGIC: &[u8; 8] = b"ekv-rend";
const CONTENT_BYTES: usize = 80;
/// If the log is encrypted, a trailer authenticates the content. A repair trusts the vote in it.
const MAX_FILE_BYTES: u64 = (CONTENT_BYTES + size_of::<RecordTrailer>()) as u64;

/// The state of a log after a sync. The file is outside the log's directory, so it survives the loss of that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEnd {
    pub vote: Vote,
    pub last: LogId,
    pub(crate) segment: SegmentId,
    /// The end of the synced records in `segment`.
    pub(crate) offset: u32,
    /// The log was closed in this state.
    pub is_final: bool,
}

impl LogEnd {
    pub fn path(log_dir: &Path) -> PathBuf {
        log_dir.with_added_extension("end")
    }

    /// Returns `None` if the file is missing or damaged.
    pub fn read(files: &dyn Files, log_dir: &Path) -> Result<Option<Self>, LogError> {
        let path = Self::path(log_dir);
        let bytes = match files.read(&path, MAX_FILE_BYTES) {
            Err(error) if is_damage(&error) => return Ok(None),
            bytes => bytes.map_err(LogError::io("reading", &path))?,
        };
        let Some((end, content, trailer)) = Self::split(&bytes) else { return Ok(None) };
        let is_authentic = match (cipher_of(files, &path, end.segment), trailer.try_into()) {
            (Some(cipher), Ok(trailer)) => cipher
                .decrypt(end.offset, content, &mut [], trailer)
                .map_err(LogError::io("verifying", &path))?,
            (cipher, _) => trailer.is_empty() && cipher.is_none_or(|cipher| cipher.use_plaintext()),
        };
        let end = is_authentic.then_some(end);
        Ok(end.filter(|end| end.is_final || !SafetyRule::SyncedEnd.is_disabled()))
    }

    /// For a tool that lacks the keys.
    pub fn unverified_last(files: &dyn Files, log_dir: &Path) -> Option<LogId> {
        Self::split(&files.read(&Self::path(log_dir), MAX_FILE_BYTES).ok()?).map(|(end, ..)| end.last)
    }

    /// Also returns the encoded content, and the rest of the file.
    fn split(file: &[u8]) -> Option<(Self, &[u8], &[u8])> {
        let (content, rest) = file.split_at_checked(CONTENT_BYTES)?;
        Some((Self::decode(&mut check_preamble(MAGIC, notes::FORMAT, content).ok()?)?, content, rest))
    }

    fn decode(fields: &mut FixedFieldReader<'_>) -> Option<Self> {
        let term = Term::new(fields.u64()?);
        let voted_for = FullNodeId::from_u64(fields.u64()?);
        Some(Self {
            vote: Vote { term, voted_for, committed: fields.u64()? != 0 },
            last: fields.log_id()?,
            segment: SegmentId::from_u64(fields.u64()?)?,
            offset: fields.u64()?.try_into().ok()?,
            is_final: fields.u64()? != 0,
        })
    }

    pub(crate) fn encode(self) -> [u8; CONTENT_BYTES] {
        let fields = [
            self.vote.term.get(),
            self.vote.voted_for.map_or(0, FullNodeId::get),
            self.vote.committed.into(),
            self.last.term.get(),
            self.last.index.get(),
            self.segment.get(),
            self.offset.into(),
            self.is_final.into(),
        ];
        with_preamble(MAGIC, notes::FORMAT, &fields)
    }

    /// Whether the segment had synced records after this offset.
    pub(crate) fn is_after(self, segment: &Segment, offset: u32) -> bool {
        self.segment == segment.id && self.offset > offset
    }
}

/// Keeps the file up to date, from the call of [`Self::start`] on.
#[derive(Debug)]
pub struct EndFile {
    files: SharedFiles,
    log_dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the log has no vote or no entry.
    end: Option<(LogEnd, Option<Arc<dyn RecordCipher>>)>,
    content: Vec<u8>,
    file: Option<Arc<dyn File>>,
    needs_sync: bool,
}

impl State {
    fn set(&mut self, end: LogEnd, cipher: Option<Arc<dyn RecordCipher>>) {
        let content = end.encode();
        self.content = content.to_vec();
        if let Some(cipher) = cipher.as_ref().filter(|cipher| cipher.is_active()) {
            self.content.extend(cipher.encrypt(end.offset, &content, &mut []));
        }
        self.end = Some((end, cipher));
    }
}

impl EndFile {
    pub(crate) fn new(files: SharedFiles, log_dir: &Path) -> Self {
        let state = State { content: vec![0; CONTENT_BYTES], ..State::default() };
        Self { files, log_dir: log_dir.to_owned(), state: Mutex::new(state) }
    }

    pub fn path(&self) -> PathBuf {
        LogEnd::path(&self.log_dir)
    }

    /// Replaces the file of the previous process. Must be called before the log changes.
    pub fn start(&self) -> Result<(), LogError> {
        self.create(&mut self.state.lock())
    }

    /// On a full disk, the log goes on without the file, until [`Self::repair`] creates it.
    fn create(&self, state: &mut State) -> Result<(), LogError> {
        let path = self.path();
        remove_if_exists(&*self.files, &path)?;
        let write = || {
            let file = self.files.open(&path, OpenMode::New)?;
            file.write_all_at(&state.content, 0)?;
            file.sync_data().map(|()| file)
        };
        state.file = match write() {
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => None,
            written => Some(written.map_err(LogError::io("writing", &path))?),
        };
        notes::sync_parent(&*self.files, &path).map_err(LogError::io("syncing the directory of", &path))
    }

    /// Runs before the calls of a batch are answered.
    pub(crate) fn update(&self, end: LogEnd, segment: &Segment) {
        let mut state = self.state.lock();
        state.set(end, segment.cipher.clone());
        if let Some(file) = &state.file {
            // After an error, the file is outdated or damaged. Both are safe, and the scrub repairs them.
            drop(file.write_all_at(&state.content, 0));
            state.needs_sync = true;
        }
    }

    pub fn needs_sync(&self) -> bool {
        self.state.lock().needs_sync
    }

    /// Does not block the log.
    pub fn sync(&self) -> Result<(), LogError> {
        let mut state = self.state.lock();
        state.needs_sync = false;
        let file = state.file.clone();
        drop(state);
        file.map_or(Ok(()), |file| file.sync_data()).map_err(LogError::io("syncing", &self.path()))
    }

    /// Writes the file again if it differs from memory. Returns whether it was damaged.
    pub fn repair(&self) -> Result<bool, LogError> {
        let mut state = self.state.lock();
        let has_existed = state.file.is_some();
        let content = self.files.read(&self.path(), MAX_FILE_BYTES);
        if has_existed && content.is_ok_and(|content| content == state.content) {
            return Ok(false);
        }
        self.create(&mut state).map(|()| has_existed)
    }

    /// Records that the closed log has no later state.
    pub fn finish(&self) -> Result<(), LogError> {
        let mut state = self.state.lock();
        if let Some((end, cipher)) = state.end.take() {
            state.set(LogEnd { is_final: true, ..end }, cipher);
        }
        self.create(&mut state)
    }
}
