//! The keys of the rows. They are not encrypted. They contain the names of objects, because listings need their order.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_store::{NameHash, Row, Transaction, record};
use elastickv_types::Span;
use elastickv_types::key_spaces::{S3_CHUNKS, S3_DIRECTORY, S3_SHARDS, tag_of};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{Code, Result};

pub const SHARDS: u8 = 16;
/// A chunk is one entry of a Raft log, and the writes of other clients wait behind it.
pub const CHUNK_BYTES: usize = 512 << 10;
/// The chunks of all buckets are dealt to this many parts of their key space.
const STRIPES: u8 = 64;
const PAGE_GROWTH: NonZeroUsize = NonZeroUsize::new(4).expect("it is not zero");
const PAGE_ROWS: NonZeroUsize = NonZeroUsize::new(250).expect("it is not zero");

/// Random. A hash of the content would reveal which known files a cluster stores.
pub type Id = [u8; 16];

/// The kinds of rows in a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[repr(u8)]
pub enum Tag {
    Content = b'b',
    Usage = b'c',
    Settings = b'd',
    Outbox = b'e',
    Garbage = b'g',
    Current = b'k',
    ExpiryRules = b'l',
    NullVersion = b'n',
    Part = b'p',
    Notifications = b't',
    Upload = b'u',
    Noncurrent = b'v',
}

/// A keyed hash of the name. So any node can find the shards of a bucket without reading its definition.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, derive_more::Display, Serialize, Deserialize)]
#[display("{}", hex::encode(_0))]
pub struct BucketId(#[serde(with = "serde_bytes")] [u8; 8]);

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct ShardId {
    pub bucket: BucketId,
    pub number: u8,
}

/// The key never contains a zero byte.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("ObjectKey({bucket})")]
pub struct ObjectKey {
    pub bucket: BucketId,
    pub key: String,
}

/// The bytes of one upload. The id and the size determine the keys of all its chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Blob {
    #[serde(with = "serde_bytes")]
    pub id: Id,
    pub size: u64,
}

impl BucketId {
    pub fn new(hash: impl FnOnce(&[u8]) -> NameHash, name: &str) -> Self {
        let hash = hash(&[b"s3/", name.as_bytes()].concat());
        Self(*hash.first_chunk().expect("a hash is longer than an id"))
    }

    /// The bucket and the name in the key of a current version. The name may be truncated.
    pub fn of_object_row(key: &[u8]) -> Option<(Self, &[u8])> {
        let (id, rest) = key.strip_prefix(S3_SHARDS)?.split_first_chunk()?;
        let [_shard, _tag, position @ ..] = rest else { return None };
        let name = position.split(|byte| *byte == 0).next()?;
        Some((Self(*id), name))
    }

    pub fn definition_key(self) -> Bytes {
        [&definitions()[..], &self.0].concat().into()
    }

    pub fn shards_prefix(self) -> Bytes {
        [S3_SHARDS, &self.0].concat().into()
    }

    /// The prefixes of all rows except the definition.
    pub fn prefixes(self) -> impl Iterator<Item = Bytes> {
        let chunks = (0..STRIPES).map(move |stripe| [S3_CHUNKS, &[stripe], &self.0].concat().into());
        chunks.chain([self.shards_prefix()])
    }

    pub fn shard(self, number: u8) -> ShardId {
        ShardId { bucket: self, number }
    }

    pub fn shards(self) -> impl Iterator<Item = ShardId> {
        (0..SHARDS).map(move |number| self.shard(number))
    }

    /// Consecutive chunks are in distant stripes, so they probably are in different groups.
    pub fn chunk_key(self, blob: Id, index: u32) -> Bytes {
        let [first, ..] = blob;
        let stripe = first.wrapping_add(index as u8).reverse_bits() >> 2;
        [S3_CHUNKS, &[stripe], &self.0, &blob, &index.to_be_bytes()].concat().into()
    }
}

impl ShardId {
    pub fn partition(self) -> Bytes {
        [S3_SHARDS, &self.bucket.0, &[self.number]].concat().into()
    }

    pub fn key(self, tag: Tag, parts: &[&[u8]]) -> Bytes {
        [S3_SHARDS, &self.bucket.0, &[self.number, tag as u8], &parts.concat()].concat().into()
    }

    /// The zero byte ends the name, so all rows of `a` sort before those of `a/`.
    pub fn named_key(self, tag: Tag, name: &str, suffix: &[u8]) -> Bytes {
        self.key(tag, &[name.as_bytes(), &[0], suffix])
    }
}

