//! The keys of all rows. `docs/internals/formats/dynamodb.md` describes the format.
//!
//! Row keys are never encrypted. So they contain only a keyed hash of a partition key. A sort key must keep its order,
//! so it is stored in plaintext.
//!
//! The first bits of the hash divide a dataset into *buckets*. A bucket is a partition of the store. Besides its items,
//! it has all that a request for one of them needs: the entries of the local indexes, a part of the item count, and a
//! copy of the table's definition.

use std::ops::{Bound, Range};

use aws_lc_rs::hmac;
use bytes::Bytes;
use elastickv_store::{NameHash, Transaction};
use elastickv_types::Span;
use elastickv_types::key_spaces::{
    DYNAMODB_DATASETS, DYNAMODB_DEFINITIONS, DYNAMODB_TOKENS, partition_of, tag_of,
};
use serde::{Deserialize, Serialize};

use crate::table::{Index, KeyAttribute, KeySchema, MAX_PARTITION_KEY_BYTES, MAX_SORT_KEY_BYTES, Table};
use crate::value::{AttributeValue, Item, ordered_bytes};

const BUCKET_BITS: u32 = 6;
pub const BUCKETS: u8 = 1 << BUCKET_BITS;

// The kinds of rows in a bucket. The store uses `r` for its responses.
pub const DEFINITION_TAG: u8 = b'd';
pub const ITEM_TAG: u8 = b'i';
const LOCAL_INDEX_TAG: u8 = b'l';
pub const LAST_CHANGE_TAG: u8 = b'n';
pub const CHANGE_TAG: u8 = b's';
pub const USAGE_TAG: u8 = b'u';

const HASH_BYTES: usize = 16;
/// Follows each escaped value in a key. It is lower than all bytes of the value, so shorter keys sort first.
const END_OF_KEY: u8 = 0;
const ESCAPE: u8 = 1;

