//! The entries and the metadata of a stream.

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut, Bytes, TryGetError};

use super::id::{ALL_IDS, StreamId};
use crate::error::{DAMAGED, Result};
use crate::reply::Reply;
use crate::storage::{Collection, Database, Entry, KeyType, Tree};

const ENTRIES_TREE: usize = 0;

#[derive(Clone, Debug)]
pub struct Stream<'t> {
    pub collection: Collection<'t>,
    pub entries: IdIndex<'t>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct StreamState {
    /// New entries must have a higher id.
    pub last_id: StreamId,
    /// Only `XDEL` changes this id. Trimming does not.
    pub max_deleted_id: StreamId,
    /// Includes the entries that were removed later.
    pub entries_added: u64,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("StreamEntry")]
pub struct StreamEntry {
    pub id: StreamId,
    /// Field names and values, alternating.
    pub fields: Vec<Bytes>,
}

/// The part of a tree whose keys consist of one prefix and an id.
#[derive(Clone, derive_more::Debug)]
#[debug("IdIndex")]
pub struct IdIndex<'t> {
    pub tree: Tree<'t>,
    pub prefix: Vec<u8>,
}

impl<'t> Stream<'t> {
    pub fn open(db: Database<'t>, key: &Bytes) -> Result<Self> {
        let collection = db.collection(key, KeyType::Stream)?;
        Ok(Self { entries: IdIndex { tree: collection.tree(ENTRIES_TREE), prefix: Vec::new() }, collection })
    }

    /// Returns `None` if the key does not exist.
    pub fn existing(db: Database<'t>, key: &Bytes) -> Result<Option<Self>> {
        let stream = Self::open(db, key)?;
        Ok(stream.collection.exists()?.then_some(stream))
    }

    pub fn state(&self) -> Result<StreamState> {
        let metadata = self.collection.metadata()?;
        if metadata.is_empty() {
            return Ok(StreamState::default());
        }
        decode(metadata, |bytes| {
            let last_id = bytes.try_get_u128()?.into();
            let max_deleted_id = bytes.try_get_u128()?.into();
            Ok(StreamState { last_id, max_deleted_id, entries_added: bytes.try_get_u64()? })
        })
    }

    pub fn set_state(&self, state: StreamState) -> Result<()> {
        let ids = [state.last_id.to_bytes(), state.max_deleted_id.to_bytes()];
        self.collection.set_metadata([ids.as_flattened(), &state.entries_added.to_be_bytes()].concat().into())
    }

    pub fn len(&self) -> Result<u64> {
        self.entries.tree.len()
    }

    /// Each id must be higher than all ids before it. The caller updates the state.
    pub fn append<'f>(&self, entries: impl IntoIterator<Item = (StreamId, &'f [Bytes])>) -> Result<()> {
        let encoded = entries.into_iter().map(|(id, fields)| {
            let mut value = Vec::new();
            fields.iter().for_each(|field| put_sized(&mut value, field));
            Ok(Entry { key: Bytes::copy_from_slice(&id.to_bytes()), value: value.into() })
        });
        self.entries.tree.insert_at(u64::MAX, encoded)
    }

    pub fn get(&self, id: StreamId) -> Result<Option<StreamEntry>> {
        self.entries.get(id)?.map(|value| StreamEntry::decode(id, value)).transpose()
    }

    pub fn range(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> Result<impl DoubleEndedIterator<Item = Result<StreamEntry>> + use<'t>> {
        Ok(self.entries.range(ids)?.map(|found| found.and_then(|(id, value)| StreamEntry::decode(id, value))))
    }

    pub fn after(&self, id: StreamId, count: usize) -> Result<Vec<StreamEntry>> {
        let Some(start) = id.next() else { return Ok(Vec::new()) };
        self.range(start..=StreamId::MAX)?.take(count).collect()
    }
}

impl StreamEntry {
    fn decode(id: StreamId, mut value: Bytes) -> Result<Self> {
        let mut fields = Vec::new();
        while !value.is_empty() {
            let len = value.try_get_u32().ok().map(|len| len as usize).filter(|len| *len <= value.len());
            fields.push(value.split_to(len.ok_or(DAMAGED)?));
        }
        Ok(Self { id, fields })
    }
}

impl From<StreamEntry> for Reply {
    fn from(entry: StreamEntry) -> Self {
        Reply::Array(vec![entry.id.into(), Reply::array(entry.fields)])
    }
}

impl<'t> IdIndex<'t> {
    pub fn len(&self) -> Result<u64> {
        let ranks = self.tree.ranks_with_prefix(&self.prefix)?;
        Ok(ranks.end - ranks.start)
    }

    pub fn get(&self, id: StreamId) -> Result<Option<Bytes>> {
        self.tree.get(&self.key(id))
    }

    /// Returns the previous value.
    pub fn insert(&self, id: StreamId, value: &[u8]) -> Result<Option<Bytes>> {
        self.tree.insert(&self.key(id), value)
    }

    pub fn remove(&self, id: StreamId) -> Result<Option<Bytes>> {
        self.tree.remove(&self.key(id))
    }

    pub fn range(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> Result<impl DoubleEndedIterator<Item = Result<(StreamId, Bytes)>> + use<'t>> {
        Ok(self.tree.entries(self.ranks(ids)?)?.map(|entry| {
            let Entry { key, value } = entry?;
            Ok((u128::from_be_bytes(*key.last_chunk().ok_or(DAMAGED)?).into(), value))
        }))
    }

    pub fn first_id(&self) -> Result<Option<StreamId>> {
        Ok(self.range(ALL_IDS)?.next().transpose()?.map(|(id, _)| id))
    }

    pub fn last_id(&self) -> Result<Option<StreamId>> {
        Ok(self.range(ALL_IDS)?.next_back().transpose()?.map(|(id, _)| id))
    }

    fn ranks(&self, ids: RangeInclusive<StreamId>) -> Result<Range<u64>> {
        let (end, found) = self.tree.search(&self.key(*ids.end()))?;
        Ok(self.tree.rank(&self.key(*ids.start()))?..end + u64::from(found.is_some()))
    }

    fn key(&self, id: StreamId) -> Vec<u8> {
        [self.prefix.as_slice(), &id.to_bytes()].concat()
    }
}

pub fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

/// Reads a stored record. A record that is too short is damaged.
pub fn decode<T>(mut bytes: Bytes, read: impl FnOnce(&mut Bytes) -> Result<T, TryGetError>) -> Result<T> {
    read(&mut bytes).map_err(|_| DAMAGED)
}
