//! The file `log.end`, which says how far the log was durable (docs/internals/formats/raft-log.md).
//!
//! Zeroes at the end of a segment look like space that was never written. So the evidence must be in another file. The
//! log overwrites it after each sync, but does not wait for the disk. An outdated content is still true.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_sys::files::{File, Files, OpenMode, SharedFiles};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{FullNodeId, LogId, Term};
use parking_lot::Mutex;

use crate::format::SegmentId;
use crate::format::fields::FixedFieldReader;
use crate::format::header::with_preamble;
use crate::segment::{Segment, remove_if_exists};
use crate::{LogError, Vote, notes};

const MAGIC: &[u8; 8] = b"ekv-rend";
const FILE_BYTES: usize = 80;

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
        log_dir.with_extension("end")
    }

    /// Returns `None` if the file is missing or damaged.
    pub fn read(files: &dyn Files, log_dir: &Path) -> Result<Option<Self>, LogError> {
        let end = notes::read::<_, FILE_BYTES>(files, &Self::path(log_dir), MAGIC, Self::decode)?;
        Ok(end.filter(|end| end.is_final || !SafetyRule::SyncedEnd.is_disabled()))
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

    pub(crate) fn encode(self) -> [u8; FILE_BYTES] {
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
    end: Option<LogEnd>,
    file: Option<Arc<dyn File>>,
    needs_sync: bool,
}

impl State {
    fn content(&self) -> [u8; FILE_BYTES] {
        self.end.map_or([0; FILE_BYTES], LogEnd::encode)
    }
}

impl EndFile {
    pub(crate) fn new(files: SharedFiles, log_dir: &Path) -> Self {
        Self { files, log_dir: log_dir.to_owned(), state: Mutex::default() }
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
            file.write_all_at(&state.content(), 0)?;
            file.sync_data().map(|()| file)
        };
        state.file = match write() {
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => None,
            written => Some(written.map_err(LogError::io("writing", &path))?),
        };
        notes::sync_parent(&*self.files, &path).map_err(LogError::io("syncing the directory of", &path))
    }

    /// Runs before the calls of a batch are answered.
    pub(crate) fn update(&self, end: LogEnd) {
        let mut state = self.state.lock();
        state.end = Some(end);
        if let Some(file) = &state.file {
            // After an error, the file is outdated or damaged. Both are safe, and the scrub repairs them.
            drop(file.write_all_at(&end.encode(), 0));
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
        let content = self.files.read(&self.path(), FILE_BYTES as u64);
        if has_existed && content.is_ok_and(|content| content == state.content()) {
            return Ok(false);
        }
        self.create(&mut state).map(|()| has_existed)
    }

    /// Records that the closed log has no later state.
    pub fn finish(&self) -> Result<(), LogError> {
        let mut state = self.state.lock();
        state.end = state.end.map(|end| LogEnd { is_final: true, ..end });
        self.create(&mut state)
    }
}
