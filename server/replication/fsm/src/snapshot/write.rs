//! Writes a snapshot, section by section.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use elastickv_sys::files::{File, Files, OpenMode};
use elastickv_types::{RequestId, Timestamp};

use super::{
    HEADER_V2_LEN, MAGIC_V1, MAGIC_V2, MAX_SECTION_LEN, OMITS_ROWS, OUTCOME_BYTES, SECTION_BYTES,
    SnapshotFileError, SnapshotHead, SnapshotSummary, TAG_END, TAG_LOCKS, TAG_REQUESTS, TAG_ROWS, TAG_STATE,
    TAG_TRANSACTIONS,
};
use crate::state::{CommitPosition, TransactionOutcome};

/// A snapshot that is being written. It is valid only after [`SnapshotWriter::finish`].
#[derive(Debug)]
pub struct SnapshotWriter {
    file: Arc<dyn File>,
    path: PathBuf,
    offset: u64,
    crc32c: u32,
    /// The content of the next section.
    section_body: BytesMut,
    section_tag: u8,
    rows: u64,
    sections: u64,
}

impl SnapshotWriter {
    /// Creates a file with the header and the state section.
    pub fn create(files: &dyn Files, path: &Path, head: &SnapshotHead) -> Result<Self, SnapshotFileError> {
        let file = files.open(path, OpenMode::New).map_err(|error| io_error(path, error))?;
        let mut writer = Self {
            file,
            path: path.to_owned(),
            offset: 0,
            crc32c: 0,
            section_body: BytesMut::new(),
            section_tag: TAG_REQUESTS,
            rows: 0,
            sections: 0,
        };
        writer.write(&header(head))?;
        let version = head.applied.state.cluster_version().0.to_be_bytes();
        writer.section(TAG_STATE, &[version.as_slice(), &head.encode()].concat())?;
        Ok(writer)
    }

    /// Adds the result of a request. Requests come first, in ascending order.
    pub fn request(&mut self, request: &RequestId, first: CommitPosition) -> Result<(), SnapshotFileError> {
        self.append(TAG_REQUESTS, &[request.as_bytes(), &first.to_bytes()])
    }

    /// Adds an ended transaction. Transactions come after the requests, in the order of their start
    /// timestamps.
    pub fn transaction(
        &mut self,
        start_ts: Timestamp,
        outcome: TransactionOutcome,
    ) -> Result<(), SnapshotFileError> {
        let mut outcome = outcome.to_bytes();
        outcome.resize(OUTCOME_BYTES, 0);
        self.append(TAG_TRANSACTIONS, &[&start_ts.get().to_be_bytes(), &outcome])
    }

    /// Adds a lock in its stored form. Locks come after the transactions, in key order.
    pub fn lock(&mut self, key: &[u8], value: &[u8]) -> Result<(), SnapshotFileError> {
        self.pair(TAG_LOCKS, key, value)
    }

    /// Adds a row in its stored form. Rows come after the locks, in key order.
    pub fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), SnapshotFileError> {
        self.rows += 1;
        self.pair(TAG_ROWS, key, value)
    }

    fn pair(&mut self, tag: u8, key: &[u8], value: &[u8]) -> Result<(), SnapshotFileError> {
        let too_long = |error| io_error(&self.path, io::Error::other(error));
        let len = |part: &[u8]| u32::try_from(part.len()).map(u32::to_be_bytes).map_err(too_long);
        let (key_len, value_len) = (len(key)?, len(value)?);
        self.append(tag, &[&key_len, key, &value_len, value])
    }

    pub fn bytes(&self) -> u64 {
        self.offset
    }

    /// Syncs the sections that are complete.
    pub fn sync(&self) -> Result<(), SnapshotFileError> {
        self.file.sync_data().map_err(|error| io_error(&self.path, error))
    }

    /// Writes the end section and syncs the file.
    pub fn finish(self) -> Result<SnapshotSummary, SnapshotFileError> {
        self.end(&[])
    }

    /// Like [`Self::finish`], if rows are missing on purpose. A new name then cannot turn the file into a full copy.
    pub fn finish_without_all_rows(self) -> Result<SnapshotSummary, SnapshotFileError> {
        self.end(&[OMITS_ROWS])
    }

    fn end(mut self, flags: &[u8]) -> Result<SnapshotSummary, SnapshotFileError> {
        self.flush()?;
        let sections = self.sections + 1;
        self.section(TAG_END, &[&self.rows.to_be_bytes(), &sections.to_be_bytes(), flags].concat())?;
        self.sync()?;
        Ok(SnapshotSummary { rows: self.rows, bytes: self.offset, crc32c: self.crc32c })
    }

    /// Appends one element. A section ends if the tag changes or the section is full.
    fn append(&mut self, tag: u8, parts: &[&[u8]]) -> Result<(), SnapshotFileError> {
        if self.section_tag != tag {
            self.flush()?;
            self.section_tag = tag;
        }
        parts.iter().for_each(|part| self.section_body.put_slice(part));
        if self.section_body.len() >= SECTION_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), SnapshotFileError> {
        if self.section_body.is_empty() {
            return Ok(());
        }
        let body = self.section_body.split();
        self.section(self.section_tag, &body)
    }

    fn section(&mut self, tag: u8, body: &[u8]) -> Result<(), SnapshotFileError> {
        // No reader accepts longer sections.
        if body.len() as u64 > MAX_SECTION_LEN {
            let reason = format!("a section of {} bytes is too long", body.len());
            return Err(io_error(&self.path, io::Error::other(reason)));
        }
        let mut out = BytesMut::with_capacity(body.len() + 13);
        out.put_u8(tag);
        out.put_u64(body.len() as u64);
        out.put_slice(body);
        let crc = elastickv_crc::crc32c(&out);
        out.put_u32(crc);
        self.sections += 1;
        self.write(&out)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), SnapshotFileError> {
        self.file.write_all_at(bytes, self.offset).map_err(|error| io_error(&self.path, error))?;
        self.offset += bytes.len() as u64;
        self.crc32c = elastickv_crc::crc32c_append(self.crc32c, bytes);
        Ok(())
    }
}

fn header(head: &SnapshotHead) -> BytesMut {
    let ceiling_ms = head.applied.state.ceiling.unix_ms();
    let mut out = BytesMut::new();
    match head.applied.state.raft.cutover {
        None => {
            out.put_slice(MAGIC_V1);
            out.put_u64(ceiling_ms);
        }
        Some(cutover) => {
            out.put_slice(MAGIC_V2);
            out.put_u16(*HEADER_V2_LEN.start());
            out.put_u64(ceiling_ms);
            out.put_u64(cutover.get());
        }
    }
    out
}

fn io_error(path: &Path, error: io::Error) -> SnapshotFileError {
    SnapshotFileError::Io { file: path.display().to_string(), error }
}
