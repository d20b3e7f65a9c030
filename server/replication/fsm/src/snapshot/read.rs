//! Reads and verifies a snapshot.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use elastickv_sys::files::{File, Files, OpenMode};
use elastickv_types::{GroupId, LogIndex, RequestId, Timestamp};

use super::{
    FRAME_BYTES, HEADER_V2_LEN, MAGIC_V1, MAGIC_V2, MAX_SECTION_LEN, OMITS_ROWS, OUTCOME_BYTES,
    SnapshotFileError, SnapshotHead, TAG_END, TAG_LOCKS, TAG_REQUESTS, TAG_ROWS, TAG_STATE, TAG_TRANSACTIONS,
};
use crate::command::request_created_at;
use crate::perform::read_lock;
use crate::state::{
    ClusterVersion, CommitPosition, LockTable, RequestTable, SupportedVersions, TransactionOutcome,
};

/// Size of a request: its id, a timestamp and an index.
const REQUEST_BYTES: usize = 32;
/// Size of an ended transaction: its start timestamp and its outcome.
const TRANSACTION_BYTES: usize = 8 + OUTCOME_BYTES;

pub fn read_snapshot_head(
    files: &dyn Files,
    path: &Path,
    group: GroupId,
) -> Result<SnapshotHead, SnapshotFileError> {
    SnapshotReader::open(files, path, group).map(|reader| reader.head)
}

/// A snapshot that is being read. The content of a section is returned only if its checksum is correct.
#[derive(Debug)]
pub struct SnapshotReader {
    file: SectionFile,
    offset: u64,
    head: SnapshotHead,
    checker: ContentChecker,
}

/// Checks the order and the number of the elements in all sections after the state section.
#[derive(Debug, Default)]
struct ContentChecker {
    last_kind: Option<SectionKind>,
    last_request: Option<RequestId>,
    requests: usize,
    last_transaction: Option<Timestamp>,
    transactions: usize,
    locks: usize,
    last_key: Option<Bytes>,
    rows: u64,
    sections: u64,
    needs_all_rows: bool,
}

/// The verified rows of one section, as keys and stored values. The rows are decoded one at a time. A decoded
/// list of very small rows would need seven times as much memory as the section.
#[derive(derive_more::Debug)]
// The debug output omits user data.
#[debug("SnapshotRows({} bytes)", _0.len())]
pub struct SnapshotRows(Bytes);

impl Iterator for SnapshotRows {
    type Item = (Bytes, Bytes);

    fn next(&mut self) -> Option<(Bytes, Bytes)> {
        take_part(&mut self.0).ok().zip(take_part(&mut self.0).ok())
    }
}

#[derive(Debug)]
pub enum SnapshotSection {
    Requests(Vec<(RequestId, CommitPosition)>),
    Transactions(Vec<(Timestamp, TransactionOutcome)>),
    /// The keys and stored values of locks. Each key contains the start timestamp and the expiry time of its lock.
    Locks(SnapshotRows),
    Rows(SnapshotRows),
}

/// Section types, in the required order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
enum SectionKind {
    Requests,
    Transactions,
    Locks,
    Rows,
}

impl SnapshotReader {
    pub fn open(files: &dyn Files, path: &Path, group: GroupId) -> Result<Self, SnapshotFileError> {
        let io_error = |error| SnapshotFileError::Io { file: path.display().to_string(), error };
        Self::from_file(files.open(path, OpenMode::Read).map_err(io_error)?, path, group)
    }

    /// Reads a file that is already open. This works even if the file has been deleted since it was opened.
    /// The path is only used in error messages.
    pub fn from_file(file: Arc<dyn File>, path: &Path, group: GroupId) -> Result<Self, SnapshotFileError> {
        let name = path.display().to_string();
        let len = file.len().map_err(|error| SnapshotFileError::Io { file: name.clone(), error })?;
        let (file, mut offset) = (SectionFile { file, name, len }, 0);
        let (ceiling_ms, cutover) = file.header(&mut offset)?;
        let start = offset;
        let (tag, mut body) = file.section(&mut offset)?;
        let damaged = |reason| file.damaged(start, reason);
        if tag != TAG_STATE {
            return Err(damaged(format!(
                "the first section has tag {tag:#04x}, which is not the tag of the state"
            )));
        }
        // The state of a newer build would look damaged, and a damaged snapshot is discarded.
        let version =
            body.try_get_u32().map_err(|_| damaged("the state has no cluster version".to_owned()))?;
        SupportedVersions::of_this_build()
            .check_stored(ClusterVersion(version))
            .map_err(|error| SnapshotFileError::Unsupported { file: file.name.clone(), error })?;
        let head = SnapshotHead::decode(&body).map_err(damaged)?;
        if head.applied.state.cluster_version() != ClusterVersion(version) {
            return Err(damaged("the state has two different cluster versions".to_owned()));
        }
        if head.group != group {
            return Err(SnapshotFileError::OtherGroup {
                file: file.name,
                found: head.group.get(),
                expected: group,
            });
        }
        if head.applied.state.raft.cutover != cutover {
            return Err(damaged("header and state have different cutovers".to_owned()));
        }
        if head.applied.state.ceiling.unix_ms() != ceiling_ms {
            return Err(damaged("header and state have different ceilings".to_owned()));
        }
        Ok(Self { file, offset, head, checker: ContentChecker { sections: 1, ..ContentChecker::default() } })
    }

