//! The payload of `DUMP` and `RESTORE`.
//!
//! ```text
//! payload  type u8 ‖ value ‖ RDB version u16 ‖ CRC-64 of all earlier bytes
//! ```
//!
//! The version and the checksum are little-endian. A new encoding always gets a new type number. So a payload of any
//! version is accepted if its type is known.

use bytes::{Buf, BufMut, Bytes};

use super::rdb::{MemoryBudget, RdbReader, put_length, put_sequence, put_string};
use super::stream::{StreamFormat, non_negative, put_stream};
use crate::commands::streams::StreamContent;
use crate::error::{CommandError, Result};
use crate::number::{parse_float, parse_integer};

/// From this version on, the type numbers after 21 are those of Valkey.
const FIRST_VALKEY_VERSION: u16 = 80;

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const SORTED_SET_WITH_TEXT_SCORES: u8 = 3;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const LIST_ZIPLIST: u8 = 10;
const SET_INTSET: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_OF_ZIPLISTS: u8 = 14;
const STREAM: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const LIST_OF_LISTPACKS: u8 = 18;
const STREAM_WITH_COUNTERS: u8 = 19;
const SET_LISTPACK: u8 = 20;
const STREAM_WITH_ACTIVITY: u8 = 21;
const VALKEY_HASH_WITH_EXPIRY: u8 = 22;
const HASH_WITH_EXPIRY: u8 = 24;
const HASH_LISTPACK_WITH_EXPIRY: u8 = 25;
const STREAM_WITH_PRODUCERS: u8 = 26;
const STREAM_WITH_RELEASES: u8 = 27;

/// A node of a list is either one large element or a listpack.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// The name, the value and the expiry time.
type HashField = (Bytes, Bytes, Option<u64>);

#[cfg_attr(test, derive(PartialEq, Debug))]
pub(super) enum Value {
    String(Bytes),
    List(Vec<Bytes>),
    Set(Vec<Bytes>),
    SortedSet(Vec<(Bytes, f64)>),
    Hash(Vec<HashField>),
    Stream(StreamContent),
}

impl Value {
    /// Uses the oldest version that can express the value, so that old servers accept the payload.
    pub fn to_payload(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out.put_u16_le(match out.first() {
            Some(&HASH_WITH_EXPIRY) => 12,
            Some(&STREAM_WITH_COUNTERS) => 10,
            _ => 9,
        });
        out.put_u64_le(elastickv_crc::crc64_redis(&out));
        out
    }

    pub fn from_payload(payload: &Bytes) -> Result<Self> {
        let (body, version) =
            verify(payload).ok_or(CommandError::fixed("ERR DUMP payload version or checksum are wrong"))?;
        let budget = MemoryBudget::new();
        let mut reader = RdbReader { input: payload.slice_ref(body), budget: &budget };
        match reader.value(version) {
            Some(value) if !reader.input.has_remaining() && !value.is_empty_collection() => Ok(value),
            _ if budget.is_exceeded() => {
                Err(CommandError::fixed("ERR the value is too large for one RESTORE"))
            }
            _ => Err(CommandError::fixed("ERR Bad data format")),
        }
    }

    fn is_empty_collection(&self) -> bool {
        match self {
            Self::String(_) | Self::Stream(_) => false,
            Self::List(elements) | Self::Set(elements) => elements.is_empty(),
            Self::SortedSet(members) => members.is_empty(),
            Self::Hash(fields) => fields.is_empty(),
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::String(value) => {
                out.put_u8(STRING);
                put_string(out, value);
            }
            Self::List(elements) | Self::Set(elements) => {
                out.put_u8(if matches!(self, Self::List(_)) { LIST } else { SET });
                put_sequence(out, elements, |out, element| put_string(out, element));
            }
            Self::SortedSet(members) => {
                out.put_u8(SORTED_SET);
                put_sequence(out, members, |out, (member, score)| {
                    put_string(out, member);
                    out.put_f64_le(*score);
                });
            }
            Self::Hash(fields) => put_hash(out, fields),
            Self::Stream(stream) => {
                out.put_u8(STREAM_WITH_COUNTERS);
                put_stream(out, stream);
            }
        }
    }
}

/// Expiry times are stored relative to the earliest one, plus one. Zero means that the field does not expire.
fn put_hash(out: &mut Vec<u8>, fields: &[HashField]) {
    let earliest = fields.iter().filter_map(|(_, _, expire_at)| *expire_at).min();
    out.put_u8(if earliest.is_some() { HASH_WITH_EXPIRY } else { HASH });
    out.extend(earliest.into_iter().flat_map(u64::to_le_bytes));
    put_sequence(out, fields, |out, (name, value, expire_at)| {
        if let Some(earliest) = earliest {
            put_length(out, expire_at.map_or(0, |time| (time - earliest).saturating_add(1)));
        }
        put_string(out, name);
        put_string(out, value);
    });
}

