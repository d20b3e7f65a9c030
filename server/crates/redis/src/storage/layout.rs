//! The rows that store Redis data. `docs/formats/redis.md` describes the format.
//!
//! Each Redis key has one *root row*. For a string, the root row contains just the string, so gRPC clients can read it.
//! For a collection, the root row contains the root pages of its trees. A large collection has further pages in other
//! rows. The keys of these rows contain only a random id and a page number, because keys are never encrypted.

use bytes::{BufMut, Bytes};
use elastickv_types::redis_layout::{KeyType, RESERVED_PREFIX, TYPE_MARKER};

use super::page::Page;
use crate::error::{DAMAGED, Result};

pub const DATABASES: u8 = 16;
/// The number of trees in each collection. The type of the collection decides how many of them are used.
pub const TREES: usize = 4;

/// The tables for all rows other than root rows. In a row key, the byte of the table follows the reserved prefix. This
/// byte is higher than any database number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum InternalTable {
    /// Function libraries.
    Functions = b'f',
    /// For each collection with pages: the key of its root row.
    Owners = b'o',
    Pages = b'p',
    /// For each connection to a follower: the response to its last write.
    Responses = b'r',
    Scripts = b's',
}

impl InternalTable {
    pub fn key(self, name: &[u8]) -> Bytes {
        [RESERVED_PREFIX, &[self as u8], name].concat().into()
    }

    /// The end of the table's key range.
    pub fn end(self) -> Bytes {
        [RESERVED_PREFIX, &[self as u8 + 1]].concat().into()
    }
}

/// Whether a deletion may have to write this row. Such rows are accepted on a nearly full disk.
pub fn is_bookkeeping(row_key: &[u8]) -> bool {
    row_key.starts_with(&InternalTable::Responses.key(&[]))
}

pub fn page_key(collection: CollectionId, number: u64) -> Bytes {
    InternalTable::Pages.key(&[collection.0.as_slice(), &number.to_be_bytes()].concat())
}

/// The key of a root row. In database 0, it equals the Redis key, unless that key is empty or reserved.
pub fn root_key(database: u8, key: &Bytes) -> Bytes {
    match database == 0 && !key.is_empty() && !key.starts_with(RESERVED_PREFIX) {
        true => key.clone(),
        false => [RESERVED_PREFIX, &[database], key].concat().into(),
    }
}

/// The inverse of [`root_key`].
pub fn redis_key(root_key: &Bytes) -> Bytes {
    match root_key.starts_with(RESERVED_PREFIX) {
        true => root_key.slice(root_key.len().min(RESERVED_PREFIX.len() + 1)..),
        false => root_key.clone(),
    }
}

/// The range of root rows that contains all keys with this prefix. It may contain other keys of the same database.
pub fn root_range(database: u8, prefix: &Bytes) -> (Bytes, Bytes) {
    let first_of = |database: u8| Bytes::from([RESERVED_PREFIX, &[database]].concat());
    let Some(last) = prefix.iter().rposition(|byte| *byte != 0xff) else {
        return (if database == 0 { Bytes::new() } else { first_of(database) }, first_of(database + 1));
    };
    let start = root_key(database, prefix);
    let mut end = start.slice(..start.len() - (prefix.len() - last - 1)).to_vec();
    end.last_mut().into_iter().for_each(|byte| *byte += 1);
    (start, end.into())
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CollectionId(pub [u8; 16]);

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

/// The type of a root row, without parsing the rest. An unknown type counts as a string.
pub fn key_type(row: &[u8]) -> KeyType {
    KeyType::of_value(row).unwrap_or(KeyType::String)
}

impl RootValue {
    pub fn parse(row: Bytes) -> Result<Self> {
        let Some(key_type) = KeyType::of_value(&row) else { return Ok(Self::String(row)) };
        let body = row.slice(TYPE_MARKER.len() + 1..);
        match key_type {
            KeyType::String => Ok(Self::String(body)),
            _ => CollectionRoot::parse(key_type, body).map(Self::Collection).ok_or(DAMAGED),
        }
    }
}

/// A string gets a type marker only if its own bytes start with the marker and a known type.
pub fn encode_string(value: Bytes) -> Bytes {
    match KeyType::of_value(&value) {
        Some(_) => [TYPE_MARKER, &[KeyType::String as u8], &value].concat().into(),
        None => value,
    }
}

impl CollectionRoot {
    pub fn new(key_type: KeyType) -> Self {
        let (id, expire_at, content_expires_at, metadata) = Default::default();
        Self {
            key_type,
            id,
            next_page: 0,
            expire_at,
            content_expires_at,
            metadata,
            trees: [Page::EMPTY; TREES],
        }
    }

    /// When the root row expires.
    pub fn row_expiry(&self) -> Option<u64> {
        self.expire_at.into_iter().chain(self.content_expires_at).min()
    }

    pub fn encode(&self) -> Bytes {
        let parts = || std::iter::once(&self.metadata).chain(self.trees.iter().map(Page::bytes));
        let mut out = Vec::with_capacity(96 + parts().map(Bytes::len).sum::<usize>());
        out.put_slice(TYPE_MARKER);
        out.put_u8(self.key_type as u8);
        out.put_slice(&self.id.map(|id| id.0).unwrap_or_default());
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
        use bytes::Buf;
        let id =
            Some(body.try_get_u128().ok()?).filter(|id| *id != 0).map(|id| CollectionId(id.to_be_bytes()));
        let next_page = body.try_get_u64().ok()?;
        let mut time = || body.try_get_u64().ok().map(|time| (time != 0).then_some(time));
        let (expire_at, content_expires_at) = (time()?, time()?);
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

    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(vec![0_u8, 1, 0xfe, 0xff]), 0..5).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn a_range_contains_the_keys_with_its_prefix_and_no_other_database(
            key in key(), prefix in key(), database in 0_u8..3, other in 0_u8..3,
        ) {
            let ((start, end), row) = (root_range(database, &prefix), root_key(other, &key));
            prop_assert_eq!(redis_key(&row), key.clone());
            if database != other || key.starts_with(&prefix) {
                prop_assert_eq!((start..end).contains(&row), database == other);
            }
        }
    }

    #[test]
    fn a_string_is_never_mistaken_for_a_collection() {
        let lookalike = CollectionRoot::new(KeyType::Hash).encode();
        let parsed = RootValue::parse(encode_string(lookalike.clone()));
        assert!(matches!(parsed, Ok(RootValue::String(value)) if value == lookalike));
    }

    #[test]
    fn a_list_has_the_documented_bytes() {
        let mut root = CollectionRoot::new(KeyType::List);
        root.trees[0] = Page::new(0, &[(b"", b"hi")]);
        let empty_tree = b"\0\0\0\x05\0\0\0\0\0";
        let list = b"\0\0\0\x0f\0\0\0\0\x01\0\0\0\0\0\0\0\x02hi";
        let expected =
            [b"\xffEKV-redis\0\x01\x01".as_slice(), &[0; 44], list, empty_tree, empty_tree, empty_tree]
                .concat();
        assert_eq!(root.encode(), expected);
        assert!(
            matches!(RootValue::parse(expected.into()), Ok(RootValue::Collection(read)) if read.trees == root.trees)
        );
    }
}
