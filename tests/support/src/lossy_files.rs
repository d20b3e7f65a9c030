//! Files that lose unsynced data when the process is killed, like a disk in a power failure.
//!
//! Written data stays in the memory of the process until the file is synced. Reads in the same process see this data.
//! This module simulates only the loss of content. Changes to the length or the name of a file take effect immediately.
//!
//! With [`SyncBehavior::Ignored`], a sync reports success without doing anything, and data is written after a delay. A
//! crash test must fail with this setting. This failure proves that the test can detect lost data.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use elastickv_sys::files::{DiskSpace, File, FileLock, Files, OpenMode, SharedFiles};
use elastickv_sys::task;
use parking_lot::Mutex;

/// How long data stays in memory if syncs are ignored.
const WRITE_DELAY: Duration = Duration::from_millis(300);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncBehavior {
    /// Writes the pending data and syncs the underlying file.
    Honoured,
    /// Reports success without doing anything. Data is written after 300 ms.
    Ignored,
}

/// A range of a file that exists only in memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnsyncedRange {
    pub path: PathBuf,
    pub offset: u64,
    pub bytes: Vec<u8>,
}

#[derive(Debug)]
pub struct LossyFiles {
    inner: SharedFiles,
    syncs: SyncBehavior,
    pending: Arc<PendingByPath>,
}

type PendingByPath = Mutex<HashMap<PathBuf, Arc<Mutex<PendingWrites>>>>;

impl LossyFiles {
    /// Wraps `inner`. Fails only if the thread for delayed writes cannot be started.
    pub fn over(inner: SharedFiles, syncs: SyncBehavior) -> io::Result<Arc<Self>> {
        let pending = Arc::<PendingByPath>::default();
        if syncs == SyncBehavior::Ignored {
            let weak = Arc::downgrade(&pending);
            task::thread("delayed-writes", move || write_delayed(&weak))?;
        }
        Ok(Arc::new(Self { inner, syncs, pending }))
    }

    /// All data that a power failure would lose now, sorted by path and offset.
    pub fn unsynced(&self) -> Vec<UnsyncedRange> {
        let mut all = Vec::new();
        for (path, pending) in self.pending.lock().iter() {
            for (&offset, extent) in &pending.lock().extents {
                all.push(UnsyncedRange { path: path.clone(), offset, bytes: extent.bytes.clone() });
            }
        }
        all.sort_by(|a, b| (&a.path, a.offset).cmp(&(&b.path, b.offset)));
        all
    }
}