/// Verifies the checksum. Returns the body (the type and the value) and the version.
pub(super) fn verify(payload: &[u8]) -> Option<(&[u8], u16)> {
    let (covered, checksum) = payload.split_last_chunk()?;
    let (body, version) = covered.split_last_chunk()?;
    (elastickv_crc::crc64_redis(covered) == u64::from_le_bytes(*checksum))
        .then_some((body, u16::from_le_bytes(*version)))
}

impl RdbReader<'_> {
    fn value(&mut self, version: u16) -> Option<Value> {
        let is_valkey = version >= FIRST_VALKEY_VERSION;
        Some(match self.byte()? {
            STRING => Value::String(self.string()?),
            LIST => Value::List(self.sequence(Self::string)?),
            LIST_ZIPLIST => Value::List(self.ziplist()?),
            LIST_OF_ZIPLISTS => Value::List(self.sequence(Self::ziplist)?.into_iter().flatten().collect()),
            LIST_OF_LISTPACKS => Value::List(self.sequence(Self::list_node)?.into_iter().flatten().collect()),
            SET => Value::Set(self.sequence(Self::string)?),
            SET_INTSET => Value::Set(self.intset()?),
            SET_LISTPACK => Value::Set(self.listpack()?),
            SORTED_SET => {
                Value::SortedSet(self.sequence(|reader| Some((reader.string()?, reader.score()?)))?)
            }
            SORTED_SET_WITH_TEXT_SCORES => {
                Value::SortedSet(self.sequence(|reader| Some((reader.string()?, reader.text_score()?)))?)
            }
            SORTED_SET_ZIPLIST => Value::SortedSet(tuples(self.ziplist()?, scored_member)?),
            SORTED_SET_LISTPACK => Value::SortedSet(tuples(self.listpack()?, scored_member)?),
            HASH => Value::Hash(self.sequence(|reader| Some((reader.string()?, reader.string()?, None)))?),
            HASH_ZIPLIST => Value::Hash(tuples(self.ziplist()?, |[name, value]| Some((name, value, None)))?),
            HASH_LISTPACK => {
                Value::Hash(tuples(self.listpack()?, |[name, value]| Some((name, value, None)))?)
            }
            HASH_WITH_EXPIRY if !is_valkey => Value::Hash(self.hash_with_expiry()?),
            HASH_LISTPACK_WITH_EXPIRY if !is_valkey => Value::Hash(self.hash_listpack_with_expiry()?),
            VALKEY_HASH_WITH_EXPIRY if is_valkey => Value::Hash(self.sequence(Self::valkey_hash_field)?),
            STREAM => Value::Stream(self.stream(StreamFormat::Original)?),
            STREAM_WITH_COUNTERS => Value::Stream(self.stream(StreamFormat::WithCounters)?),
            STREAM_WITH_ACTIVITY => Value::Stream(self.stream(StreamFormat::WithActivity)?),
            STREAM_WITH_PRODUCERS if !is_valkey => Value::Stream(self.stream(StreamFormat::WithProducers)?),
            STREAM_WITH_RELEASES if !is_valkey => Value::Stream(self.stream(StreamFormat::WithReleases)?),
            _ => return None,
        })
    }

    fn list_node(&mut self) -> Option<Vec<Bytes>> {
        match self.length()? {
            PLAIN_NODE => Some(vec![self.string()?]),
            PACKED_NODE => self.listpack(),
            _ => None,
        }
    }

    fn score(&mut self) -> Option<f64> {
        self.little_endian(8).map(f64::from_bits).filter(|score| !score.is_nan())
    }

    fn text_score(&mut self) -> Option<f64> {
        match self.byte()? {
            255 => Some(f64::NEG_INFINITY),
            254 => Some(f64::INFINITY),
            253 => None,
            len => parse_float(&self.take(len.into())?),
        }
    }

    fn hash_with_expiry(&mut self) -> Option<Vec<HashField>> {
        let earliest = self.little_endian(8)?;
        self.sequence(|reader| {
            let expire_at = match reader.length()?.checked_sub(1) {
                Some(offset) => Some(non_negative(earliest.checked_add(offset)?)?),
                None => None,
            };
            Some((reader.string()?, reader.string()?, expire_at))
        })
    }

    fn hash_listpack_with_expiry(&mut self) -> Option<Vec<HashField>> {
        let _earliest = self.little_endian(8)?;
        tuples(self.listpack()?, |[name, value, expire_at]| {
            let expire_at = u64::try_from(parse_integer(&expire_at)?).ok()?;
            Some((name, value, (expire_at != 0).then_some(expire_at)))
        })
    }

    fn valkey_hash_field(&mut self) -> Option<HashField> {
        Some((self.string()?, self.string()?, non_negative(self.little_endian(8)?)))
    }
}

