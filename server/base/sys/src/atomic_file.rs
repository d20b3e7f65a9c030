//! Replaces small files atomically: after a crash, a file has either the old content or the new one.

use std::io;
use std::path::Path;

use crate::failpoint;
use crate::files::{Files, OpenMode};

/// Writes and syncs a temporary file, renames it to `path`, and syncs the directory. A temporary file from an earlier
/// crash is removed first, so that its content and mode are not reused.
pub fn replace(files: &dyn Files, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let dir = path.parent().ok_or_else(|| io::Error::other("the path has no parent directory"))?;
    let temporary = path.with_added_extension("tmp");
    match files.remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = files.open(&temporary, OpenMode::New)?;
    file.write_all_at(bytes, 0)?;
    failpoint!(FileWritten);
    file.sync_data()?;
    failpoint!(FileSynced);
    files.rename(&temporary, path)?;
    failpoint!(FileRenamed);
    files.sync_dir(dir)?;
    failpoint!(NameSynced);
    Ok(())
}

const PROBE: &str = ".probe";

/// Checks that the file system can make a rename durable, by replacing a test file. Call this before storing data.
pub fn probe(files: &dyn Files, dir: &Path) -> io::Result<()> {
    let path = dir.join(PROBE);
    replace(files, &path, b"probe")?;
    files.remove_file(&path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::SystemFiles;

    #[test]
    fn an_old_temporary_file_is_not_reused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        std::fs::write(dir.path().join("state.tmp"), b"stale and much longer").unwrap();
        replace(&SystemFiles, &path, b"one").unwrap();
        replace(&SystemFiles, &path, b"two").unwrap();
        assert_eq!(SystemFiles.read(&path, 10).unwrap(), b"two");
        assert_eq!(SystemFiles.list(dir.path()).unwrap(), ["state"]);
        assert!(SystemFiles.read(&path, 2).is_err());
    }
}
