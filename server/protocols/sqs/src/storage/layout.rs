//! The keys of the rows. They are not encrypted, so they contain only keyed hashes, times and counters.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_store::{NameHash, Row, Transaction, record};
use elastickv_types::Span;
use elastickv_types::key_spaces::{SQS_DIRECTORY, SQS_SHARDS, partition_of};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

pub const SHARDS: u8 = 8;

const SETTINGS_TAG: u8 = b'd';
const GENERATION_TAG: u8 = b'g';
const WATERMARK_TAG: u8 = b'w';
const PAGE_ROWS: NonZeroUsize = NonZeroUsize::new(100).expect("it is not zero");

/// The kinds of rows in the directory.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub enum DirectoryRow {
    Queue = b'q',
    MoveTasks = b'm',
    Garbage = b'x',
}

/// The kinds of rows in one generation of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum QueueRow {
    Attempt = b'a',
    Body = b'b',
    Counters = b'c',
    Deduplication = b'd',
    Group = b'g',
    Delivery = b'm',
    Ready = b'r',
    Timer = b't',
}

/// A keyed hash of the name. So any node can find the shards of a queue without reading its definition.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, derive_more::Display, Serialize, Deserialize)]
#[display("{}", hex::encode(_0))]
pub struct QueueId(#[serde(with = "serde_bytes")] [u8; 8]);

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Queue({id})")]
pub struct QueueName {
    pub id: QueueId,
    pub name: String,
}

/// A place in an index of a shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct Position {
    pub unix_ms: u64,
    pub sequence: u64,
}

impl QueueName {
    pub fn new(hash: impl FnOnce(&[u8]) -> NameHash, name: &str) -> Self {
        let hash = hash(&[b"sqs/", name.as_bytes()].concat());
        let id = QueueId(*hash.first_chunk().expect("a hash is longer than an id"));
        Self { id, name: name.to_owned() }
    }

    pub fn of(rows: &Transaction, name: &str) -> Self {
        Self::new(|name| rows.hash_name(name), name)
    }
}

/// Such a row has no messages, and can outlive its queue.
pub fn is_watermark(key: &[u8]) -> bool {
    key.starts_with(SQS_SHARDS) && key.get(partition_of(key).len()) == Some(&WATERMARK_TAG)
}

impl QueueId {
    /// Returns `None` unless the key belongs to a shard.
    pub fn of_row(key: &[u8]) -> Option<Self> {
        key.strip_prefix(SQS_SHARDS)?.first_chunk().copied().map(Self)
    }

    /// The partition of a shard, which is the prefix of all its keys.
    pub fn shard(self, number: u8) -> Bytes {
        [SQS_SHARDS, &self.0, &[number]].concat().into()
    }

    pub fn settings_key(self, shard: u8) -> Bytes {
        [SQS_SHARDS, &self.0, &[shard, SETTINGS_TAG]].concat().into()
    }

    pub fn watermark_key(self, shard: u8, source: &[u8]) -> Bytes {
        [SQS_SHARDS, &self.0, &[shard, WATERMARK_TAG], source].concat().into()
    }

    /// The prefix of the rows that a purge discards.
    pub fn generation(self, shard: u8, generation: u64) -> Bytes {
        [SQS_SHARDS, &self.0, &[shard, GENERATION_TAG], &generation.to_be_bytes()].concat().into()
    }

    /// The key of a row in the directory.
    pub fn record(self, kind: DirectoryRow, suffix: &[u8]) -> Bytes {
        [SQS_DIRECTORY, &[kind as u8], &self.0, suffix].concat().into()
    }

    /// Equal ids in different queues have different hashes.
    pub fn hash(self, hash: impl FnOnce(&[u8]) -> NameHash, ids: &[&str]) -> NameHash {
        hash(&[b"sqs:", &self.0[..], ids.join(" ").as_bytes()].concat())
    }
}

impl Position {
    /// The bytes have the same order as the positions.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.unix_ms) << 64 | u128::from(self.sequence)).to_be_bytes()
    }

    /// The first position whose bytes are not below `suffix`.
    pub fn at_or_after(suffix: &[u8]) -> Option<Self> {
        let (unix_ms, rest) = suffix.split_first_chunk()?;
        let (sequence, rest) = rest.split_first_chunk()?;
        let position =
            Self { unix_ms: u64::from_be_bytes(*unix_ms), sequence: u64::from_be_bytes(*sequence) };
        Some(if rest.is_empty() { position } else { position.next() })
    }

    pub fn next(self) -> Self {
        Self { sequence: self.sequence.saturating_add(1), ..self }
    }
}

