//! Reads fjall's journals, batch by batch.
//!
//! ```text
//! batch:  01 | changes u32 | sequence number u64 | change … | 03 | checksum u64 | "FJL" 03
//! change: 02 | kind u8 | compression u8 | keyspace u64 | key length u16 | value length u32
//!            | value length on disk u32 | key | value
//! ```
//!
//! Numbers are little-endian. The checksum is the xxh3 hash of the changes. The last change of each batch is its
//! *seal*, a row that contains the number of the batch (see [`batch_seal`]).
//!
//! The checksum does not cover the sequence number. The seal of the batch gives a lower bound for the sequence
//! number, and the seal of the next batch gives an upper bound.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BufMut;
use elastickv_sys::files::{File, Files, OpenMode};
use xxhash_rust::xxh3::Xxh3Default;

use crate::Result;
use crate::fjall_engine::batch_seal::{self, BatchSeal};
use crate::fjall_engine::error_context::ErrorContext;

const START: u8 = 1;
const CHANGE: u8 = 2;
const END: u8 = 3;
const PUT: u8 = 0;
const DELETE: u8 = 1;
const UNCOMPRESSED: u8 = 0;
const TRAILER: [u8; 4] = *b"FJL\x03";
/// How far a batch's sequence number may exceed the lower bound in its seal.
const MAX_SEQUENCE_GAP: u64 = 1 << 16;
const BUFFER_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, Debug)]
pub(super) struct JournalBatch {
    pub(super) number: u64,
    pub(super) sequence: u64,
    pub(super) floor: u64,
    part: usize,
    start: u64,
}

#[derive(Default)]
pub(super) struct JournalScan {
    pub(super) first: Option<JournalBatch>,
    pub(super) last: Option<JournalBatch>,
    second_to_last: Option<JournalBatch>,
    parts: Vec<JournalFile>,
}

/// A journal file, and the length of its valid part.
#[derive(Default)]
struct JournalFile {
    path: PathBuf,
    name: String,
    complete_len: u64,
    length: u64,
    /// Whether non-zero bytes follow the last complete batch.
    torn: bool,
}

/// Reads the journals, oldest first. Fails if batches are missing between two journals.
pub(super) fn scan_all(
    files: &dyn Files,
    journals: &[PathBuf],
    up_to: u64,
    context: &ErrorContext,
) -> Result<JournalScan> {
    let mut scan = JournalScan::default();
    for path in journals {
        scan.add(files, path, up_to, context)?;
    }
    Ok(scan)
}

/// Truncates each journal after its last complete batch, so that fjall never reads the invalid bytes.
pub(super) fn truncate_all(files: &dyn Files, scan: &JournalScan, context: &ErrorContext) -> Result<()> {
    for part in scan.parts.iter().filter(|part| part.complete_len < part.length) {
        if part.torn {
            let (file, at) = (part.path.display(), part.complete_len);
            tracing::warn!(%file, at, "removed an incomplete batch from the end of a journal");
        }
        truncate(files, part)
            .map_err(|error| context.opening(format!("truncating {}", part.path.display()), error))?;
    }
    Ok(())
}

fn truncate(files: &dyn Files, part: &JournalFile) -> io::Result<()> {
    let file = files.open(&part.path, OpenMode::Write)?;
    file.set_len(part.complete_len)?;
    file.sync_data()
}

impl JournalScan {
    /// The name of the journal that contains a batch.
    pub(super) fn file_of(&self, batch: &JournalBatch) -> &str {
        self.parts.get(batch.part).map_or("", |part| &part.name)
    }

    fn add(&mut self, files: &dyn Files, path: &Path, up_to: u64, context: &ErrorContext) -> Result<()> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let failed = |error: io::Error| context.opening(format!("reading {name}"), error);
        let mut reader = files.open(path, OpenMode::Read).and_then(JournalReader::open).map_err(failed)?;
        let mut part = JournalFile {
            path: path.to_owned(),
            name: name.clone(),
            length: reader.length,
            ..JournalFile::default()
        };
        while let Some(batch) = reader.batch().map_err(failed)? {
            match self.classify(&batch, part.complete_len == 0, up_to) {
                BatchVerdict::Next(next) => {
                    self.second_to_last = self.last.replace(next);
                    self.first = self.first.or(self.last);
                    part.complete_len = reader.at;
                }
                BatchVerdict::End => break,
                BatchVerdict::LastIsDamaged if part.complete_len > 0 => {
                    part.complete_len = self.forget_last();
                    break;
                }
                BatchVerdict::LastIsDamaged | BatchVerdict::Gap => {
                    let number = self.last.map_or(0, |last| last.number);
                    return Err(context.unopenable(format!("{name} does not continue after batch {number}")));
                }
            }
        }
        part.torn = reader.byte_at(part.complete_len).map_err(failed)?.is_some_and(|byte| byte != 0);
        self.parts.push(part);
        Ok(())
    }

    fn classify(&self, batch: &RawBatch, first_in_file: bool, up_to: u64) -> BatchVerdict {
        let Some(seal) = batch.seal.filter(|seal| seal.number <= up_to) else { return BatchVerdict::End };
        match &self.last {
            Some(last) if seal.number != last.number + 1 && first_in_file => return BatchVerdict::Gap,
            Some(last) if seal.number != last.number + 1 => return BatchVerdict::End,
            Some(last) if seal.floor <= last.sequence => return BatchVerdict::LastIsDamaged,
            _ => {}
        }
        if !(seal.floor..=seal.floor.saturating_add(MAX_SEQUENCE_GAP)).contains(&batch.sequence) {
            return BatchVerdict::End;
        }
        let (number, sequence, floor, start) = (seal.number, batch.sequence, seal.floor, batch.start);
        BatchVerdict::Next(JournalBatch { number, sequence, floor, part: self.parts.len(), start })
    }

    /// Drops the last batch from the scan, and returns its offset.
    fn forget_last(&mut self) -> u64 {
        let start = self.last.map_or(0, |last| last.start);
        self.last = self.second_to_last.take();
        if self.last.is_none() {
            self.first = None;
        }
        start
    }
}

