//! Disk usage of a directory.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use elastickv_sys::files::Files;

/// The unit of `st_blocks`, independent of the file system's block size.
const BLOCK: u64 = 512;

/// Adds up the allocated blocks of all files. Ignores files that are deleted during the scan, and value files, of
/// which there may be millions.
pub(super) fn bytes_below(files: &dyn Files, dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for name in or_if_missing(files.list(dir), Vec::new())? {
        let path = dir.join(name);
        let Some(metadata) = or_if_missing(std::fs::symlink_metadata(&path).map(Some), None)? else {
            continue;
        };
        bytes += metadata.blocks() * BLOCK;
        if metadata.is_dir() && !path.ends_with(super::tree::VALUES) {
            bytes += bytes_below(files, &path)?;
        }
    }
    Ok(bytes)
}

fn or_if_missing<T>(result: io::Result<T>, fallback: T) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(fallback),
        result => result,
    }
}
