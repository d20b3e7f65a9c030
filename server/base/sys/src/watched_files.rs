//! Notices the file calls of a node that fail or hang (ADR 127).
//!
//! An error is no proof of loss: a volume can come back, and a limit can be raised. The callers of the file system see
//! only single errors, and some of them continue with what is left. This layer tells the node that the disk has a problem
//! now, and when that problem has ended.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::{MonotonicTime, SharedClock};
use crate::files::{DiskSpace, File, FileLock, Files, OpenMode, SharedFiles};

/// A read that takes this long is a problem.
const SLOW_READ: Duration = Duration::from_secs(2);
/// A slow read is reported for this long after its end, so that the report is steady on a slow disk.
const SLOW_READ_MEMORY: Duration = Duration::from_secs(5);
const MAX_UNREADABLE_FILES: usize = 32;

#[derive(Clone, Debug)]
pub struct WatchedFiles(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    inner: SharedFiles,
    clock: SharedClock,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    failures: u64,
    unreadable: BTreeMap<PathBuf, FailedRead>,
    /// The number of reads so far.
    reads: u64,
    /// The file and the start of each unfinished read, by its number.
    running: BTreeMap<u64, (Arc<Path>, MonotonicTime)>,
    /// The file, the start and the end of the last slow read.
    slow: Option<(Arc<Path>, MonotonicTime, MonotonicTime)>,
    /// The directories in which each answer must be confirmed.
    confirmed_dirs: Vec<PathBuf>,
}

#[derive(Clone, Debug)]
struct FailedRead {
    offset: u64,
    len: usize,
    error: String,
}

/// Whether the error describes the file system, instead of the caller's request or the free space.
fn may_pass(error: &io::Error) -> bool {
    use ErrorKind::*;
    !matches!(
        error.kind(),
        Interrupted
            | Unsupported
            | InvalidInput
            | InvalidData
            | NotADirectory
            | IsADirectory
            | StorageFull
            | QuotaExceeded
    )
}

fn is_not_found<T>(result: &io::Result<T>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

impl WatchedFiles {
    pub fn new(inner: SharedFiles, clock: SharedClock) -> Self {
        Self(Arc::new(Shared { inner, clock, state: Mutex::default() }))
    }

    /// The number of failed calls so far. Work during which it has grown may succeed when it is repeated.
    pub fn failures(&self) -> u64 {
        self.0.state.lock().failures
    }

    /// Why this node cannot read its files now. Makes no file call.
    pub fn read_problem(&self) -> Option<String> {
        let now = self.0.clock.now();
        let state = self.0.state.lock();
        if let Some((path, read)) = state.unreadable.first_key_value() {
            return Some(format!("cannot read {}: {}", path.display(), read.error));
        }
        let running = state.running.values().next().map(|(path, began)| (path, now.since(*began)));
        let recent = state.slow.as_ref().filter(|(_, _, ended)| now.since(*ended) < SLOW_READ_MEMORY);
        let recent = recent.map(|(path, began, ended)| (path, ended.since(*began)));
        let (path, wait) = running.filter(|(_, wait)| *wait >= SLOW_READ).or(recent)?;
        Some(format!("has waited {} s for a read of {}", wait.as_secs(), path.display()))
    }

    /// Repeats the reads that have failed. A file no longer counts if it is readable again, or if it is gone.
    pub fn retry_failed_reads(&self) {
        let unreadable = self.0.state.lock().unreadable.clone();
        for (path, FailedRead { offset, len, .. }) in unreadable {
            let read = || self.0.inner.open(&path, OpenMode::Read)?.read_exact_at(&mut vec![0; len], offset);
            let has_ended =
                |error: io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof);
            if read().err().is_none_or(has_ended) {
                self.0.state.lock().unreadable.remove(&path);
            }
        }
    }

    fn needs_confirmation(&self, path: &Path) -> bool {
        self.0.state.lock().confirmed_dirs.iter().any(|dir| path.starts_with(dir))
    }

    fn count<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if result.as_ref().is_err_and(may_pass) {
            self.0.state.lock().failures += 1;
        }
        result
    }

    /// For a call whose caller expects that the file may be missing.
    fn look_up<T>(&self, path: &Path, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut result = call();
        if is_not_found(&result) && self.needs_confirmation(path) {
            result = call();
        }
        if is_not_found(&result) { result } else { self.count(result) }
    }

    fn time_read<T>(&self, path: &Arc<Path>, read: impl FnOnce() -> T) -> T {
        let began = self.0.clock.now();
        let number = {
            let mut state = self.0.state.lock();
            state.reads += 1;
            let number = state.reads;
            state.running.insert(number, (path.clone(), began));
            number
        };
        let result = read();
        let ended = self.0.clock.now();
        let mut state = self.0.state.lock();
        state.running.remove(&number);
        if ended.since(began) >= SLOW_READ {
            state.slow = Some((path.clone(), began, ended));
        }
        result
    }

    fn record_unreadable(&self, path: &Path, offset: u64, len: usize, error: &io::Error) {
        let mut state = self.0.state.lock();
        if !may_pass(error) || state.unreadable.len() >= MAX_UNREADABLE_FILES {
            return;
        }
        let read = FailedRead { offset, len, error: error.to_string() };
        state.unreadable.insert(path.to_owned(), read);
    }
}