/// The random id under which the rows of one table, index, stream or backup are stored.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, derive_more::Display)]
#[display("{}", hex::encode(_0))]
pub struct DatasetId(#[serde(with = "hex")] pub [u8; 8]);

/// The key for the hashes of partition keys.
#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
#[debug("TableSecret")]
pub struct TableSecret(#[serde(with = "hex")] pub [u8; 32]);

/// The kinds of rows that are found by a name. The byte follows the prefix, and must differ from `r`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum RecordKind {
    Backup = b'b',
    /// A backup or a restore that is not complete.
    Copy = b'c',
    /// A dataset whose rows must still be deleted.
    DroppedDataset = b'd',
    /// The hash of a `ClientRequestToken`.
    RequestToken = b'k',
    Stream = b's',
    Table = b't',
}

/// The items of a table or an index that a read covers.
#[derive(Clone, Debug)]
pub enum KeyRange<'a> {
    /// One of `total` equal parts. Each partition belongs to exactly one part.
    Segment { number: u32, total: u32 },
    /// The keys of a global index can have several attributes. `sort_prefix` has the values of the first sort
    /// attributes, and `sort` applies to the next one.
    Partition { key: Vec<&'a AttributeValue>, sort_prefix: Vec<&'a AttributeValue>, sort: SortRange<'a> },
}

#[derive(Clone, Copy, Debug)]
pub enum SortRange<'a> {
    Between(Bound<&'a AttributeValue>, Bound<&'a AttributeValue>),
    BeginsWith(&'a AttributeValue),
}

/// The rows with the items of a table, or with the entries of an index. They lie between other rows of their dataset.
#[derive(Clone, derive_more::Debug)]
pub struct RowSet {
    dataset: DatasetId,
    tag: Vec<u8>,
    /// The name of a global index, or empty. With it, equal keys have different hashes in a table and in its indexes.
    /// The dataset would not do, because a restore can copy the rows into another one.
    #[debug(skip)]
    salt: String,
}

impl RecordKind {
    pub fn prefix(self) -> Bytes {
        match self {
            Self::RequestToken => Bytes::from_static(DYNAMODB_TOKENS),
            _ => [DYNAMODB_DEFINITIONS, &[self as u8]].concat().into(),
        }
    }

    pub fn key(self, rows: &Transaction, name: &str) -> Bytes {
        self.key_with(&|name| rows.hash_name(name), name)
    }

    pub fn key_with(self, hash: &dyn Fn(&[u8]) -> NameHash, name: &str) -> Bytes {
        // With the prefix, a table does not get the hash of the Redis key with the same name.
        let prefix = self.prefix();
        [&prefix[..], &hash(&[&prefix[..], name.as_bytes()].concat())].concat().into()
    }
}

/// Whether the deletion of an item or a table may have to write this row. Such rows are accepted on a nearly full disk.
pub fn is_bookkeeping(row_key: &[u8]) -> bool {
    use RecordKind::{DroppedDataset, RequestToken, Stream};
    match row_key.starts_with(DYNAMODB_DATASETS) {
        true => matches!(tag_of(row_key), Some(LAST_CHANGE_TAG | CHANGE_TAG | USAGE_TAG)),
        false => {
            [DroppedDataset, RequestToken, Stream].iter().any(|kind| row_key.starts_with(&kind.prefix()))
        }
    }
}

impl DatasetId {
    pub fn bucket(self, number: u8) -> Bytes {
        self.key(number, &[])
    }

    pub fn key(self, bucket: u8, suffix: &[u8]) -> Bytes {
        [DYNAMODB_DATASETS, &self.0, &[bucket], suffix].concat().into()
    }

    pub fn rows(self) -> Range<Bytes> {
        self.bucket(0)..self.bucket(BUCKETS)
    }

    pub fn items(self) -> RowSet {
        RowSet { dataset: self, tag: vec![ITEM_TAG], salt: String::new() }
    }
}

/// The number of the bucket that contains a row of a dataset.
pub fn bucket_of(row_key: &[u8]) -> u8 {
    row_key.get(DYNAMODB_DATASETS.len() + size_of::<DatasetId>()).copied().unwrap_or(0)
}

impl Table {
    pub fn row_set(&self, index: Option<&Index>) -> RowSet {
        match index {
            None => self.dataset.items(),
            Some(index) if index.is_global => RowSet { salt: index.name.clone(), ..index.dataset.items() },
            Some(index) => {
                RowSet { tag: [&[LOCAL_INDEX_TAG][..], &index.dataset.0].concat(), ..self.dataset.items() }
            }
        }
    }
}

impl RowSet {
    /// `hashed` starts with the hash of a partition key.
    fn key(&self, hashed: &[u8]) -> Bytes {
        let bucket = hashed.first().map_or(0, |byte| byte >> (u8::BITS - BUCKET_BITS));
        self.dataset.key(bucket, &[&self.tag, hashed].concat())
    }

    /// `row_key` must belong to the dataset.
    pub fn contains(&self, row_key: &[u8]) -> bool {
        row_key.get(partition_of(row_key).len()..).is_some_and(|rest| rest.starts_with(&self.tag))
    }

    /// Advances a forward scan over the other rows.
    pub fn skip_to_next(&self, position: Bytes) -> Bytes {
        if self.contains(&position) {
            return position;
        }
        let first_in = |bucket| self.dataset.key(bucket, &self.tag);
        let bucket = bucket_of(&position);
        let next = Some(first_in(bucket)).filter(|first| *first > position);
        next.unwrap_or_else(|| first_in(bucket.saturating_add(1))).max(position)
    }
}

impl KeyRange<'_> {
    pub const ALL: Self = Self::Segment { number: 0, total: 1 };

    /// `None` if a value cannot be part of a key.
    pub fn rows(&self, secret: &TableSecret, set: &RowSet) -> Option<Range<Bytes>> {
        match *self {
            Self::Segment { number, total } => {
                let start = |number: u128| match (number << 64).checked_div(total.into()).map(u64::try_from) {
                    Some(Ok(hash)) => set.key(&hash.to_be_bytes()),
                    _ => set.dataset.rows().end,
                };
                Some(start(number.into())..start(u128::from(number) + 1))
            }
            Self::Partition { ref key, ref sort_prefix, sort } => {
                sort.rows(&set.key(&secret.encode_values(&set.salt, key, sort_prefix)?))
            }
        }
    }
}

impl SortRange<'_> {
    fn rows(self, partition: &Bytes) -> Option<Range<Bytes>> {
        let before = |value| Some(Bytes::from([partition, escape(value)?.as_slice()].concat()));
        let after =
            |value| Some(Bytes::from([partition, escape(value)?.as_slice(), &[END_OF_KEY + 1]].concat()));
        let (low, high) = match self {
            Self::Between(low, high) => (low, high),
            Self::BeginsWith(value) => return Some(with_prefix(&before(value)?)),
        };
        let start = match low {
            Bound::Included(value) => before(value)?,
            Bound::Excluded(value) => after(value)?,
            Bound::Unbounded => partition.clone(),
        };
        let end = match high {
            Bound::Included(value) => after(value)?,
            Bound::Excluded(value) => before(value)?,
            Bound::Unbounded => with_prefix(partition).end,
        };
        Some(start..end)
    }
}

impl TableSecret {
    /// `None` if a key attribute is missing, empty or too long, or has the wrong type.
    fn encode_key(&self, salt: &str, schema: &KeySchema, item: &Item) -> Option<Vec<u8>> {
        let value = |key: &KeyAttribute, max_bytes| {
            let value = item.get(&key.name)?;
            (value.type_name() == key.kind.name() && (1..=max_bytes).contains(&value.size())).then_some(value)
        };
        let values =
            |keys: &[KeyAttribute], max| keys.iter().map(|key| value(key, max)).collect::<Option<Vec<_>>>();
        let partition = values(&schema.partition, MAX_PARTITION_KEY_BYTES)?;
        self.encode_values(salt, &partition, &values(&schema.sort, MAX_SORT_KEY_BYTES)?)
    }

