//! A small file that a node cannot start without. It may have a second copy beside it (ADR 108).
//!
//! Only [`verify`] creates the copy. Once it exists, each change goes to the copy first. So the copy is never older
//! than the file, and using it is like a crash just after the last change.

use std::io;
use std::path::{Path, PathBuf};

use crate::atomic_file;
use crate::files::{Files, is_damage};

pub fn copy_path(path: &Path) -> PathBuf {
    path.with_added_extension("copy")
}

pub fn replace(files: &dyn Files, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let copy = copy_path(path);
    if files.exists(&copy)? {
        atomic_file::replace(files, &copy, bytes)?;
    }
    atomic_file::replace(files, path, bytes)
}

/// Loads the file, or else its copy. `load` returns `None` for a missing file. An error is that of the file.
pub fn read<T, E>(path: &Path, load: impl Fn(&Path) -> Result<Option<T>, E>) -> Result<Option<T>, E> {
    let own = load(path);
    if !matches!(own, Ok(Some(_)))
        && let Ok(Some(copy)) = load(&copy_path(path))
    {
        tracing::error!(file = %path.display(), "a file is damaged or missing, so its copy is used; check the disk");
        return Ok(Some(copy));
    }
    own
}

/// Removes the file and its copy durably, if they exist.
pub fn remove(files: &dyn Files, path: &Path) -> io::Result<()> {
    for path in [&copy_path(path), path] {
        if files.exists(path)? {
            files.remove_file(path)?;
            path.parent().map_or(Ok(()), |dir| files.sync_dir(dir))?;
        }
    }
    Ok(())
}

/// Writes one of the two files again unless it has these bytes. Returns whether it had them.
pub fn verify(files: &dyn Files, path: &Path, expected: &[u8]) -> io::Result<bool> {
    match files.read(path, expected.len() as u64) {
        Ok(found) if found == expected => return Ok(true),
        Err(error) if !is_damage(&error) => return Err(error),
        _ => {}
    }
    if let Some(dir) = path.parent().filter(|dir| !files.exists(dir).unwrap_or(true)) {
        files.create_dir(dir)?;
        dir.parent().map_or(Ok(()), |above| files.sync_dir(above))?;
    }
    atomic_file::replace(files, path, expected).map(|()| false)
}
