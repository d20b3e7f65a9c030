//! Functions for whole directory trees, with files of any name and type.
//!
//! [`Files`](crate::files::Files) only handles the files that the server itself creates. These functions also
//! see links, pipes and names that are not UTF-8. The functions follow links, but enter each directory only
//! once.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::private_files::FileType;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TreeEntry {
    pub path: PathBuf,
    pub kind: FileType,
    pub len: u64,
}

/// `fsck` stores recovered files in this directory, at the top of a volume. Only the root user can read it.
pub const LOST_AND_FOUND: &str = "lost+found";

/// A path that could not be read.
#[derive(Debug)]
pub struct TreeError {
    pub path: PathBuf,
    pub error: io::Error,
}

/// Lists all entries below a directory, sorted by path. Directories are omitted. The only exception is
/// [`LOST_AND_FOUND`], which is listed if it is unreadable.
pub fn list(dir: &Path) -> Result<Vec<TreeEntry>, TreeError> {
    let mut walk = Walk::default();
    walk.enter(dir)?;
    walk.entries.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(walk.entries)
}

/// Copies a file or a directory tree, and creates missing parent directories. Does not sync anything.
pub fn copy(from: &Path, to: &Path) -> Result<(), TreeError> {
    let at = |path: &Path| {
        let path = path.to_owned();
        move |error| TreeError { path, error }
    };
    if !fs::metadata(from).map_err(at(from))?.is_dir() {
        to.parent().map_or(Ok(()), fs::create_dir_all).map_err(at(to))?;
        fs::copy(from, to).map_err(at(to))?;
        return Ok(());
    }
    fs::create_dir_all(to).map_err(at(to))?;
    for entry in fs::read_dir(from).map_err(at(from))? {
        let entry = entry.map_err(at(from))?;
        copy(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}

#[derive(Default)]
struct Walk {
    entries: Vec<TreeEntry>,
    entered: HashSet<(u64, u64)>,
}

impl Walk {
    fn enter(&mut self, dir: &Path) -> Result<(), TreeError> {
        let at = |error| TreeError { path: dir.to_owned(), error };
        let found = fs::metadata(dir).map_err(at)?;
        if !self.entered.insert((found.dev(), found.ino())) {
            return Ok(());
        }
        let entries = match fs::read_dir(dir) {
            Err(error) if is_lost_and_found(dir, &error) => {
                self.entries.push(TreeEntry { path: dir.to_owned(), kind: FileType::Directory, len: 0 });
                return Ok(());
            }
            entries => entries.map_err(at)?,
        };
        for entry in entries {
            self.visit(entry.map_err(at)?.path())?;
        }
        Ok(())
    }

    fn visit(&mut self, path: PathBuf) -> Result<(), TreeError> {
        let found = match fs::metadata(&path) {
            // Skip broken symbolic links.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            found => found.map_err(|error| TreeError { path: path.clone(), error })?,
        };
        match FileType::of(found.file_type()) {
            FileType::Directory => self.enter(&path),
            kind => {
                self.entries.push(TreeEntry { path, kind, len: found.len() });
                Ok(())
            }
        }
    }
}

fn is_lost_and_found(dir: &Path, error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied && dir.ends_with(LOST_AND_FOUND)
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn every_file_is_listed_once() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        let elsewhere = dir.path().join("elsewhere");
        fs::create_dir_all(root.join("deep/deeper")).unwrap();
        fs::create_dir(&elsewhere).unwrap();
        fs::write(elsewhere.join("linked"), b"12").unwrap();
        fs::write(root.join("deep/deeper/file"), b"1").unwrap();
        let odd = std::ffi::OsStr::from_bytes(b"odd\xff");
        fs::write(root.join(odd), b"").unwrap();
        symlink(&root, root.join("deep/round")).unwrap();
        symlink(&elsewhere, root.join("deep/away")).unwrap();
        symlink(root.join("nothing"), root.join("dangling")).unwrap();
        let found = list(&root).unwrap();
        let expected = [("deep/away/linked", 2), ("deep/deeper/file", 1)]
            .map(|(path, len)| (root.join(path), len))
            .into_iter()
            .chain([(root.join(odd), 0)]);
        assert!(found.iter().map(|entry| (entry.path.clone(), entry.len)).eq(expected), "{found:?}");
        assert!(found.iter().all(|entry| entry.kind == FileType::File));
        assert_eq!(list(&root.join("nothing")).unwrap_err().path, root.join("nothing"));
    }

    #[test]
    fn a_copy_contains_empty_directories() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("new/to"));
        fs::create_dir_all(from.join("empty")).unwrap();
        fs::write(from.join("file"), b"123").unwrap();
        copy(&from, &to).unwrap();
        assert_eq!(fs::read(to.join("file")).unwrap(), b"123");
        assert!(to.join("empty").is_dir());
        assert_eq!(copy(&from.join("gone"), &to).unwrap_err().path, from.join("gone"));
    }

    #[test]
    fn only_the_lost_and_found_directory_may_be_unreadable() {
        let denied = io::Error::from(io::ErrorKind::PermissionDenied);
        assert!(is_lost_and_found(Path::new("/data/lost+found"), &denied));
        assert!(!is_lost_and_found(Path::new("/data/groups"), &denied));
        assert!(!is_lost_and_found(Path::new("/data/lost+found"), &io::ErrorKind::NotADirectory.into()));
    }
}