    fn encode_values(
        &self,
        salt: &str,
        partition: &[&AttributeValue],
        sort: &[&AttributeValue],
    ) -> Option<Vec<u8>> {
        let join = |mut bytes: Vec<u8>, value: &&AttributeValue| {
            bytes.extend(escape(value)?);
            bytes.push(END_OF_KEY);
            Some(bytes)
        };
        let hashed = partition.iter().try_fold([salt.as_bytes(), &[END_OF_KEY]].concat(), join)?;
        let hash = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), &hashed);
        sort.iter().try_fold(hash.as_ref().get(..HASH_BYTES)?.to_vec(), join)
    }
}

/// The key of an item's row, or of its entry in an index. `None` if the item lacks a valid key.
pub fn row_key(table: &Table, index: Option<&Index>, item: &Item) -> Option<Bytes> {
    let primary_key = || table.secret.encode_key("", &table.key, item);
    let set = table.row_set(index);
    let Some(index) = index else { return Some(set.key(&primary_key()?)) };
    let index_key = table.secret.encode_key(&set.salt, &index.key, item)?;
    Some(set.key(&[index_key, primary_key()?].concat()))
}

/// The lowest key above `key`.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// All keys that start with `prefix`, which must contain a byte other than 0xff.
pub fn with_prefix(prefix: &Bytes) -> Range<Bytes> {
    let Span { start, end } = Span::with_prefix(prefix);
    start..end
}

/// Removes all zero bytes, but keeps the order and the prefixes of values.
fn escape(value: &AttributeValue) -> Option<Vec<u8>> {
    let mut escaped = Vec::new();
    for &byte in ordered_bytes(value)?.iter() {
        match byte {
            END_OF_KEY | ESCAPE => escaped.extend([ESCAPE, byte + 1]),
            _ => escaped.push(byte),
        }
    }
    Some(escaped)
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use proptest::prelude::*;

    use super::*;
    use crate::table::KeyType;

    const DATASET: DatasetId = DatasetId([0xff; 8]);
    const SECRET: TableSecret = TableSecret([7; 32]);

    fn binary(bytes: &[u8]) -> AttributeValue {
        AttributeValue::B(bytes.to_vec().into())
    }

    fn key(partition: &[u8], sort: &[u8]) -> Bytes {
        let attribute = |name: &str| vec![KeyAttribute { name: name.into(), kind: KeyType::B }];
        let schema = KeySchema { partition: attribute("p"), sort: attribute("s") };
        let item = Item::from([("p".into(), binary(partition)), ("s".into(), binary(sort))]);
        DATASET.items().key(&SECRET.encode_key("", &schema, &item).unwrap())
    }

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(vec![0, 1, 2, 0xff]), 1..4)
    }

    #[test]
    fn the_key_of_an_item_has_the_documented_bytes() {
        let expected = "ffff69 ffffffffffffffff 27 69 9ca74bac0c8a80c34805584d6fdc4356 61 0101 0102 00";
        assert_eq!(hex::encode(key(b"alice", b"a\0\x01")), expected.replace(' ', ""));
    }

    proptest! {
        #[test]
        fn ranges_contain_exactly_the_matching_sort_keys(sort in bytes(), bounds in any::<(Bound<()>, Bound<()>)>(), low in bytes(), high in bytes()) {
            let partition = binary(b"p");
            let low_value = binary(&low);
            let high_value = binary(&high);
            let contains = |sort_range| {
                let rows = KeyRange::Partition { key: vec![&partition], sort_prefix: Vec::new(), sort: sort_range }.rows(&SECRET, &DATASET.items()).unwrap();
                assert!(!rows.contains(&key(b"q", &sort)));
                rows.contains(&key(b"p", &sort))
            };
            let between = SortRange::Between(bounds.0.map(|()| &low_value), bounds.1.map(|()| &high_value));
            prop_assert_eq!(contains(between), (bounds.0.map(|()| low.clone()), bounds.1.map(|()| high.clone())).contains(&sort));
            prop_assert_eq!(contains(SortRange::BeginsWith(&low_value)), sort.starts_with(&low));
            prop_assert_eq!(key(b"p", &low).cmp(&key(b"p", &high)), low.cmp(&high));
        }

        #[test]
        fn each_item_is_in_one_segment(partition in bytes(), total in 1..20_u32) {
            let segments = (0..total).map(|number| KeyRange::Segment { number, total }.rows(&SECRET, &DATASET.items()).unwrap());
            prop_assert_eq!(segments.filter(|rows| rows.contains(&key(&partition, b"s"))).count(), 1);
        }
    }
}
