//! The paths in a data directory.

use std::path::{Path, PathBuf};

use elastickv_types::GroupId;

/// The directory of all replicated data, with one subdirectory per group.
pub const GROUPS_DIR: &str = "groups";

pub fn group_dir(dir: &Path, group: GroupId) -> PathBuf {
    dir.join(GROUPS_DIR).join(group.to_string())
}

/// The directory of a group's store.
pub fn state_dir(group_dir: &Path) -> PathBuf {
    group_dir.join("state")
}

/// The replacement of a store is built here. The old store stays in its place until the replacement is complete.
pub fn new_state_dir(group_dir: &Path) -> PathBuf {
    group_dir.join("state.new")
}

pub fn log_dir(group_dir: &Path) -> PathBuf {
    group_dir.join("log")
}

/// The path of the log's load mark, a record that identifies the last start of the node. The file is outside the log
/// directory, because that directory may contain only files of the log.
pub fn log_load_mark_path(group_dir: &Path) -> PathBuf {
    group_dir.join("log-load")
}

/// The path of the load mark that the directory of a data group must match. The file is outside [`GROUPS_DIR`], so that
/// an old copy of that directory does not include it.
pub fn replica_load_mark_path(dir: &Path, group: GroupId) -> PathBuf {
    dir.join("load-marks").join(group.to_string())
}
