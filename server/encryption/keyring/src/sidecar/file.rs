//! Reads and writes the sidecar file. No other code accesses it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_sys::files::{OpenMode, SharedFiles};
use elastickv_sys::{atomic_file, small_file};
use elastickv_types::{ClusterId, KeyId, LoadToken, NodeName};

use super::format::VERSION;
use super::{ParsedSidecar, Sidecar, decode, encode};
use crate::epoch::{ExhaustedEpochPolicy, RecordedEpoch};
use crate::error::{KeyringError, Result, SidecarFormatError};

/// The directory of the sidecar in a data directory.
pub const SIDECAR_DIR: &str = "encryption";
const FILE: &str = "keys.json";
const BACKUP_PREFIX: &str = "keys.json.aside-";
/// The maximum size of a sidecar. It is enough for `MAX_KEYS` keys of ordinary size.
const MAX_BYTES: u64 = 4 << 20;
/// The maximum size of a file to back up. A damaged file may be longer than a valid sidecar.
const MAX_BACKUP_BYTES: u64 = 16 * MAX_BYTES;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SidecarOwner {
    pub node: NodeName,
    /// `None` until the node has joined a cluster.
    pub cluster: Option<ClusterId>,
}

#[derive(Clone, Debug)]
pub struct SidecarFile {
    files: SharedFiles,
    data_dir: PathBuf,
    dir: PathBuf,
    path: PathBuf,
    owner: SidecarOwner,
}

/// A sidecar that is known to be on disk. Only [`SidecarFile`] creates it.
#[derive(Clone, Debug)]
pub struct DurableSidecar(Arc<Sidecar>);

impl DurableSidecar {
    pub fn sidecar(&self) -> &Sidecar {
        &self.0
    }

    /// Returns the epoch in which this process may encrypt with `key`, or `None` if the process may not encrypt.
    pub(crate) fn epoch(
        &self,
        key: KeyId,
        load: LoadToken,
        exhausted: ExhaustedEpochPolicy,
    ) -> Option<RecordedEpoch> {
        let entry = self.0.keys.get(&key)?;
        RecordedEpoch::of(key, (entry.epoch, entry.token), load, exhausted)
    }
}

