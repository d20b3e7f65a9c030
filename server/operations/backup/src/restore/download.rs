//! The replicas of each group download its rows before the restore blocks any key.
//!
//! The versions of one key can be in any of thousands of increments. An external merge sort brings them together in
//! bounded memory: the download writes sorted runs to a file, in small *pages*. A *window* then merges the pages of some
//! adjacent keys.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_repository::{BackupError, BackupRow, ErrorKind, Extent, NewestRows, ObjectCipher, Result};
use elastickv_store::restore::Rename;
use elastickv_store::{Call, MemoryCharge, Procedure, StoreError};
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::in_place;
use elastickv_txn::{AdmissionError, DiskUse};
use elastickv_types::{GroupId, Span, SpanSet, Timestamp};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::download_file::{self, Checkpoint, DownloadFile, DownloadKey, Page, PagePlace};
use crate::copy::{COPIES_IN_MEMORY, OBJECT_BYTES};
use crate::service::Backups;
use crate::target::{BackupRef, JobId};

/// The directory of the downloads, within the data directory.
const DIRECTORY: &str = "restore";
const RUN_BYTES: usize = 16 << 20;
const PAGE_BYTES: usize = 64 << 10;
const MAX_WINDOW_BYTES: usize = 64 << 20;
const CONCURRENT_READS: usize = 8;
/// A window can begin in one page of the target and end in the next one.
const CACHED_PAGES: usize = 2;
/// How long the download of a plan waits for the operator's confirmation. A later restore downloads again.
const MAX_IDLE_TIME: Duration = Duration::from_mins(10);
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

pub(super) struct Download {
    group: GroupId,
    /// The number of extents that are done.
    position: usize,
    pub is_complete: bool,
    run: NewestRows,
    /// Covers the run between two requests.
    run_memory: Option<MemoryCharge>,
    runs: usize,
    /// Sorted by their first keys, once the download is complete.
    pages: Vec<Page>,
    /// The number of pages that the journal lists.
    saved_pages: usize,
    file: Option<DownloadFile>,
    origin: DownloadOrigin,
    /// The last pages from the target, with their numbers. They are large, so several windows may need them.
    fetched: VecDeque<(usize, Vec<BackupRow>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DownloadOrigin {
    /// The download has not looked for the files of an earlier process yet.
    Unknown,
    EarlierProcess,
    ThisProcess,
}

fn file_error(error: io::Error) -> BackupError {
    ErrorKind::RestoreRefused.with(format!("cannot keep the download in the data directory: {error}"))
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
        all.entry(group)
            .or_insert_with(|| (id.clone(), Arc::new(Download::new(group, DownloadOrigin::Unknown).into())))
            .1
            .clone()
    }
}

impl Backups {
    /// Frees the disk space and the memory of restores that have ended, and of plans that no restore has followed.
    pub(crate) async fn discard_unused_downloads(self: Arc<Self>) {
        let worker = self.store().supervisor().worker("restore downloads");
        // An earlier process may have left files.
        let mut may_have_files = true;
        loop {
            periodic::sleep(CLEANUP_INTERVAL).await;
            let last_use = *self.downloads.last_use.lock();
            if last_use.is_none() && !may_have_files {
                continue;
            }
            // The restore in a state that cannot be decoded will never need its downloads.
            let state = self.state().unwrap_or_default();
            if state.is_restoring() {
                continue;
            }
            let is_idle = last_use.is_none_or(|at| at.elapsed() > MAX_IDLE_TIME);
            let ended = state.last_restore.map(|ended| ended.plan);
            let removed = in_place(|| self.discard_downloads(|id| is_idle || Some(id.plan) == ended));
            may_have_files = worker.record_round(removed.map_err(file_error)).is_none();
            self.plan_cache.lock().take_if(|cache| is_idle || Some(cache.plan) == ended);
            self.downloads.last_use.lock().take_if(|at| Some(*at) == last_use && is_idle);
        }
    }

    /// Also removes the files that belong to no download.
    fn discard_downloads(&self, is_unused: impl Fn(&DownloadId) -> bool) -> io::Result<()> {
        let files = &*self.parts.files;
        let dir = self.parts.data_dir.join(DIRECTORY);
        let mut downloads = self.downloads.by_group.lock();
        downloads.retain(|_, (id, _)| !is_unused(id));
        if !files.exists(&dir)? {
            return Ok(());
        }
        if downloads.is_empty() {
            return files.remove_dir_all(&dir);
        }
        let mut stems = files.list(&dir)?.into_iter().map(|name| dir.join(name).with_extension(""));
        stems.try_for_each(|stem| {
            let is_used = downloads.keys().any(|group| self.download_stem(*group) == stem);
            if is_used { Ok(()) } else { download_file::remove(files, &stem) }
        })
    }

    fn download_stem(&self, group: GroupId) -> PathBuf {
        self.parts.data_dir.join(DIRECTORY).join(group.to_string())
    }

