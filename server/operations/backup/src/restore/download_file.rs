//! The files of a download. With them, a node continues a restore after its restart (ADR 104).
//!
//! One file has the pages. The other one, the *journal*, has a header and then *checkpoints*, which list the pages. Each
//! page and each record of the journal is encrypted with the key of the backup, and is bound to its position.
//!
//! Nothing is synced, because the target still has all rows. After a power failure, a record or a page may fail its
//! check. The download then continues from an earlier checkpoint, or begins again.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_repository::{Backup, BackupRow, Extent, ObjectCipher};
use elastickv_sys::files::{File, Files, OpenMode};
use elastickv_sys::random;
use elastickv_types::Span;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::download::DownloadId;

const EXTENSIONS: [&str; 2] = ["pages", "journal"];
const LENGTH_BYTES: u64 = 4;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Page {
    pub span: Span,
    pub stored_bytes: u64,
    pub memory: u64,
    pub place: PagePlace,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum PagePlace {
    File { offset: u64 },
    Target(Extent),
}

#[derive(Serialize, Deserialize)]
struct JournalHeader {
    id: DownloadId,
    /// Keeps the records of another attempt out of these files.
    salt: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The pages since the previous checkpoint.
    pub pages: Vec<Page>,
    /// The number of extents that are done.
    pub position: usize,
    pub runs: usize,
    pub is_complete: bool,
}

pub(super) enum DownloadKey {
    OfBackup(Arc<Backup>),
    /// The key exists only in memory, so the files get no names.
    Temporary(ObjectCipher),
}

pub(super) struct DownloadFile {
    key: DownloadKey,
    salt: u64,
    pages: Arc<dyn File>,
    pub page_bytes: u64,
    journal: Arc<dyn File>,
    journal_bytes: u64,
}

/// `stem` is the path without the extension.
fn paths(stem: &Path) -> [PathBuf; 2] {
    EXTENSIONS.map(|extension| stem.with_extension(extension))
}

pub(super) fn remove(files: &dyn Files, stem: &Path) -> io::Result<()> {
    paths(stem).iter().try_for_each(|path| match files.remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    })
}

impl DownloadFile {
    pub fn create(files: &dyn Files, stem: &Path, id: &DownloadId, key: DownloadKey) -> io::Result<Self> {
        stem.parent().map_or(Ok(()), |dir| files.create_dir(dir))?;
        remove(files, stem)?;
        let mut file = Self::open(files, stem, key, OpenMode::New)?;
        if matches!(file.key, DownloadKey::Temporary(_)) {
            remove(files, stem)?;
        }
        let salt = random::fast_u64();
        file.append_record(&JournalHeader { id: id.clone(), salt })?;
        file.salt = salt;
        Ok(file)
    }

    /// Returns `None` unless an earlier process has begun the same download.
    pub fn resume(
        files: &dyn Files,
        stem: &Path,
        id: &DownloadId,
        backup: Arc<Backup>,
    ) -> Option<(Self, Vec<Checkpoint>)> {
        let mut file = Self::open(files, stem, DownloadKey::OfBackup(backup), OpenMode::Write).ok()?;
        file.salt = file.next_record().filter(|header: &JournalHeader| header.id == *id)?.salt;
        let checkpoints: Vec<Checkpoint> = std::iter::from_fn(|| file.next_record()).collect();
        file.journal.set_len(file.journal_bytes).ok()?;
        file.page_bytes = file.pages.len().ok()?;
        // Otherwise, a new page could take the place and the name of a page that a power failure has lost.
        let is_stored = |page: &Page| match page.place {
            PagePlace::File { offset } => offset + page.stored_bytes <= file.page_bytes,
            PagePlace::Target(_) => true,
        };
        checkpoints
            .iter()
            .flat_map(|checkpoint| &checkpoint.pages)
            .all(is_stored)
            .then_some((file, checkpoints))
    }

    fn open(files: &dyn Files, stem: &Path, key: DownloadKey, mode: OpenMode) -> io::Result<Self> {
        let [pages, journal] = paths(stem).map(|path| files.open(&path, mode));
        Ok(Self { key, salt: 0, pages: pages?, page_bytes: 0, journal: journal?, journal_bytes: 0 })
    }

    fn cipher(&self) -> &ObjectCipher {
        match &self.key {
            DownloadKey::OfBackup(backup) => backup.cipher(),
            DownloadKey::Temporary(cipher) => cipher,
        }
    }

    fn name(&self, kind: &str, offset: u64) -> String {
        format!("download {} {kind} {offset}", self.salt)
    }

    pub fn append_page(&mut self, rows: &[BackupRow]) -> io::Result<Page> {
        let offset = self.page_bytes;
        let stored = self.cipher().encrypt_record(&self.name("page", offset), &rows);
        self.pages.write_all_at(&stored, offset)?;
        self.page_bytes += stored.len() as u64;
        Ok(Page {
            span: BackupRow::span_of(rows),
            stored_bytes: stored.len() as u64,
            memory: (rows.iter().map(BackupRow::bytes).sum::<usize>() + size_of_val(rows)) as u64,
            place: PagePlace::File { offset },
        })
    }

    pub fn read_page(&self, offset: u64, bytes: u64) -> io::Result<Vec<BackupRow>> {
        let mut stored = vec![0; bytes as usize];
        self.pages.read_exact_at(&mut stored, offset)?;
        self.cipher()
            .decrypt_record(&self.name("page", offset), stored)
            .ok_or(io::ErrorKind::InvalidData.into())
    }