fn scored_member([member, score]: [Bytes; 2]) -> Option<(Bytes, f64)> {
    Some((member, parse_float(&score)?))
}

/// Converts each group of `N` elements.
fn tuples<const N: usize, T>(
    elements: Vec<Bytes>,
    convert: impl Fn([Bytes; N]) -> Option<T>,
) -> Option<Vec<T>> {
    match elements.as_chunks() {
        (groups, []) => groups.iter().cloned().map(convert).collect(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Adds a version and a valid checksum.
    fn parse(body: &[u8]) -> Result<Value> {
        let mut payload = [body, &[12, 0]].concat();
        payload.put_u64_le(elastickv_crc::crc64_redis(&payload));
        Value::from_payload(&payload.into())
    }

    fn strings(texts: &[&'static str]) -> Vec<Bytes> {
        texts.iter().copied().map(Bytes::from).collect()
    }

    fn examples() -> Vec<(&'static [u8], Value)> {
        vec![
            (b"\0\xc1\x18\xfc", Value::String("-1000".into())),
            (b"\0\xc3\x05\x0c\0a\xe0\x02\0", Value::String("aaaaaaaaaaaa".into())),
            (b"\x0b\x0c\x02\0\0\0\x02\0\0\0\xff\xff\x07\0", Value::Set(strings(&["-1", "7"]))),
            (b"\x14\x0e\x0e\0\0\0\x02\0\x82hi\x03\xdf\xfe\x02\xff", Value::Set(strings(&["hi", "-2"]))),
            (
                b"\x0e\x01\x14\x14\0\0\0\x10\0\0\0\x03\0\0\x02hi\x04\xf6\x02\xfe\x9c\xff",
                Value::List(strings(&["hi", "5", "-100"])),
            ),
            (
                b"\x03\x02\x01a\x031.5\x01b\xfe",
                Value::SortedSet(vec![("a".into(), 1.5), ("b".into(), f64::INFINITY)]),
            ),
            (
                b"\x18\x64\0\0\0\0\0\0\0\x02\x03\x01f\x01v\0\x01g\x01w",
                Value::Hash(vec![("f".into(), "v".into(), Some(102)), ("g".into(), "w".into(), None)]),
            ),
            (STREAM_EXAMPLE, stream_example()),
        ]
    }

    /// One entry with shared fields, which is pending for the consumer `c` of the group `g`.
    const STREAM_EXAMPLE: &[u8] = b"\x13\x01\x10\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0\
        \x1d\x1d\0\0\0\x0a\0\x01\x01\0\x01\x01\x01\x81f\x02\0\x01\x02\x01\0\x01\0\x01\x81v\x02\x04\x01\xff\
        \x01\x05\0\x05\0\0\0\x01\
        \x01\x01g\x05\0\x01\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x01\
        \x01\x01c\x09\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0";

    fn stream_example() -> Value {
        use crate::commands::streams::*;
        let id = StreamId { ms: 5, sequence: 0 };
        Value::Stream(StreamContent {
            state: StreamState { last_id: id, max_deleted_id: StreamId::MIN, entries_added: 1 },
            entries: vec![StreamEntry { id, fields: strings(&["f", "v"]) }],
            groups: vec![GroupContent {
                name: "g".into(),
                position: GroupPosition { last_delivered_id: id, entries_read: Some(1) },
                consumers: vec![Consumer { name: "c".into(), seen_at: 9, active_at: Some(9) }],
                pending: vec![PendingEntry { id, consumer: "c".into(), delivered_at: 9, deliveries: 1 }],
            }],
        })
    }

    #[test]
    fn examples_are_decoded_and_survive_a_round_trip() {
        for (body, value) in examples() {
            assert_eq!(parse(body).unwrap(), value);
            assert_eq!(Value::from_payload(&value.to_payload().into()).unwrap(), value);
        }
    }

    #[test]
    fn the_checksum_is_that_of_redis() {
        assert!(Value::from_payload(&Bytes::from_static(b"\0\x01v\x06\0\x07\xe5\xa62\xecm\xb6]")).is_ok());
        assert!(Value::from_payload(&Bytes::from_static(b"\0\x01w\x06\0\x07\xe5\xa62\xecm\xb6]")).is_err());
    }

    #[test]
    fn huge_lengths_are_rejected() {
        for head in [b"\0".as_slice(), b"\x01", b"\x0f", b"\0\xc3\x01"] {
            assert!(parse(&[head, b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff\0"].concat()).is_err());
        }
    }

    proptest! {
        #[test]
        fn damaged_payloads_cause_no_panic(changes: Vec<(usize, u8)>, count in 1_usize..4) {
            for (body, _) in examples() {
                let mut damaged = body.to_vec();
                changes.iter().take(count).for_each(|(position, byte)| damaged[position % body.len()] = *byte);
                drop(parse(&damaged));
            }
        }
    }
}
