//! Keeps each large value of a tree in a file of its own, so that compactions do not copy it (ADR 82).
//!
//! A flush writes the file, and puts its number into the table. The same flush finds the files of the values that it
//! replaces or deletes. These files are *dead*. They are removed when the manifest lists them as dead, and no view
//! can read them any more. See docs/formats/state-store.md.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use elastickv_sys::files::{OpenMode, SharedFiles};
use lsm_tree::SeqNo;
use parking_lot::Mutex;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use crate::{KeyValue, ValueHead};

/// In a tree, only a value that starts with these bytes has a tag.
const MARK: &[u8] = b"\xffEKVfile";
const TAG_INLINE: u8 = 0;
const TAG_FILE: u8 = 1;
/// The usual unit in which a file system allocates space.
const PAGE_BYTES: u64 = 4096;
const TEMPORARY_FILE: &str = "rewritten.tmp";

/// A value as the tree has it.
pub(super) enum StoredValue {
    Inline(Bytes),
    File(u64),
}

impl StoredValue {
    pub(super) fn decode(stored: Bytes) -> io::Result<Self> {
        match stored.strip_prefix(MARK) {
            None => Ok(Self::Inline(stored)),
            Some([TAG_INLINE, value @ ..]) => Ok(Self::Inline(stored.slice_ref(value))),
            Some(&[TAG_FILE, a, b, c, d, e, f, g, h]) => {
                Ok(Self::File(u64::from_be_bytes([a, b, c, d, e, f, g, h])))
            }
            Some(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "a value has an unknown tag")),
        }
    }

    pub(super) fn encode(self) -> Bytes {
        match self {
            Self::Inline(value) if value.starts_with(MARK) => [MARK, &[TAG_INLINE], &value].concat().into(),
            Self::Inline(value) => value,
            Self::File(number) => [MARK, &[TAG_FILE], &number.to_be_bytes()].concat().into(),
        }
    }
}

/// What the manifest says about the value files of a tree.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ValueFileList {
    /// Files with this or a higher number belong to a flush that is not finished.
    pub(super) next: u64,
    /// The number of files that are not dead.
    pub(super) live: u64,
    pub(super) dead: Vec<u64>,
}

/// The changes of one flush.
#[derive(Default)]
pub(super) struct FlushedValues {
    written: u64,
    /// Each file with the sequence number of the change that replaces its value.
    pub(super) dead: Vec<(u64, SeqNo)>,
}

pub(super) struct ValueFiles {
    files: SharedFiles,
    dir: PathBuf,
    /// Also held while a file is removed or replaced.
    state: Mutex<State>,
    bytes: AtomicU64,
}

#[derive(Default)]
struct State {
    next: u64,
    live: u64,
    dead: BTreeMap<u64, SeqNo>,
}

