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
use super::store::LsmStore;
use super::tree::KeyspaceTree;
use crate::EngineError;

const BUFFER_BYTES: usize = 1 << 20;
/// Tables up to this size are always verified. Only tables with rows can be larger.
const ALWAYS_VERIFIED_BYTES: u64 = 1 << 20;

impl LsmStore {
    /// Converts an error of a read or a compaction. If a table is damaged, the error names its file.
    pub(super) fn table_error(&self, tree: &KeyspaceTree, error: &lsm_tree::Error) -> EngineError {
        let converted = self.context.runtime_error(error);
        if is_cancellation(error) || matches!(converted, EngineError::Full { .. }) {
            return converted;
        }
        let mut budget = u64::MAX;
        let damage = match first_damaged(&*self.options.files, &tree.lsm, &mut budget) {
            Ok(None) => describe_replaced_tables(tree),
            damage => damage,
        };
        match damage {
            Ok(Some(damage)) => self.context.fault(format!("{error}: {damage}")),
            Ok(None) => converted,
            Err(cause) => self.context.fault(format!("{error}, and its tables cannot be read: {cause}")),
        }
    }
}

/// A view continues to read the tables that a compaction has replaced. lsm-tree does not expose their checksums, so this
/// function can only list them.
fn describe_replaced_tables(tree: &KeyspaceTree) -> io::Result<Option<String>> {
    let ids = tree.unlisted_tables()?;
    let paths: Vec<_> = ids.into_iter().map(|id| tree.table_path(id).display().to_string()).collect();
    let list = paths.join(", ");
    Ok((!paths.is_empty())
        .then(|| format!("the current tables are intact, but a replaced table may be damaged: {list}")))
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