    /// Makes the end section fail if the writer has left rows out.
    pub fn require_all_rows(&mut self) {
        self.checker.needs_all_rows = true;
    }

    pub fn head(&self) -> &SnapshotHead {
        &self.head
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next section, or `None` after a valid end section.
    pub fn next_section(&mut self) -> Result<Option<SnapshotSection>, SnapshotFileError> {
        let (start, mut end) = (self.offset, self.offset);
        let (tag, body) = self.file.section(&mut end)?;
        self.offset = end;
        let checker = &mut self.checker;
        checker.sections += 1;
        let result = match tag {
            TAG_REQUESTS => checker.split_requests(&body).map(SnapshotSection::Requests).map(Some),
            TAG_TRANSACTIONS => {
                checker.split_transactions(&body).map(SnapshotSection::Transactions).map(Some)
            }
            TAG_LOCKS => checker.check_locks(body).map(SnapshotSection::Locks).map(Some),
            TAG_ROWS => checker.check_rows(body).map(SnapshotSection::Rows).map(Some),
            TAG_END => checker.check_end(body, self.file.len.saturating_sub(end)).map(|()| None),
            _ => Err(format!("a section has the unknown tag {tag:#04x}")),
        };
        result.map_err(|reason| self.file.damaged(start, reason))
    }
}

impl ContentChecker {
    fn begin(&mut self, kind: SectionKind) -> Result<(), String> {
        if Some(kind) < self.last_kind {
            return Err("a section is out of order".to_owned());
        }
        if self.last_kind.replace(kind) != Some(kind) {
            self.last_key = None;
        }
        Ok(())
    }

    fn split_transactions(&mut self, body: &[u8]) -> Result<Vec<(Timestamp, TransactionOutcome)>, String> {
        self.begin(SectionKind::Transactions)?;
        let (chunks, rest) = body.as_chunks::<TRANSACTION_BYTES>();
        if !rest.is_empty() {
            return Err("it contains an incomplete transaction".to_owned());
        }
        self.transactions += chunks.len();
        if self.transactions > LockTable::MAX_OUTCOMES {
            return Err("it contains too many transactions".to_owned());
        }
        let mut all = Vec::with_capacity(chunks.len());
        for mut chunk in chunks.iter().map(|chunk| chunk.as_slice()) {
            let start_ts = Timestamp::from_u64(chunk.get_u64());
            if self.last_transaction.replace(start_ts).is_some_and(|last| last >= start_ts) {
                return Err("its transactions are not in order".to_owned());
            }
            let rolled_back = (chunk == [0; OUTCOME_BYTES]).then_some(TransactionOutcome::RolledBack);
            let outcome = rolled_back.or_else(|| TransactionOutcome::from_bytes(chunk));
            all.push((start_ts, outcome.ok_or("one of its transactions has an unknown outcome")?));
        }
        Ok(all)
    }

    fn check_locks(&mut self, body: Bytes) -> Result<SnapshotRows, String> {
        self.begin(SectionKind::Locks)?;
        self.locks += self.check_order(&body)?;
        if self.locks > LockTable::MAX_LOCKS {
            return Err("it contains too many locks".to_owned());
        }
        for (key, _) in SnapshotRows(body.clone()) {
            read_lock(&key).map_err(|reason| format!("it contains an invalid key of a lock: {reason}"))?;
        }
        Ok(SnapshotRows(body))
    }

    fn split_requests(&mut self, body: &[u8]) -> Result<Vec<(RequestId, CommitPosition)>, String> {
        let (chunks, rest) = body.as_chunks::<REQUEST_BYTES>();
        self.begin(SectionKind::Requests)?;
        if !rest.is_empty() {
            return Err("it contains an incomplete request".to_owned());
        }
        self.requests += chunks.len();
        if self.requests > RequestTable::MAX_LEN {
            return Err("it contains too many requests".to_owned());
        }
        let mut requests = Vec::with_capacity(chunks.len());
        for chunk in chunks {
            let (id, first) = chunk.split_at(16);
            let decoded = RequestId::from_slice(id).zip(CommitPosition::from_bytes(first));
            let (request, first) = decoded.ok_or("it contains an incomplete request")?;
            if request_created_at(&request).is_none() {
                return Err("one of its request ids contains no time".to_owned());
            }
            if self.last_request.replace(request).is_some_and(|last| last >= request) {
                return Err("its requests are not in order".to_owned());
            }
            requests.push((request, first));
        }
        Ok(requests)
    }