/// See [`Files::confirm_reads`].
#[derive(Debug)]
pub struct ConfirmedReads {
    files: WatchedFiles,
    dir: PathBuf,
}

impl Drop for ConfirmedReads {
    fn drop(&mut self) {
        let dirs = &mut self.files.0.state.lock().confirmed_dirs;
        if let Some(position) = dirs.iter().position(|dir| *dir == self.dir) {
            dirs.swap_remove(position);
        }
    }
}

impl Files for WatchedFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let path = Arc::<Path>::from(path);
        let open = || self.0.inner.open(&path, mode);
        let opened = match mode {
            OpenMode::Read => self.time_read(&path, || self.look_up(&path, open)),
            OpenMode::Write => self.look_up(&path, open),
            OpenMode::New => match open() {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(error),
                result => self.count(result),
            },
        };
        if let Err(error) = &opened
            && mode != OpenMode::New
            && error.kind() != ErrorKind::NotFound
        {
            self.record_unreadable(&path, 0, 0, error);
        }
        Ok(Arc::new(WatchedFile { inner: opened?, path, files: self.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.count(self.0.inner.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.look_up(path, || self.0.inner.remove_file(path))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.count(self.0.inner.create_dir(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.count(self.0.inner.remove_dir_all(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.look_up(dir, || self.0.inner.list(dir))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let exists = || self.count(self.0.inner.exists(path));
        Ok(exists()? || (self.needs_confirmation(path) && exists()?))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.count(self.0.inner.sync_dir(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        self.count(self.0.inner.lock(path))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.count(self.0.inner.space(path))
    }

    fn confirm_reads(&self, dir: &Path) -> Option<ConfirmedReads> {
        self.0.state.lock().confirmed_dirs.push(dir.to_owned());
        Some(ConfirmedReads { files: self.clone(), dir: dir.to_owned() })
    }

    fn simulated_sync_time(&self) -> Duration {
        self.0.inner.simulated_sync_time()
    }
}

#[derive(Debug)]
struct WatchedFile {
    inner: Arc<dyn File>,
    path: Arc<Path>,
    files: WatchedFiles,
}

impl WatchedFile {
    /// Either read may be short. Only the bytes that both have returned count.
    fn read_twice(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let first = self.inner.read_at(bytes, offset)?;
        let mut again = vec![0; bytes.len()];
        let second = self.inner.read_at(&mut again, offset)?;
        let len = first.min(second);
        if (len == 0 && first != second) || bytes.get(..len) != again.get(..len) {
            return Err(io::Error::other("two reads of the same bytes differ"));
        }
        Ok(len)
    }
}

impl File for WatchedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let Self { inner, path, files } = self;
        let result = files.time_read(path, || {
            if files.needs_confirmation(path) {
                self.read_twice(bytes, offset)
            } else {
                inner.read_at(bytes, offset)
            }
        });
        files.count(result).inspect_err(|error| files.record_unreadable(path, offset, bytes.len(), error))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.files.count(self.inner.write_all_at(bytes, offset))
    }

    fn len(&self) -> io::Result<u64> {
        self.files.count(self.inner.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.files.count(self.inner.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.files.count(self.inner.allocate(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.files.count(self.inner.sync_data())
    }
}