    async fn download_key(&self, reference: &BackupRef) -> Result<DownloadKey> {
        let backup = self.open(reference).await?;
        // The rows of a backup without a key must not reach the disk of an encrypted cluster as plaintext.
        let is_safe = backup.description().header.key.is_some() || self.store().kek().is_none();
        if is_safe && !SafetyRule::DurableDownloads.is_disabled() {
            return Ok(DownloadKey::OfBackup(backup));
        }
        Ok(DownloadKey::Temporary(ObjectCipher::temporary()))
    }
}

impl Download {
    fn new(group: GroupId, origin: DownloadOrigin) -> Self {
        Self {
            group,
            position: 0,
            is_complete: false,
            run: NewestRows::default(),
            run_memory: None,
            runs: 0,
            pages: Vec::new(),
            saved_pages: 0,
            file: None,
            origin,
            fetched: VecDeque::new(),
        }
    }

    fn begin_again(&mut self) {
        *self = Self::new(self.group, DownloadOrigin::ThisProcess);
    }

    /// The first call takes over what an earlier process has downloaded.
    pub(crate) async fn resume(
        &mut self,
        backups: &Backups,
        backup: &BackupRef,
        id: &DownloadId,
    ) -> Result<()> {
        if self.origin != DownloadOrigin::Unknown {
            return Ok(());
        }
        let key = backups.download_key(backup).await?;
        self.origin = DownloadOrigin::ThisProcess;
        let DownloadKey::OfBackup(backup) = key else { return Ok(()) };
        let stem = backups.download_stem(self.group);
        let resumed = in_place(|| DownloadFile::resume(&*backups.parts.files, &stem, id, backup));
        let Some((file, checkpoints)) = resumed else { return Ok(()) };
        self.origin = DownloadOrigin::EarlierProcess;
        self.file = Some(file);
        for checkpoint in checkpoints {
            self.pages.extend(checkpoint.pages);
            self.position = checkpoint.position;
            self.runs = checkpoint.runs;
            self.is_complete = checkpoint.is_complete;
        }
        self.saved_pages = self.pages.len();
        self.sort_if_complete();
        Ok(())
    }

    fn sort_if_complete(&mut self) {
        if self.is_complete {
            in_place(|| self.pages.sort_by(|one, other| one.span.start.cmp(&other.span.start)));
        }
    }

    /// Moves the run from the memory to the file.
    fn write_run(&mut self, backups: &Backups) -> Result<()> {
        let Some(file) = self.file.as_mut().filter(|_| self.run.memory() > 0) else { return Ok(()) };
        let free = backups.parts.files.space(&backups.parts.data_dir).map_err(file_error)?.free;
        let admitted = backups.store().groups().control().check_admission(DiskUse::Grows);
        // Clients, and the restore itself, need the other half.
        if file.page_bytes > free || matches!(admitted, Err(AdmissionError::StorageFull)) {
            return Err(file_error(io::ErrorKind::StorageFull.into()));
        }
        for rows in BackupRow::batches(&self.run.to_vec(), PAGE_BYTES) {
            self.pages.push(file.append_page(rows).map_err(file_error)?);
        }
        self.run = NewestRows::default();
        self.runs += 1;
        Ok(())
    }

    fn write_checkpoint(&mut self) -> Result<()> {
        debug_assert_eq!(self.run.memory(), 0, "a checkpoint must not cover rows that are only in memory");
        let Some(file) = &mut self.file else { return Ok(()) };
        let pages = self.pages.iter().skip(self.saved_pages).cloned().collect();
        let checkpoint =
            Checkpoint { pages, position: self.position, runs: self.runs, is_complete: self.is_complete };
        file.append_checkpoint(&checkpoint).map_err(file_error)?;
        self.saved_pages = self.pages.len();
        Ok(())
    }

    /// Each window reads at least one page of each run, so a smaller window would read the same pages many times.
    pub fn window_bytes(&self, wanted: u64) -> u64 {
        wanted.max((self.runs * PAGE_BYTES).min(MAX_WINDOW_BYTES) as u64)
    }

