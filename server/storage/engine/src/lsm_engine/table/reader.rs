//! Reads the blocks of a table through the block cache. Any error means that the table may be damaged.

use std::io::{self, Cursor};
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_sys::files::{File, OpenMode};
use itertools::{Either, Itertools};
use lsm_tree::SeqNo;
use lsm_tree::coding::Decode;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::filter::standard_bloom::StandardBloomFilterReader;
use lsm_tree::table::{Block, BlockHandle, BlockOffset, DataBlock, IndexBlock};
use xxhash_rust::xxh3::xxh3_128;

use super::TableInfo;
use crate::lsm_engine::entries::{Entry, directed};
use crate::lsm_engine::tree::KeyspaceTree;
use crate::{Direction, KeyRange};

const MAX_TOC_BYTES: u64 = 64 * 1024;
const TRAILER_BYTES: u64 = 4 + 1 + 1 + 16 + 8 + 8;
/// The position of the offset of the toc in the trailer.
const TOC_OFFSET: usize = 4 + 1 + 1 + 16;

pub(super) struct TableReader {
    tree: Arc<KeyspaceTree>,
    id: u64,
    path: PathBuf,
    label: [u8; 16],
    /// Lists the index blocks, which list the data blocks.
    top_index: IndexBlock,
    filter_index: IndexBlock,
}

fn invalid() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

impl TableReader {
    pub(super) fn open(tree: &Arc<KeyspaceTree>, info: &TableInfo, path: PathBuf) -> io::Result<Self> {
        let file = tree.files().open_labelled(&path, OpenMode::Read, &info.checksum)?;
        let contents = read_toc(&*file)?;
        let section = |name: &str, kind| {
            let section = contents.toc().section(name.as_bytes()).ok_or_else(invalid)?;
            let length = section.len().try_into().map_err(|_| invalid())?;
            read_block(&*file, BlockHandle::new(BlockOffset(section.pos()), length), kind)
        };
        let properties = DataBlock::new(section("meta", BlockType::Meta)?);
        let has = |name: &str, count: u64| {
            properties
                .point_read(name.as_bytes(), SeqNo::MAX)
                .is_some_and(|it| *it.value == count.to_le_bytes())
        };
        if !has("table_id", info.id) || !has("item_count", info.entries) {
            return Err(invalid());
        }
        Ok(Self {
            top_index: IndexBlock::new(section("tli", BlockType::Index)?),
            filter_index: IndexBlock::new(section("filter_tli", BlockType::Index)?),
            tree: tree.clone(),
            id: info.id,
            path,
            label: info.checksum,
        })
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        let Some(filter) = self.block_with(&self.filter_index, key, BlockType::Filter)? else {
            return Ok(None);
        };
        if !StandardBloomFilterReader::new(&filter.data).map_err(|_| invalid())?.contains(key) {
            return Ok(None);
        }
        let Some(index) = self.block_with(&self.top_index, key, BlockType::Index)? else { return Ok(None) };
        let data = self.block_with(&IndexBlock::new(index), key, BlockType::Data)?;
        Ok(data.and_then(|data| DataBlock::new(data).point_read(key, SeqNo::MAX)).map(Entry::from_table))
    }

    /// Reads each block only when its first entry is needed.
    pub(super) fn range(
        &self,
        range: KeyRange,
        direction: Direction,
    ) -> impl Iterator<Item = io::Result<Entry>> + Send {
        let index_blocks = directed(handles_in(&self.top_index, &range).into_iter(), direction);
        let same_range = range.clone();
        let data_blocks = index_blocks.map(move |handle| {
            let index = IndexBlock::new(self.block(handle, BlockType::Index)?);
            io::Result::Ok(in_order(handles_in(&index, &same_range), direction))
        });
        let entries = data_blocks.flatten_ok().map(move |handle| {
            let data = DataBlock::new(self.block(handle?, BlockType::Data)?);
            Ok(in_order(entries_in(&data, &range), direction))
        });
        entries.flatten_ok()
    }

    fn block_with(&self, index: &IndexBlock, key: &[u8], kind: BlockType) -> io::Result<Option<Block>> {
        let mut handles = index.iter();
        let found = if handles.seek(key, SeqNo::MAX) { handles.next() } else { None };
        found.map(|handle| self.block(BlockHandle::new(handle.offset, handle.size), kind)).transpose()
    }

