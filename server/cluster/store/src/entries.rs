//! The form in which the adapters show their data to operators. An *entry* is a Redis key, an item or an object.

use bytes::Bytes;
use elastickv_access::AccessRefusal;
use elastickv_types::key_spaces::{
    DYNAMODB_DATASETS, REDIS_KEYS, RESERVED_PREFIX, S3_SHARDS, SQS_SHARDS, partition_of, tag_of,
};

use crate::error::{ErrorKind, StoreError};

/// The tags of the rows with Redis keys, items and objects.
const ENTRY_TAGS: [(&[u8], u8); 3] = [(REDIS_KEYS, b'k'), (DYNAMODB_DATASETS, b'i'), (S3_SHARDS, b'k')];

#[derive(derive_more::Debug)]
#[debug("EntryQuery")]
pub struct EntryQuery {
    /// The number of a Redis database, or the name of a table or a bucket.
    pub container: String,
    pub filter: String,
    /// Empty for the first page.
    pub after: String,
    pub limit: usize,
}

#[derive(Default, derive_more::Debug)]
#[debug("EntryPage")]
pub struct EntryPage {
    pub entries: Vec<ListedEntry>,
    /// Empty on the last page.
    pub next: String,
}

#[derive(Default, derive_more::Debug)]
#[debug("ListedEntry")]
pub struct ListedEntry {
    pub name: Bytes,
    pub kind: String,
    pub bytes: Option<u64>,
    pub modified_ms: Option<u64>,
}

#[derive(Default, derive_more::Debug)]
#[debug("EntryContent")]
pub struct EntryContent {
    pub kind: String,
    pub fields: Vec<(Bytes, Bytes)>,
    pub is_truncated: bool,
}

/// What a row stores, in the terms of its clients.
#[derive(derive_more::Debug)]
#[debug("EntryName")]
pub struct EntryName {
    pub container: String,
    /// `None` for a queue, and if the row is missing: its key has only a hash of the name.
    pub name: Option<Bytes>,
}

#[derive(Debug)]
pub enum EntryError {
    /// Says what is missing, without its name.
    NotFound(&'static str),
    Failed(ErrorKind, String),
}

/// The part of a row key that identifies a gRPC key, an entry or a queue. `None` for an internal row.
pub fn entry_of(key: &[u8]) -> Option<&[u8]> {
    if key.starts_with(SQS_SHARDS) {
        return partition_of(key).split_last().map(|(_shard, queue)| queue);
    }
    let is_entry = |(prefix, tag): &(&[u8], u8)| key.starts_with(prefix) && tag_of(key) == Some(*tag);
    (!key.starts_with(RESERVED_PREFIX) || ENTRY_TAGS.iter().any(is_entry)).then_some(key)
}

impl From<AccessRefusal> for EntryError {
    fn from(refusal: AccessRefusal) -> Self {
        StoreError::from(refusal).into()
    }
}

impl From<StoreError> for EntryError {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.kind(), error.to_string())
    }
}

impl EntryContent {
    pub const MAX_FIELDS: usize = 100;
    pub const MAX_BYTES: usize = 128 << 10;

    /// Keeps as much as the limits allow.
    pub fn new(kind: impl Into<String>, fields: impl IntoIterator<Item = (Bytes, Bytes)>) -> Self {
        let mut content = Self { kind: kind.into(), ..Self::default() };
        let mut room = Self::MAX_BYTES;
        for (name, value) in fields {
            if room == 0 || content.fields.len() == Self::MAX_FIELDS {
                content.is_truncated = true;
                break;
            }
            let [name, value] = [name, value].map(|mut bytes| {
                content.is_truncated |= bytes.len() > room;
                bytes.truncate(room);
                room -= bytes.len();
                bytes
            });
            content.fields.push((name, value));
        }
        content
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_FIELDS: usize = EntryContent::MAX_FIELDS;
    const MAX_BYTES: usize = EntryContent::MAX_BYTES;

    #[test]
    fn content_is_marked_if_anything_is_left_out() {
        let content = |count, bytes| {
            let content = EntryContent::new("", vec![(Bytes::new(), vec![0; bytes].into()); count]);
            (content.fields.iter().map(|(_, value)| value.len()).sum::<usize>(), content.is_truncated)
        };
        assert_eq!(content(MAX_FIELDS, 1), (MAX_FIELDS, false));
        assert_eq!(content(MAX_FIELDS + 1, 1), (MAX_FIELDS, true));
        assert_eq!(content(1, MAX_BYTES), (MAX_BYTES, false));
        assert_eq!(content(3, MAX_BYTES - 1), (MAX_BYTES, true));
    }
}