    /// The keys from `start` on whose rows need about `limit` bytes. An empty end means no upper bound.
    pub fn window(&self, start: Bytes, limit: u64) -> Span {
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

    /// The values of some keys of one window. Returns `None` if the download must begin again.
    pub(crate) async fn values(
        &mut self,
        backups: &Backups,
        (backup, id): (&BackupRef, &DownloadId),
        spans: &SpanSet,
    ) -> Result<Option<BTreeMap<Bytes, BackupRow>>> {
        debug_assert!(self.is_complete, "a restore would delete the keys that its download still lacks");
        let mut newest = NewestRows::default();
        for (number, page) in self.pages.iter().enumerate() {
            if !spans.overlaps(page.span.keys()) {
                continue;
            }
            let cached = self.fetched.iter().find(|(fetched, _)| *fetched == number);
            let rows = match (&page.place, cached) {
                (_, Some((_, rows))) => rows.clone(),
                (PagePlace::Target(extent), None) => {
                    let mut rows = backups.open(backup).await?.read_rows(extent).await?;
                    rows.retain(|row| id.wants(row));
                    self.fetched.truncate(CACHED_PAGES - 1);
                    self.fetched.push_front((number, rows.clone()));
                    rows
                }
                (PagePlace::File { offset }, None) => {
                    let file = self.file.as_ref().expect("the page was written to the file");
                    match in_place(|| file.read_page(*offset, page.stored_bytes)) {
                        Err(_) if self.origin == DownloadOrigin::EarlierProcess => {
                            self.begin_again();
                            return Ok(None);
                        }
                        rows => rows.map_err(file_error)?,
                    }
                }
            };
            in_place(|| newest.extend(rows.into_iter().filter(|row| spans.contains(&row.key))));
        }
        Ok(Some(newest.into_values()))
    }

    /// Frees the cached pages that have none of these keys.
    pub fn keep_pages_of(&mut self, remaining: &SpanSet) {
        let pages = &self.pages;
        self.fetched.retain(|(number, _)| {
            pages.get(*number).is_some_and(|page| remaining.overlaps(page.span.keys()))
        });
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
        Ok(self.0.continue_download(group.id(), request).await)
    }
}

/// Like [`DownloadRows`], on any replica of a group.
pub(super) struct DownloadOnReplica(pub Arc<Backups>);

#[derive(Serialize, Deserialize)]
pub(super) struct ReplicaDownload {
    pub group: GroupId,
    pub request: DownloadRequest,
}

impl Procedure for DownloadOnReplica {
    const NAME: &'static str = "restore.download-on-replica";
    type Request = ReplicaDownload;
    type Response = Result<Option<usize>>;

    async fn execute(&self, _: Call<'_>, replica: &ReplicaDownload) -> Result<Self::Response, StoreError> {
        Ok(self.0.continue_download(replica.group, &replica.request).await)
    }
}

impl Backups {
    async fn continue_download(&self, group: GroupId, request: &DownloadRequest) -> Result<Option<usize>> {
        let download = self.downloads.get(group, &request.id);
        let mut download = download.lock().await;
        download.resume(self, &request.backup, &request.id).await.map_err(|error| self.here(error))?;
        let is_next = !download.is_complete && download.position == request.position;
        if is_next && let Err(error) = self.append(&mut download, request).await {
            if !error.is_transient() {
                download.begin_again();
                // The disk may be full. If this fails, the end of the restore removes the files.
                drop(in_place(|| download_file::remove(&*self.parts.files, &self.download_stem(group))));
            }
            return Err(self.here(error));
        }
        Ok((!download.is_complete).then_some(download.position))
    }

    /// After an error, a second attempt adds some rows again. The merge removes them.
    async fn append(&self, download: &mut Download, request: &DownloadRequest) -> Result<()> {
        let id = &request.id;
        let backup = &self.open(&request.backup).await?;
        let (now, later): (Vec<_>, Vec<_>) =
            request.extents.iter().cloned().partition(|extent| id.includes(extent));
        // Without rows to keep, a restore also works on a disk that has no room for files.
        if download.file.is_none() && !now.is_empty() {
            let key = self.download_key(&request.backup).await?;
            let stem = self.download_stem(download.group);
            let file = in_place(|| DownloadFile::create(&*self.parts.files, &stem, id, key));
            download.file = Some(file.map_err(file_error)?);
        }
        let bytes = now.iter().map(Extent::bytes).sum::<u64>() as usize;
        let _memory = self.store().memory().wait_for_background(COPIES_IN_MEMORY * bytes).await;
        let runs_before = download.runs;
        let read = |extent| async move { backup.read_rows(&extent).await };
        let mut reads = stream::iter(now).map(read).buffered(CONCURRENT_READS);
        while let Some(rows) = reads.try_next().await? {
            in_place(|| {
                download
                    .run
                    .extend(rows.into_iter().filter(|row| id.wants(row)).map(|row| self.renamed(id, row)))
            });
            if download.run.memory() >= RUN_BYTES {
                in_place(|| download.write_run(self))?;
            }
        }
        // A checkpoint needs an empty run. So runs end with a request if possible.
        let is_run_due =
            request.is_last || download.runs > runs_before || download.run.memory() + bytes >= RUN_BYTES;
        download.run_memory = None;
        if !is_run_due {
            download.run_memory = self.store().memory().new_account().reserve(download.run.memory()).ok();
        }
        if download.run_memory.is_none() {
            in_place(|| download.write_run(self))?;
        }
        download.pages.extend(later.into_iter().map(|extent| Page {
            span: extent.span.clone(),
            stored_bytes: extent.bytes(),
            memory: OBJECT_BYTES,
            place: PagePlace::Target(extent),
        }));
        download.position += request.extents.len();
        download.is_complete = request.is_last;
        if download.run.memory() == 0 {
            in_place(|| download.write_checkpoint())?;
        }
        download.sort_if_complete();
        Ok(())
    }

    fn renamed(&self, id: &DownloadId, row: BackupRow) -> BackupRow {
        let Some(key) = Rename::key(&id.renames, &row.key) else { return row };
        let value = row
            .value
            .map(|value| self.parts.formats.renamed_value(&id.renames, &row.key, &value).unwrap_or(value));
        BackupRow { key, value, ..row }
    }
}
