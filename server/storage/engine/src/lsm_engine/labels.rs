//! The labels that open the encrypted files of stores, for tools that read these files directly.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use elastickv_sys::files::Files;

use super::tree::{KEY_LISTS, KEYSPACES, TABLES, VALUES};
use super::{manifest, value_files};

#[derive(Debug, Default)]
pub struct FileLabels(BTreeMap<PathBuf, [u8; 16]>);

impl FileLabels {
    /// Learns the labels of the tables that `path` lists. Has no effect unless that file is a readable manifest.
    pub fn learn_from(&mut self, files: &dyn Files, path: &Path) {
        let Some(dir) = path.parent().filter(|_| path.ends_with(manifest::FILE)) else { return };
        for entry in manifest::read(files, dir).map_or_default(|(entries, _)| entries) {
            let tree = dir.join(KEYSPACES).join(entry.id.to_string());
            for info in entry.runs.iter().flatten().map(|table| &table.info).chain(&entry.kept) {
                self.0.insert(tree.join(TABLES).join(info.id.to_string()), info.checksum);
                self.0.insert(tree.join(KEY_LISTS).join(info.id.to_string()), info.key_list_checksum);
            }
        }
    }

    /// Empty for a file outside of a store. A table that no manifest lists has lost its label, and stays closed.
    pub fn of(&self, path: &Path) -> &[u8] {
        if path.ends_with(manifest::FILE) || path.ends_with(manifest::TEMPORARY_FILE) {
            manifest::LABEL
        } else if path.parent().is_some_and(|dir| dir.ends_with(VALUES)) {
            value_files::LABEL
        } else {
            self.0.get(path).map_or(&[], |label| label)
        }
    }
}
