//! Converts a store of the previous format, which the library fjall has written. See docs/formats/state-store.md.
//!
//! The trees stay as they are. The names of the keyspaces move from tree 0 to the manifest, and the batches in the
//! journals are flushed to tables. If a crash interrupts the conversion, the next start repeats it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Buf;
use lsm_tree::{AbstractTree, Guard, SeqNo};
use xxhash_rust::xxh3::xxh3_64;

use super::manifest::{self, ManifestEntry};
use super::store::{LsmStore, VERIFY_BUDGET_BYTES};
use super::tree::{self, KEYSPACES, KeyspaceTree};
use crate::{KeyspaceName, Result};

const MARKER: &str = "version";
const JOURNAL_SUFFIX: &str = ".jnl";
const MAX_JOURNAL_BYTES: u64 = 1 << 30;
/// The last change of each batch writes the number of the batch to this key of this keyspace.
const NUMBERS_KEYSPACE: &[u8] = b"_batches";
const NUMBER_KEY: &[u8] = b"last";
/// How far the sequence number of a batch may exceed the lower bound in its last change.
const MAX_SEQUENCE_GAP: u64 = 1 << 16;

pub(super) fn is_needed(names: &[String]) -> bool {
    names.iter().any(|name| name == MARKER) && names.iter().all(|name| name != manifest::FILE)
}

pub(super) fn is_obsolete(name: &str) -> bool {
    name == MARKER || name.ends_with(JOURNAL_SUFFIX)
}

struct JournalBatch<'a> {
    number: u64,
    sequence: SeqNo,
    /// A lower bound for `sequence`. Unlike `sequence`, it is covered by the checksum.
    floor: SeqNo,
    changes: Vec<JournalChange<'a>>,
}

struct JournalChange<'a> {
    keyspace: u64,
    key: &'a [u8],
    /// `None` deletes the key.
    value: Option<&'a [u8]>,
}

impl LsmStore {
    /// `names` are the files in the directory of the store.
    pub(super) fn upgrade(&self, names: &[String]) -> Result<()> {
        let (trees, flushed) = self.open_old_trees()?;
        let journals = names
            .iter()
            .filter_map(|name| Some((name.strip_suffix(JOURNAL_SUFFIX)?.parse::<u64>().ok()?, name)));
        let in_tables: BTreeMap<u64, SeqNo> = trees
            .iter()
            .filter_map(|(id, tree)| Some((*id, tree.lsm.get_highest_persisted_seqno()?)))
            .collect();
        let (mut last, mut next_sequence) = (None, 0);
        for name in journals.collect::<BTreeMap<_, _>>().into_values() {
            let journal = self.options.files.read(&self.dir.join(name), MAX_JOURNAL_BYTES);
            let journal = journal.map_err(|error| self.context.opening(name, error))?;
            let mut rest = &journal[..];
            while let Some(batch) = read_batch(&mut rest) {
                let is_next =
                    last.map_or(batch.number <= flushed.number + 1, |last| batch.number == last + 1);
                if !is_next || batch.floor < next_sequence {
                    return Err(self.context.unopenable(format!(
                        "the batch before batch {} in {name} is missing or damaged",
                        batch.number
                    )));
                }
                (last, next_sequence) = (Some(batch.number), batch.sequence + 1);
                for JournalChange { keyspace, key, value } in batch.changes {
                    // The keyspace may have been dropped later.
                    let Some(tree) = trees.get(&keyspace) else { continue };
                    // A rewrite may have replaced the value in the tables. The value in the journal must not return.
                    if in_tables.get(&keyspace).is_some_and(|highest| batch.sequence <= *highest) {
                        continue;
                    }
                    match value {
                        Some(value) => tree.lsm.insert(key, value, batch.sequence),
                        None => tree.lsm.remove(key, batch.sequence),
                    };
                }
            }
        }
        let end = if last.is_some() { next_sequence } else { flushed.sequence + 1 };
        if in_tables.values().any(|highest| *highest >= end) {
            return Err(self.context.unopenable("its tables are newer than its journals"));
        }
        self.sequence.fetch_max(end);
        *self.trees.write() = Arc::new(trees.into_values().map(|tree| (tree.name.clone(), tree)).collect());
        if self.trees().is_empty() {
            let failed = |error| self.context.opening(manifest::FILE, error);
            manifest::replace(&*self.options.files, &self.dir, &[]).map_err(failed)?;
        }
        self.flush()
    }

