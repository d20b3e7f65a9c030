//! The leader of each group downloads its rows before the restore blocks any key.
//!
//! The versions of one key can be in any of thousands of increments. An external merge sort brings them together in
//! bounded memory: the download writes sorted runs to a temporary file, in small *pages*. A *window* then merges the
//! pages of some adjacent keys. The file has no name, and its key exists only in memory.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_repository::{BackupError, BackupRow, ErrorKind, Extent, NewestRows, ObjectCipher, Result};
use elastickv_store::restore::Rename;
use elastickv_store::{Call, Group, Procedure, StoreError};
use elastickv_sys::files::{File, OpenMode};
use elastickv_sys::task::in_place;
use elastickv_sys::{periodic, random};
use elastickv_txn::{AdmissionError, DiskUse};
use elastickv_types::{GroupId, Span, SpanSet, Timestamp};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::copy::OBJECT_BYTES;
use crate::service::Backups;
use crate::target::{BackupRef, JobId};

const RUN_BYTES: usize = 16 << 20;
const PAGE_BYTES: usize = 64 << 10;
const MAX_WINDOW_BYTES: usize = 64 << 20;
const CONCURRENT_READS: usize = 8;
/// How long the download of a plan waits for the operator's confirmation. A later restore downloads again.
const MAX_IDLE_TIME: Duration = Duration::from_secs(600);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);

/// Determines the rows of a download.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DownloadId {
    pub plan: JobId,
    pub backup_id: String,
    pub at: Timestamp,
    /// The keys in the backup.
    pub spans: SpanSet,
    pub renames: Vec<Rename>,
    /// The full copy is sorted already. A restore of all data leaves it in the target, which saves disk space.
    pub includes_full_copy: bool,
}

impl DownloadId {
    pub fn includes(&self, extent: &Extent) -> bool {
        self.includes_full_copy || !extent.is_full_copy()
    }

    fn wants(&self, row: &BackupRow) -> bool {
        row.commit_ts <= self.at && self.spans.contains(&row.key)
    }
}

pub(super) type SharedDownload = Arc<tokio::sync::Mutex<Download>>;

/// At most one download for each group of this node.
#[derive(Default)]
pub(crate) struct Downloads {
    by_group: Mutex<BTreeMap<GroupId, (DownloadId, SharedDownload)>>,
    last_use: Mutex<Option<Instant>>,
}

#[derive(Default)]
pub(super) struct Download {
    /// The number of extents that are done.
    position: usize,
    pub is_complete: bool,
    run: NewestRows,
    runs: usize,
    /// Sorted by their first keys, once the download is complete.
    pages: Vec<Page>,
    file: Option<TemporaryFile>,
    /// The last page from the target, with its number. It is large, so several windows may need it.
    last_fetched: Option<(usize, Vec<BackupRow>)>,
}

struct Page {
    span: Span,
    stored_bytes: u64,
    memory: u64,
    place: PagePlace,
}

enum PagePlace {
    File { offset: u64 },
    Target(Extent),
}

struct TemporaryFile {
    file: Arc<dyn File>,
    cipher: ObjectCipher,
    length: u64,
}

fn file_error(error: io::Error) -> BackupError {
    ErrorKind::RestoreRefused.with(format!("cannot keep the download in the data directory: {error}"))
}

impl TemporaryFile {
    fn create(backups: &Backups) -> io::Result<Self> {
        let path = backups.parts.data_dir.join(format!("restore-{:016x}.tmp", random::fast_u64()));
        let file = backups.parts.files.open(&path, OpenMode::New)?;
        backups.parts.files.remove(&path)?;
        Ok(Self { file, cipher: ObjectCipher::temporary(), length: 0 })
    }

    fn append(&mut self, rows: &[BackupRow]) -> io::Result<Page> {
        let offset = self.length;
        let stored = self.cipher.encrypt_record(&offset.to_string(), &rows);
        self.file.write_all_at(&stored, offset)?;
        self.length += stored.len() as u64;
        Ok(Page {
            span: BackupRow::span_of(rows),
            stored_bytes: stored.len() as u64,
            memory: (rows.iter().map(BackupRow::bytes).sum::<usize>() + size_of_val(rows)) as u64,
            place: PagePlace::File { offset },
        })
    }

