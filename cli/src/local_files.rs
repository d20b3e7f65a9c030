//! Reads and writes the operator's local files.
//!
//! This module uses `std::fs` instead of the server's file layer. That layer cannot read from pipes, such as
//! `<(command)`. It also cannot create world-readable files, such as manual pages.

#![expect(clippy::disallowed_methods, reason = "the operator's files")]

use std::fs::{File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use elastickv_sys::clock::SystemClock;
use elastickv_sys::private_files;

/// Maximum size of a key or value.
pub const LONGEST_INPUT: u64 = 64 << 20;

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Reads a file, or standard input if the path is `-`.
pub fn read_input(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(path, LONGEST_INPUT)
}

pub fn read_at_most(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if path.as_os_str() == "-" { Box::new(io::stdin().lock()) } else { Box::new(open(path)?) };
    let mut bytes = Vec::new();
    source.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("longer than {max_bytes} bytes")));
    }
    Ok(bytes)
}

/// Writes a generated page that everyone can read.
pub fn write_page(path: &Path, bytes: &[u8]) -> io::Result<()> {
    std::fs::write(path, bytes)
}

pub fn open(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Creates a file that must not exist yet. Only the owner can read it, because it may contain data of the cluster.
pub fn create_new(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

pub fn open_to_append(path: &Path) -> io::Result<File> {
    File::options().write(true).open(path)
}

pub fn create_directory(path: &Path) -> io::Result<()> {
    std::fs::create_dir_all(path)
}

/// Creates a directory and its parents if necessary. Only the owner has access.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Locks the file `PATH.lock` until the returned handle is dropped. Creates the directory if necessary. Returns `None`
/// if another process holds the lock for longer than `time_limit`.
pub fn lock(path: &Path, time_limit: Duration) -> io::Result<Option<File>> {
    create_private_directory(path.parent().unwrap_or(Path::new("/")))?;
    let lock = path.with_added_extension("lock");
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(lock)?;
    let clock = SystemClock::shared();
    let start = clock.now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) if clock.now().since(start) < time_limit => {
                std::thread::sleep(LOCK_RETRY_INTERVAL);
            }
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

/// Fails unless this process may create a file at this path. Its directory must exist.
pub fn check_creatable(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let dir = path.parent().unwrap_or(&path);
    std::fs::metadata(dir)?;
    private_files::check_writable_directory(dir)
}

pub fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Whether two paths lead to the same existing file.
pub fn is_same(first: &Path, second: &Path) -> bool {
    std::fs::canonicalize(first)
        .is_ok_and(|first| std::fs::canonicalize(second).is_ok_and(|second| first == second))
}

/// Replaces a small file atomically. If the path is a symbolic link, this function replaces the target of the link.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_mode(path, bytes, 0o600)
}

/// Like [`replace`], for a file that everyone may read.
pub fn replace_public(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_mode(path, bytes, 0o644)
}

fn replace_with_mode(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let path = &std::path::absolute(path)?;
    let path = &std::fs::canonicalize(path).unwrap_or_else(|_| path.clone());
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let temporary = Path::new(&temporary);
    // Do not reuse an old temporary file, because other users may be able to read it.
    remove(temporary)?;
    let mut file = File::options().write(true).create_new(true).mode(mode).open(temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(temporary, path)?;
    path.parent().map_or(Ok(()), |directory| open(directory)?.sync_all())
}

/// Removes a file if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

pub fn remove_directory(path: &Path) -> io::Result<()> {
    std::fs::remove_dir_all(path)
}

/// Creates or truncates the log file of a child process.
pub fn replace_log(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "a test reads its own files")]

    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use super::*;

    #[test]
    fn replacing_a_file_follows_symlinks_and_leaves_only_a_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        let leftover = dir.path().join("file.new");
        fs::write(&leftover, "longer than the new content").unwrap();
        fs::set_permissions(&leftover, fs::Permissions::from_mode(0o666)).unwrap();
        replace(&file, b"one").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"one");
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        symlink(&file, &link).unwrap();
        replace(&link, b"two").unwrap();
        assert!(link.symlink_metadata().unwrap().is_symlink());
        assert_eq!(fs::read(&file).unwrap(), b"two");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