/// How a complete batch relates to the earlier batches.
enum BatchVerdict {
    Next(JournalBatch),
    /// The batch is invalid, or comes after the last requested batch.
    End,
    /// The seal of this batch shows that the sequence number of the previous batch was altered.
    LastIsDamaged,
    /// Earlier batches are missing.
    Gap,
}

struct RawBatch {
    start: u64,
    sequence: u64,
    seal: Option<BatchSeal>,
}

struct JournalReader {
    file: Arc<dyn File>,
    length: u64,
    at: u64,
    buffer: Vec<u8>,
    buffered_from: u64,
}

impl JournalReader {
    fn open(file: Arc<dyn File>) -> io::Result<Self> {
        let length = file.len()?;
        Ok(Self { file, length, at: 0, buffer: Vec::new(), buffered_from: 0 })
    }

    /// The next batch, or `None` if no complete batch follows.
    fn batch(&mut self) -> io::Result<Option<RawBatch>> {
        let start = self.at;
        let Some([START]) = self.take()? else { return Ok(None) };
        let (Some(changes), Some(sequence)) = (self.take()?, self.take()?) else { return Ok(None) };
        let mut hasher = Xxh3Default::new();
        let mut last = None;
        for _ in 0..u32::from_le_bytes(changes) {
            let Some(seal) = self.change(&mut hasher)? else { return Ok(None) };
            last = seal;
        }
        let (Some([END]), Some(checksum), Some(TRAILER)) = (self.take()?, self.take()?, self.take()?) else {
            return Ok(None);
        };
        let intact = hasher.digest() == u64::from_le_bytes(checksum);
        Ok(intact.then_some(RawBatch { start, sequence: u64::from_le_bytes(sequence), seal: last }))
    }

    /// Reads one change. Returns `None` if it is invalid, and `Some(None)` if it is valid but is not a seal.
    fn change(&mut self, hasher: &mut Xxh3Default) -> io::Result<Option<Option<BatchSeal>>> {
        let Some(head) = self.take::<21>()? else { return Ok(None) };
        let [CHANGE, PUT | DELETE, UNCOMPRESSED, rest @ ..] = head else { return Ok(None) };
        let [_, _, _, _, _, _, _, _, k0, k1, v0, v1, v2, v3, d0, d1, d2, d3] = rest;
        let key = u64::from(u16::from_le_bytes([k0, k1]));
        let value = u64::from(u32::from_le_bytes([v0, v1, v2, v3]));
        if [v0, v1, v2, v3] != [d0, d1, d2, d3] || key + value > self.length - self.at {
            return Ok(None);
        }
        hasher.update(&head);
        if key != batch_seal::KEY.len() as u64 || value != batch_seal::LENGTH as u64 {
            self.read(key + value, |part| hasher.update(part))?;
            return Ok(Some(None));
        }
        let Some(both) = self.take::<{ batch_seal::KEY.len() + batch_seal::LENGTH }>()? else {
            return Ok(None);
        };
        hasher.update(&both);
        Ok(Some(both.strip_prefix(batch_seal::KEY).and_then(BatchSeal::decode)))
    }

    fn take<const N: usize>(&mut self) -> io::Result<Option<[u8; N]>> {
        if self.length - self.at < N as u64 {
            return Ok(None);
        }
        let mut bytes = [0; N];
        let mut out = bytes.as_mut_slice();
        self.read(N as u64, |part| out.put_slice(part))?;
        Ok(Some(bytes))
    }

    /// Passes the next `bytes` bytes to `sink`, in parts. The file must contain that many bytes.
    fn read(&mut self, bytes: u64, mut sink: impl FnMut(&[u8])) -> io::Result<()> {
        let end = self.at + bytes;
        while self.at < end {
            let left = usize::try_from(end - self.at).unwrap_or(usize::MAX);
            let ready = self.buffered()?;
            let ready = ready.get(..left).unwrap_or(ready);
            sink(ready);
            self.at += ready.len() as u64;
        }
        Ok(())
    }

    /// Returns at least one byte, starting at the current offset. The offset must be within the file.
    fn buffered(&mut self) -> io::Result<&[u8]> {
        let end = self.buffered_from + self.buffer.len() as u64;
        if !(self.buffered_from..end).contains(&self.at) {
            let len = usize::try_from(self.length - self.at).unwrap_or(BUFFER_BYTES).min(BUFFER_BYTES);
            self.buffer.resize(len, 0);
            self.file.read_exact_at(&mut self.buffer, self.at)?;
            self.buffered_from = self.at;
        }
        let skip = usize::try_from(self.at - self.buffered_from).unwrap_or(usize::MAX);
        let ready = self.buffer.get(skip..).filter(|ready| !ready.is_empty());
        ready.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    fn byte_at(&mut self, at: u64) -> io::Result<Option<u8>> {
        self.at = at;
        Ok(self.take()?.map(|[byte]| byte))
    }
}
