//! Encrypts and authenticates the files of stores, snapshots and logs (ADR 110, docs/internals/formats/encrypted-files.md).
//!
//! [`EncryptedFiles`] wraps the file system. It encrypts the files of stores and snapshots in `pages`, so their readers
//! see only the content. A log must never write a synced page again, so it encrypts its own `records`.

mod pages;
mod records;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests change files from outside")]
mod tests;
mod wrapped_keys;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_keyring::FileKeys;
use elastickv_sys::file_encryption::{FileEncryption, RecordCipher};
use elastickv_sys::files::{DiskSpace, File, FileLock, Files, OpenMode, SharedFiles};
use elastickv_sys::random::SharedRandom;
use elastickv_sys::watched_files::ConfirmedReads;
use elastickv_types::{GroupId, KeyId, StoreId};

use self::pages::PagedFile;
use self::records::SegmentCipher;
pub use self::wrapped_keys::{WrappedFileKeys, manifest_keys};
use crate::GROUPS_DIR;

#[derive(Debug)]
pub struct EncryptedFiles {
    inner: SharedFiles,
    groups_dir: PathBuf,
    store: StoreId,
    keys: Arc<FileKeys>,
    random: SharedRandom,
}

/// The first byte of the context from which a key is derived.
#[derive(Clone, Copy)]
enum ContextKind {
    Pages = 1,
    Records = 2,
}

impl EncryptedFiles {
    pub fn shared(
        inner: SharedFiles,
        data_dir: &Path,
        store: StoreId,
        keys: Arc<FileKeys>,
        random: SharedRandom,
    ) -> SharedFiles {
        Arc::new(Self { inner, groups_dir: data_dir.join(GROUPS_DIR), store, keys, random })
    }

    /// The group of a file, and the name of the entry in the group's directory that contains the file.
    fn place_of<'p>(&self, path: &'p Path) -> Option<(GroupId, &'p str)> {
        let mut names = path.strip_prefix(&self.groups_dir).ok()?.iter().map(|name| name.to_str());
        Some((GroupId::from_u64(names.next()??.parse().ok()?)?, names.next()??))
    }

    /// Binds a file to this data directory and to its group.
    fn context(&self, kind: ContextKind, group: GroupId, label: &[u8]) -> Vec<u8> {
        [&[kind as u8], &self.store.as_bytes()[..], &group.get().to_be_bytes(), label].concat()
    }

    /// `None` for a file that is never encrypted in pages.
    fn page_context(&self, path: &Path, label: &[u8]) -> Option<Vec<u8>> {
        let (group, part) = self.place_of(path)?;
        // A store that is being built, or is set aside, has a longer name.
        (part == "snapshots" || part.starts_with("state"))
            .then(|| self.context(ContextKind::Pages, group, label))
    }

    fn begin_file(&self, file: Arc<dyn File>, path: &Path, label: &[u8]) -> Arc<dyn File> {
        match (self.page_context(path, label), self.keys.current()) {
            (Some(context), Some((key, secret))) => Arc::new(PagedFile::create(
                file,
                key,
                &secret,
                &context,
                self.keys.is_provisional(),
                self.random.clone(),
            )),
            _ => file,
        }
    }
}

impl Files for EncryptedFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.open_labelled(path, mode, &[])
    }

    fn open_labelled(&self, path: &Path, mode: OpenMode, label: &[u8]) -> io::Result<Arc<dyn File>> {
        let file = self.inner.open(path, mode)?;
        if mode == OpenMode::New {
            return Ok(self.begin_file(file, path, label));
        }
        match self.page_context(path, label) {
            Some(context) => PagedFile::open(file, &self.keys, &context, self.random.clone()),
            None => Ok(file),
        }
    }

    fn overwrite(&self, path: &Path, label: &[u8]) -> io::Result<Arc<dyn File>> {
        Ok(self.begin_file(self.inner.overwrite(path, label)?, path, label))
    }

    fn stored_len(&self, path: &Path) -> io::Result<u64> {
        self.inner.stored_len(path)
    }

    fn encryption(&self) -> Option<&dyn FileEncryption> {
        Some(self)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_file(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        self.inner.lock(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.inner.space(path)
    }

    fn confirm_reads(&self, dir: &Path) -> Option<ConfirmedReads> {
        self.inner.confirm_reads(dir)
    }

    fn simulated_sync_time(&self) -> std::time::Duration {
        self.inner.simulated_sync_time()
    }
}

impl FileEncryption for EncryptedFiles {
    fn current_key(&self) -> Option<u32> {
        self.keys.current_key().filter(|_| !self.keys.is_provisional()).map(KeyId::get)
    }

    fn key_of(&self, path: &Path) -> io::Result<Option<u32>> {
        Ok(pages::key_of(&*self.inner, path)?.map(KeyId::get))
    }

    fn page_bytes(&self) -> usize {
        pages::CONTENT_BYTES
    }

    fn record_cipher(&self, path: &Path, segment: u64) -> Option<Arc<dyn RecordCipher>> {
        let context = self.context(ContextKind::Records, self.place_of(path)?.0, &segment.to_be_bytes());
        Some(Arc::new(SegmentCipher::new(self.keys.clone(), context, self.random.clone())))
    }
}
