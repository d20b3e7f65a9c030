//! The rows that store Redis data. `docs/internals/formats/redis.md` describes the format.
//!
//! The rows of one slot of one database form a partition. Each Redis key has one *root row* there. Row keys are never
//! encrypted, so its key has only a keyed hash of the name, and its value has the name. For a collection, the root row
//! contains the root pages of its trees. A large collection has further pages in other rows of the partition.

use std::ops::RangeInclusive;

use bytes::{Buf, BufMut, Bytes};
use elastickv_store::Transaction;
use elastickv_sys::random;
use elastickv_types::Span;
use elastickv_types::key_spaces::{REDIS_CODE, REDIS_KEYS, partition_of, tag_of};

use super::page::Page;
use crate::error::{DAMAGED, Result};
use crate::key_type::KeyType;
use crate::slots::{SLOTS, slot_of};

pub const DATABASES: u8 = 16;
/// The number of trees in each collection. The type of the collection decides how many of them are used.
pub const TREES: usize = 4;

/// The row with `notify-keyspace-events`. It lies in the partition for code.
pub const EVENTS_KEY: Bytes = Bytes::from_static(b"\xff\xffsn");

// The kinds of rows in a partition. The store uses `r` for its responses.
pub const OWNER_TAG: u8 = b'c';
pub const ROOT_TAG: u8 = b'k';
const PAGE_TAG: u8 = b'p';
pub const UNBLOCK_TAG: u8 = b'u';

/// The bytes that name a partition: the database and the slot.
const PARTITION_BYTES: usize = 3;
/// With the 14 bits of the slot, a cursor has 53 bits. JavaScript represents such integers exactly.
const CURSOR_HASH_BITS: u32 = 39;

/// The kinds of rows in the partition for code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum CodeTable {
    /// Function libraries.
    Functions = b'f',
    Scripts = b's',
}

impl CodeTable {
    pub fn key(self, name: &[u8]) -> Bytes {
        [REDIS_CODE, &[self as u8], name].concat().into()
    }

    /// The end of the table's key range.
    pub fn end(self) -> Bytes {
        [REDIS_CODE, &[self as u8 + 1]].concat().into()
    }
}

/// The prefix of all rows of a slot.
pub fn partition(database: u8, slot: u16) -> Bytes {
    [REDIS_KEYS, &[database], &slot.to_be_bytes()].concat().into()
}

/// The partition in which a scan continues. A position can be any key, because it may be the start of a range.
pub fn partition_at(position: &[u8]) -> Bytes {
    [REDIS_KEYS, &padded::<PARTITION_BYTES>(position, REDIS_KEYS.len())].concat().into()
}

fn padded<const N: usize>(key: &[u8], offset: usize) -> [u8; N] {
    std::array::from_fn(|index| key.get(offset + index).copied().unwrap_or(0))
}

pub fn root_key(rows: &Transaction, database: u8, name: &[u8]) -> Bytes {
    [REDIS_KEYS, &[database], &slot_of(name).to_be_bytes(), &[ROOT_TAG], &rows.hash_name(name)]
        .concat()
        .into()
}

/// The database of a root row. `None` for other rows.
pub fn database_of_root(key: &[u8]) -> Option<u8> {
    key.strip_prefix(REDIS_KEYS)?.first().copied().filter(|_| tag_of(key) == Some(ROOT_TAG))
}

/// All rows of some databases.
pub fn database_span(databases: RangeInclusive<u8>) -> Span {
    Span { start: partition(*databases.start(), 0), end: partition(*databases.end(), SLOTS) }
}

pub fn skip_to_roots(position: Bytes) -> Bytes {
    skip_to(ROOT_TAG, position)
}

/// Advances a scan over the rows that have other tags.
pub fn skip_to(tag: u8, position: Bytes) -> Bytes {
    match tag_of(&position) {
        Some(found) if found < tag => [partition_of(&position), &[tag]].concat().into(),
        Some(found) if found > tag => {
            let [database, high, low] = padded(&position, REDIS_KEYS.len());
            partition(database, u16::from_be_bytes([high, low]).saturating_add(1)).max(position)
        }
        _ => position,
    }
}

/// A position among the keys of a database, for `SCAN`: a slot and the first bits of a hash. So it works on any node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor(pub u64);

impl Cursor {
    pub fn random() -> Self {
        Self(random::fast_u64() % (u64::from(SLOTS) << CURSOR_HASH_BITS))
    }