impl SidecarFile {
    pub fn of(files: SharedFiles, data_dir: &Path, owner: SidecarOwner) -> Self {
        let dir = data_dir.join(SIDECAR_DIR);
        Self { files, data_dir: data_dir.to_owned(), path: dir.join(FILE), dir, owner }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn owner(&self) -> &SidecarOwner {
        &self.owner
    }

    /// Checks that the file system can make files durable, before any key is stored there.
    pub fn probe(&self) -> Result<()> {
        let probed = self.create_dir().and_then(|()| atomic_file::probe(&*self.files, &self.dir));
        probed.map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::PermissionDenied => self.io("probe", &error),
            _ => KeyringError::UnsupportedFilesystem { dir: self.dir.clone(), text: error.to_string() },
        })
    }

    /// Reads the sidecar, or else its second copy. Returns `None` if neither exists. This method also syncs the file,
    /// because an earlier process may have been killed before its own sync.
    pub fn load(&self) -> Result<Option<DurableSidecar>> {
        self.accept(small_file::read(&self.path, |path| self.parse(path))?)
    }

    /// Like [`Self::load`], but ignores the second copy.
    pub(crate) fn load_original(&self) -> Result<Option<DurableSidecar>> {
        self.accept(self.parse(&self.path)?)
    }

    fn parse(&self, path: &Path) -> Result<Option<Sidecar>> {
        if !self.files.exists(path).map_err(|error| self.io("look for", &error))? {
            return Ok(None);
        }
        let sidecar = match decode(&self.read(path)?).map_err(|problem| self.damaged(problem))? {
            ParsedSidecar::Known(sidecar) => *sidecar,
            ParsedSidecar::UnsupportedVersion(found) => {
                return Err(KeyringError::Version { path: self.path.clone(), found, known: VERSION });
            }
        };
        self.sync(path).map_err(|error| self.io("sync", &error))?;
        Ok(Some(sidecar))
    }

    fn accept(&self, sidecar: Option<Sidecar>) -> Result<Option<DurableSidecar>> {
        let Some(sidecar) = sidecar else { return Ok(None) };
        self.check_owner(&sidecar)?;
        if self.owner.cluster.is_none() {
            return Err(self.foreign(&format!("cluster {}", sidecar.cluster), "a node that joined none"));
        }
        Ok(Some(DurableSidecar(Arc::new(sidecar))))
    }

    /// Replaces the sidecar atomically and durably. After an I/O error, either the old or the new sidecar
    /// exists. Refuses to lower an epoch.
    pub fn save(&self, last: Option<&DurableSidecar>, next: Sidecar) -> Result<DurableSidecar> {
        let unwritable = |problem| KeyringError::Unwritable { path: self.path.clone(), problem };
        self.check_owner(&next)?;
        check_epochs(last, &next)?;
        let bytes = encode(&next).map_err(unwritable)?;
        let found = bytes.len() as u64;
        if found > MAX_BYTES {
            return Err(unwritable(SidecarFormatError::TooLong { found, limit: MAX_BYTES }));
        }
        let replaced = self.create_dir().and_then(|()| small_file::replace(&*self.files, &self.path, &bytes));
        replaced.map_err(|error| self.io("write", &error))?;
        Ok(DurableSidecar(Arc::new(next)))
    }

    /// Copies the file to a new backup file and returns the path of the backup. Returns `None` if there is no file.
    pub(crate) fn back_up(&self) -> Result<Option<PathBuf>> {
        if !self.files.exists(&self.path).map_err(|error| self.io("look for", &error))? {
            return Ok(None);
        }
        self.copy_to_backup().map(Some).map_err(|error| self.io("back up", &error))
    }

    /// Returns the names of the backups. A backup may still contain keys that are now retired.
    pub fn asides(&self) -> Result<Vec<String>> {
        self.backup_names().map_err(|error| self.io("look for", &error))
    }

    /// Removes the backups durably.
    pub fn remove_asides(&self) -> Result<Vec<String>> {
        let removed = self.backup_names().and_then(|names| {
            names.iter().try_for_each(|name| self.files.remove_file(&self.dir.join(name)))?;
            if !names.is_empty() {
                self.files.sync_dir(&self.dir)?;
            }
            Ok(names)
        });
        removed.map_err(|error| self.io("remove", &error))
    }

    fn backup_names(&self) -> io::Result<Vec<String>> {
        let names = match self.files.exists(&self.dir)? {
            true => self.files.list(&self.dir)?,
            false => Vec::new(),
        };
        Ok(names.into_iter().filter(|name| name.starts_with(BACKUP_PREFIX)).collect())
    }

    fn copy_to_backup(&self) -> io::Result<PathBuf> {
        let bytes = self.files.read(&self.path, MAX_BACKUP_BYTES)?;
        let taken = self.files.list(&self.dir)?;
        let free = (1..).map(|n| format!("{BACKUP_PREFIX}{n}")).find(|name| !taken.contains(name));
        let aside = self.dir.join(free.unwrap_or_default());
        atomic_file::replace(&*self.files, &aside, &bytes)?;
        Ok(aside)
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>> {
        let failed = |error| self.io("read", &error);
        let file = self.files.open(path, OpenMode::Read).map_err(failed)?;
        let found = file.len().map_err(failed)?;
        if found > MAX_BYTES {
            return Err(self.damaged(SidecarFormatError::TooLong { found, limit: MAX_BYTES }));
        }
        let mut bytes = vec![0; found as usize];
        file.read_exact_at(&mut bytes, 0).map_err(failed)?;
        Ok(bytes)
    }

    /// Creates the directory, and makes its name durable.
    fn create_dir(&self) -> io::Result<()> {
        self.files.create_dir(&self.dir)?;
        self.files.sync_dir(&self.data_dir)
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        self.files.open(path, OpenMode::Read)?.sync_data()?;
        self.files.sync_dir(&self.dir)?;
        self.files.sync_dir(&self.data_dir)
    }

    /// If the node has no cluster yet, any cluster id is accepted. This lets the node save its first keys.
    fn check_owner(&self, sidecar: &Sidecar) -> Result<()> {
        let SidecarOwner { node, cluster } = &self.owner;
        if sidecar.node != *node {
            return Err(self.foreign(&format!("node {}", sidecar.node), &format!("node {node}")));
        }
        match cluster {
            Some(cluster) if *cluster != sidecar.cluster => {
                Err(self.foreign(&format!("cluster {}", sidecar.cluster), &format!("cluster {cluster}")))
            }
            _ => Ok(()),
        }
    }

    fn foreign(&self, found: &str, expected: &str) -> KeyringError {
        let (found, expected) = (found.to_owned(), expected.to_owned());
        KeyringError::Foreign { path: self.path.clone(), found, expected }
    }

    fn damaged(&self, problem: SidecarFormatError) -> KeyringError {
        KeyringError::Damaged { path: self.path.clone(), problem }
    }

    fn io(&self, doing: &'static str, error: &io::Error) -> KeyringError {
        KeyringError::Io { doing, path: self.path.clone(), kind: error.kind(), text: error.to_string() }
    }
}

fn check_epochs(last: Option<&DurableSidecar>, next: &Sidecar) -> Result<()> {
    let recorded = last.into_iter().flat_map(|last| &last.sidecar().keys);
    for (&key, last) in recorded {
        if let Some(next) = next.keys.get(&key).filter(|next| next.epoch < last.epoch) {
            return Err(KeyringError::EpochBackwards { key, recorded: last.epoch, asked: next.epoch });
        }
    }
    Ok(())
}
