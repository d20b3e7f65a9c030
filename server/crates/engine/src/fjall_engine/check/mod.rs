//! Verifies the files of a store before fjall opens them.
//!
//! fjall does not detect all damage when it opens a database:
//!
//! - It does not verify the checksum of a tree's list of tables.
//! - It deletes directories that are missing in its own list of keyspaces.
//! - It treats any damage in a journal as the end of the journal.
//! - The sequence number of a batch has no checksum.
//!
//! Therefore these conditions are verified first:
//!
//! - The list of tables of every tree is intact, and its tables can be opened.
//! - The batch numbers in the journals are consecutive.
//! - The tables contain every batch from before the oldest journal. They contain no batch from after the newest
//!   journal.
//!
//! After these checks, all keyspaces hold the same batches, without a gap. The newest batches may be missing, but only
//! if they were never persisted.
//!
//! Table blocks are not read here, because fjall verifies their checksums on every read.

mod journal;
mod tree;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use elastickv_sys::files::{Files, OpenMode};

use super::batch_seal;
use super::error_context::ErrorContext;
use super::options::FjallOptions;
use crate::Result;
use journal::JournalScan;
use tree::InspectedTree;

pub(super) use tree::{KEYSPACES, TABLES};

/// The file that marks a completely created database.
const MARKER: &str = "version";
pub(super) const LOCK: &str = "lock";
const JOURNAL_SUFFIX: &str = ".jnl";
/// The id of fjall's own keyspace, which lists the names of the other keyspaces.
const NAMES: u64 = 0;

/// The batches that a directory contains.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StoredBatches {
    /// The directory holds all batches up to this number.
    pub(super) last: u64,
    /// All batches up to this number are also in tables.
    pub(super) flushed: u64,
}

/// Verifies a directory and prepares it for fjall. Batches after `up_to` are discarded.
pub(super) fn inspect(
    dir: &Path,
    context: &ErrorContext,
    options: &FjallOptions,
    up_to: u64,
) -> Result<StoredBatches> {
    let files = &*options.files;
    let system = |error: io::Error| context.opening("reading its files", error);
    if !files.exists(dir).map_err(system)? {
        return Ok(StoredBatches::default());
    }
    if !files.exists(&dir.join(MARKER)).map_err(system)? {
        remove_unfinished(files, dir, context)?;
        return Ok(StoredBatches::default());
    }
    let trees = tree::read_all(dir, context, options)?;
    let journals = journals(files, dir).map_err(system)?;
    if journals.is_empty() {
        return Err(context.unopenable("it has no journal"));
    }
    let scan = journal::scan_all(files, &journals, up_to, context)?;
    let found = check_continuity(&trees, &scan, context)?;
    journal::truncate_all(files, &scan, context)?;
    Ok(found)
}

/// The journals, oldest first.
pub(super) fn journals(files: &dyn Files, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut numbered = BTreeMap::new();
    for name in files.list(dir)? {
        if let Some(number) = name.strip_suffix(JOURNAL_SUFFIX) {
            let number: u64 =
                number.parse().map_err(|_| io::Error::new(io::ErrorKind::InvalidData, name.clone()))?;
            numbered.insert(number, dir.join(name));
        }
    }
    Ok(numbered.into_values().collect())
}

/// Verifies that the tables and the journals together hold all batches without a gap.
fn check_continuity(
    trees: &[InspectedTree],
    scan: &JournalScan,
    context: &ErrorContext,
) -> Result<StoredBatches> {
    let seals = trees.iter().find(|tree| tree.name == batch_seal::KEYSPACE);
    let flushed = seals.and_then(|tree| tree.seal).unwrap_or_default().number;
    let (Some(first), Some(last)) = (&scan.first, &scan.last) else {
        let end = seals.and_then(|tree| tree.highest);
        let newer = trees.iter().find(|tree| tree.highest > end);
        return reject_newer(newer, "the batch seals", context)
            .map(|()| StoredBatches { last: flushed, flushed });
    };
    if first.number > flushed + 1 {
        let (file, first) = (scan.file_of(first), first.number);
        return Err(context.unopenable(format!(
            "the tables end with batch {flushed}, but {file} begins with batch {first}"
        )));
    }
    let fits = |highest: u64| highest < last.floor || highest == last.sequence;
    let newer = trees.iter().find(|tree| !tree.highest.is_none_or(fits));
    let what = format!("batch {}, the last complete one in {}", last.number, scan.file_of(last));
    reject_newer(newer, &what, context).map(|()| StoredBatches { last: last.number, flushed })
}

fn reject_newer(newer: Option<&InspectedTree>, what: &str, context: &ErrorContext) -> Result<()> {
    match newer {
        None => Ok(()),
        Some(tree) => {
            Err(context.unopenable(format!("the tables in {KEYSPACES}/{} are newer than {what}", tree.id)))
        }
    }
}

/// Removes the files of a database whose creation was interrupted, because fjall cannot open them. If the directory
/// contains any real data, fails and removes nothing.
fn remove_unfinished(files: &dyn Files, dir: &Path, context: &ErrorContext) -> Result<()> {
    let system = |error: io::Error| context.opening("reading its files", error);
    let first_journal = format!("0{JOURNAL_SUFFIX}");
    for name in files.list(dir).map_err(system)? {
        let empty = match name.as_str() {
            LOCK => true,
            KEYSPACES => files.list(&dir.join(KEYSPACES)).map_err(system)?.is_empty(),
            name if name == first_journal => is_blank(files, &dir.join(name)).map_err(system)?,
            _ => false,
        };
        if !empty {
            return Err(context.unopenable(format!("it has no file named {MARKER}, but {name}")));
        }
    }
    let journal = dir.join(first_journal);
    if files.exists(&journal).map_err(system)? {
        files.remove(&journal).map_err(system)?;
    }
    Ok(())
}

fn is_blank(files: &dyn Files, path: &Path) -> io::Result<bool> {
    let file = files.open(path, OpenMode::Read)?;
    let mut start = [0; 64];
    let length = usize::try_from(file.len()?).unwrap_or(usize::MAX).min(start.len());
    if let Some(start) = start.get_mut(..length) {
        file.read_exact_at(start, 0)?;
    }
    Ok(start.iter().all(|byte| *byte == 0))
}