/// The name in a key of [`ShardId::named_key`], without the prefix of its shard and tag.
pub fn name_in(position: &[u8]) -> Result<&str> {
    let end = memchr::memchr(0, position).ok_or(Code::InternalError)?;
    let (name, _suffix) = position.split_at(end);
    str::from_utf8(name).map_err(|_| Code::InternalError.into())
}

impl ObjectKey {
    pub fn shard(&self) -> ShardId {
        self.bucket.shard((xxh3_64(self.key.as_bytes()) % u64::from(SHARDS)) as u8)
    }
}

impl Blob {
    pub fn chunks(self) -> u32 {
        self.size.div_ceil(CHUNK_BYTES as u64).try_into().unwrap_or(u32::MAX)
    }
}

pub fn directory() -> Bytes {
    Bytes::from_static(S3_DIRECTORY)
}

pub fn definitions() -> Bytes {
    [S3_DIRECTORY, b"b"].concat().into()
}

/// Whether a request may write this row while the disk is nearly full. Clients must still be able to delete objects.
pub fn is_bookkeeping(key: &[u8]) -> bool {
    let adds_data = [Tag::Content, Tag::Notifications, Tag::Part, Tag::Upload]
        .iter()
        .any(|tag| tag_of(key) == Some(*tag as u8));
    key.starts_with(S3_DIRECTORY) || (key.starts_with(S3_SHARDS) && !adds_data)
}

pub fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    record::decode(bytes).map_err(|_| Code::InternalError.into())
}

/// Returns `None` only if the row does not exist. A row that cannot be decoded is an error.
pub fn get<T: Serialize + DeserializeOwned>(rows: &Transaction, key: &Bytes) -> Result<Option<T>> {
    rows.get(key)?.map(|row| decode(&row.value)).transpose()
}

pub fn put(rows: &Transaction, key: Bytes, value: &impl Serialize) -> Result<()> {
    Ok(rows.put(key, Row { value: record::encode(value), expire_at: None })?)
}

/// Visits the rows with a prefix, from the suffix `start` on, until `visit` returns false. It gets their suffixes.
pub fn scan<T: Serialize + DeserializeOwned>(
    rows: &Transaction,
    prefix: &[u8],
    start: &[u8],
    mut visit: impl FnMut(Bytes, T) -> Result<bool>,
) -> Result<()> {
    let end = Span::with_prefix(prefix).end;
    let mut next = Some(Bytes::from([prefix, start].concat()));
    // Many callers need only the first row.
    let mut limit = NonZeroUsize::MIN;
    while let Some(start) = next {
        let page = rows.scan(&start, &end, limit)?;
        for (key, row) in page.rows {
            if !visit(key.slice(prefix.len()..), decode(&row.value)?)? {
                return Ok(());
            }
        }
        next = page.next;
        limit = limit.saturating_mul(PAGE_GROWTH).min(PAGE_ROWS);
    }
    Ok(())
}

pub fn first<T: Serialize + DeserializeOwned>(
    rows: &Transaction,
    prefix: &[u8],
    start: &[u8],
) -> Result<Option<T>> {
    let mut first = None;
    scan(rows, prefix, start, |_, value| {
        first = Some(value);
        Ok(false)
    })?;
    Ok(first)
}

#[cfg(test)]
mod tests {
    use elastickv_types::SpanSet;
    use elastickv_types::key_spaces::partition_of;

    use super::*;

    #[test]
    fn a_damaged_row_is_an_internal_error() {
        assert_eq!(decode::<Blob>(b"\x92"), Err(Code::InternalError.into()));
        assert_eq!(name_in(b"name\0suffix"), Ok("name"));
        assert_eq!(name_in(b"name"), Err(Code::InternalError.into()));
    }

    #[test]
    fn keys_match_the_examples_of_the_format() {
        let hash = |_: &[u8]| *b"BUCKETID________";
        let object = ObjectKey { bucket: BucketId::new(hash, "photos"), key: "a/b".to_owned() };
        let current = object.shard().named_key(Tag::Current, &object.key, &[]);
        assert_eq!(current, b"\xff\xffoBUCKETID\x04ka/b\0"[..]);
        assert_eq!(partition_of(&current), object.shard().partition());
        let chunk = |index| object.bucket.chunk_key(*b"@BLOB_ID_16BYTES", index);
        assert_eq!(chunk(1), b"\xff\xffc\x20BUCKETID@BLOB_ID_16BYTES\0\0\0\x01"[..]);
        let spans = SpanSet::from_iter(
            BucketId::new(hash, "photos").prefixes().map(|prefix| Span::with_prefix(&prefix)),
        );
        assert!(spans.contains(&current) && (0..300).all(|index| spans.contains(&chunk(index))));
        assert!(is_bookkeeping(&current) && !is_bookkeeping(&chunk(0)));
    }
}
