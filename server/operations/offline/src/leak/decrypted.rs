//! Reads what is beneath the encryption of files.

use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_engine::FileLabels;
use elastickv_sys::dir_tree::TreeEntry;
use elastickv_sys::files::{File, OpenMode, SharedFiles, is_damage};

/// The encrypted files of some data directories.
#[derive(Debug)]
pub struct DecryptedFiles<'a> {
    /// Data directories, each with a file system that decrypts its files.
    unlocked: &'a [(PathBuf, SharedFiles)],
    labels: FileLabels,
}

impl<'a> DecryptedFiles<'a> {
    pub fn new(unlocked: &'a [(PathBuf, SharedFiles)], entries: &[TreeEntry]) -> Self {
        let mut decrypted = Self { unlocked, labels: FileLabels::default() };
        for TreeEntry { path, .. } in entries {
            if let Some(files) = decrypted.files_of(path) {
                decrypted.labels.learn_from(&**files, path);
            }
        }
        decrypted
    }

    fn files_of(&self, path: &Path) -> Option<&'a SharedFiles> {
        self.unlocked.iter().find(|(dir, _)| path.starts_with(dir)).map(|(_, files)| files)
    }

    /// Returns only what is encrypted in the file.
    pub fn open(&self, path: &Path) -> io::Result<Box<dyn Read>> {
        let Some(files) = self.files_of(path) else { return Ok(Box::new(io::empty())) };
        if path.extension().is_some_and(|extension| extension == "log") {
            let records = elastickv_log::decrypted_records(&**files, path).map_err(io::Error::other)?;
            return Ok(Box::new(Cursor::new(records)));
        }
        let file = files.open_labelled(path, OpenMode::Read, self.labels.of(path))?;
        if files.encryption().is_none_or(|encryption| encryption.page_bytes() != file.page_bytes()) {
            return Ok(Box::new(io::empty()));
        }
        Ok(Box::new(IntactPages { len: file.len()?, file, offset: 0 }))
    }
}

/// Reads zeroes in place of a damaged page.
struct IntactPages {
    file: Arc<dyn File>,
    len: u64,
    offset: u64,
}

impl Read for IntactPages {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let page_bytes = self.file.page_bytes() as u64;
        let end = (self.offset + 1).next_multiple_of(page_bytes).min(self.len);
        let (part, _) = into.split_at_mut(into.len().min((end - self.offset) as usize));
        match self.file.read_exact_at(part, self.offset) {
            Err(error) if is_damage(&error) => part.fill(0),
            read => read?,
        }
        self.offset += part.len() as u64;
        Ok(part.len())
    }
}