fn write_delayed(pending: &Weak<PendingByPath>) {
    while let Some(pending) = pending.upgrade() {
        let files: Vec<_> = pending.lock().values().cloned().collect();
        drop(pending);
        for file in files {
            // Errors are ignored, because a test that ignores syncs expects to lose data.
            let _ = file.lock().flush(WRITE_DELAY);
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

impl Files for LossyFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let inner = self.inner.open(path, mode)?;
        if mode == OpenMode::New {
            self.pending.lock().remove(path);
        }
        let pending = Arc::clone(self.pending.lock().entry(path.to_owned()).or_default());
        if mode != OpenMode::Read {
            pending.lock().inner = Some(Arc::clone(&inner));
        }
        Ok(Arc::new(LossyFile { inner, syncs: self.syncs, pending }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)?;
        let mut pending = self.pending.lock();
        pending.retain(|file, _| !file.starts_with(to));
        let moved = Vec::from_iter(pending.extract_if(|file, _| file.starts_with(from)));
        pending.extend(moved.into_iter().map(|(file, writes)| (to.join(file.trim_prefix(from)), writes)));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_file(path)?;
        self.pending.lock().remove(path);
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_dir_all(path)?;
        self.pending.lock().retain(|file, _| !file.starts_with(path));
        Ok(())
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
}

#[derive(Debug)]
struct LossyFile {
    inner: Arc<dyn File>,
    syncs: SyncBehavior,
    pending: Arc<Mutex<PendingWrites>>,
}

impl File for LossyFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let pending = self.pending.lock();
        let len = self.inner.len()?.max(pending.end());
        let wanted = usize::try_from(len.saturating_sub(offset)).unwrap_or(usize::MAX).min(bytes.len());
        let bytes = bytes.split_at_mut(wanted).0;
        let mut done = 0;
        while let Some(rest) = bytes.get_mut(done..).filter(|rest| !rest.is_empty()) {
            match self.inner.read_at(rest, offset + done as u64)? {
                0 => break,
                read => done += read,
            }
        }
        // A gap between the end of the underlying file and the pending data contains zeroes.
        bytes.iter_mut().skip(done).for_each(|byte| *byte = 0);
        pending.copy_into(bytes, offset);
        Ok(wanted)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.pending.lock().write(bytes, offset);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let pending = self.pending.lock();
        Ok(self.inner.len()?.max(pending.end()))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut pending = self.pending.lock();
        self.inner.set_len(len)?;
        pending.discard(len, u64::MAX);
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.inner.allocate(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.syncs == SyncBehavior::Ignored {
            return Ok(());
        }
        self.pending.lock().flush(Duration::ZERO)?;
        self.inner.sync_data()
    }
}

/// The unsynced data of one file, as ranges that are sorted by offset and do not overlap.
#[derive(Debug, Default)]
struct PendingWrites {
    extents: BTreeMap<u64, Extent>,
    /// The latest writable handle of the underlying file.
    inner: Option<Arc<dyn File>>,
}

#[derive(Debug)]
struct Extent {
    bytes: Vec<u8>,
    since: Instant,
}

impl Extent {
    fn end(&self, start: u64) -> u64 {
        start + self.bytes.len() as u64
    }
}

impl PendingWrites {
    fn end(&self) -> u64 {
        self.extents.last_key_value().map_or(0, |(&start, extent)| extent.end(start))
    }

    fn write(&mut self, bytes: &[u8], offset: u64) {
        if bytes.is_empty() {
            return;
        }
        self.discard(offset, offset.saturating_add(bytes.len() as u64));
        self.extents.insert(offset, Extent { bytes: bytes.to_vec(), since: Instant::now() });
    }

    /// Removes the data between two offsets. A range that lies partly between the offsets is shortened.
    fn discard(&mut self, from: u64, to: u64) {
        for start in self.overlapping(from, to) {
            let Some(mut extent) = self.extents.remove(&start) else { continue };
            let end = extent.end(start);
            if end > to {
                let bytes = extent.bytes.split_off((to - start) as usize);
                self.extents.insert(to, Extent { bytes, since: extent.since });
            }
            if start < from {
                extent.bytes.truncate((from - start) as usize);
                self.extents.insert(start, extent);
            }
        }
    }

    fn overlapping(&self, from: u64, to: u64) -> Vec<u64> {
        let before = self.extents.range(..to).rev();
        before.take_while(|&(&start, extent)| extent.end(start) > from).map(|(&start, _)| start).collect()
    }

    fn copy_into(&self, bytes: &mut [u8], offset: u64) {
        let end = offset.saturating_add(bytes.len() as u64);
        for start in self.overlapping(offset, end) {
            let Some(extent) = self.extents.get(&start) else { continue };
            let first = start.max(offset);
            let len = (extent.end(start).min(end) - first) as usize;
            let (at, from) = ((first - offset) as usize, (first - start) as usize);
            if let (Some(target), Some(source)) =
                (bytes.get_mut(at..at + len), extent.bytes.get(from..from + len))
            {
                target.copy_from_slice(source);
            }
        }
    }

    /// Writes all data that has been pending for at least `min_age`.
    fn flush(&mut self, min_age: Duration) -> io::Result<()> {
        let due = self.extents.iter().filter(|(_, extent)| extent.since.elapsed() >= min_age);
        let due: Vec<u64> = due.map(|(&start, _)| start).collect();
        for start in due {
            if let (Some(extent), Some(inner)) = (self.extents.get(&start), &self.inner) {
                inner.write_all_at(&extent.bytes, start)?;
                self.extents.remove(&start);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use elastickv_sys::files::SystemFiles;

    use super::*;

    fn new_file(syncs: SyncBehavior) -> (tempfile::TempDir, PathBuf, Arc<LossyFiles>, Arc<dyn File>) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let files = LossyFiles::over(SystemFiles::shared(), syncs).unwrap();
        let file = files.open(&path, OpenMode::New).unwrap();
        (dir, path, files, file)
    }

    fn read_all(file: &dyn File) -> Vec<u8> {
        let mut bytes = vec![0xee; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    #[test]
    fn only_synced_data_reaches_the_file() {
        let (_dir, path, files, file) = new_file(SyncBehavior::Honoured);
        file.write_all_at(b"kept", 0).unwrap();
        file.sync_data().unwrap();
        file.write_all_at(b"lost", 2).unwrap();
        assert_eq!(read_all(file.as_ref()), b"kelost");
        assert_eq!(read_all(files.open(&path, OpenMode::Read).unwrap().as_ref()), b"kelost");
        assert_eq!(std::fs::read(&path).unwrap(), b"kept");
        let lost = UnsyncedRange { path: path.clone(), offset: 2, bytes: b"lost".to_vec() };
        assert_eq!(files.unsynced(), [lost]);
        file.sync_data().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"kelost");
        assert_eq!(files.unsynced(), []);
    }

    #[test]
    fn overlapping_writes_have_the_same_result_as_on_a_normal_file() {
        let (_dir, _, _, file) = new_file(SyncBehavior::Honoured);
        let mut plain = Vec::new();
        let mut state = 7_u32;
        for step in 0..500_u32 {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let (at, len) = ((state >> 8) as usize % 60, (state >> 20) as usize % 17);
            file.write_all_at(&vec![step as u8; len], at as u64).unwrap();
            if len > 0 {
                plain.resize(plain.len().max(at + len), 0);
                plain[at..at + len].fill(step as u8);
            }
            if step % 50 == 49 {
                file.sync_data().unwrap();
            }
            assert_eq!(read_all(file.as_ref()), plain, "step {step}");
        }
    }

    #[test]
    fn pending_data_follows_a_renamed_file() {
        let (dir, path, files, file) = new_file(SyncBehavior::Honoured);
        file.write_all_at(b"abc", 0).unwrap();
        let moved = dir.path().join("moved");
        files.rename(&path, &moved).unwrap();
        assert_eq!(read_all(files.open(&moved, OpenMode::Read).unwrap().as_ref()), b"abc");
        files.remove_file(&moved).unwrap();
        assert_eq!(files.unsynced(), []);
        file.set_len(1).unwrap();
        assert_eq!(read_all(file.as_ref()), b"a");
    }

    #[test]
    fn if_syncs_are_ignored_data_is_written_after_a_delay() {
        let (_dir, path, _files, file) = new_file(SyncBehavior::Ignored);
        let begun = Instant::now();
        file.write_all_at(b"claimed", 0).unwrap();
        file.sync_data().unwrap();
        let found = std::fs::read(&path).unwrap();
        assert!(found.is_empty() || begun.elapsed() >= WRITE_DELAY);
        while std::fs::read(&path).unwrap() != b"claimed" {
            assert!(begun.elapsed() < Duration::from_secs(20), "the data was never written");
            std::thread::yield_now();
        }
        assert!(begun.elapsed() >= WRITE_DELAY);
    }
}
