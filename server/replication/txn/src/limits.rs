//! Limits for the size of requests.

use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{EmptyKey, Mutation, ReadSet};
use elastickv_mvcc::escaped_len;
use elastickv_types::millis;

use crate::write::WriteRequest;

/// The store uses 16 bits for the length of a key. A row key consists of the escaped user key, a terminator
/// and a timestamp.
const MAX_ROW_KEY_BYTES: usize = u16::MAX as usize;
const ROW_KEY_OVERHEAD: usize = 10;
/// A lock key has eight more bytes than a row key.
const LOCK_KEY_OVERHEAD: usize = 18;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum length of a key. Each zero byte counts as two bytes.
    pub key_bytes: usize,
    pub value_bytes: usize,
    /// The maximum number of parts in a write. Each mutation, condition, read key and read range is one part.
    pub write_mutations: usize,
    pub write_bytes: usize,
    /// The maximum number of rows in the ranges of a read set. Each member reads these rows while it applies
    /// the write. During that time, the member cannot apply other entries.
    pub validated_rows: usize,
    pub page_bytes: usize,
    pub page_pairs: usize,
    /// The maximum number of timestamps per request. The default corresponds to about 15 ms of clock time.
    pub timestamps: u32,
    /// Maximum lifetime of a lock without renewal.
    pub lock_ttl: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes: MAX_ROW_KEY_BYTES - ROW_KEY_OVERHEAD,
            value_bytes: 16 << 20,
            write_mutations: 10_000,
            write_bytes: 32 << 20,
            validated_rows: 500_000,
            page_bytes: 4 << 20,
            page_pairs: 100_000,
            timestamps: 1_000_000,
            lock_ttl: Duration::from_mins(10),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum LimitError {
    #[error("a key must not be empty")]
    EmptyKey,
    #[error("the key has {found} bytes, with zero bytes counted twice; the limit is {limit}")]
    KeyTooLarge { found: usize, limit: usize },
    #[error("the value has {found} bytes; the limit is {limit}")]
    ValueTooLarge { found: usize, limit: usize },
    #[error("the request has {found} mutations, keys and ranges; the limit is {limit}")]
    TooManyMutations { found: usize, limit: usize },
    #[error("the write has {found} bytes; the limit is {limit}")]
    WriteTooLarge { found: usize, limit: usize },
    #[error("{found} timestamps were requested; the limit is {limit}")]
    TooManyStamps { found: u32, limit: u32 },
    #[error("the locks would last {found} ms; the limit is {limit}")]
    LockTooLong { found: u64, limit: u64 },
}

impl From<EmptyKey> for LimitError {
    fn from(_: EmptyKey) -> Self {
        LimitError::EmptyKey
    }
}

impl Limits {
    pub fn for_locks(&self) -> Self {
        Self { key_bytes: self.key_bytes.saturating_sub(LOCK_KEY_OVERHEAD - ROW_KEY_OVERHEAD), ..*self }
    }

    pub fn check_lock_ttl(&self, ttl: Duration) -> Result<(), LimitError> {
        let (found, limit) = (millis(ttl), millis(self.lock_ttl));
        if found > limit { Err(LimitError::LockTooLong { found, limit }) } else { Ok(()) }
    }

    pub fn check_key(&self, key: &[u8]) -> Result<(), LimitError> {
        let found = escaped_len(key);
        match (key.is_empty(), found > self.key_bytes) {
            (true, _) => Err(LimitError::EmptyKey),
            (_, true) => Err(LimitError::KeyTooLarge { found, limit: self.key_bytes }),
            _ => Ok(()),
        }
    }

    pub fn check_keys(&self, keys: &[Bytes]) -> Result<(), LimitError> {
        self.check_parts(keys.len())?;
        keys.iter().try_for_each(|key| self.check_key(key))
    }

    pub fn check_timestamp_count(&self, count: NonZeroU32) -> Result<(), LimitError> {
        let (found, limit) = (count.get(), self.timestamps);
        if found > limit { Err(LimitError::TooManyStamps { found, limit }) } else { Ok(()) }
    }

    pub fn check_request(&self, request: &WriteRequest) -> Result<(), LimitError> {
        let WriteRequest { reads, conditions, mutations, .. } = request;
        let read = reads.as_ref().map_or(0, |reads| reads.keys().count() + reads.spans().count());
        self.check_parts(mutations.iter().count() + read + conditions.len())?;
        let mut total = 0;
        for mutation in mutations.iter() {
            self.check_key(mutation.key())?;
            if let Mutation::Put { value, .. } = mutation
                && value.len() > self.value_bytes
            {
                return Err(LimitError::ValueTooLarge { found: value.len(), limit: self.value_bytes });
            }
            total += mutation.bytes();
        }
        let spans = reads.iter().flat_map(ReadSet::spans);
        let bounds = spans.flat_map(|span| [span.start, span.end]).filter(|bound| !bound.is_empty());
        let condition_keys = conditions.iter().map(|condition| &condition.key[..]);
        for key in condition_keys.chain(reads.iter().flat_map(ReadSet::keys)).chain(bounds) {
            self.check_key(key)?;
            total += key.len();
        }
        match total > self.write_bytes {
            true => Err(LimitError::WriteTooLarge { found: total, limit: self.write_bytes }),
            false => Ok(()),
        }
    }