    /// Returns the trees by their id, and the last batch that is completely in tables.
    fn open_old_trees(&self) -> Result<(BTreeMap<u64, Arc<KeyspaceTree>>, JournalBatch<'static>)> {
        let invalid = || self.context.unopenable("its list of keyspaces is invalid");
        let mut budget = VERIFY_BUDGET_BYTES;
        let mut open = |id: u64, name: &[u8]| {
            let name = str::from_utf8(name)
                .ok()
                .and_then(|name| KeyspaceName::new(name).ok())
                .ok_or_else(invalid)?;
            let list = tree::read_current_list(&*self.options.files, &self.tree_dir(id));
            let list = list.map_err(|error| self.context.opening(format!("{KEYSPACES}/{id}"), error))?;
            self.restore_tree(&ManifestEntry { id, name, list }, &mut budget)
        };
        let failed = |error| self.context.opening(KEYSPACES, error);
        let (mut trees, mut flushed) =
            (BTreeMap::new(), JournalBatch { number: 0, sequence: 0, floor: 0, changes: Vec::new() });
        for pair in open(0, b"names")?.lsm.prefix(b"n", SeqNo::MAX, None) {
            let (key, name) = pair.into_inner().map_err(failed)?;
            let id = key.last_chunk().map(|id| u64::from_be_bytes(*id)).ok_or_else(invalid)?;
            if *name != *NUMBERS_KEYSPACE {
                trees.insert(id, open(id, &name)?);
            } else if let Some(entry) =
                open(id, b"numbers")?.lsm.get_internal_entry(NUMBER_KEY, SeqNo::MAX).map_err(failed)?
            {
                flushed.number = (&entry.value[..]).try_get_u64().map_err(|_| invalid())?;
                flushed.sequence = entry.key.seqno;
            }
        }
        Ok((trees, flushed))
    }
}

/// Returns `None` unless a complete and intact batch follows.
fn read_batch<'a>(rest: &mut &'a [u8]) -> Option<JournalBatch<'a>> {
    *rest = rest.strip_prefix(&[1])?;
    let (count, sequence) = (rest.try_get_u32_le().ok()?, rest.try_get_u64_le().ok()?);
    let start = *rest;
    let changes = (0..count).map(|_| read_change(rest)).collect::<Option<Vec<_>>>()?;
    let checksum = xxh3_64(start.get(..start.len() - rest.len())?);
    *rest = rest.strip_prefix(&[&[3][..], &checksum.to_le_bytes(), b"FJL\x03"].concat()[..])?;
    let mut numbers = changes.last()?.value?;
    let (number, floor) = (numbers.try_get_u64().ok()?, numbers.try_get_u64().ok()?);
    (sequence.checked_sub(floor)? <= MAX_SEQUENCE_GAP).then_some(JournalBatch {
        number,
        sequence,
        floor,
        changes,
    })
}

fn read_change<'a>(rest: &mut &'a [u8]) -> Option<JournalChange<'a>> {
    let &[2, kind @ (0 | 1), 0] = rest.split_off(..3)? else { return None };
    let (keyspace, key_length) = (rest.try_get_u64_le().ok()?, rest.try_get_u16_le().ok()?);
    let (_, value_length) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
    let (key, value) = (rest.split_off(..key_length.into())?, rest.split_off(..value_length as usize)?);
    Some(JournalChange { keyspace, key, value: (kind == 0).then_some(value) })
}
