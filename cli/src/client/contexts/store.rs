//! Reads and replaces the context file.
//!
//! The file must not be writable by other users. An attacker could otherwise change an endpoint and receive the token.
//! To change the file, a command takes a lock and replaces the file atomically.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use elastickv_sys::private_files::{self, OthersAccess};

use super::ContextDocument;
use crate::error::{CliError, Code};
use crate::local_files;

const MAX_FILE_BYTES: u64 = 1 << 20;
/// Other commands hold the lock only while they write a small file.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct ContextStore {
    pub path: PathBuf,
}

impl ContextStore {
    /// Reads the file. A missing file counts as empty.
    pub fn load(&self) -> Result<ContextDocument, CliError> {
        let bytes = match private_files::read(&self.path, OthersAccess::Read, MAX_FILE_BYTES) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ContextDocument::default()),
            Err(error) => return Err(self.io_error(&error)),
        };
        let text = String::from_utf8(bytes).map_err(|error| self.error(Code::LocalFile, error))?;
        let home = self.path.parent().unwrap_or(Path::new("/"));
        ContextDocument::parse(&text, home).map_err(|error| self.error(Code::BadContextFile, error))
    }

    /// Changes the file under the lock. If `change` fails, the file stays as it is.
    pub fn change<T>(
        &self,
        change: impl FnOnce(&mut ContextDocument) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let io = |error: io::Error| self.io_error(&error);
        let busy = || self.error(Code::ContextFileBusy, "another command is changing it");
        let _lock = local_files::lock(&self.path, LOCK_TIMEOUT).map_err(io)?.ok_or_else(busy)?;
        let mut document = self.load()?;
        let before = document.clone();
        let changed = change(&mut document)?;
        if document != before {
            let unwritable = |error| self.error(Code::LocalFile, format!("cannot be written: {error}"));
            local_files::replace(&self.path, document.text().map_err(unwritable)?.as_bytes()).map_err(io)?;
        }
        Ok(changed)
    }

    fn io_error(&self, error: &io::Error) -> CliError {
        let code = match error.kind() {
            io::ErrorKind::PermissionDenied => Code::BadContextFile,
            _ => Code::LocalFile,
        };
        self.error(code, error)
    }

    fn error(&self, code: Code, cause: impl Display) -> CliError {
        CliError::new(code, format!("{}: {cause}", self.path.display()))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test reads what was written")]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::client::contexts::ContextEntry;

    fn add(store: &ContextStore, name: &str) -> Result<(), CliError> {
        store.change(|document| {
            let entry = ContextEntry { endpoints: vec!["a:1".parse().unwrap()], ..ContextEntry::default() };
            document.contexts.insert(name.parse().unwrap(), entry);
            Ok(())
        })
    }

    #[test]
    fn concurrent_changes_are_kept_and_the_file_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore { path: dir.path().join("new/admin.yaml") };
        assert_eq!(store.load().unwrap(), ContextDocument::default());
        let adding = |name: &'static str| add(&store, name).unwrap();
        std::thread::scope(|scope| {
            for name in ["a", "b", "c", "d"] {
                scope.spawn(move || adding(name));
            }
        });
        assert_eq!(store.load().unwrap().names().collect::<Vec<_>>(), ["a", "b", "c", "d"]);
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&store.path), 0o600);
        assert_eq!(mode(store.path.parent().unwrap()), 0o700);
    }

    #[test]
    fn a_failed_change_is_not_saved_and_a_file_writable_by_others_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore { path: dir.path().join("admin.yaml") };
        add(&store, "a").unwrap();
        let refused: Result<(), CliError> = store.change(|document| {
            document.contexts.clear();
            Err(CliError::new(Code::Usage, "no"))
        });
        assert!(refused.is_err());
        assert_eq!(store.load().unwrap().contexts.len(), 1);
        std::fs::set_permissions(&store.path, PermissionsExt::from_mode(0o666)).unwrap();
        assert_eq!(store.load().unwrap_err().code(), Code::BadContextFile);
    }
}