    fn read(&self, offset: u64, bytes: u64) -> io::Result<Vec<BackupRow>> {
        let mut stored = vec![0; bytes as usize];
        self.file.read_exact_at(&mut stored, offset)?;
        self.cipher.decrypt_record(&offset.to_string(), stored).ok_or(io::ErrorKind::InvalidData.into())
    }
}

impl Downloads {
    pub fn mark_used(&self) {
        *self.last_use.lock() = Some(Instant::now());
    }

    /// Replaces any other download of the group.
    pub(super) fn get(&self, group: GroupId, id: &DownloadId) -> SharedDownload {
        self.mark_used();
        let mut all = self.by_group.lock();
        all.retain(|other, (known, _)| if *other == group { known == id } else { known.plan == id.plan });
        all.entry(group).or_insert_with(|| (id.clone(), Arc::default())).1.clone()
    }
}

impl Backups {
    /// Frees the disk space and the memory of restores that have ended, and of plans that no restore has followed.
    pub(crate) async fn discard_unused_downloads(self: Arc<Self>) {
        loop {
            periodic::sleep(CLEANUP_INTERVAL).await;
            let Some(last_use) = *self.downloads.last_use.lock() else { continue };
            // The restore in a state that cannot be decoded will never need its downloads.
            let state = self.state().unwrap_or_default();
            let is_idle = last_use.elapsed() > MAX_IDLE_TIME && !state.is_restoring();
            let ended = state.last_restore.filter(|_| state.restore.is_none()).map(|ended| ended.plan);
            in_place(|| {
                self.downloads.by_group.lock().retain(|_, (id, _)| !is_idle && Some(id.plan) != ended)
            });
            self.plan_cache.lock().take_if(|cache| is_idle || Some(cache.plan) == ended);
            self.downloads.last_use.lock().take_if(|_| is_idle);
        }
    }
}

impl Download {
    fn write_run(&mut self, backups: &Backups, group: &Group) -> Result<()> {
        let used = self.file.as_ref().map_or(0, |file| file.length);
        let free = backups.parts.files.space(&backups.parts.data_dir).map_err(file_error)?.free;
        // Clients, and the restore itself, need the other half.
        if used > free
            || matches!(group.check_admission(DiskUse::Grows), Err(AdmissionError::StorageFull))
                && self.run.memory() > 0
        {
            return Err(file_error(io::ErrorKind::StorageFull.into()));
        }
        for rows in BackupRow::batches(&self.run.to_vec(), PAGE_BYTES) {
            let file = match &mut self.file {
                Some(file) => file,
                none => none.insert(TemporaryFile::create(backups).map_err(file_error)?),
            };
            self.pages.push(file.append(rows).map_err(file_error)?);
        }
        self.run = NewestRows::default();
        self.runs += 1;
        Ok(())
    }

    /// The keys from `start` on whose rows need about `limit` bytes. An empty end means no upper bound.
    pub fn window(&self, start: Bytes, limit: u64) -> Span {
        // Each window reads at least one page of each run.
        let limit = limit.max((self.runs * PAGE_BYTES).min(MAX_WINDOW_BYTES) as u64);
        let mut memory = 0;
        for page in self.pages.iter().skip(self.pages.partition_point(|page| page.span.start < start)) {
            if memory >= limit && page.span.start > start {
                return Span { start, end: page.span.start.clone() };
            }
            memory += page.memory;
        }
        Span { start, end: Bytes::new() }
    }

    /// The size of the pages that begin in a span.
    pub fn stored_bytes(&self, span: &Span) -> u64 {
        self.pages
            .iter()
            .filter(|page| span.keys().contains(&page.span.start))
            .map(|page| page.stored_bytes)
            .sum()
    }

