//! Writes records to one segment through a buffer, in as few system calls as possible.

use std::sync::Arc;

use bytes::Bytes;
use elastickv_sys::file_encryption::RecordCipher;
use elastickv_sys::latency::{Stopwatch, WriteStage};

use crate::LogError;
use crate::format::frame::padding;
use crate::format::{FRAME_BYTES, Frame, HEADER_BYTES, LogRecord};
use crate::segment::Segment;

/// Payloads of at least this size are written directly, without a copy into the buffer.
const MIN_DIRECT_WRITE_BYTES: usize = 64 * 1024;
const BUFFER_BYTES: usize = 1024 * 1024;

pub(crate) struct SegmentWriter {
    segment: Arc<Segment>,
    /// The offset up to which the file is written. `buffer` holds the bytes that follow this offset.
    written: u32,
    buffer: Vec<u8>,
    /// The offset up to which the file is durable.
    synced: u32,
    counters: WriteCounters,
    /// The counters at the time when the writer began to use this segment.
    counters_at_start: WriteCounters,
    stopwatch: Stopwatch,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteCounters {
    pub fsyncs: u64,
    pub writes: u64,
    pub bytes_written: u64,
}

impl SegmentWriter {
    /// Continues in a segment that is durable up to `at`.
    pub(crate) fn at(segment: Arc<Segment>, at: u32, stopwatch: Stopwatch) -> Self {
        let counters = WriteCounters::default();
        Self {
            segment,
            written: at,
            buffer: Vec::new(),
            synced: at,
            counters,
            counters_at_start: counters,
            stopwatch,
        }
    }

    /// Switches to a blank segment. The caller must have closed and synced the previous segment.
    pub(crate) fn switch_to(&mut self, blank: Arc<Segment>) {
        (self.segment, self.counters_at_start) = (blank, self.counters);
        self.buffer.clear();
        (self.written, self.synced) = (HEADER_BYTES, HEADER_BYTES);
    }

    /// The offset of the next record.
    pub(crate) fn next(&self) -> u32 {
        self.written + self.buffer.len() as u32
    }

    pub(crate) fn written(&self) -> u32 {
        self.written
    }

    pub(crate) fn synced(&self) -> u32 {
        self.synced
    }

    pub(crate) fn counters(&self) -> WriteCounters {
        self.counters
    }

    /// The average size of a sync in this segment.
    pub(crate) fn bytes_per_sync(&self) -> u64 {
        let (now, start) = (self.counters, self.counters_at_start);
        (now.bytes_written - start.bytes_written) / (now.fsyncs - start.fsyncs).max(1)
    }

    /// Writes a record and returns its offset. The caller must ensure that the record fits.
    pub(crate) fn put(&mut self, record: &LogRecord, payload: &Bytes) -> Result<u32, LogError> {
        let at = self.next();
        let head = record.encode();
        let content_bytes = (head.len() + payload.len()) as u32;
        let mut frame = Frame {
            kind: record.kind(),
            is_encrypted: false,
            segment: self.segment.id,
            offset: at,
            synced: self.synced,
            body_bytes: content_bytes,
            body_checksum: 0,
        };
        let segment = self.segment.clone();
        match segment.active_cipher() {
            Some(cipher) => self.put_encrypted(cipher, &mut frame, &head, payload),
            None => self.put_plaintext(frame, &head, payload)?,
        }
        self.buffer.resize(self.buffer.len() + padding(frame.body_bytes.into()), 0);
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(at)
    }

    fn put_plaintext(&mut self, frame: Frame, head: &[u8], payload: &[u8]) -> Result<(), LogError> {
        self.segment.cipher.as_ref().map(|cipher| cipher.use_plaintext());
        let body_checksum = elastickv_crc::crc32c_append(elastickv_crc::crc32c(head), payload);
        self.buffer.extend_from_slice(&Frame { body_checksum, ..frame }.encode());
        self.buffer.extend_from_slice(head);
        if payload.len() >= MIN_DIRECT_WRITE_BYTES {
            self.flush()?;
            return self.write(payload);
        }
        self.buffer.extend_from_slice(payload);
        Ok(())
    }

    fn put_encrypted(&mut self, cipher: &dyn RecordCipher, frame: &mut Frame, head: &[u8], payload: &[u8]) {
        let start = self.buffer.len();
        let body_start = start + FRAME_BYTES as usize;
        self.buffer.resize(body_start, 0);
        self.buffer.extend_from_slice(head);
        self.buffer.extend_from_slice(payload);
        let content = self.buffer.split_at_mut(body_start).1;
        let trailer = cipher.encrypt(frame.offset, &frame.authenticated_fields(), content);
        self.buffer.extend_from_slice(&trailer);
        let (slot, body) = self.buffer.split_at_mut(start).1.split_at_mut(FRAME_BYTES as usize);
        frame.is_encrypted = true;
        frame.body_bytes = body.len() as u32;
        frame.body_checksum = elastickv_crc::crc32c(body);
        slot.copy_from_slice(&frame.encode());
    }

    pub(crate) fn flush(&mut self) -> Result<(), LogError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let buffer = std::mem::take(&mut self.buffer);
        self.write(&buffer)?;
        self.buffer = buffer;
        self.buffer.clear();
        self.buffer.shrink_to(2 * BUFFER_BYTES);
        Ok(())
    }

    pub(crate) fn sync(&mut self) -> Result<(), LogError> {
        self.flush()?;
        let synced = self.stopwatch.time(WriteStage::LogSync, || self.segment.file.sync_data());
        synced.map_err(self.segment.io("syncing"))?;
        self.counters.fsyncs += 1;
        self.synced = self.written;
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        self.segment.file.write_all_at(bytes, u64::from(self.written)).map_err(self.segment.io("writing"))?;
        self.written += bytes.len() as u32;
        self.counters.writes += 1;
        self.counters.bytes_written += bytes.len() as u64;
        Ok(())
    }
}
