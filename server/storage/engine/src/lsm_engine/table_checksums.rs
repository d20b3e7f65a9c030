//! Finds out which table is damaged.
//!
//! The checksums of table blocks have two weaknesses. A mismatch does not tell which table the block belongs to. Also,
//! block checksums cannot detect that a whole file was replaced with another valid table. So this module uses the
//! checksum of the whole table, which is stored in the list of tables.

use std::io;
use std::path::Path;

use elastickv_sys::files::{Files, OpenMode};
use lsm_tree::{AbstractTree, AnyTree};
use xxhash_rust::xxh3::Xxh3Default;

use super::compaction_filter::is_cancellation;
use super::store::{DAMAGE_MARK, LsmStore};
use super::tree::KeyspaceTree;
use crate::EngineError;

const BUFFER_BYTES: usize = 1 << 20;
/// Tables up to this size are always verified. Only tables with rows can be larger.
const ALWAYS_VERIFIED_BYTES: u64 = 1 << 20;
/// An error must fit into the headers of a gRPC response.
const MAX_LISTED_TABLES: usize = 12;

impl LsmStore {
    /// Converts an error of a compaction. If a table is damaged, the error names its file.
    pub(super) fn table_error(&self, tree: &KeyspaceTree, error: &lsm_tree::Error) -> EngineError {
        self.find_damage(tree, error, |converted| converted)
    }

    /// Like [`Self::table_error`], for a view. A view continues to read the tables that a compaction has replaced.
    /// lsm-tree does not expose their checksums, so the error can only list them.
    pub(super) fn read_error(&self, tree: &KeyspaceTree, error: &lsm_tree::Error) -> EngineError {
        self.find_damage(tree, error, |converted| {
            let ids = tree.unlisted_tables().unwrap_or_default();
            let paths = ids.iter().take(MAX_LISTED_TABLES).map(|id| tree.table_path(*id).display().to_string());
            let list = paths.collect::<Vec<_>>().join(", ");
            let more = if ids.len() > MAX_LISTED_TABLES { ", and more" } else { "" };
            match ids.is_empty() {
                true => converted,
                false => self.context.fault(format!(
                    "{error}: the current tables are intact, but the read may have used an older table: {list}{more}"
                )),
            }
        })
    }

    /// A flush reads tables too. An error of the system is no reason to verify them all.
    pub(super) fn flush_error(&self, tree: &KeyspaceTree, error: &lsm_tree::Error) -> EngineError {
        match error {
            lsm_tree::Error::Io(_) => self.context.runtime_error(error),
            _ => self.table_error(tree, error),
        }
    }

    pub(super) fn value_error(&self, error: &io::Error) -> EngineError {
        match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::NotFound => self.report_damage(error),
            _ => self.context.system("using a value file", error),
        }
    }

    fn report_damage(&self, reason: impl ToString) -> EngineError {
        // This fails if the mark exists. After any other failure, a later read tries again.
        drop(self.options.files.open(&self.dir.join(DAMAGE_MARK), OpenMode::New));
        self.context.fault(reason)
    }

    /// Calls `otherwise` if all current tables are intact.
    fn find_damage(
        &self,
        tree: &KeyspaceTree,
        error: &lsm_tree::Error,
        otherwise: impl FnOnce(EngineError) -> EngineError,
    ) -> EngineError {
        let converted = self.context.runtime_error(error);
        if is_cancellation(error) || matches!(converted, EngineError::Full { .. }) {
            return converted;
        }
        let mut budget = u64::MAX;
        match first_damaged(&*self.options.files, &tree.lsm, &mut budget) {
            Ok(Some(damage)) => self.report_damage(format!("{error}: {damage}")),
            Ok(None) => otherwise(converted),
            Err(cause) => self.context.fault(format!("{error}, and its tables cannot be read: {cause}")),
        }
    }
}

/// Verifies tables until `budget` bytes are read, and describes the first damaged table.
pub(super) fn first_damaged(
    files: &dyn Files,
    tree: &AnyTree,
    budget: &mut u64,
) -> io::Result<Option<String>> {
    for table in tree.current_version().iter_tables() {
        let path = table.path.as_path();
        let length = files.open(path, OpenMode::Read)?.len()?;
        if length > ALWAYS_VERIFIED_BYTES && length > *budget {
            continue;
        }
        *budget = budget.saturating_sub(length);
        if checksum(files, path)? != table.checksum().into_u128() {
            let file = path.display();
            return Ok(Some(format!("the checksum of {file}, bytes 0 to {length}, does not match")));
        }
    }
    Ok(None)
}

fn checksum(files: &dyn Files, path: &Path) -> io::Result<u128> {
    let file = files.open(path, OpenMode::Read)?;
    let (length, mut at) = (file.len()?, 0);
    let mut buffer = vec![0; usize::try_from(length).unwrap_or(BUFFER_BYTES).min(BUFFER_BYTES)];
    let mut hasher = Xxh3Default::new();
    while at < length {
        let len = usize::try_from(length - at).unwrap_or(BUFFER_BYTES).min(buffer.len());
        let (part, _) = buffer.split_at_mut(len);
        file.read_exact_at(part, at)?;
        hasher.update(part);
        at += len as u64;
    }
    Ok(hasher.digest128())
}