/// The home of a command on some shards. A command without shards still checks in shard 0 that its queue exists.
pub fn home_shard(shards: impl IntoIterator<Item = u8>) -> u8 {
    shards.into_iter().next().unwrap_or(0)
}

pub fn directory() -> Bytes {
    Bytes::from_static(SQS_DIRECTORY)
}

/// Whether a row of a shard has the body of a message.
pub fn is_message(key: &[u8]) -> bool {
    // The generation lies between the two tags.
    let tag = |offset| key.get(partition_of(key).len() + offset).copied();
    tag(0) == Some(GENERATION_TAG) && tag(1 + size_of::<u64>()) == Some(QueueRow::Body as u8)
}

/// Whether a request may write this row while the disk is nearly full. Consumers must still be able to empty a queue.
pub fn is_bookkeeping(key: &[u8]) -> bool {
    key.starts_with(SQS_DIRECTORY) || (key.starts_with(SQS_SHARDS) && !is_message(key))
}

pub fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    record::decode(bytes).map_err(|_| Error::damaged())
}

/// Returns `None` only if the row does not exist. A row that cannot be decoded is an error.
pub fn get<T: Serialize + DeserializeOwned>(rows: &Transaction, key: &Bytes) -> Result<Option<T>> {
    rows.get(key)?.map(|row| decode(&row.value)).transpose()
}

pub fn put(rows: &Transaction, key: Bytes, value: &impl Serialize) -> Result<()> {
    Ok(rows.put(key, Row { value: record::encode(value), expire_at: None })?)
}

/// Visits the directory's rows of one kind, until `visit` returns false. Later changes cause no conflict.
pub fn scan_records<T: Serialize + DeserializeOwned>(
    rows: &Transaction,
    kind: DirectoryRow,
    mut visit: impl FnMut(T) -> Result<bool>,
) -> Result<()> {
    let Span { start, end } = Span::with_prefix(&[SQS_DIRECTORY, &[kind as u8]].concat());
    let mut next = Some(start);
    while let Some(start) = next {
        let page = rows.scan_unvalidated(&start, &end, PAGE_ROWS)?;
        for (_, row) in page.rows {
            if !visit(decode(&row.value)?)? {
                return Ok(());
            }
        }
        next = page.next;
    }
    Ok(())
}

#[cfg(test)]
impl QueueName {
    pub fn example() -> Self {
        Self { id: QueueId(*b"QUEUE_ID"), name: "jobs".to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_entry_keeps_its_format() {
        record::assert_format(&Position { unix_ms: 1, sequence: 2 }, b"\x92\x01\x02");
        assert_eq!(decode::<Position>(b"\x92\x01"), Err(Error::damaged()));
    }

    #[test]
    fn keys_match_the_examples_of_the_format() {
        let id = QueueId(*b"QUEUE_ID");
        assert_eq!(id.record(DirectoryRow::Queue, &[]), b"\xff\xffpqQUEUE_ID"[..]);
        assert_eq!(id.settings_key(3), b"\xff\xffqQUEUE_ID\x03d"[..]);
        let position = Position { unix_ms: 1, sequence: 2 };
        let key = |tag: QueueRow| [&id.generation(3, 7)[..], &[tag as u8], &position.to_bytes()].concat();
        let expected = b"\xff\xffqQUEUE_ID\x03g\0\0\0\0\0\0\0\x07b\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02";
        assert_eq!(key(QueueRow::Body), expected);
        assert_eq!(partition_of(expected), id.shard(3));
        assert!(!is_bookkeeping(expected) && is_bookkeeping(&key(QueueRow::Timer)));
    }

    #[test]
    fn a_scan_that_continues_after_a_key_skips_its_position() {
        let position = Position { unix_ms: 1, sequence: 2 };
        assert_eq!(Position::at_or_after(&position.to_bytes()), Some(position));
        assert_eq!(Position::at_or_after(&[&position.to_bytes()[..], &[0]].concat()), Some(position.next()));
    }
}
