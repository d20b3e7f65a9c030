//! Builds the bytes of a table. The reader of lsm-tree accepts them.

use std::io::Cursor;

use lsm_tree::table::block::BlockType;
use lsm_tree::table::filter::standard_bloom::Builder as BloomBuilder;
use lsm_tree::table::{Block, BlockHandle, BlockOffset, DataBlock, IndexBlock, KeyedBlockHandle};
use lsm_tree::{CompressionType, InternalValue, Slice, ValueType};

use crate::lsm_engine::PAGE_BYTES;
use crate::lsm_engine::entries::Entry;

/// A block ends with the item that reaches this size.
const BLOCK_BYTES: usize = PAGE_BYTES as usize;
/// A lookup in a block decodes up to this many entries.
const RESTART_INTERVAL: u8 = 16;
const FILTER_BITS_PER_KEY: usize = 10;
const KEYS_PER_FILTER: usize = 8 * BLOCK_BYTES / FILTER_BITS_PER_KEY;
const TABLE_VERSION: u8 = 3;

struct TableEncoder(sfa::Writer<Cursor<Vec<u8>>>);

/// Nothing is compressed. Encrypted values do not shrink, and a search for leaks must find plaintext.
pub(super) fn encode(id: u64, entries: &[Entry]) -> lsm_tree::Result<Vec<u8>> {
    let bytes = entries.iter().map(Entry::bytes).sum::<u64>() + 4 * PAGE_BYTES;
    let mut table = TableEncoder(sfa::Writer::from_writer(Cursor::new(Vec::with_capacity(bytes as usize))));
    table.0.start("data")?;
    let data = table.put_entries(entries)?;
    let data_bytes = table.position();
    table.0.start("index")?;
    let index: Vec<_> = in_blocks(&data, |handle| handle.end_key().len() + size_of_val(handle))
        .map(|handles| table.put_index(handles))
        .collect::<Result<_, _>>()?;
    table.0.start("tli")?;
    table.put_index(&index)?;
    table.0.start("filter")?;
    let filters: Vec<_> =
        entries.chunks(KEYS_PER_FILTER).map(|entries| table.put_filter(entries)).collect::<Result<_, _>>()?;
    table.0.start("filter_tli")?;
    table.put_index(&filters)?;
    table.0.start("meta")?;
    let counts = [
        ("block_count#data", data.len() as u64),
        ("block_count#filter", filters.len() as u64),
        ("block_count#index", index.len() as u64),
        ("file_size", data_bytes),
        ("table_id", id),
    ];
    table.put_block(BlockType::Meta, &DataBlock::encode_into_vec(&properties(entries, &counts), 1, 0.0)?)?;
    Ok(table.0.into_inner()?.into_inner())
}

fn in_blocks<T>(items: &[T], bytes_of: impl Fn(&T) -> usize) -> impl Iterator<Item = &[T]> {
    let mut bytes = 0;
    items.split_inclusive(move |item| {
        bytes += bytes_of(item);
        let is_full = bytes >= BLOCK_BYTES;
        if is_full {
            bytes = 0;
        }
        is_full
    })
}

impl TableEncoder {
    fn position(&mut self) -> u64 {
        self.0.get_mut().position()
    }

    fn put_block(&mut self, kind: BlockType, content: &[u8]) -> lsm_tree::Result<BlockHandle> {
        let start = self.position();
        Block::write_into(&mut self.0, content, kind, CompressionType::None)?;
        Ok(BlockHandle::new(BlockOffset(start), (self.position() - start) as u32))
    }

    fn put_entries(&mut self, entries: &[Entry]) -> lsm_tree::Result<Vec<KeyedBlockHandle>> {
        let mut handles = Vec::new();
        let mut content = Vec::new();
        for block in
            in_blocks(entries, |entry| entry.key.len() + entry.value.as_ref().map_or(0, |it| it.len()))
        {
            let mut items = Vec::from_iter(block.iter().cloned().map(Entry::into_table));
            content.clear();
            DataBlock::encode_into(&mut content, &items, RESTART_INTERVAL, 0.0)?;
            let handle = self.put_block(BlockType::Data, &content)?;
            handles.extend(
                items.pop().map(|last| KeyedBlockHandle::new(last.key.user_key, last.key.seqno, handle)),
            );
        }
        Ok(handles)
    }

    fn put_index(&mut self, handles: &[KeyedBlockHandle]) -> lsm_tree::Result<KeyedBlockHandle> {
        let last = handles.last().ok_or(lsm_tree::Error::Unrecoverable)?;
        let handle = self.put_block(BlockType::Index, &IndexBlock::encode_into_vec(handles)?)?;
        Ok(KeyedBlockHandle::new(last.end_key().clone(), last.seqno(), handle))
    }

    fn put_filter(&mut self, entries: &[Entry]) -> lsm_tree::Result<KeyedBlockHandle> {
        let last = entries.last().ok_or(lsm_tree::Error::Unrecoverable)?;
        let mut filter = BloomBuilder::with_bpk(entries.len(), FILTER_BITS_PER_KEY as f32);
        entries.iter().for_each(|entry| filter.set_with_hash(BloomBuilder::get_hash(&entry.key)));
        let handle = self.put_block(BlockType::Filter, &filter.build())?;
        Ok(KeyedBlockHandle::new(Slice::from(last.key.clone()), 0, handle))
    }
}

/// The properties that lsm-tree requires, sorted by name.
fn properties(entries: &[Entry], counts: &[(&str, u64)]) -> Vec<InternalValue> {
    let sequence_numbers = || entries.iter().map(|entry| entry.hidden_bytes);
    let more_counts = [
        ("item_count", entries.len() as u64),
        ("tombstone_count", entries.iter().filter(|entry| entry.value.is_none()).count() as u64),
        ("seqno#min", sequence_numbers().min().unwrap_or(0)),
        ("seqno#max", sequence_numbers().max().unwrap_or(0)),
        ("weak_tombstone_count", 0),
        ("weak_tombstone_reclaimable", 0),
    ];
    // Zero stands for xxh3, and for no compression.
    let others: [(&str, &[u8]); 9] = [
        ("checksum_type", &[0]),
        ("filter_hash_type", &[0]),
        ("compression#data", &[0]),
        ("compression#index", &[0]),
        ("created_at", &[0; size_of::<u128>()]),
        ("key#min", entries.first().map_or(&[], |entry| &entry.key)),
        ("key#max", entries.last().map_or(&[], |entry| &entry.key)),
        ("restart_interval#index", &[1]),
        ("table_version", &[TABLE_VERSION]),
    ];
    let property =
        |name: &str, value: &[u8]| InternalValue::from_components(name, value, 0, ValueType::Value);
    let counts = counts.iter().chain(&more_counts).map(|(name, count)| property(name, &count.to_le_bytes()));
    let mut properties = Vec::from_iter(counts.chain(others.map(|(name, value)| property(name, value))));
    properties.sort_by(|left, right| left.key.cmp(&right.key));
    properties
}
