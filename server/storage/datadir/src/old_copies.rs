//! The logs and stores that a node keeps during and after their replacement (ADR 127).

use std::io;
use std::path::{Path, PathBuf};

use elastickv_sys::files::Files;
use elastickv_types::GroupId;

use crate::layout::{GROUPS_DIR, group_dir, log_dir, new_state_dir, state_dir};

const SET_ASIDE_PREFIX: &str = "state.aside-";

/// A log or a store that the node could not read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OldCopy {
    pub group: GroupId,
    pub path: PathBuf,
    /// Its replacement is not complete. The node keeps trying to read it.
    pub may_be_only_copy: bool,
}

/// Reads only the names in directories, so it needs no keys.
pub fn old_copies(files: &dyn Files, data_dir: &Path) -> io::Result<Vec<OldCopy>> {
    let mut copies = Vec::new();
    let groups = names_in(files, &data_dir.join(GROUPS_DIR))?;
    for group in groups.iter().filter_map(|name| GroupId::from_u64(name.parse().ok()?)) {
        let dir = group_dir(data_dir, group);
        let names = names_in(files, &dir)?;
        let is_replacing_store = names.iter().any(|name| dir.join(name) == new_state_dir(&dir));
        for name in names {
            let path = dir.join(&name);
            let may_be_only_copy = path == elastickv_log::aside_dir(&log_dir(&dir))
                || (is_replacing_store && path == state_dir(&dir));
            if may_be_only_copy || name.starts_with(SET_ASIDE_PREFIX) {
                copies.push(OldCopy { group, path, may_be_only_copy });
            }
        }
    }
    Ok(copies)
}

fn names_in(files: &dyn Files, dir: &Path) -> io::Result<Vec<String>> {
    match files.list(dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        names => names,
    }
}

/// The names of the stores that a group no longer needs.
pub fn set_aside_stores(files: &dyn Files, group_dir: &Path) -> io::Result<Vec<String>> {
    Ok(files.list(group_dir)?.into_iter().filter(|name| name.starts_with(SET_ASIDE_PREFIX)).collect())
}

/// Gives up the store that is being replaced, if there is one. Returns its new path. The caller must know that the
/// replacement, or a majority, has all its data.
pub fn set_store_aside(files: &dyn Files, group_dir: &Path) -> io::Result<Option<PathBuf>> {
    let old = state_dir(group_dir);
    if !files.exists(&new_state_dir(group_dir))? || !files.exists(&old)? {
        return Ok(None);
    }
    let existing = set_aside_stores(files, group_dir)?;
    let unused = (1..).map(|n| format!("{SET_ASIDE_PREFIX}{n}")).find(|name| !existing.contains(name));
    let aside = group_dir.join(unused.unwrap_or_default());
    files.rename(&old, &aside)?;
    files.sync_dir(group_dir)?;
    Ok(Some(aside))
}