    fn check_parts(&self, found: usize) -> Result<(), LimitError> {
        let limit = self.write_mutations;
        if found > limit { Err(LimitError::TooManyMutations { found, limit }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::{KeySpan, Mutations};

    use super::*;
    use crate::write::{ExpectedKeyState, KeyCondition};

    const LIMITS: Limits = Limits {
        key_bytes: 4,
        value_bytes: 3,
        write_mutations: 2,
        write_bytes: 8,
        validated_rows: 100,
        page_bytes: 0,
        page_pairs: 0,
        timestamps: 5,
        lock_ttl: Duration::from_millis(6),
    };

    fn put(key: &'static [u8], value: &'static [u8]) -> Mutation<'static> {
        Mutation::Put { key, value, expire_at: 0 }
    }

    fn request(mutations: &[Mutation<'static>]) -> WriteRequest {
        let mutations = Mutations::of(mutations.iter().copied()).unwrap();
        WriteRequest { mutations, ..WriteRequest::default() }
    }

    #[test]
    fn limit_errors_contain_the_limit_and_the_actual_value() {
        let check = |mutations: &[Mutation<'static>]| LIMITS.check_request(&request(mutations)).unwrap_err();
        assert_eq!(LIMITS.check_key(b""), Err(LimitError::EmptyKey));
        assert_eq!(check(&[put(b"\0\0\0", b"")]), LimitError::KeyTooLarge { found: 6, limit: 4 });
        assert_eq!(check(&[put(b"a", b"1234")]), LimitError::ValueTooLarge { found: 4, limit: 3 });
        let many = [put(b"a", b""), put(b"a", b""), put(b"a", b"")];
        assert_eq!(check(&many), LimitError::TooManyMutations { found: 3, limit: 2 });
        let large = [put(b"aaaa", b"1"), put(b"bbbb", b"")];
        assert_eq!(check(&large), LimitError::WriteTooLarge { found: 9, limit: 8 });
        assert_eq!(LIMITS.check_request(&request(&[put(b"aaaa", b"123")])), Ok(()));
        let timestamps = |count| LIMITS.check_timestamp_count(NonZeroU32::new(count).unwrap());
        assert_eq!(timestamps(6), Err(LimitError::TooManyStamps { found: 6, limit: 5 }));
        assert_eq!(timestamps(5), Ok(()));
        let ttl = |ms| LIMITS.check_lock_ttl(Duration::from_millis(ms));
        assert_eq!((ttl(6), ttl(7)), (Ok(()), Err(LimitError::LockTooLong { found: 7, limit: 6 })));
    }

    #[test]
    fn the_longest_lockable_key_fits_into_a_lock_key() {
        let limits = Limits::default().for_locks();
        let longest = vec![7; limits.key_bytes];
        let lock = elastickv_mvcc::LockKey::encode(&longest, elastickv_types::Timestamp::MAX, u64::MAX);
        assert_eq!((lock.len(), limits.check_key(&longest)), (MAX_ROW_KEY_BYTES, Ok(())));
        assert!(limits.check_key(&[&longest[..], &[7]].concat()).is_err());
    }

    #[test]
    fn read_sets_and_conditions_count_towards_the_limits() {
        let reads = |keys: &[&[u8]], spans: &[(&[u8], &[u8])]| {
            let mut reads = ReadSet::builder(elastickv_types::Timestamp::MAX).unwrap();
            keys.iter().for_each(|key| reads.key(key).unwrap());
            spans.iter().for_each(|(start, end)| reads.span(KeySpan { start, end }));
            Some(reads.build())
        };
        let with = |reads| LIMITS.check_request(&WriteRequest { reads, ..request(&[put(b"a", b"1")]) });
        assert_eq!(with(reads(&[b"k"], &[])), Ok(()));
        assert_eq!(with(reads(&[], &[(b"", b"")])), Ok(()));
        let many = with(reads(&[b"k"], &[(b"", b"")]));
        assert_eq!(many, Err(LimitError::TooManyMutations { found: 3, limit: 2 }));
        assert_eq!(with(reads(&[b"kkkkk"], &[])), Err(LimitError::KeyTooLarge { found: 5, limit: 4 }));
        assert_eq!(with(reads(&[], &[(b"", b"kkkkk")])), Err(LimitError::KeyTooLarge { found: 5, limit: 4 }));
        let large = with(reads(&[], &[(b"kkkk", b"kkkk")]));
        assert_eq!(large, Err(LimitError::WriteTooLarge { found: 10, limit: 8 }));
        let condition = |key: &'static [u8]| WriteRequest {
            conditions: vec![KeyCondition { key: key.into(), expected: ExpectedKeyState::Absent }],
            ..request(&[put(b"a", b"1")])
        };
        assert_eq!(LIMITS.check_request(&condition(b"k")), Ok(()));
        assert_eq!(LIMITS.check_request(&condition(b"")), Err(LimitError::EmptyKey));
    }
}
