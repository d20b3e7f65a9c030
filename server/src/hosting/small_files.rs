//! Verifies the small files of a replica against memory, and gives each of them a second copy (ADR 108).

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_consensus::Replica;
use elastickv_keyring::{DataDirPart, Keystore, LoadMarkFile};
use elastickv_sys::files::SharedFiles;
use elastickv_sys::{small_file, task};
use parking_lot::Mutex;

use crate::identity::LocalIdentity;
use crate::keys::FileKeyManager;

/// The owner of a file holds its lock during the check, so that the content cannot change.
#[derive(Debug)]
pub enum SmallFile {
    /// This file does not change while the replica runs.
    Fixed {
        path: PathBuf,
        bytes: Vec<u8>,
    },
    Identity(Arc<LocalIdentity>),
    Sidecar(Arc<Keystore>),
    KeyHints(Arc<FileKeyManager>),
}

impl SmallFile {
    /// The scrub may write these bytes over both copies, so their checksum is verified. Returns `None` without a mark.
    pub fn load_mark(files: &SharedFiles, path: PathBuf) -> io::Result<Option<Self>> {
        let record = LoadMarkFile::at(files.clone(), path.clone()).read().map_err(io::Error::other)?;
        Ok(record.map(|record| Self::Fixed { path, bytes: record.encode().to_vec() }))
    }

    fn exists(&self) -> bool {
        match self {
            Self::Fixed { .. } | Self::Identity(_) => true,
            Self::Sidecar(keys) => keys.keyring().version().is_some(),
            Self::KeyHints(manager) => manager.keys.current_key().is_some(),
        }
    }

    fn with_content(&self, check: &mut dyn FnMut(&Path, &[u8]) -> io::Result<()>) -> io::Result<()> {
        match self {
            Self::Fixed { path, bytes } => check(path, bytes),
            Self::Identity(identity) => identity.with_file(check),
            Self::Sidecar(keys) => keys.with_sidecar_file(check),
            Self::KeyHints(manager) => manager.with_file(check),
        }
    }
}

#[derive(Debug)]
pub struct SmallFiles {
    files: SharedFiles,
    group_dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    list: Vec<SmallFile>,
    is_verified: bool,
    /// The copies that this process has verified or created. A difference in any other copy is no damage.
    copies: BTreeSet<PathBuf>,
}

impl SmallFiles {
    pub fn new(files: SharedFiles, group_dir: PathBuf, list: Vec<SmallFile>) -> Self {
        let mut copies = BTreeSet::new();
        for file in &list {
            // The first check repairs the other copies, and reports errors.
            drop(file.with_content(&mut |path, bytes| {
                let copy = small_file::copy_path(path);
                let is_intact = task::in_place(|| files.read(&copy, bytes.len() as u64))? == bytes;
                copies.extend(is_intact.then_some(copy));
                Ok(())
            }));
        }
        Self { files, group_dir, state: Mutex::new(State { list, is_verified: false, copies }) }
    }

    /// Whether the files need a check before the next pass of the scrub. Reads no file.
    pub fn is_incomplete(&self) -> bool {
        let state = self.state.lock();
        !state.is_verified || state.copies.len() < state.list.iter().filter(|file| file.exists()).count()
    }

    /// Writes the damaged files again, and creates the missing copies.
    pub fn verify(&self, replica: &Replica) -> io::Result<()> {
        let mut state = self.state.lock();
        let State { list, is_verified, copies } = &mut *state;
        // The directory may return. A new one with only these files would pass for it, and invalidate its load mark.
        if !list.is_empty() && !self.files.exists(&self.group_dir)? {
            let text = format!("{} is missing, and the node waits for it", self.group_dir.display());
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        let mut check = |path: &Path, bytes: &[u8]| {
            if !small_file::verify(&*self.files, path, bytes)? {
                replica.record_damage(path, &"it was written again");
            }
            let copy = small_file::copy_path(path);
            if !small_file::verify(&*self.files, &copy, bytes)? && copies.contains(&copy) {
                replica.record_damage(&copy, &"it was written again");
            }
            copies.insert(copy);
            Ok(())
        };
        list.iter().try_for_each(|file| file.with_content(&mut check))?;
        *is_verified = true;
        Ok(())
    }

    /// Must be called before the fixed files are changed or removed.
    pub fn release(&self) {
        self.state.lock().list.clear();
    }
}
