//! Tracks the files of received snapshots until they are installed.
//!
//! Not every received snapshot is installed. For example, this node may have newer entries by then, or the sender may
//! have lost its leadership. An unused file may contain plaintext rows and must not stay on the disk. So the files are
//! reference-counted. The last owner removes the file, unless the file has become the current snapshot.
//!
//! The same snapshot can arrive twice, if the first call was not answered in time. Both calls then share one file.
//! Owners are therefore counted by path, and one lock protects the creation and the removal of files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_sys::files::SharedFiles;
use parking_lot::Mutex;

use super::{SnapshotId, finished_id};

#[derive(Debug)]
pub(super) struct ReceivedFiles {
    files: SharedFiles,
    owners: Mutex<Owners>,
}

#[derive(Debug, Default)]
struct Owners {
    counts: BTreeMap<PathBuf, usize>,
    current: Option<PathBuf>,
}

impl ReceivedFiles {
    pub(super) fn new(files: SharedFiles) -> Arc<Self> {
        Arc::new(Self { files, owners: Mutex::default() })
    }

    /// Moves a file to `path` with `rename`, and registers an owner.
    pub(super) fn add(
        self: &Arc<Self>,
        path: PathBuf,
        rename: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<Arc<ReceivedFile>> {
        let mut owners = self.owners.lock();
        rename(&path)?;
        *owners.counts.entry(path.clone()).or_default() += 1;
        drop(owners);
        Ok(Arc::new(ReceivedFile { files: self.clone(), path }))
    }

    /// Whether this snapshot was received and its file still has an owner.
    pub(super) fn contains(&self, id: SnapshotId) -> bool {
        // Another thread may hold the lock while it removes a large file.
        let owners = elastickv_sys::task::in_place(|| self.owners.lock());
        let names = owners.counts.keys().filter_map(|path| path.file_name()?.to_str());
        names.filter_map(finished_id).any(|found| found == id)
    }

    /// Marks the current snapshot, whose file must stay.
    pub(super) fn set_current(&self, path: &Path) {
        self.owners.lock().current = Some(path.to_owned());
    }

    fn release(&self, path: &Path) {
        let mut owners = self.owners.lock();
        let left = owners.counts.get(path).map_or(0, |count| count - 1);
        if left > 0 {
            owners.counts.insert(path.to_owned(), left);
            return;
        }
        owners.counts.remove(path);
        if owners.current.as_deref() != Some(path) {
            self.remove(path);
        }
    }

    fn remove(&self, path: &Path) {
        let file = path.display();
        match self.files.remove_file(path) {
            Ok(()) => tracing::info!(%file, "removed a received snapshot that is no longer needed"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(%file, %error, "cannot remove a received snapshot before the next start")
            }
        }
    }
}

/// A counted reference to one file.
#[derive(Debug)]
pub(super) struct ReceivedFile {
    files: Arc<ReceivedFiles>,
    path: PathBuf,
}

impl Drop for ReceivedFile {
    fn drop(&mut self) {
        // Removing a large file can take seconds.
        elastickv_sys::task::in_place(|| self.files.release(&self.path));
    }
}
