//! The disk of a node, in memory. It tears and loses unsynced changes, fills up, fails, and damages files.
//!
//! A new, renamed or removed file needs a sync of its directory. Changes of directories are durable at once.

mod content;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use elastickv_sys::files::{DiskSpace, File, FileLock, Files, OpenMode};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;

use content::{Content, PAGE_BYTES};

/// The size limits the segments of the logs, which are allocated in full.
const DISK_BYTES: u64 = 256 << 20;
const EIO: i32 = 5;

type SharedContent = Arc<Mutex<Content>>;
type Names = BTreeMap<PathBuf, SharedContent>;
/// Changes of names in one directory, which reach the disk together. `None` removes a name.
type NameChange = Vec<(PathBuf, Option<SharedContent>)>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    FlippedBit,
    ZeroedPage,
    UnreadablePage,
    CutEnd,
    Deletion,
}

#[derive(Clone, Debug)]
pub struct Disk(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    dirs: BTreeSet<PathBuf>,
    names: Names,
    synced_names: Names,
    unsynced_names: Vec<NameChange>,
    locks: BTreeMap<PathBuf, Weak<()>>,
    sync_time: Duration,
    /// `None` while the disk has ample space.
    free_bytes: Option<u64>,
    /// After this many changes, all further changes fail.
    changes_until_failure: Option<u64>,
}

impl State {
    fn begin_change(&mut self) -> io::Result<()> {
        match &mut self.changes_until_failure {
            Some(0) => return Err(io::Error::from_raw_os_error(EIO)),
            Some(changes) => *changes -= 1,
            None => {}
        }
        Ok(())
    }

    fn allocate(&mut self, old_len: usize, new_len: usize) -> io::Result<()> {
        let [old, new] = [old_len, new_len].map(|len| len.next_multiple_of(PAGE_BYTES) as u64);
        if let Some(free) = &mut self.free_bytes {
            *free = (*free + old).checked_sub(new).ok_or(ErrorKind::StorageFull)?;
        }
        Ok(())
    }

    fn change_names(&mut self, change: NameChange) {
        apply(&mut self.names, &change);
        self.unsynced_names.push(change);
    }

    fn sync_names(&mut self, is_chosen: impl Fn(&Path) -> bool) {
        for change in
            self.unsynced_names.extract_if(.., |change| change.iter().any(|(path, _)| is_chosen(path)))
        {
            apply(&mut self.synced_names, &change);
        }
    }

    fn release(&mut self, path: &Path) -> io::Result<()> {
        let len = self.names.get(path).map_or(0, |content| content.lock().bytes.len());
        self.allocate(len, 0)
    }

    /// Without `to`, the directory is removed.
    fn move_dir(&mut self, from: &Path, to: Option<&Path>) {
        self.sync_names(|path| path.starts_with(from));
        let moved = |path: PathBuf| match path.strip_prefix(from) {
            Ok(below) => to.map(|to| to.join(below).components().collect()),
            Err(_) => Some(path),
        };
        self.dirs = std::mem::take(&mut self.dirs).into_iter().filter_map(moved).collect();
        for names in [&mut self.names, &mut self.synced_names] {
            *names =
                std::mem::take(names).into_iter().filter_map(|(path, it)| Some((moved(path)?, it))).collect();
        }
    }

    fn require_dir(&self, dir: Option<&Path>) -> io::Result<()> {
        if dir.is_some_and(|dir| self.dirs.contains(dir)) { Ok(()) } else { Err(ErrorKind::NotFound.into()) }
    }
}

fn apply(names: &mut Names, change: &NameChange) {
    for (path, content) in change {
        match content {
            Some(content) => names.insert(path.clone(), content.clone()),
            None => names.remove(path),
        };
    }
}

