//! Ensures that only one process at a time writes a backup.
//!
//! An unfinished backup is written to `DIR.partial`. If two processes wrote there, they would corrupt the backup. So
//! each process locks `DIR.lock` first, and removes the lock file after `DIR` is complete. If a process was killed, the
//! next process reuses the lock file.

use std::path::{Path, PathBuf};

use elastickv_sys::files::{FileLock, SharedFiles};

use super::{BackupError, io_at};

/// The lock of a backup, released when dropped.
#[derive(Debug)]
pub struct BackupLock {
    files: SharedFiles,
    path: PathBuf,
    _lock: FileLock,
}

impl BackupLock {
    /// Takes the lock for the final directory of the backup.
    pub fn acquire(files: SharedFiles, target: &Path) -> Result<Self, BackupError> {
        let path = target.with_added_extension("lock");
        let failed = io_at(&path);
        if let Some(parent) = target.parent() {
            files.create_dir_all(parent).map_err(&failed)?;
        }
        // Check that the locked file still exists, because its previous owner may have just removed it. A lock on a
        // removed file does not exclude other processes.
        match files.lock(&path).map_err(&failed)? {
            Some(held) if held.is_at(&path).map_err(&failed)? => Ok(Self { files, path, _lock: held }),
            _ => Err(BackupError::InProgress { dir: target.to_owned() }),
        }
    }
}

impl Drop for BackupLock {
    fn drop(&mut self) {
        // A leftover lock file does not block other processes.
        let _ = self.files.remove(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use elastickv_sys::files::SystemFiles;

    use super::*;

    #[test]
    fn only_one_process_at_a_time_can_lock_a_backup() {
        let (dir, files) = (tempfile::tempdir().unwrap(), SystemFiles::shared());
        let target = dir.path().join("backups/nightly");
        let held = BackupLock::acquire(files.clone(), &target).unwrap();
        let second = BackupLock::acquire(files.clone(), &target);
        assert!(matches!(&second, Err(BackupError::InProgress { dir }) if *dir == target), "{second:?}");
        BackupLock::acquire(files.clone(), &dir.path().join("backups/weekly")).unwrap();
        drop(held);
        assert!(files.list(&dir.path().join("backups")).unwrap().is_empty());
        BackupLock::acquire(files, &target).unwrap();
    }

    #[test]
    fn a_lock_on_a_removed_file_is_detected() {
        let (dir, files) = (tempfile::tempdir().unwrap(), SystemFiles::shared());
        let path = dir.path().join("lock");
        let held = files.lock(&path).unwrap().unwrap();
        assert!(held.is_at(&path).unwrap());
        files.remove(&path).unwrap();
        assert!(!held.is_at(&path).unwrap());
        let _other = files.lock(&path).unwrap().unwrap();
        assert!(!held.is_at(&path).unwrap());
    }
}