    fn block(&self, handle: BlockHandle, kind: BlockType) -> io::Result<Block> {
        let Self { tree, id, path, label, .. } = self;
        let cache = &tree.options.caches.blocks;
        if let Some(block) = cache.get_block((tree.cache_id, *id).into(), handle.offset()) {
            return Ok(block);
        }
        let file = tree
            .open_files
            .get_or_insert_with(id, || tree.files().open_labelled(path, OpenMode::Read, label))?;
        // The next attempt opens the file again, because an error can also spoil its handle.
        let block = read_block(&*file, handle, kind).inspect_err(|_| drop(tree.open_files.remove(id)))?;
        cache.insert_block((tree.cache_id, *id).into(), handle.offset(), block.clone());
        Ok(block)
    }
}

fn in_order<T>(ascending: Vec<T>, direction: Direction) -> impl Iterator<Item = T> {
    match direction {
        Direction::Forward => Either::Left(ascending.into_iter()),
        Direction::Backward => Either::Right(ascending.into_iter().rev()),
    }
}

fn key_of(bound: &Bound<Bytes>) -> Option<&[u8]> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key),
        Bound::Unbounded => None,
    }
}

/// The blocks that may have keys of the range. An index has the last key of each block.
fn handles_in(index: &IndexBlock, range: &KeyRange) -> Vec<BlockHandle> {
    let mut handles = index.iter();
    if key_of(&range.start).is_some_and(|start| !handles.seek(start, SeqNo::MAX)) {
        return Vec::new();
    }
    let end = key_of(&range.end);
    handles
        .take_while_inclusive(|handle| {
            end.is_none_or(|end| handle.compare_key(end, index.as_slice()).is_lt())
        })
        .map(|handle| BlockHandle::new(handle.offset, handle.size))
        .collect()
}

fn entries_in(block: &DataBlock, range: &KeyRange) -> Vec<Entry> {
    let mut items = block.iter();
    if let Some(start) = key_of(&range.start) {
        items.seek(start);
    }
    items
        .map(|item| Entry::from_table(item.materialize(block.as_slice())))
        .skip_while(|entry| range.starts_after(&entry.key))
        .take_while(|entry| !range.ends_before(&entry.key))
        .collect()
}

fn read_block(file: &dyn File, handle: BlockHandle, kind: BlockType) -> io::Result<Block> {
    let mut bytes = vec![0; handle.size() as usize];
    file.read_exact_at(&mut bytes, *handle.offset())?;
    let header = Header::decode_from(&mut bytes.as_slice()).map_err(|_| invalid())?;
    let data = Bytes::from(bytes).split_off(Header::serialized_len());
    if header.block_type != kind || header.checksum.into_u128() != xxh3_128(&data) {
        return Err(invalid());
    }
    Ok(Block { header, data: data.into() })
}

/// Verifies the table of contents (toc) first, because its library allocates memory before it verifies the checksum.
fn read_toc(file: &dyn File) -> io::Result<sfa::Reader> {
    let mut trailer = [0; TRAILER_BYTES as usize];
    let end = file.len()?.checked_sub(TRAILER_BYTES).ok_or_else(invalid)?;
    file.read_exact_at(&mut trailer, end)?;
    let [b'S', b'F', b'A', b'!', _, _, rest @ ..] = trailer else { return Err(invalid()) };
    let (checksum, rest) = rest.split_first_chunk().ok_or_else(invalid)?;
    let start = u64::from_le_bytes(*rest.first_chunk().ok_or_else(invalid)?);
    let length = end.checked_sub(start).filter(|length| *length <= MAX_TOC_BYTES).ok_or_else(invalid)?;
    let mut toc = vec![0; length as usize];
    file.read_exact_at(&mut toc, start)?;
    if xxh3_128(&toc) != u128::from_le_bytes(*checksum) {
        return Err(invalid());
    }
    // In this excerpt of the file, the toc has the offset zero.
    trailer.iter_mut().skip(TOC_OFFSET).take(size_of::<u64>()).for_each(|byte| *byte = 0);
    toc.extend(trailer);
    sfa::Reader::from_reader(&mut Cursor::new(toc)).map_err(|_| invalid())
}
