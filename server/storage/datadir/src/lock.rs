//! The lock of a data directory. A process must hold this lock while it uses the directory.

use std::io;
use std::path::{Path, PathBuf};

use elastickv_sys::files::{FileLock, Files};

/// The lock file. It is never removed, because a lock on a deleted file has no effect.
pub const LOCK_FILE: &str = "LOCK";

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("another process is using the data directory {}", dir.display())]
    InUse { dir: PathBuf },
    #[error("cannot lock the data directory {}: {error}", dir.display())]
    Io { dir: PathBuf, error: io::Error },
}

/// Locks an existing directory.
pub fn lock(files: &dyn Files, dir: &Path) -> Result<FileLock, LockError> {
    let locked =
        files.lock(&dir.join(LOCK_FILE)).map_err(|error| LockError::Io { dir: dir.to_owned(), error })?;
    locked.ok_or_else(|| LockError::InUse { dir: dir.to_owned() })
}

#[cfg(test)]
mod tests {
    use elastickv_sys::files::SystemFiles;

    use super::*;

    #[test]
    fn one_process_at_a_time_uses_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(&SystemFiles, dir.path()).unwrap();
        assert!(matches!(lock(&SystemFiles, dir.path()), Err(LockError::InUse { .. })));
        drop(held);
        lock(&SystemFiles, dir.path()).unwrap();
        let nowhere = lock(&SystemFiles, &dir.path().join("absent")).unwrap_err();
        assert!(matches!(nowhere, LockError::Io { .. }), "{nowhere}");
    }
}