impl Disk {
    pub fn with_directory(dir: &Path) -> Self {
        Self(Arc::new(Mutex::new(State {
            dirs: dir.ancestors().map(Path::to_owned).collect(),
            ..State::default()
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    fn begin_change(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state();
        state.begin_change().map(|()| state)
    }

    /// A crash ends this.
    pub fn set_sync_time(&self, time: Duration) {
        self.state().sync_time = time;
    }

    /// `None` makes the space ample again.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        self.state().free_bytes = bytes;
    }

    /// A crash ends this.
    pub fn fail_after(&self, changes: u64) {
        self.state().changes_until_failure = Some(changes);
    }

    pub fn has_failed(&self) -> bool {
        self.state().changes_until_failure == Some(0)
    }

    /// The files that have a synced content.
    pub fn files(&self) -> Vec<PathBuf> {
        let state = self.state();
        let files = state.synced_names.keys().filter(|path| state.names.contains_key(*path));
        files.cloned().collect()
    }

    /// Returns false if the file has nothing to damage. In a log, the last sync is spared: after a power failure,
    /// damage there can look like a torn write.
    pub fn damage(&self, path: &Path, damage: Damage, random: &mut StdRng) -> bool {
        let mut state = self.state();
        let Some(content) = state.names.get(path).cloned() else { return false };
        let mut content = content.lock();
        let is_log = path.extension().is_some_and(|extension| extension == "log");
        let end = if is_log { content.last_synced_offset } else { content.bytes.len() };
        if end == 0 {
            return false;
        }
        let at = random.random_range(0..end);
        let page = at / PAGE_BYTES * PAGE_BYTES;
        match damage {
            Damage::FlippedBit => {
                content.bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << (at % 8))
            }
            Damage::ZeroedPage => {
                content.bytes.get_mut(page..end.min(page + PAGE_BYTES)).unwrap_or_default().fill(0)
            }
            Damage::UnreadablePage => drop(content.bad_pages.insert(at / PAGE_BYTES)),
            Damage::CutEnd => content.bytes.truncate(at),
            Damage::Deletion => {
                state.change_names(vec![(path.to_owned(), None)]);
                state.sync_names(|changed| changed == path);
            }
        }
        true
    }

    /// Zeroes the last used page of a file. Returns false if only the first page is used.
    pub fn zero_last_page(&self, path: &Path) -> bool {
        let Some(content) = self.state().names.get(path).cloned() else { return false };
        let bytes = &mut content.lock().bytes;
        let mut pages = bytes.chunks_mut(PAGE_BYTES).skip(1);
        pages.rfind(|page| **page != [0; PAGE_BYTES]).map(|page| page.fill(0)).is_some()
    }

    /// The length of a file without the zeroes at its end.
    pub fn used_len(&self, path: &Path) -> usize {
        let Some(content) = self.state().names.get(path).cloned() else { return 0 };
        content.lock().bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
    }

    pub fn zero_from(&self, path: &Path, offset: usize) {
        if let Some(content) = self.state().names.get(path) {
            content.lock().bytes.get_mut(offset..).unwrap_or_default().fill(0);
        }
    }

    /// The disk after a crash. It has everything that was synced, and a random share of the other changes.
    pub fn after_crash(&self, random: &mut StdRng) -> Self {
        let state = self.state();
        let surviving_share = f64::from(random.random_range(0..=2)) / 2.0;
        let mut names = state.synced_names.clone();
        for change in state.unsynced_names.iter().filter(|_| random.random_bool(surviving_share)) {
            apply(&mut names, change);
        }
        for content in names.values_mut() {
            let left = content.lock().after_crash(surviving_share, random);
            *content = Arc::new(Mutex::new(left));
        }
        let dirs = state.dirs.clone();
        let free_bytes = state.free_bytes;
        Self(Arc::new(Mutex::new(State {
            dirs,
            synced_names: names.clone(),
            names,
            free_bytes,
            ..State::default()
        })))
    }
}

impl Files for Disk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        if mode == OpenMode::New {
            let mut state = self.begin_change()?;
            state.require_dir(path.parent())?;
            if state.names.contains_key(path) {
                return Err(ErrorKind::AlreadyExists.into());
            }
            state.change_names(vec![(path.to_owned(), Some(SharedContent::default()))]);
        }
        let content = self.state().names.get(path).cloned().ok_or(ErrorKind::NotFound)?;
        Ok(Arc::new(OpenFile { disk: self.clone(), content }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.begin_change()?;
        if state.dirs.contains(from) {
            state.move_dir(from, Some(to));
            return Ok(());
        }
        let content = state.names.get(from).cloned().ok_or(ErrorKind::NotFound)?;
        state.release(to)?;
        state.change_names(vec![(from.to_owned(), None), (to.to_owned(), Some(content))]);
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin_change()?;
        state.names.get(path).ok_or(ErrorKind::NotFound)?;
        state.release(path)?;
        state.change_names(vec![(path.to_owned(), None)]);
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin_change()?;
        state.require_dir(path.parent())?;
        state.dirs.insert(path.to_owned());
        Ok(())
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.begin_change()?;
        state.require_dir(Some(dir))?;
        let inside = Vec::from_iter(state.names.keys().filter(|path| path.starts_with(dir)).cloned());
        inside.iter().try_for_each(|path| state.release(path))?;
        state.move_dir(dir, None);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        state.require_dir(Some(dir))?;
        let after = (Bound::Excluded(dir), Bound::Unbounded);
        let files = state
            .names
            .range::<Path, _>(after)
            .map(|(path, _)| path)
            .take_while(|path| path.starts_with(dir));
        let paths = files.chain(&state.dirs).filter(|path| path.parent() == Some(dir));
        let mut names = Vec::from_iter(paths.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())));
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state();
        Ok(state.names.contains_key(path) || state.dirs.contains(path) || state.locks.contains_key(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.begin_change()?;
        state.require_dir(Some(dir))?;
        state.sync_names(|path| path.parent() == Some(dir));
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        let mut state = self.state();
        let holder = state.locks.entry(path.to_owned()).or_default();
        if holder.strong_count() > 0 {
            return Ok(None);
        }
        let lock = Arc::new(());
        *holder = Arc::downgrade(&lock);
        Ok(Some(Box::new(lock)))
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        Ok(DiskSpace { free: self.state().free_bytes.unwrap_or(DISK_BYTES / 2), total: DISK_BYTES })
    }

    fn simulated_sync_time(&self) -> Duration {
        self.state().sync_time
    }
}

#[derive(derive_more::Debug)]
#[debug("OpenFile")]
struct OpenFile {
    disk: Disk,
    content: SharedContent,
}

impl OpenFile {
    /// `len` gives the new length for the old one.
    fn change(&self, len: impl FnOnce(usize) -> usize) -> io::Result<MutexGuard<'_, Content>> {
        let mut state = self.disk.begin_change()?;
        let content = self.content.lock();
        state.allocate(content.bytes.len(), len(content.bytes.len()))?;
        Ok(content)
    }
}

impl File for OpenFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = self.content.lock();
        let offset = offset as usize;
        let rest = content.bytes.get(offset..).unwrap_or_default();
        let len = rest.len().min(bytes.len());
        if len > 0
            && content.bad_pages.range(offset / PAGE_BYTES..=(offset + len - 1) / PAGE_BYTES).next().is_some()
        {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        bytes.split_at_mut(len).0.copy_from_slice(rest.split_at(len).0);
        Ok(len)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.change(|len| len.max(offset as usize + bytes.len()))?.write(offset as usize, bytes);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.content.lock().bytes.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(|_| len as usize)?.set_len(len as usize);
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.set_len(len.max(self.len()?))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.change(|len| len)?.sync();
        Ok(())
    }
}