    pub fn append_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.append_record(checkpoint)
    }

    fn append_record(&mut self, record: &impl Serialize) -> io::Result<()> {
        let stored = self.cipher().encrypt_record(&self.name("record", self.journal_bytes), record);
        let length = u32::try_from(stored.len()).map_err(io::Error::other)?;
        self.journal.write_all_at(&[&length.to_be_bytes()[..], &stored].concat(), self.journal_bytes)?;
        self.journal_bytes += LENGTH_BYTES + u64::from(length);
        Ok(())
    }

    /// `None` at the end of the intact records.
    fn next_record<T: Serialize + DeserializeOwned>(&mut self) -> Option<T> {
        let mut length = [0; LENGTH_BYTES as usize];
        self.journal.read_exact_at(&mut length, self.journal_bytes).ok()?;
        let length = u32::from_be_bytes(length);
        let start = self.journal_bytes + LENGTH_BYTES;
        let end = start + u64::from(length);
        if end > self.journal.len().ok()? {
            return None;
        }
        let mut stored = vec![0; length as usize];
        self.journal.read_exact_at(&mut stored, start).ok()?;
        let record = self.cipher().decrypt_record(&self.name("record", self.journal_bytes), stored)?;
        self.journal_bytes = end;
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use elastickv_repository::{Location, Repository};
    use elastickv_sys::files::SystemFiles;
    use elastickv_types::{ClusterId, SpanSet, Timestamp};
    use tempfile::TempDir;

    use super::*;

    struct Fixture {
        dir: TempDir,
        backup: Arc<Backup>,
        id: DownloadId,
    }

    impl Fixture {
        async fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let repository = Repository::open(&Location::Directory(dir.path().to_owned())).unwrap();
            let at = Timestamp::from_unix_ms(1_800_000_000_000);
            let backup = Backup::create(repository, (ClusterId::from_bytes([1; 16]), at, false), None);
            let id = DownloadId {
                plan: [1; 16],
                backup_id: "backup".to_owned(),
                at,
                spans: SpanSet::all(),
                renames: Vec::new(),
                includes_full_copy: true,
            };
            Self { dir, backup: Arc::new(backup.await.unwrap()), id }
        }

        fn create(&self) -> DownloadFile {
            let key = DownloadKey::OfBackup(self.backup.clone());
            DownloadFile::create(&SystemFiles, &self.dir.path().join("1"), &self.id, key).unwrap()
        }

        fn resume(&self) -> Option<(DownloadFile, Vec<Checkpoint>)> {
            DownloadFile::resume(&SystemFiles, &self.dir.path().join("1"), &self.id, self.backup.clone())
        }

        /// The positions of the checkpoints that a new process finds.
        fn positions(&self) -> Option<Vec<usize>> {
            Some(self.resume()?.1.iter().map(|checkpoint| checkpoint.position).collect())
        }
    }

    fn rows(position: usize) -> Vec<BackupRow> {
        vec![BackupRow::tombstone(position.to_string().into())]
    }

    /// Appends a page and its checkpoint.
    fn append(file: &mut DownloadFile, position: usize) -> Page {
        let page = file.append_page(&rows(position)).unwrap();
        let checkpoint =
            Checkpoint { pages: vec![page.clone()], position, runs: position, is_complete: false };
        file.append_checkpoint(&checkpoint).unwrap();
        page
    }

    #[tokio::test]
    async fn a_download_continues_before_a_torn_checkpoint() {
        let fixture = Fixture::new().await;
        let mut file = fixture.create();
        append(&mut file, 1);
        let intact = file.journal_bytes;
        append(&mut file, 2);
        assert_eq!(fixture.positions(), Some(vec![1, 2]));
        for length in intact..intact + 2 * LENGTH_BYTES {
            file.journal.set_len(length).unwrap();
            let (mut resumed, checkpoints) = fixture.resume().unwrap();
            assert_eq!(checkpoints.len(), 1);
            append(&mut resumed, 3);
            assert_eq!(fixture.positions(), Some(vec![1, 3]));
        }
    }

    #[tokio::test]
    async fn the_checkpoints_after_a_torn_one_never_return() {
        let fixture = Fixture::new().await;
        let mut file = fixture.create();
        let first = file.journal_bytes;
        append(&mut file, 1);
        append(&mut file, 2);
        file.journal.write_all_at(&[0; 16], first + LENGTH_BYTES).unwrap();
        let (mut resumed, checkpoints) = fixture.resume().unwrap();
        assert!(checkpoints.is_empty());
        append(&mut resumed, 3);
        assert_eq!(fixture.positions(), Some(vec![3]));
    }

    #[tokio::test]
    async fn a_download_begins_again_if_a_checkpoint_lists_a_lost_page() {
        let fixture = Fixture::new().await;
        let mut file = fixture.create();
        append(&mut file, 1);
        append(&mut file, 2);
        for length in (0..file.page_bytes).rev() {
            file.pages.set_len(length).unwrap();
            assert_eq!(fixture.positions(), None, "a new page would take the place of the lost one");
        }
    }

    #[tokio::test]
    async fn a_page_of_another_attempt_is_refused() {
        let fixture = Fixture::new().await;
        let mut earlier = fixture.create();
        let mut stored = vec![0; append(&mut earlier, 1).stored_bytes as usize];
        earlier.pages.read_exact_at(&mut stored, 0).unwrap();
        let mut file = fixture.create();
        let page = append(&mut file, 2);
        assert_eq!(file.read_page(0, page.stored_bytes).unwrap(), rows(2));
        file.pages.write_all_at(&stored, 0).unwrap();
        assert_eq!(file.read_page(0, page.stored_bytes).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn the_files_of_another_plan_are_not_used() {
        let mut fixture = Fixture::new().await;
        append(&mut fixture.create(), 1);
        fixture.id.plan = [2; 16];
        assert_eq!(fixture.positions(), None);
    }
}
