//! Keeps each large value of a tree in a file of its own, so that compactions do not copy it (ADR 82).
//!
//! A flush writes the file, and puts its number into the table. The same flush finds the files of the values that it
//! replaces or deletes. These files are *dead*. They are removed when the manifest lists them as dead, and no view
//! can read them any more. See docs/internals/formats/state-store.md.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use elastickv_sys::file_encryption;
use elastickv_sys::files::{File, OpenMode, SharedFiles};
use lsm_tree::SeqNo;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::PAGE_BYTES;

/// In a tree, only a value that starts with these bytes has a tag.
const MARK: &[u8] = b"\xffEKVfile";
const TAG_INLINE: u8 = 0;
const TAG_FILE: u8 = 1;
pub(super) const REFERENCE_BYTES: usize = MARK.len() + 1 + size_of::<u64>();
const TEMPORARY_FILE: &str = "rewritten.tmp";
/// The content of a file has its number and its key, so these need not be in the label.
pub(super) const LABEL: &[u8] = b"value";

/// A value as the tree has it.
pub(super) enum StoredValue {
    Inline(Bytes),
    File(u64),
}

impl StoredValue {
    pub(super) fn decode(stored: Bytes) -> Self {
        match stored.strip_prefix(MARK) {
            Some([TAG_INLINE, value @ ..]) => Self::Inline(stored.slice_ref(value)),
            Some(&[TAG_FILE, a, b, c, d, e, f, g, h]) => {
                Self::File(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
            }
            _ => Self::Inline(stored),
        }
    }

    pub(super) fn file_of(stored: Bytes) -> Option<u64> {
        match Self::decode(stored) {
            Self::File(number) => Some(number),
            Self::Inline(_) => None,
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
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct ValueFileList {
    /// Files with this or a higher number belong to a flush that is not finished.
    pub(super) next: u64,
    pub(super) dead: Vec<u64>,
    /// The key of each file that is known to be damaged.
    pub(super) damaged: BTreeMap<u64, Bytes>,
}

impl ValueFileList {
    pub(super) fn add(&mut self, flush: &FlushedValues) {
        self.next += flush.written;
        self.dead.extend(&flush.dead);
    }
}

/// The changes of one flush.
#[derive(Default)]
pub(super) struct FlushedValues {
    written: u64,
    pub(super) dead: Vec<u64>,
}

pub(super) struct ValueFiles {
    files: SharedFiles,
    dir: PathBuf,
    /// Also held while a file is removed.
    state: Mutex<State>,
    bytes: AtomicU64,
}

struct State {
    next: u64,
    /// The views up to this sequence number may still read the file.
    dead: BTreeMap<u64, SeqNo>,
    damaged: BTreeMap<u64, Bytes>,
}

impl ValueFiles {
    pub(super) fn new(
        files: SharedFiles,
        dir: PathBuf,
        ValueFileList { next, dead, damaged }: ValueFileList,
    ) -> Self {
        let dead = dead.into_iter().map(|number| (number, 0)).collect();
        Self { files, dir, state: Mutex::new(State { next, dead, damaged }), bytes: AtomicU64::new(0) }
    }

    /// Returns the directory to the state in the manifest, and measures it.
    pub(super) fn remove_leftovers(&self) -> io::Result<()> {
        let next = self.state.lock().next;
        for name in self.files.list(&self.dir)? {
            match name.parse().ok().filter(|number| *number < next) {
                Some(number) => _ = self.bytes.fetch_add(self.disk_bytes(number)?, Ordering::Relaxed),
                None => self.files.remove_file(&self.dir.join(name))?,
            }
        }
        self.remove_dead(SeqNo::MAX)
    }

    pub(super) fn list(&self) -> ValueFileList {
        let state = self.state.lock();
        ValueFileList {
            next: state.next,
            dead: state.dead.keys().copied().collect(),
            damaged: state.damaged.clone(),
        }
    }

    pub(super) fn next_number(&self) -> u64 {
        self.state.lock().next
    }

    /// A read can fail for a while, for example because of a cable.
    pub(super) fn mark_intact(&self, number: u64) {
        self.state.lock().damaged.remove(&number);
    }

    /// Returns whether the damage is new.
    pub(super) fn mark_damaged(&self, number: u64, key: &[u8]) -> bool {
        self.state.lock().damaged.insert(number, Bytes::copy_from_slice(key)).is_none()
    }

    /// The views up to this sequence number may read a dead file.
    pub(super) fn last_replaced(&self) -> Option<SeqNo> {
        self.state.lock().dead.values().max().copied()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.dir.join(number.to_string())
    }

    fn disk_bytes(&self, number: u64) -> io::Result<u64> {
        Ok(self.files.stored_len(&self.path(number))?.next_multiple_of(PAGE_BYTES))
    }

    fn open(&self, number: u64) -> io::Result<Arc<dyn File>> {
        self.files.open_labelled(&self.path(number), OpenMode::Read, LABEL)
    }

    /// Whether a copy would have another key.
    pub(super) fn is_outdated(&self, number: u64) -> bool {
        file_encryption::is_outdated(&*self.files, &self.path(number))
    }

    pub(super) fn has_outdated_file(&self) -> io::Result<bool> {
        Ok(self
            .files
            .list(&self.dir)?
            .iter()
            .filter_map(|name| name.parse().ok())
            .any(|number| self.is_outdated(number)))
    }

    /// The first bytes of a value, unverified.
    pub(super) fn head(&self, number: u64, key: &[u8], length: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; length];
        let offset = (size_of::<u64>() + size_of::<u32>() + key.len()) as u64;
        self.open(number)?.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }

    pub(super) fn read(&self, number: u64, key: &[u8]) -> io::Result<Bytes> {
        let file = self.open(number)?;
        let length = u32::try_from(file.len()?).map_err(|_| io::ErrorKind::InvalidData)?;
        let mut content = vec![0; length as usize];
        file.read_exact_at(&mut content, 0)?;
        decode_file(content.into(), number, key).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Writes and syncs a file. Returns its size on the disk.
    fn write(&self, name: &str, number: u64, key: &[u8], value: &[u8]) -> io::Result<u64> {
        let path = self.dir.join(name);
        let file = self.files.overwrite(&path, LABEL)?;
        let head = [&number.to_be_bytes()[..], &(key.len() as u32).to_be_bytes(), key].concat();
        let (mut hasher, mut length) = (Xxh3Default::new(), 0);
        hasher.update(&head);
        hasher.update(value);
        for part in [&head, value, &hasher.digest128().to_be_bytes()] {
            file.write_all_at(part, length)?;
            length += part.len() as u64;
        }
        file.set_len(length)?;
        file.sync_data()?;
        Ok(self.files.stored_len(&path)?.next_multiple_of(PAGE_BYTES))
    }

    /// Returns the number of the new file. Only one flush runs at a time.
    pub(super) fn add(&self, flush: &mut FlushedValues, key: &[u8], value: &[u8]) -> io::Result<u64> {
        let number = self.state.lock().next + flush.written;
        let written = self.write(&number.to_string(), number, key, value);
        let length = written.inspect_err(|_| drop(self.files.remove_file(&self.path(number))))?;
        self.bytes.fetch_add(length, Ordering::Relaxed);
        flush.written += 1;
        Ok(number)
    }

    /// Must be called before a table refers to the files.
    pub(super) fn sync(&self, flush: &FlushedValues) -> io::Result<()> {
        if flush.written > 0 { self.files.sync_dir(&self.dir) } else { Ok(()) }
    }

    /// Records a flush that the manifest lists.
    pub(super) fn finish(&self, flush: &FlushedValues, sequence: SeqNo) {
        let mut state = self.state.lock();
        state.next += flush.written;
        state.dead.extend(flush.dead.iter().map(|number| (*number, sequence)));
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
        self.files.remove_file(&self.path(number))?;
        self.bytes.fetch_sub(length.min(self.bytes()), Ordering::Relaxed);
        Ok(())
    }

    /// Removes the dead files that no view from `watermark` on can read.
    pub(super) fn remove_dead(&self, watermark: SeqNo) -> io::Result<()> {
        let mut state = self.state.lock();
        let unused = Vec::from_iter(
            state.dead.iter().filter(|(_, replaced)| **replaced < watermark).map(|(number, _)| *number),
        );
        if !unused.is_empty() {
            unused.iter().try_for_each(|number| self.remove(*number))?;
            // Otherwise, a file could return after a crash, when the manifest no longer lists it.
            self.files.sync_dir(&self.dir)?;
            state.dead.retain(|number, _| unused.binary_search(number).is_err());
            state.damaged.retain(|number, _| unused.binary_search(number).is_err());
        }
        Ok(())
    }

    /// Replaces a file atomically. Views may read either value. The caller's view must prevent the removal of the file.
    pub(super) fn replace(&self, number: u64, key: &[u8], value: &[u8]) -> io::Result<()> {
        let temporary = self.dir.join(TEMPORARY_FILE);
        let before = self.disk_bytes(number).unwrap_or(0);
        let after = self
            .write(TEMPORARY_FILE, number, key, value)
            .inspect_err(|_| drop(self.files.remove_file(&temporary)))?;
        self.files.rename(&temporary, &self.path(number))?;
        self.mark_intact(number);
        self.bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        self.files.sync_dir(&self.dir)
    }
}

fn decode_file(mut content: Bytes, number: u64, key: &[u8]) -> Option<Bytes> {
    let checksum = content.split_off(content.len().checked_sub(size_of::<u128>())?).get_u128();
    let is_valid = xxh3_128(&content) == checksum
        && content.try_get_u64().ok()? == number
        && content.try_get_u32().ok()? as usize == key.len()
        && content.starts_with(key);
    is_valid.then(|| content.split_off(key.len()))
}