    /// The last cursor that misses no key from this position on.
    pub fn at(position: &[u8]) -> Self {
        let [_, high, low, tag, hash @ ..] = padded::<12>(position, REDIS_KEYS.len());
        let slot = u64::from(u16::from_be_bytes([high, low])) << CURSOR_HASH_BITS;
        let hash =
            if tag == ROOT_TAG { u64::from_be_bytes(hash) >> (u64::BITS - CURSOR_HASH_BITS) } else { 0 };
        // Zero would end the scan.
        Self((slot | hash).max(1))
    }

    pub fn slot(self) -> u16 {
        (self.0 >> CURSOR_HASH_BITS).min(SLOTS.into()) as u16
    }

    pub fn position(self, database: u8) -> Bytes {
        let hash = self.0 << (u64::BITS - CURSOR_HASH_BITS);
        [&partition(database, self.slot())[..], &[ROOT_TAG], &hash.to_be_bytes()].concat().into()
    }
}

/// The partition of a collection's pages, and a random part. The pages stay there if the key is renamed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CollectionId(pub [u8; 16]);

impl CollectionId {
    pub fn new(root_key: &[u8]) -> Self {
        let [database, high, low] = padded(root_key, REDIS_KEYS.len());
        let [_, _, _, random @ ..] =
            (u128::from(random::fast_u64()) << 64 | u128::from(random::fast_u64() | 1)).to_be_bytes();
        Self(padded(&[&[database, high, low][..], &random].concat(), 0))
    }

    pub fn of_owner_key(key: &[u8]) -> Option<Self> {
        let (partition, rest) = key.strip_prefix(REDIS_KEYS)?.split_at_checked(PARTITION_BYTES)?;
        [partition, rest.strip_prefix(&[OWNER_TAG])?].concat().try_into().ok().map(Self)
    }

    /// The value of this row is the key of the root row. See [`super::orphans`].
    pub fn owner_key(self) -> Bytes {
        self.key(OWNER_TAG, &[])
    }

    pub fn page_key(self, number: u64) -> Bytes {
        self.key(PAGE_TAG, &number.to_be_bytes())
    }

    fn key(self, tag: u8, suffix: &[u8]) -> Bytes {
        let (partition, random) = self.0.split_at(PARTITION_BYTES);
        [REDIS_KEYS, partition, &[tag], random, suffix].concat().into()
    }
}

/// The content of a root row.
#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "the value is never stored in a collection")]
pub enum RootValue {
    String(Bytes),
    Collection(CollectionRoot),
}

#[derive(Clone, derive_more::Debug)]
#[debug("CollectionRoot({key_type:?})")]
pub struct CollectionRoot {
    pub key_type: KeyType,
    /// Assigned with the first page.
    pub id: Option<CollectionId>,
    pub next_page: u64,
    /// The expiry time of the key.
    pub expire_at: Option<u64>,
    /// The time at which the last element expires, if all elements expire.
    pub content_expires_at: Option<u64>,
    /// Data whose format depends on the type.
    pub metadata: Bytes,
    pub trees: [Page; TREES],
}

/// The key of the row that this row depends on. After `MOVE` or `SWAPDB`, that row can be in another database.
pub fn referenced_row(key: &[u8], value: &Bytes) -> Option<Bytes> {
    match tag_of(key).filter(|_| key.starts_with(REDIS_KEYS))? {
        OWNER_TAG => Some(value.clone()),
        ROOT_TAG => match RootValue::parse(value.clone()).ok()? {
            RootValue::Collection(root) => root.id.map(CollectionId::owner_key),
            RootValue::String(_) => None,
        },
        _ => None,
    }
}

/// The type of a root row, without parsing the rest. An unknown type counts as a string, so that a client can still
/// list and delete the key. [`RootValue::parse`] refuses such a row.
pub fn key_type(row: &[u8]) -> KeyType {
    known_key_type(row).unwrap_or(KeyType::String)
}

fn known_key_type(row: &[u8]) -> Option<KeyType> {
    KeyType::ALL.into_iter().find(|key_type| row.first() == Some(&(*key_type as u8)))
}

/// The name in a root row, and the bytes after it.
pub fn split_name(mut row: Bytes) -> Result<(Bytes, Bytes)> {
    let length = row.try_get_u8().and_then(|_| row.try_get_u32()).or(Err(DAMAGED))? as usize;
    if length <= row.len() { Ok((row.split_to(length), row)) } else { Err(DAMAGED) }
}

fn begin_root(key_type: KeyType, name: &[u8], body_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(5 + name.len() + body_bytes);
    out.put_u8(key_type as u8);
    out.put_u32(name.len() as u32);
    out.put_slice(name);
    out
}

impl RootValue {
    pub fn parse(row: Bytes) -> Result<Self> {
        match (known_key_type(&row).ok_or(DAMAGED)?, split_name(row)?.1) {
            (KeyType::String, body) => Ok(Self::String(body)),
            (key_type, body) => CollectionRoot::parse(key_type, body).map(Self::Collection).ok_or(DAMAGED),
        }
    }

