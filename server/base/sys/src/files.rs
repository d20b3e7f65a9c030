//! Access to all files of a data directory.

use std::fs::{self, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use crate::file_encryption::FileEncryption;
use crate::watched_files::ConfirmedReads;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    Write,
    /// A new file, for reading and writing, accessible only to its owner.
    New,
}

/// Disk space in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSpace {
    pub free: u64,
    pub total: u64,
}

/// An open file. Threads can share it, because each read and write has its own offset.
pub trait File: Send + Sync + std::fmt::Debug {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Reserves disk space up to `len` and extends the file with zeroes. Fails if there is not enough space.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Waits until all written data is durable, including a larger file size.
    fn sync_data(&self) -> io::Result<()>;
    /// The unit in which reads of a damaged file fail.
    fn page_bytes(&self) -> usize {
        4096
    }

    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while let Some(rest) = bytes.get_mut(done..).filter(|rest| !rest.is_empty()) {
            match self.read_at(rest, offset + done as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// A file lock. It is released on drop.
pub type FileLock = Box<dyn std::fmt::Debug + Send + Sync>;

#[derive(Debug)]
struct SystemLock(fs::File);

impl Drop for SystemLock {
    /// Unlocks explicitly. Closing is not enough, because a new child process may still share the file descriptor.
    fn drop(&mut self) {
        drop(self.0.unlock());
    }
}

pub trait Files: Send + Sync + std::fmt::Debug + 'static {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Succeeds if the directory exists. Fails without its parent, because a missing directory may return (ADR 127).
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// The sorted names in a directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Syncs a directory, so that the creation, renaming and removal of its files survive a crash.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks a file, and creates it if necessary. Returns `None` if another process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>>;
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;
    /// In a simulation, a sync cannot block. The log waits for this time instead.
    fn simulated_sync_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Until the result is dropped, each read below `dir` is made twice, and fails unless both agree. A missing file is
    /// looked for twice. Code needs this if it cuts or replaces what looks wrong. `None` if the layer cannot do it.
    fn confirm_reads(&self, _dir: &Path) -> Option<ConfirmedReads> {
        None
    }

    /// Opens a file whose content is identified by `label`. An encrypted file with another label is damaged.
    fn open_labelled(&self, path: &Path, mode: OpenMode, _label: &[u8]) -> io::Result<Arc<dyn File>> {
        self.open(path, mode)
    }

    /// Opens a file that the caller writes from its beginning, and then cuts to its new length. The blocks of an
    /// existing file are reused, so this can succeed on a full disk.
    fn overwrite(&self, path: &Path, _label: &[u8]) -> io::Result<Arc<dyn File>> {
        match self.open(path, OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.open(path, OpenMode::New),
            opened => opened,
        }
    }

    /// The length of a file on the disk. The content of an encrypted file is shorter.
    fn stored_len(&self, path: &Path) -> io::Result<u64> {
        self.open(path, OpenMode::Read)?.len()
    }

    /// `None` if no file is ever encrypted.
    fn encryption(&self) -> Option<&dyn FileEncryption> {
        None
    }

    /// Reads a whole small file. Fails if it is longer than `limit`.
    fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let len = file.len()?;
        if len > limit {
            let text = format!("{} is {len} bytes long, more than the {limit} allowed", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    /// Reads a whole file that may be damaged. A missing file is empty, and unreadable pages are zeroes.
    fn read_what_is_left(&self, path: &Path, label: &[u8]) -> io::Result<Vec<u8>> {
        let file = match self.open_labelled(path, OpenMode::Read, label) {
            Err(error) if is_damage(&error) => return Ok(Vec::new()),
            file => file?,
        };
        let mut bytes = vec![0; file.len()? as usize];
        if file.read_exact_at(&mut bytes, 0).is_err() {
            let page_bytes = file.page_bytes();
            for (offset, page) in (0..).step_by(page_bytes).zip(bytes.chunks_mut(page_bytes)) {
                file.read_exact_at(page, offset)
                    .or_else(|error| if is_damage(&error) { Ok(()) } else { Err(error) })?;
            }
        }
        Ok(bytes)
    }
}

/// Whether a read has failed because of the file, and not because of this process. The caller may continue with what is
/// left of the file. It must not give the file up, because the next read may succeed.
pub fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
        || matches!(error.kind(), NotFound | UnexpectedEof | InvalidData)
}

pub type SharedFiles = Arc<dyn Files>;

#[derive(Debug)]
pub struct SystemFiles;

impl SystemFiles {
    pub fn shared() -> SharedFiles {
        Arc::new(Self)
    }

    /// Also creates the missing parents, so it is not for a path inside of a data directory.
    pub fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }
}

#[derive(Debug)]
struct SystemFile(fs::File);

impl File for SystemFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(bytes, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        rustix::fs::fallocate(&self.0, rustix::fs::FallocateFlags::empty(), 0, len)?;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

impl Files for SystemFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(mode != OpenMode::Read).create_new(mode == OpenMode::New).mode(0o600);
        Ok(Arc::new(SystemFile(options.open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        match fs::create_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && fs::metadata(path)?.is_dir() => {
                Ok(())
            }
            created => created,
        }
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            names.push(name.into_string().map_err(|name| {
                let text = format!("{} contains a name that is not UTF-8: {name:?}", dir.display());
                io::Error::new(io::ErrorKind::InvalidData, text)
            })?);
        }
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Box::new(SystemLock(file)))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(DiskSpace { free: stat.f_bavail * stat.f_frsize, total: stat.f_blocks * stat.f_frsize })
    }
}
