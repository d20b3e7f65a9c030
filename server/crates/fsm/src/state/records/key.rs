//! The keys under which the records of the state are stored.

use bytes::{Buf, Bytes};
use elastickv_types::{KeyId, LogIndex, ShortNodeId};

use super::RangeRecordKey;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum StateRecordKey {
    Cutover,
    Floor(KeyId),
    Sealed(KeyId),
    Control,
    Key(KeyId),
    Writer(KeyId, ShortNodeId),
    History(LogIndex),
    Job,
    ClusterVersion,
    Ranges(RangeRecordKey),
}

const CUTOVER: &[u8] = b"e/cutover";
const FLOOR: &[u8] = b"e/floor/";
const SEALED: &[u8] = b"e/sealed/";
const CONTROL: &[u8] = b"e/control";
const KEY: &[u8] = b"e/key/";
const WRITER: &[u8] = b"e/writer/";
const HISTORY: &[u8] = b"e/history/";
const JOB: &[u8] = b"e/job";
const CLUSTER_VERSION: &[u8] = b"e/version";
const RANGES: &[u8] = b"e/x/";

impl StateRecordKey {
    /// Common prefix of the keys of all records. No other key has this prefix.
    pub const PREFIX: &'static [u8] = b"e/";
    /// Length of the longest key.
    pub(super) const MAX_LEN: usize = HISTORY.len() + 8;
    /// The first key after all records.
    pub const END: &'static [u8] = b"e0";

    pub fn encode(self) -> Bytes {
        let id = |key: KeyId| key.get().to_be_bytes();
        Bytes::from(match self {
            Self::Cutover => CUTOVER.to_vec(),
            Self::Floor(key) => [FLOOR, &id(key)].concat(),
            Self::Sealed(key) => [SEALED, &id(key)].concat(),
            Self::Control => CONTROL.to_vec(),
            Self::Job => JOB.to_vec(),
            Self::ClusterVersion => CLUSTER_VERSION.to_vec(),
            Self::Ranges(key) => [RANGES, &key.encode()].concat(),
            Self::Key(key) => [KEY, &id(key)].concat(),
            Self::Writer(key, short) => [WRITER, &id(key), &short.get().to_be_bytes()].concat(),
            Self::History(index) => [HISTORY, &index.get().to_be_bytes()].concat(),
        })
    }

    /// Returns `None` if this is not the key of a record.
    pub fn decode(raw: &[u8]) -> Option<Self> {
        match raw {
            CUTOVER => return Some(StateRecordKey::Cutover),
            CONTROL => return Some(StateRecordKey::Control),
            JOB => return Some(StateRecordKey::Job),
            CLUSTER_VERSION => return Some(StateRecordKey::ClusterVersion),
            _ => {}
        }
        if let Some(rest) = raw.strip_prefix(RANGES) {
            return RangeRecordKey::decode(rest).map(StateRecordKey::Ranges);
        }
        if let Some(index) = raw.strip_prefix(HISTORY) {
            return Some(StateRecordKey::History(LogIndex::new(u64::from_be_bytes(index.try_into().ok()?))));
        }
        if let Some(mut rest) = raw.strip_prefix(WRITER) {
            let key = KeyId::from_u32(rest.try_get_u32().ok()?)?;
            let short = u16::from_be_bytes(rest.try_into().ok()?);
            return Some(StateRecordKey::Writer(key, ShortNodeId::new(short)));
        }
        let of_key = |prefix| key_id(raw.strip_prefix(prefix)?);
        let floor = || of_key(FLOOR).map(StateRecordKey::Floor);
        let sealed = || of_key(SEALED).map(StateRecordKey::Sealed);
        let key = || of_key(KEY).map(StateRecordKey::Key);
        floor().or_else(sealed).or_else(key)
    }
}

fn key_id(raw: &[u8]) -> Option<KeyId> {
    KeyId::from_u32(u32::from_be_bytes(raw.try_into().ok()?))
}