impl ValueFiles {
    /// Returns the directory to the state in the manifest.
    pub(super) fn open(files: SharedFiles, dir: PathBuf, list: &ValueFileList) -> io::Result<Self> {
        let state = Mutex::new(State { next: list.next, live: list.live, dead: BTreeMap::new() });
        let values = Self { files, dir, state, bytes: AtomicU64::new(0) };
        // The directory is created with the first file.
        let exists = values.files.exists(&values.dir)?;
        let mut found = 0;
        for name in if exists { values.files.list(&values.dir)? } else { Vec::new() } {
            match name.parse().ok().filter(|number| *number < list.next) {
                Some(number) if list.dead.binary_search(&number).is_err() => {
                    values.bytes.fetch_add(values.disk_bytes(number)?, Ordering::Relaxed);
                    found += 1;
                }
                _ => values.files.remove(&values.dir.join(name))?,
            }
        }
        if exists {
            values.files.sync_dir(&values.dir)?;
        }
        if found != list.live {
            let reason = format!("{} has {found} files instead of {}", values.dir.display(), list.live);
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(values)
    }

    pub(super) fn list(&self) -> ValueFileList {
        let state = self.state.lock();
        ValueFileList { next: state.next, live: state.live, dead: state.dead.keys().copied().collect() }
    }

    /// The sequence number of the last change whose old value still has a file.
    pub(super) fn last_replaced(&self) -> Option<SeqNo> {
        self.state.lock().dead.values().max().copied()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The numbers of the files of all finished flushes, including dead files.
    pub(super) fn numbers(&self) -> io::Result<Vec<u64>> {
        let next = self.state.lock().next;
        let names = if next > 0 { self.files.list(&self.dir)? } else { Vec::new() };
        Ok(names.iter().filter_map(|name| name.parse().ok()).filter(|number| *number < next).collect())
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(number.to_string())
    }

    fn disk_bytes(&self, number: u64) -> io::Result<u64> {
        Ok(self.files.open(&self.path(number), OpenMode::Read)?.len()?.next_multiple_of(PAGE_BYTES))
    }

    pub(super) fn resolve(&self, stored: Bytes) -> io::Result<Bytes> {
        match StoredValue::decode(stored)? {
            StoredValue::Inline(value) => Ok(value),
            StoredValue::File(number) => Ok(self.read(number)?.1),
        }
    }

    pub(super) fn head(&self, key: &[u8], stored: Bytes, length: usize) -> io::Result<ValueHead> {
        let number = match StoredValue::decode(stored)? {
            StoredValue::Inline(bytes) => return Ok(ValueHead { bytes, is_large: false }),
            StoredValue::File(number) => number,
        };
        let mut bytes = vec![0; length];
        let offset = (size_of::<u64>() + size_of::<u32>() + key.len()) as u64;
        let read = self
            .files
            .open(&self.path(number), OpenMode::Read)
            .and_then(|it| it.read_exact_at(&mut bytes, offset));
        // The complete read names the file in its error.
        let bytes = read.map(|()| bytes.into()).or_else(|_| self.read(number).map(|(_, value)| value))?;
        Ok(ValueHead { bytes, is_large: true })
    }

    /// Every error names the file.
    pub(super) fn read(&self, number: u64) -> io::Result<KeyValue> {
        let path = self.path(number);
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "its checksum does not match");
        let pair = self.files.read(&path, u32::MAX.into());
        let pair = pair.and_then(|bytes| decode_file(bytes.into(), number).ok_or_else(invalid));
        pair.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    /// Verifies files until `budget` bytes are read.
    pub(super) fn verify(&self, budget: &mut u64) -> io::Result<()> {
        for number in self.numbers()? {
            if *budget == 0 {
                break;
            }
            *budget = budget.saturating_sub(self.read(number)?.1.len() as u64);
        }
        Ok(())
    }

    /// Writes and syncs a file. Returns its size on the disk.
    fn write(&self, name: &str, number: u64, key: &[u8], value: &[u8]) -> io::Result<u64> {
        let path = self.dir.join(name);
        let file = self
            .files
            .open(&path, if self.files.exists(&path)? { OpenMode::Write } else { OpenMode::New })?;
        let head = [&number.to_be_bytes()[..], &(key.len() as u32).to_be_bytes(), key].concat();
        let (mut hasher, mut length) = (Xxh3Default::new(), 0);
        hasher.update(&head);
        hasher.update(value);
        for part in [&head, value, &hasher.digest128().to_be_bytes()] {
            file.write_all_at(part, length)?;
            length += part.len() as u64;
        }
        file.set_len(length)?;
        file.sync_data().map(|()| length.next_multiple_of(PAGE_BYTES))
    }

    /// Returns the number of the new file. Only one flush runs at a time.
    pub(super) fn add(&self, flush: &mut FlushedValues, key: &[u8], value: &[u8]) -> io::Result<u64> {
        let number = self.state.lock().next + flush.written;
        if number == 0 {
            self.files.create_dir_all(&self.dir)?;
            self.dir.parent().map_or(Ok(()), |tree| self.files.sync_dir(tree))?;
        }
        let written = self.write(&number.to_string(), number, key, value);
        let length = written.inspect_err(|_| drop(self.files.remove(&self.path(number))))?;
        self.bytes.fetch_add(length, Ordering::Relaxed);
        flush.written += 1;
        Ok(number)
    }

    /// Must be called before a table refers to the files.
    pub(super) fn sync(&self, flush: &FlushedValues) -> io::Result<()> {
        if flush.written > 0 { self.files.sync_dir(&self.dir) } else { Ok(()) }
    }

    /// Records a flush whose tables belong to the tree now.
    pub(super) fn finish(&self, FlushedValues { written, dead }: FlushedValues) {
        let mut state = self.state.lock();
        state.next += written;
        state.live = state.live + written - dead.len() as u64;
        state.dead.extend(dead);
    }

    /// Removes the files of a failed flush.
    pub(super) fn abandon(&self, flush: &FlushedValues) -> io::Result<()> {
        let first = self.state.lock().next;
        (first..first + flush.written).try_for_each(|number| self.remove(number))
    }

    fn remove(&self, number: u64) -> io::Result<()> {
        let length = match self.disk_bytes(number) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            length => length?,
        };
        self.files.remove(&self.path(number))?;
        self.bytes.fetch_sub(length.min(self.bytes()), Ordering::Relaxed);
        Ok(())
    }

    /// Removes the files that `manifest` lists as dead, and that were replaced before `watermark`.
    pub(super) fn remove_dead(&self, manifest: &ValueFileList, watermark: SeqNo) -> io::Result<()> {
        let mut state = self.state.lock();
        let is_unused = |number: &&u64| state.dead.get(*number).is_some_and(|replaced| *replaced < watermark);
        let unused: Vec<u64> = manifest.dead.iter().filter(is_unused).copied().collect();
        if !unused.is_empty() {
            unused.iter().try_for_each(|number| self.remove(*number))?;
            // Otherwise, a file could return after a crash, when the manifest no longer lists it.
            self.files.sync_dir(&self.dir)?;
            state.dead.retain(|number, _| unused.binary_search(number).is_err());
        }
        Ok(())
    }

    /// Replaces a file atomically, unless it has been removed. Views may read either value.
    pub(super) fn rewrite(
        &self,
        number: u64,
        change: impl FnOnce(&[u8], &Bytes) -> Option<Bytes>,
    ) -> io::Result<()> {
        let (key, value) = match self.read(number) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            pair => pair?,
        };
        let Some(changed) = change(&key, &value) else { return Ok(()) };
        let temporary = self.dir.join(TEMPORARY_FILE);
        let written = self.write(TEMPORARY_FILE, number, &key, &changed);
        let _state = self.state.lock();
        match written.and_then(|length| Ok((self.disk_bytes(number)?, length))) {
            Ok((before, after)) => {
                self.files.rename(&temporary, &self.path(number))?;
                self.bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
                self.files.sync_dir(&self.dir)
            }
            Err(error) => {
                drop(self.files.remove(&temporary));
                if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
            }
        }
    }
}

fn decode_file(mut content: Bytes, number: u64) -> Option<KeyValue> {
    let checksum = content.split_off(content.len().checked_sub(size_of::<u128>())?).get_u128();
    let is_valid = xxh3_128(&content) == checksum && content.try_get_u64().ok()? == number;
    let key_length = content.try_get_u32().ok()? as usize;
    (is_valid && key_length <= content.len()).then(|| (content.split_to(key_length), content))
}