    /// The values of some keys of one window.
    pub(crate) async fn values(
        &mut self,
        backups: &Backups,
        (backup, id): (&BackupRef, &DownloadId),
        spans: &SpanSet,
    ) -> Result<BTreeMap<Bytes, BackupRow>> {
        let mut newest = NewestRows::default();
        for (number, page) in self.pages.iter().enumerate() {
            if !spans.overlaps(page.span.keys()) {
                continue;
            }
            let rows = match (&page.place, &self.last_fetched) {
                (_, Some((fetched, rows))) if *fetched == number => rows.clone(),
                (PagePlace::Target(extent), _) => {
                    let mut rows = backups.open(backup).await?.read_rows(extent).await?;
                    rows.retain(|row| id.wants(row));
                    self.last_fetched = Some((number, rows.clone()));
                    rows
                }
                (PagePlace::File { offset }, _) => {
                    let file = self.file.as_ref().expect("the page was written to the file");
                    in_place(|| file.read(*offset, page.stored_bytes)).map_err(file_error)?
                }
            };
            in_place(|| newest.extend(rows.into_iter().filter(|row| spans.contains(&row.key))));
        }
        Ok(newest.into_values())
    }
}

/// Continues a download. Returns how many extents are done, or `None` if the download is complete.
pub(super) struct DownloadRows(pub Arc<Backups>);

#[derive(Serialize, Deserialize)]
pub(super) struct DownloadRequest {
    pub backup: BackupRef,
    pub id: DownloadId,
    /// The number of extents before these. The request has no effect unless exactly those are done.
    pub position: usize,
    pub extents: Vec<Extent>,
    pub is_last: bool,
}

impl Procedure for DownloadRows {
    const NAME: &'static str = "restore.download";
    type Request = DownloadRequest;
    type Response = Result<Option<usize>>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        request: &DownloadRequest,
    ) -> Result<Self::Response, StoreError> {
        group.wait_for_leadership().await?;
        let download = self.0.downloads.get(group.id(), &request.id);
        let mut download = download.lock().await;
        let is_next = !download.is_complete && download.position == request.position;
        if is_next && let Err(error) = self.append(&mut download, group, request).await {
            if !error.is_transient() {
                *download = Download::default();
            }
            return Ok(Err(self.0.here(error)));
        }
        Ok(Ok((!download.is_complete).then_some(download.position)))
    }
}

impl DownloadRows {
    /// After an error, a second attempt adds some rows again. The merge removes them.
    async fn append(&self, download: &mut Download, group: &Group, request: &DownloadRequest) -> Result<()> {
        let id = &request.id;
        let backup = &self.0.open(&request.backup).await?;
        let (now, later): (Vec<_>, Vec<_>) =
            request.extents.iter().cloned().partition(|extent| id.includes(extent));
        let read = |extent| async move { backup.read_rows(&extent).await };
        let mut reads = stream::iter(now).map(read).buffered(CONCURRENT_READS);
        while let Some(rows) = reads.try_next().await? {
            in_place(|| {
                download
                    .run
                    .extend(rows.into_iter().filter(|row| id.wants(row)).map(|row| self.renamed(id, row)))
            });
            if download.run.memory() >= RUN_BYTES {
                in_place(|| download.write_run(&self.0, group))?;
            }
        }
        if request.is_last {
            in_place(|| download.write_run(&self.0, group))?;
        }
        download.pages.extend(later.into_iter().map(|extent| Page {
            span: extent.span.clone(),
            stored_bytes: extent.bytes(),
            memory: OBJECT_BYTES,
            place: PagePlace::Target(extent),
        }));
        download.position += request.extents.len();
        if request.is_last {
            in_place(|| download.pages.sort_by(|one, other| one.span.start.cmp(&other.span.start)));
            download.is_complete = true;
        }
        Ok(())
    }

    fn renamed(&self, id: &DownloadId, row: BackupRow) -> BackupRow {
        let Some(key) = Rename::key(&id.renames, &row.key) else { return row };
        let value = row
            .value
            .map(|value| self.0.parts.formats.renamed_value(&id.renames, &row.key, &value).unwrap_or(value));
        BackupRow { key, value, ..row }
    }
}
