//! Checks file modes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

/// Checks that only the owner has access to a directory and everything below it.
pub fn ensure_private(path: &Path) -> Result<()> {
    let metadata = path.symlink_metadata().with_context(|| path.display().to_string())?;
    let mode = metadata.permissions().mode() & 0o777;
    let allowed = if metadata.is_dir() { 0o700 } else { 0o600 };
    ensure!(mode & !allowed == 0, "{} has mode {mode:04o}", path.display());
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            ensure_private(&entry?.path())?;
        }
    }
    Ok(())
}
