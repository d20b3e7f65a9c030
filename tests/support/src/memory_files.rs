//! Files in memory, for tests that open many files.
//!
//! Directories exist only as prefixes of paths. All writes are durable immediately. Other simulated file systems can
//! wrap these files to add failures and lost writes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_sys::files::{DiskSpace, File, FileLock, Files, OpenMode};
use parking_lot::Mutex;

type SharedContent = Arc<Mutex<Vec<u8>>>;

#[derive(Debug, Default)]
pub struct MemoryFiles {
    files: Mutex<BTreeMap<PathBuf, SharedContent>>,
    largest_read: Arc<Mutex<usize>>,
}

impl MemoryFiles {
    pub fn shared() -> Arc<Self> {
        Arc::default()
    }

    /// An independent copy of all files.
    pub fn copy(&self) -> Arc<Self> {
        let files = self.files.lock();
        let copies =
            files.iter().map(|(path, content)| (path.clone(), Arc::new(Mutex::new(content.lock().clone()))));
        Arc::new(Self { files: Mutex::new(copies.collect()), ..Self::default() })
    }

    /// Creates or replaces a file.
    pub fn put(&self, path: &Path, bytes: Vec<u8>) {
        self.files.lock().insert(path.to_owned(), Arc::new(Mutex::new(bytes)));
    }

    pub fn get(&self, path: &Path) -> Option<Vec<u8>> {
        self.files.lock().get(path).map(|content| content.lock().clone())
    }

    /// All files, sorted by path.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.files.lock().keys().cloned().collect()
    }

    /// The size of the largest read call.
    pub fn largest_read(&self) -> usize {
        *self.largest_read.lock()
    }

    fn content(&self, path: &Path) -> io::Result<SharedContent> {
        self.files.lock().get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Files for MemoryFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let content = match mode {
            OpenMode::Read | OpenMode::Write => self.content(path)?,
            OpenMode::New => {
                let mut files = self.files.lock();
                if files.contains_key(path) {
                    return Err(io::ErrorKind::AlreadyExists.into());
                }
                Arc::clone(files.entry(path.to_owned()).or_default())
            }
        };
        Ok(Arc::new(MemoryFile { content, largest_read: Arc::clone(&self.largest_read) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.files.lock();
        if let Some(moved) = files.remove(from) {
            files.insert(to.to_owned(), moved);
            return Ok(());
        }
        let inside: Vec<PathBuf> = files.keys().filter(|path| path.starts_with(from)).cloned().collect();
        for path in &inside {
            let below = path.strip_prefix(from).map_err(io::Error::other)?;
            let moved = files.remove(path).ok_or(io::ErrorKind::NotFound)?;
            files.insert(to.join(below), moved);
        }
        if inside.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.files.lock().remove(path).map(|_| ()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn create_dir(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.files.lock().retain(|file, _| !file.starts_with(path));
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let files = self.files.lock();
        let below = files.keys().filter_map(|path| path.strip_prefix(dir).ok()?.components().next());
        let names: BTreeSet<String> =
            below.map(|name| name.as_os_str().to_string_lossy().into_owned()).collect();
        Ok(names.into_iter().collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.files.lock().keys().any(|file| file.starts_with(path)))
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, _path: &Path) -> io::Result<Option<FileLock>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        Ok(DiskSpace { free: u64::MAX / 2, total: u64::MAX })
    }
}

#[derive(Debug)]
struct MemoryFile {
    content: SharedContent,
    largest_read: Arc<Mutex<usize>>,
}

/// Unlike `Vec::resize`, this is fast without optimization.
fn grow(content: &mut Vec<u8>, len: usize) {
    content.append(&mut vec![0; len.saturating_sub(content.len())]);
}

impl File for MemoryFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut largest = self.largest_read.lock();
        *largest = bytes.len().max(*largest);
        let content = self.content.lock();
        let from = content.get(usize::try_from(offset).unwrap_or(usize::MAX)..).unwrap_or_default();
        let len = from.len().min(bytes.len());
        bytes.split_at_mut(len).0.copy_from_slice(from.split_at(len).0);
        Ok(len)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut content = self.content.lock();
        let from = usize::try_from(offset).map_err(io::Error::other)?;
        grow(&mut content, from + bytes.len());
        content.split_at_mut(from).1.split_at_mut(bytes.len()).0.copy_from_slice(bytes);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.content.lock().len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.content.lock().resize(usize::try_from(len).map_err(io::Error::other)?, 0);
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        grow(&mut self.content.lock(), usize::try_from(len).map_err(io::Error::other)?);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_memory_behave_like_files() {
        let files = MemoryFiles::shared();
        let dir = Path::new("/dir");
        let file = files.open(&dir.join("one"), OpenMode::New).unwrap();
        file.write_all_at(b"abc", 2).unwrap();
        assert_eq!(files.read(&dir.join("one"), 9).unwrap(), b"\0\0abc");
        let error_of = |name, mode| files.open(&dir.join(name), mode).unwrap_err().kind();
        assert_eq!(error_of("one", OpenMode::New), io::ErrorKind::AlreadyExists);
        assert_eq!(error_of("two", OpenMode::Read), io::ErrorKind::NotFound);
        let copy = files.copy();
        files.rename(&dir.join("one"), &dir.join("two")).unwrap();
        file.set_len(3).unwrap();
        file.allocate(4).unwrap();
        assert_eq!((files.list(dir).unwrap(), files.exists(dir).unwrap()), (vec!["two".to_owned()], true));
        assert_eq!(files.get(&dir.join("two")).unwrap(), b"\0\0a\0");
        assert_eq!(copy.get(&dir.join("one")).unwrap(), b"\0\0abc");
        files.remove_file(&dir.join("two")).unwrap();
        assert!(!files.exists(dir).unwrap());
        assert_eq!(files.largest_read(), 5);
    }
}
