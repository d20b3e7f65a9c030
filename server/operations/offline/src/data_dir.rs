//! A locked data directory of a cluster member.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_crypto::KeyMaterial;
use elastickv_datadir::{GROUPS_DIR, Identity, IdentityError, LockError, log_dir, log_load_mark_path};
use elastickv_keyring::{LoadMarkFile, SidecarFile, SidecarOwner};
use elastickv_log::{Log, LogError, LogOptions};
use elastickv_sys::clock::SystemClock;
use elastickv_sys::files::{FileLock, SharedFiles};
use elastickv_sys::private_files::{effective_user, owner_of};
use elastickv_sys::watched_files::{ConfirmedReads, WatchedFiles};
use elastickv_types::{ClusterId, GroupId};

use crate::EncryptedDir;

#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{} is not a data directory: it has no identity.json", dir.display())]
    NotADataDir { dir: PathBuf },
    #[error("{} does not belong to a cluster yet", dir.display())]
    NoCluster { dir: PathBuf },
    /// Opening the directory can create files, which would then belong to the wrong user.
    #[error("{} belongs to user {owner}, but this program runs as user {user}", dir.display())]
    OtherUser { dir: PathBuf, owner: u32, user: u32 },
    #[error("{}: {error}", dir.display())]
    Io { dir: PathBuf, error: io::Error },
}

/// The locked data directory of a cluster member. No server can start on the directory until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    pub(crate) files: SharedFiles,
    dir: PathBuf,
    identity: Identity,
    cluster: ClusterId,
    /// Set while the files are encrypted and their keys are missing. No store or log may be opened then.
    unreadable: Option<EncryptedDir>,
    _lock: FileLock,
    _confirmed: Option<ConfirmedReads>,
}

impl DataDir {
    /// Locks the data directory of a cluster member. This process must run as the user that owns `identity.json`. The
    /// directory itself may be a mount point with another owner.
    pub fn open(files: SharedFiles, dir: &Path) -> Result<Self, DataDirError> {
        // Opening a log cuts off what looks like a torn write.
        let files: SharedFiles = Arc::new(WatchedFiles::new(files, SystemClock::shared()));
        let confirmed = files.confirm_reads(dir);
        let not_a_data_dir = || DataDirError::NotADataDir { dir: dir.to_owned() };
        let failed = |error| DataDirError::Io { dir: dir.to_owned(), error };
        let mut identity = elastickv_datadir::identity_path(dir);
        if !files.exists(&identity).map_err(failed)? {
            identity = elastickv_sys::small_file::copy_path(&identity);
        }
        // Check this first, because locking creates a file in the directory.
        if !files.exists(&identity).map_err(failed)? {
            return Err(not_a_data_dir());
        }
        let (owner, user) = (owner_of(&identity).map_err(failed)?, effective_user());
        if owner != user {
            return Err(DataDirError::OtherUser { dir: dir.to_owned(), owner, user });
        }
        elastickv_datadir::check_format(&*files, dir)?;
        let lock = elastickv_datadir::lock(&*files, dir)?;
        let identity = elastickv_datadir::read_identity(&*files, dir)?.ok_or_else(not_a_data_dir)?;
        let (cluster, _) =
            identity.cluster.clone().ok_or_else(|| DataDirError::NoCluster { dir: dir.to_owned() })?;
        let unreadable = EncryptedDir::find(files.clone(), dir).map_err(failed)?;
        Ok(Self {
            files,
            dir: dir.to_owned(),
            identity,
            cluster,
            unreadable,
            _lock: lock,
            _confirmed: confirmed,
        })
    }

    /// The encrypted files, unless they can be read.
    pub fn unreadable(&self) -> Option<&EncryptedDir> {
        self.unreadable.as_ref()
    }

    /// Makes the files readable if `unwrapped` has their keys.
    pub fn unlock(&mut self, unwrapped: &[KeyMaterial]) {
        if let Some(files) = self.unreadable.as_ref().and_then(|encrypted| encrypted.unlock(unwrapped)) {
            self.files = files;
            self.unreadable = None;
        }
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn path(&self) -> &Path {
        &self.dir
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub(crate) fn control_dir(&self) -> PathBuf {
        self.group_dir(GroupId::CONTROL)
    }

    pub(crate) fn group_dir(&self, group: GroupId) -> PathBuf {
        elastickv_datadir::group_dir(&self.dir, group)
    }

    /// The data groups of which this node has a replica.
    pub(crate) fn data_groups(&self) -> io::Result<Vec<GroupId>> {
        let dir = self.dir.join(GROUPS_DIR);
        let names = if self.files.exists(&dir)? { self.files.list(&dir)? } else { Vec::new() };
        let groups = names.iter().filter_map(|name| GroupId::from_u64(name.parse().ok()?));
        Ok(groups.filter(|group| *group != GroupId::CONTROL).collect())
    }

    pub(crate) fn open_log(&self, group: GroupId) -> Result<Log, LogError> {
        Log::open(self.files.clone(), &log_dir(&self.group_dir(group)), group, LogOptions::default())
    }

    pub(crate) fn log_load_mark(&self) -> LoadMarkFile {
        LoadMarkFile::at(self.files.clone(), log_load_mark_path(&self.control_dir()))
    }

    pub(crate) fn sidecar(&self) -> SidecarFile {
        let owner = SidecarOwner { node: self.identity.node.clone(), cluster: Some(self.cluster()) };
        SidecarFile::of(self.files.clone(), &self.dir, owner)
    }
}
