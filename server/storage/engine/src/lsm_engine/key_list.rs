//! Each table has a *key list*: a second file with its keys (ADR 93). If a block of the table is damaged, the list
//! tells which values are lost. Without it, all keys between the neighbours of the block would be in doubt.

use std::collections::BTreeMap;

use bytes::Bytes;
use lsm_tree::CompressionType;
use lsm_tree::file::MAGIC_BYTES;
use lsm_tree::table::block::BlockType;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::{Block, DataBlock};
use xxhash_rust::xxh3::xxh3_64;

use super::entries::Entry;
use super::value_files::REFERENCE_BYTES;
use crate::LOST_VALUE;

const TAG_VALUE: u8 = 0;
const TAG_HASH: u8 = 1;
const ENTRIES_PER_BLOCK: u8 = 64;

fn hashed(value: &[u8]) -> [u8; 5] {
    let [.., a, b, c, d] = xxh3_64(value).to_be_bytes();
    [TAG_HASH, a, b, c, d]
}

/// The list of a mirrored keyspace has all values. Other lists have only the shortest values.
pub(super) fn encode(entries: &[Entry], is_mirrored: bool) -> lsm_tree::Result<Vec<u8>> {
    let tagged = |value: &Bytes| -> Bytes {
        if is_mirrored || value.len() <= REFERENCE_BYTES {
            [&[TAG_VALUE], &value[..]].concat().into()
        } else {
            Bytes::copy_from_slice(&hashed(value))
        }
    };
    let mut file = Vec::new();
    for block in entries.chunks(ENTRIES_PER_BLOCK.into()) {
        let listed = block.iter().map(|entry| Entry {
            key: entry.key.clone(),
            value: entry.value.as_ref().map(tagged),
            ..*entry
        });
        let items = Vec::from_iter(listed.map(Entry::into_table));
        let encoded = DataBlock::encode_into_vec(&items, ENTRIES_PER_BLOCK, 0.0)?;
        Block::write_into(&mut file, &encoded, BlockType::Data, CompressionType::None)?;
    }
    Ok(file)
}

/// The entries in the intact blocks of a table or of a key list. This needs no index.
pub(super) fn intact_entries(mut file: &[u8]) -> Vec<Entry> {
    let mut entries = Vec::new();
    while let Some(offset) = file.windows(MAGIC_BYTES.len()).position(|bytes| bytes == MAGIC_BYTES) {
        let mut rest = file.split_at(offset).1;
        let Ok(block) = Block::from_reader(&mut rest, CompressionType::None) else {
            file = file.split_at(offset + 1).1;
            continue;
        };
        file = rest;
        if block.header.block_type == BlockType::Data {
            let block = DataBlock::new(block);
            entries.extend(block.iter().map(|item| Entry::from_table(item.materialize(block.as_slice()))));
        }
    }
    entries
}

/// Combines the remains of a table and of its key list. A value that neither has becomes [`LOST_VALUE`].
pub(super) fn combine(table: &[u8], list: &[u8], is_list_intact: bool) -> Vec<Entry> {
    let mut unlisted =
        BTreeMap::from_iter(intact_entries(table).into_iter().map(|entry| (entry.key.clone(), entry)));
    let mut entries = intact_entries(list);
    for entry in &mut entries {
        let stored = unlisted.remove(&entry.key).and_then(|stored| stored.value);
        entry.value = entry.value.take().map(|listed| match listed.first() {
            Some(&TAG_VALUE) => listed.slice(1..),
            // A valid block may still come from another table.
            _ => stored.filter(|value| hashed(value) == *listed).unwrap_or(Bytes::from_static(LOST_VALUE)),
        });
    }
    if !is_list_intact {
        entries.extend(unlisted.into_values());
        entries.sort_by(|left, right| left.key.cmp(&right.key));
    }
    entries
}