    fn check_rows(&mut self, body: Bytes) -> Result<SnapshotRows, String> {
        self.begin(SectionKind::Rows)?;
        self.rows += self.check_order(&body)? as u64;
        Ok(SnapshotRows(body))
    }

    /// Counts the key-value pairs. Checks that the keys ascend across all sections of the same type.
    fn check_order(&mut self, body: &Bytes) -> Result<usize, String> {
        let (mut rest, mut count) = (body.clone(), 0);
        while rest.has_remaining() {
            let key = take_part(&mut rest)?;
            take_part(&mut rest)?;
            if self.last_key.as_ref().is_some_and(|last| *last >= key) {
                return Err("its rows are not in key order".to_owned());
            }
            self.last_key = Some(key);
            count += 1;
        }
        Ok(count)
    }

    fn check_end(&self, mut body: Bytes, trailing_bytes: u64) -> Result<(), String> {
        let mut count = || body.try_get_u64().map_err(|_| "the end section is too short".to_owned());
        let (rows, sections) = (count()?, count()?);
        if (rows, sections) != (self.rows, self.sections) {
            let (found_rows, found) = (self.rows, self.sections);
            return Err(format!(
                "it contains {found_rows} rows in {found} sections instead of {rows} rows in {sections}"
            ));
        }
        if self.needs_all_rows && body.first() == Some(&OMITS_ROWS) {
            return Err("it was written without its rows".to_owned());
        }
        if trailing_bytes > 0 {
            return Err(format!("it has {trailing_bytes} additional bytes after its end"));
        }
        Ok(())
    }
}

fn take_part(body: &mut Bytes) -> Result<Bytes, String> {
    let len = body.try_get_u32().map_err(|_| "the length of a row is incomplete")? as usize;
    if len > body.remaining() {
        return Err(format!("a row has a length of {len} bytes, but only {} are left", body.remaining()));
    }
    Ok(body.split_to(len))
}

/// A file with a header and sections. Each method advances the `offset` that it receives.
#[derive(Debug)]
struct SectionFile {
    file: Arc<dyn File>,
    name: String,
    len: u64,
}

impl SectionFile {
    /// Returns the timestamp ceiling and the raft cutover index. Ignores additional header fields from newer releases.
    fn header(&self, offset: &mut u64) -> Result<(u64, Option<LogIndex>), SnapshotFileError> {
        let magic = self.read(offset, 8, "the header")?.get_u64().to_be_bytes();
        match &magic {
            MAGIC_V1 => Ok((self.read(offset, 8, "the header")?.get_u64(), None)),
            MAGIC_V2 => {
                let len = self.read(offset, 2, "the header")?.get_u16();
                if !HEADER_V2_LEN.contains(&len) {
                    return Err(
                        self.damaged(*offset, format!("its header has an invalid length of {len} bytes"))
                    );
                }
                let mut fields = self.read(offset, len.into(), "the header")?;
                Ok((fields.get_u64(), Some(LogIndex::new(fields.get_u64()))))
            }
            _ => Err(SnapshotFileError::HeaderUnknownMagic { file: self.name.clone(), found: magic }),
        }
    }

    /// Reads a section and verifies its checksum. The length is checked before memory is allocated.
    fn section(&self, offset: &mut u64) -> Result<(u8, Bytes), SnapshotFileError> {
        let start = *offset;
        let damaged = |reason| Err(self.damaged(start, reason));
        let left = self.len.saturating_sub(start);
        if left < FRAME_BYTES {
            return damaged(format!("the last {left} bytes are too few for a section"));
        }
        let frame = self.read(offset, 9, "a section's frame")?;
        let mut fields = &frame[..];
        let (tag, len) = (fields.get_u8(), fields.get_u64());
        if len > MAX_SECTION_LEN || len > left - FRAME_BYTES {
            return damaged(format!("a section has a length of {len} bytes, but only {left} are left"));
        }
        let mut body = self.read(offset, len as usize + 4, "a section")?;
        let stored = body.split_off(len as usize).get_u32();
        let computed = elastickv_crc::crc32c_append(elastickv_crc::crc32c(&frame), &body);
        if computed != stored {
            return damaged(format!("the checksum of a section is {computed:08x} instead of {stored:08x}"));
        }
        Ok((tag, body))
    }

    fn read(&self, offset: &mut u64, len: usize, what: &str) -> Result<Bytes, SnapshotFileError> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, *offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged(*offset, format!("it ends in the middle of {what}")),
            io::ErrorKind::InvalidData => self.damaged(*offset, format!("cannot read {what}: {error}")),
            _ => SnapshotFileError::Io { file: self.name.clone(), error },
        })?;
        *offset += len as u64;
        Ok(bytes.into())
    }

    fn damaged(&self, offset: u64, reason: String) -> SnapshotFileError {
        SnapshotFileError::Damaged { file: self.name.clone(), offset, reason }
    }
}
