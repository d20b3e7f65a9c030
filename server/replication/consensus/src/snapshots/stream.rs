//! The rows of a large snapshot are in no file. The sender keeps a view open, and the receiver asks for its pages (ADR 81).

use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use elastickv_engine::{Direction, KeyRange, KeyValue, LOST_VALUE};
use elastickv_sys::files::{File, OpenMode};
use serde::{Deserialize, Serialize};

use super::build::OutgoingRows;
use super::key_version::control_position;
use super::{CHUNK_BYTES, SnapshotError, SnapshotFile, SnapshotId, Snapshots};

/// A stream ends after this many seconds without a request, because its view keeps old tables on the disk.
const IDLE_SECONDS: u64 = 60;
/// After the last page, only a repeated request or a second receiver may come.
const FINAL_SECONDS: u64 = 5;
const RELEASE_SECONDS: u64 = 2;
/// A receiver that fails and begins again must not keep the view open for ever.
const MAX_PASSES: u64 = 5;

#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("RowPage({} rows)", rows.len())]
pub struct RowPage {
    /// Empty after the last row.
    pub rows: Vec<KeyValue>,
    /// The disk space of the sender's store, including its garbage.
    pub store_bytes: u64,
}

#[derive(derive_more::Debug)]
pub(super) struct RowStream {
    rows: OutgoingRows,
    pub(super) store_bytes: u64,
    sent_bytes: AtomicU64,
    seconds_left: AtomicU64,
    #[debug(skip)]
    first_page_end: OnceLock<Bytes>,
    /// Counts the requests for the second page.
    passes: AtomicU64,
    /// While the file is open, the snapshot counts as being sent.
    _file: Arc<dyn File>,
}

impl Snapshots {
    pub(super) fn begin_stream(
        &self,
        snapshot: &SnapshotFile,
        rows: OutgoingRows,
        store_bytes: u64,
    ) -> Result<(), SnapshotError> {
        let file = self.files.open(&snapshot.path, OpenMode::Read).map_err(|error| self.dir_error(error))?;
        self.track(control_position(&snapshot.head), &file);
        let stream = RowStream {
            rows,
            store_bytes,
            sent_bytes: 0.into(),
            seconds_left: IDLE_SECONDS.into(),
            first_page_end: OnceLock::new(),
            passes: 0.into(),
            _file: file,
        };
        self.streams.lock().insert(snapshot.id, Arc::new(stream));
        Ok(())
    }

    pub(super) fn stream(&self, id: SnapshotId) -> Option<Arc<RowStream>> {
        self.streams.lock().get(&id).cloned()
    }

    pub fn can_send(&self, file: &SnapshotFile) -> bool {
        file.has_rows() || self.stream(file.id).is_some()
    }

    /// `None` if the snapshot has no stream.
    pub fn streamed_bytes(&self, id: SnapshotId) -> Option<u64> {
        self.stream(id).map(|stream| stream.sent_bytes.load(Ordering::Relaxed))
    }

    /// Ends a stream soon, unless another receiver reads it.
    pub fn release_stream(&self, id: SnapshotId) {
        if let Some(stream) = self.stream(id) {
            stream.seconds_left.fetch_min(RELEASE_SECONDS, Ordering::Relaxed);
        }
    }

    /// Must be called once per second.
    pub fn end_idle_streams(&self, is_leader: bool) {
        let has_streams = !self.streams.lock().is_empty();
        // If a view has filled the disk of a leader, that node steps down, and the receiver turns to the next leader.
        if has_streams && !is_leader && self.free_bytes() < self.reserve {
            for stream in self.streams.lock().values() {
                stream.seconds_left.fetch_min(FINAL_SECONDS, Ordering::Relaxed);
            }
        }
        let ended = Vec::from_iter(
            self.streams
                .lock()
                .extract_if(.., |_, stream| stream.seconds_left.fetch_sub(1, Ordering::Relaxed) <= 1),
        );
        if !ended.is_empty() {
            // Closing a view can remove many files.
            elastickv_sys::task::in_place(|| drop(ended));
        }
    }

    pub fn read_page(&self, id: SnapshotId, after: Bytes) -> Result<RowPage, SnapshotError> {
        let stream = self.stream(id).ok_or(SnapshotError::Replaced)?;
        // A receiver without space asks for the first page again and again. That must not keep the view open.
        let has_begun = !after.is_empty();
        // After an error, such as a change of keys, only a new snapshot can succeed.
        let rows = stream.read(after).inspect_err(|_| drop(self.streams.lock().remove(&id)))?;
        if has_begun {
            stream
                .seconds_left
                .store(if rows.is_empty() { FINAL_SECONDS } else { IDLE_SECONDS }, Ordering::Relaxed);
        }
        Ok(RowPage { rows, store_bytes: stream.store_bytes })
    }
}

impl RowStream {
    fn read(&self, after: Bytes) -> Result<Vec<KeyValue>, SnapshotError> {
        if self.first_page_end.get() == Some(&after)
            && self.passes.fetch_add(1, Ordering::Relaxed) >= MAX_PASSES
        {
            return Err(SnapshotError::Replaced);
        }
        let read = &self.rows.read;
        let rest = KeyRange { start: Bound::Excluded(after), end: Bound::Unbounded };
        let mut rows = Vec::new();
        let mut bytes = 0;
        for pair in read.view.range(&read.rows, rest, Direction::Forward)? {
            let (key, mut value) = pair?;
            // A row that is not authentic counts as lost, so the copy of another replica replaces it.
            if value != LOST_VALUE
                && read.cipher.decrypt(&key, value.clone()).is_err_and(|error| error.is_damage())
            {
                value = Bytes::from_static(LOST_VALUE);
            }
            let value = self.rows.prepare(&key, value)?;
            bytes += (key.len() + value.len()) as u64;
            // The vain search for a copy may have taken seconds.
            let is_lost = value == LOST_VALUE;
            rows.push((key, value));
            if bytes >= CHUNK_BYTES || is_lost {
                break;
            }
        }
        if let Some((last, _)) = rows.last() {
            self.first_page_end.get_or_init(|| last.clone());
        }
        self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(rows)
    }
}
