//! Files that record every modifying call, for crash tests.
//!
//! Successful calls are recorded in a [`CallLog`]. A test can replay the log up to any call, to get a [`SimulatedDisk`]
//! for that moment. That disk lists every state in which a power failure could have left the files.
//!
//! The recording covers a whole directory tree, regardless of which crate writes the files. As on a real file system, a
//! directory must be created before its files. This rule applies even if the wrapped file system does not require it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use elastickv_sys::files::{DiskSpace, File, FileLock, Files, OpenMode, SharedFiles};
use parking_lot::Mutex;

use crate::simulated_disk::{DiskImage, FileNumber, FileOperation, SimulatedDisk};

/// The recorded calls, and the state of the files before them.
#[derive(Debug)]
pub struct CallLog {
    base: DiskImage,
    state: Mutex<CallLogState>,
}

#[derive(Debug)]
struct CallLogState {
    ops: Vec<FileOperation>,
    /// The disk after all recorded calls. It resolves paths to files.
    disk: SimulatedDisk,
}

impl CallLog {
    pub fn len(&self) -> usize {
        self.state.lock().ops.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn operations(&self) -> Vec<FileOperation> {
        self.state.lock().ops.clone()
    }

    /// The disk after the first `calls` calls.
    pub fn disk_after(&self, calls: usize) -> io::Result<SimulatedDisk> {
        self.disk_after_without(calls, |_| false)
    }

    /// Like [`Self::disk_after`], but omits some of the calls. A test uses this to prove that it detects a missing
    /// call.
    pub fn disk_after_without(
        &self,
        calls: usize,
        missing: impl Fn(&FileOperation) -> bool,
    ) -> io::Result<SimulatedDisk> {
        let mut disk = SimulatedDisk::of(&self.base)?;
        for op in self.operations().iter().take(calls).filter(|op| !missing(op)) {
            disk.apply(op)?;
        }
        Ok(disk)
    }

    /// Executes and records a call. The lock keeps the recording in the order of the calls.
    fn record_call(&self, call: impl FnOnce() -> io::Result<()>, op: FileOperation) -> io::Result<()> {
        let mut state = self.state.lock();
        call()?;
        state.record(op).map(drop)
    }
}

impl CallLogState {
    fn record(&mut self, op: FileOperation) -> io::Result<Option<FileNumber>> {
        let file = self.disk.apply(&op)?;
        self.ops.push(op);
        Ok(file)
    }
}

#[derive(Debug)]
pub struct RecordingFiles {
    inner: SharedFiles,
    call_log: Arc<CallLog>,
}

impl RecordingFiles {
    /// Wraps `inner`, which must contain exactly the files of `base`.
    pub fn over(inner: SharedFiles, base: DiskImage) -> io::Result<(Arc<Self>, Arc<CallLog>)> {
        let state = Mutex::new(CallLogState { ops: Vec::new(), disk: SimulatedDisk::of(&base)? });
        let call_log = Arc::new(CallLog { base, state });
        Ok((Arc::new(Self { inner, call_log: Arc::clone(&call_log) }), call_log))
    }
}

impl Files for RecordingFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.call_log.state.lock();
        if mode == OpenMode::New {
            state.disk.may_create(path)?;
        }
        let inner = self.inner.open(path, mode)?;
        let number = match mode {
            OpenMode::Read | OpenMode::Write => state.disk.file_at(path),
            OpenMode::New => state.record(FileOperation::Create(path.to_owned()))?,
        };
        let unrecorded =
            || io::Error::other(format!("{} was created without being recorded", path.display()));
        let number = number.ok_or_else(unrecorded)?;
        Ok(Arc::new(RecordingFile { inner, number, call_log: Arc::clone(&self.call_log) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let op = FileOperation::Rename { from: from.to_owned(), to: to.to_owned() };
        self.call_log.record_call(|| self.inner.rename(from, to), op)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.call_log.record_call(|| self.inner.remove_file(path), FileOperation::Remove(path.to_owned()))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.call_log.state.lock();
        self.inner.create_dir(path)?;
        if state.disk.has_dir(path) {
            Ok(())
        } else {
            state.record(FileOperation::CreateDir(path.to_owned())).map(drop)
        }
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.call_log.state.lock();
        self.inner.remove_dir_all(path)?;
        let inside = state.disk.inside(path);
        inside.into_iter().try_for_each(|path| state.record(FileOperation::Remove(path)).map(drop))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.call_log.record_call(|| self.inner.sync_dir(dir), FileOperation::SyncDir(dir.to_owned()))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        self.inner.lock(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.inner.space(path)
    }
}

#[derive(Debug)]
struct RecordingFile {
    inner: Arc<dyn File>,
    number: FileNumber,
    call_log: Arc<CallLog>,
}

impl File for RecordingFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.read_at(bytes, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let op = FileOperation::Write { file: self.number, offset, bytes: bytes.to_vec() };
        self.call_log.record_call(|| self.inner.write_all_at(bytes, offset), op)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.call_log
            .record_call(|| self.inner.set_len(len), FileOperation::SetLen { file: self.number, len })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut state = self.call_log.state.lock();
        self.inner.allocate(len)?;
        let len = self.inner.len()?;
        state.record(FileOperation::SetLen { file: self.number, len }).map(drop)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.call_log.record_call(|| self.inner.sync_data(), FileOperation::Sync(self.number))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use elastickv_sys::atomic_file;
    use elastickv_sys::files::SystemFiles;

    use super::*;
    use crate::memory_files::MemoryFiles;

    fn recorded() -> (Arc<RecordingFiles>, Arc<CallLog>) {
        RecordingFiles::over(MemoryFiles::shared(), DiskImage::empty("/data")).unwrap()
    }

    fn contents(call_log: &CallLog, calls: usize, path: &Path) -> BTreeSet<Option<Vec<u8>>> {
        let disk = call_log.disk_after(calls).unwrap();
        disk.states(10_000, 1).map(|image| image.get(path).map(<[u8]>::to_vec)).collect()
    }

    #[test]
    fn a_replaced_file_always_has_the_old_or_the_new_content() {
        let (files, call_log) = recorded();
        let path = Path::new("/data/small");
        atomic_file::replace(&*files, path, b"old").unwrap();
        let (old, between) = (Some(b"old".to_vec()), call_log.len());
        atomic_file::replace(&*files, path, b"new!").unwrap();
        let new = Some(b"new!".to_vec());
        for calls in between..call_log.len() {
            let found = contents(&call_log, calls, path);
            assert!(found.is_subset(&[old.clone(), new.clone()].into()), "after {calls} calls: {found:?}");
        }
        assert_eq!(contents(&call_log, between, path), [old].into());
        assert_eq!(contents(&call_log, call_log.len(), path), [new].into());
    }

    #[test]
    fn a_file_in_an_unsynced_directory_may_be_lost() {
        let (files, call_log) = recorded();
        let (dir, path) = (Path::new("/data/a/b"), Path::new("/data/a/b/file"));
        assert!(files.open(path, OpenMode::New).is_err(), "the directory does not exist");
        files.create_dir(Path::new("/data/a")).unwrap();
        files.create_dir(dir).unwrap();
        let file = files.open(path, OpenMode::New).unwrap();
        file.write_all_at(b"x", 0).unwrap();
        file.sync_data().unwrap();
        files.sync_dir(dir).unwrap();
        files.sync_dir(Path::new("/data")).unwrap();
        let complete = Some(b"x".to_vec());
        assert_eq!(contents(&call_log, call_log.len(), path), [None, complete.clone()].into());
        files.sync_dir(Path::new("/data/a")).unwrap();
        assert_eq!(contents(&call_log, call_log.len(), path), [complete].into());
    }

    #[test]
    fn handles_and_paths_stay_valid_after_renames() {
        let root = tempfile::tempdir().unwrap();
        let (files, call_log) =
            RecordingFiles::over(SystemFiles::shared(), DiskImage::empty(root.path())).unwrap();
        let [d, e] = ["d", "e"].map(|name| root.path().join(name));
        files.create_dir(&d).unwrap();
        let file = files.open(&d.join("a"), OpenMode::New).unwrap();
        files.rename(&d.join("a"), &d.join("b")).unwrap();
        files.rename(&d, &e).unwrap();
        file.write_all_at(b"1", 0).unwrap();
        files.open(&e.join("b"), OpenMode::Write).unwrap().write_all_at(b"2", 1).unwrap();
        file.sync_data().unwrap();
        files.sync_dir(&e).unwrap();
        files.sync_dir(root.path()).unwrap();
        let complete = Some(b"12".to_vec());
        assert_eq!(contents(&call_log, call_log.len(), &e.join("b")), [complete.clone()].into());
        files.remove_dir_all(&e).unwrap();
        assert_eq!(contents(&call_log, call_log.len(), &e.join("b")), [None, complete].into());
    }
}