    pub fn encode(&self, name: &[u8]) -> Bytes {
        match self {
            Self::String(value) => {
                let mut out = begin_root(KeyType::String, name, value.len());
                out.put_slice(value);
                out.into()
            }
            Self::Collection(root) => root.encode(name),
        }
    }
}

impl CollectionRoot {
    pub fn new(key_type: KeyType) -> Self {
        Self {
            key_type,
            id: Default::default(),
            next_page: 0,
            expire_at: Default::default(),
            content_expires_at: Default::default(),
            metadata: Default::default(),
            trees: [Page::EMPTY; TREES],
        }
    }

    /// When the root row expires.
    pub fn row_expiry(&self) -> Option<u64> {
        self.expire_at.into_iter().chain(self.content_expires_at).min()
    }

    pub fn encode(&self, name: &[u8]) -> Bytes {
        let parts = || std::iter::once(&self.metadata).chain(self.trees.iter().map(Page::bytes));
        let mut out = begin_root(self.key_type, name, 64 + parts().map(Bytes::len).sum::<usize>());
        out.put_slice(&self.id.map_or_default(|id| id.0));
        out.put_u64(self.next_page);
        out.put_u64(self.expire_at.unwrap_or(0));
        out.put_u64(self.content_expires_at.unwrap_or(0));
        for part in parts() {
            out.put_u32(part.len() as u32);
            out.put_slice(part);
        }
        out.into()
    }

    fn parse(key_type: KeyType, mut body: Bytes) -> Option<Self> {
        let id =
            Some(body.try_get_u128().ok()?).filter(|id| *id != 0).map(|id| CollectionId(id.to_be_bytes()));
        let next_page = body.try_get_u64().ok()?;
        let mut time = || body.try_get_u64().ok().map(|time| (time != 0).then_some(time));
        let expire_at = time()?;
        let content_expires_at = time()?;
        let mut part = || {
            let len = body.try_get_u32().ok()? as usize;
            (len <= body.len()).then(|| body.split_to(len))
        };
        let metadata = part()?;
        let mut tree = || Page::parse(part()?);
        let trees = [tree()?, tree()?, tree()?, tree()?];
        body.is_empty().then_some(Self {
            key_type,
            id,
            next_page,
            expire_at,
            content_expires_at,
            metadata,
            trees,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_root_of_an_unknown_type_is_not_read_as_a_string() {
        let mut row = RootValue::String("value".into()).encode(b"name").to_vec();
        assert!(RootValue::parse(row.clone().into()).is_ok());
        row[0] = u8::MAX;
        assert!(RootValue::parse(row.into()).is_err());
    }

    proptest! {
        #[test]
        fn a_cursor_misses_no_key_and_stays_in_its_slot(slot in 1..SLOTS, hash in any::<[u8; 16]>()) {
            let row = [&partition(3, slot)[..], &[ROOT_TAG], &hash].concat();
            let cursor = Cursor::at(&row);
            prop_assert!(cursor.0 < 1 << 53 && cursor.slot() == slot);
            prop_assert!(cursor.position(3) <= row && row < Cursor(cursor.0 + 1).position(3));
        }
    }

    #[test]
    fn all_rows_of_a_collection_are_in_the_partition_of_its_root() {
        let slot = partition(2, 0x1234);
        let id = CollectionId::new(&[&slot[..], b"kHASH"].concat());
        assert_eq!([partition_of(&id.owner_key()), partition_of(&id.page_key(7))], [&slot[..]; 2]);
        assert_eq!(CollectionId::of_owner_key(&id.owner_key()), Some(id));
        assert_eq!(skip_to(ROOT_TAG, id.page_key(7)), partition(2, 0x1235));
    }

    #[test]
    fn a_string_and_a_list_have_the_documented_bytes() {
        assert_eq!(RootValue::String("hi".into()).encode(b"key"), b"\0\0\0\0\x03keyhi"[..]);
        let mut root = CollectionRoot::new(KeyType::List);
        root.trees[0] = Page::new(0, &[(b"", b"hi")]);
        let empty_tree = b"\0\0\0\x05\0\0\0\0\0";
        let list = b"\0\0\0\x0f\0\0\0\0\x01\0\0\0\0\0\0\0\x02hi";
        let expected =
            [b"\x01\0\0\0\x03key".as_slice(), &[0; 44], list, empty_tree, empty_tree, empty_tree].concat();
        assert_eq!(root.encode(b"key"), expected);
        assert!(
            matches!(RootValue::parse(expected.into()), Ok(RootValue::Collection(read)) if read.trees == root.trees)
        );
    }
}
