//! Tests the encoding of write batches and transactions.

use elastickv_types::{RequestId, Timestamp};

use super::*;

const COMMIT_TS: Timestamp = Timestamp::from_u64(0x4142_4344_4546_4748);
const START_TS: Timestamp = Timestamp::from_u64(0x4142_4344_4546_4747);
const EXPIRY: u64 = 0x3132_3334_3536_3738;
const PUT: Mutation<'_> = Mutation::Put { key: b"k", value: b"v", expire_at: 0 };
const DELETE: Mutation<'_> = Mutation::Delete { key: b"gone" };

pub fn bounds() -> TimestampBounds {
    TimestampBounds { ceiling: timestamp(0x1112_1314_1516_1718), oldest: timestamp(0x2122_2324_2526_2728) }
}

/// A write batch in which every field is set.
pub fn full() -> Command {
    let mut reads = ReadSet::builder(START_TS).unwrap();
    reads.key(b"r").unwrap();
    reads.span(KeySpan { start: b"s", end: b"t" });
    reads.span(KeySpan { start: b"", end: b"" });
    let mutations = [PUT, Mutation::Put { key: b"e", value: b"", expire_at: EXPIRY }, DELETE];
    let write = Write {
        commit_ts: COMMIT_TS,
        request_id: Some(RequestId::from_bytes([0x11; 16])),
        reads: Some(reads.build()),
        mutations: Mutations::of(mutations).unwrap(),
    };
    Command::WriteBatch(WriteBatch { bounds: bounds(), writes: Writes::of(&[write]) })
}

pub fn plain() -> Command {
    let mutations = Mutations::of([PUT]).unwrap();
    let write = Write { commit_ts: COMMIT_TS, request_id: None, reads: None, mutations };
    Command::WriteBatch(WriteBatch { writes: Writes::of(&[write]), ..WriteBatch::default() })
}

pub fn prewrite() -> Command {
    let (expires_at, mutations) = (UnixMillis::new(EXPIRY), Mutations::of([PUT, DELETE]).unwrap());
    Command::PreWrite(PreWriteCommand { at: COMMIT_TS, start_ts: START_TS, expires_at, mutations })
}

pub fn resolve() -> Command {
    let keys = KeyList::of([&b"k"[..], b"gone"]).unwrap();
    Command::Resolve(ResolveCommand { at: COMMIT_TS, start_ts: START_TS, commit: true, keys })
}

fn batch(message: &[u8]) -> Result<Command, CodecError> {
    decode_payload([&[1, 0, 0, 1], message].concat().into())
}

fn part(field: u8, bytes: &[u8]) -> Vec<u8> {
    [&[field << 3 | 2, u8::try_from(bytes.len()).unwrap()], bytes].concat()
}

fn fixed64(field: u8, value: u64) -> Vec<u8> {
    [&[field << 3 | 1][..], &value.to_le_bytes()].concat()
}

/// Decodes a batch that contains one write with these fields.
fn write(fields: &[u8]) -> Result<Command, CodecError> {
    batch(&part(3, fields))
}

fn mutation(fields: &[u8]) -> Result<Command, CodecError> {
    write(&part(6, fields))
}

const UNKNOWN: Result<Command, CodecError> = Err(CodecError::Unknown { opcode: 0 });

fn invalid(reason: &'static str) -> Result<Command, CodecError> {
    Err(CodecError::Invalid { opcode: 0, reason })
}

/// If a batch had two valid encodings, decoding an entry and encoding it again could change its bytes.
#[test]
fn non_canonical_write_batches_are_rejected() {
    assert!(mutation(&[0x0a, 1, b'k']).is_ok());
    assert!(mutation(&[0x0a, 1, b'k', 0x12, 1, b'v']).is_ok());
    assert!(mutation(&[0x0a, 1, b'k', 0x18, 1]).is_ok());
    assert!(mutation(&[&[0x0a, 1, b'k'][..], &fixed64(4, 9)].concat()).is_ok());
    let zero = fixed64(4, 0);
    for other in [
        &[0x0a, 1, b'k', 0x12, 0][..],           // an empty value must be omitted
        &[0x0a, 1, b'k', 0x18, 0],               // a false flag must be omitted
        &[0x0a, 1, b'k', 0x18, 2],               // a flag must be 0 or 1
        &[0x0a, 0x81, 0, b'k'],                  // this length must take one byte
        &[0x0a, 1, b'k', 0x0a, 1, b'k'],         // the key must not occur twice
        &[0x0a, 1, b'k', 0x28, 1],               // field 5 is unknown
        &[&[0x0a, 1, b'k'], &zero[..]].concat(), // an expiry of zero must be omitted
    ] {
        assert_eq!(mutation(other), UNKNOWN, "{other:x?}");
    }
    for number in [1, 3] {
        assert_eq!(write(&fixed64(number, 0)), UNKNOWN, "a timestamp of zero must be omitted");
    }
    for number in [1, 2] {
        assert_eq!(batch(&fixed64(number, 0)), UNKNOWN, "a bound of zero must be omitted");
    }
    assert_eq!(batch(&[fixed64(2, 1), fixed64(1, 1)].concat()), UNKNOWN, "bounds in another order");
    let reads = |fields: &[u8]| write(&[&fixed64(3, 5), fields].concat());
    let key = part(6, &[0x0a, 1, b'k']);
    for other in [
        part(5, &part(1, b"")),                            // an empty start must be omitted
        part(5, &part(2, b"")),                            // an empty end must be omitted
        part(5, &[part(2, b"b"), part(1, b"a")].concat()), // the start must come before the end
        [part(5, b""), part(4, b"k")].concat(),            // keys must come before spans
        [key.clone(), part(4, b"k")].concat(),             // keys must come before mutations
        [part(4, b"k"), part(2, &[0x11; 16])].concat(),
        [key, fixed64(1, 5)].concat(),
    ] {
        assert_eq!(reads(&other), UNKNOWN, "{other:x?}");
    }
}

#[test]
fn invalid_writes_are_rejected_with_a_reason() {
    assert_eq!(mutation(&[0x12, 1, b'v']), invalid("a key is empty"));
    assert_eq!(mutation(&[0x0a, 0]), invalid("a key is empty"));
    let both = "a deletion has a value or an expiry time";
    assert_eq!(mutation(&[0x0a, 1, b'k', 0x12, 1, b'v', 0x18, 1]), invalid(both));
    assert_eq!(mutation(&[&[0x0a, 1, b'k', 0x18, 1][..], &fixed64(4, 9)].concat()), invalid(both));
    for len in [0, 15, 17] {
        assert_eq!(write(&part(2, &[0x11; 17][..len])), invalid("the request id does not have 16 bytes"));
    }
    let untimed = "a read set has no timestamp";
    assert_eq!(write(&part(4, b"k")), invalid(untimed));
    assert_eq!(write(&part(5, b"")), invalid(untimed));
    assert_eq!(write(&[fixed64(3, 5), part(4, b"")].concat()), invalid("a key is empty"));
    assert_eq!(Mutations::of([Mutation::Delete { key: b"" }]), Err(EmptyKey));
    assert!(ReadSet::builder(Timestamp::ZERO).is_none());
    assert_eq!(ReadSet::builder(timestamp(1)).unwrap().key(b""), Err(EmptyKey));
}

#[test]
fn non_canonical_transactions_are_rejected() {
    let read = |opcode: u8, message: &[u8]| decode_payload([&[1, 0, opcode, 1], message].concat().into());
    let unknown = |opcode| Err(CodecError::Unknown { opcode });
    let key = part(4, b"k");
    for number in [1, 2, 3] {
        assert_eq!(read(0x10, &fixed64(number, 0)), unknown(0x10));
    }
    assert_eq!(read(0x10, &[fixed64(2, 1), fixed64(1, 1)].concat()), unknown(0x10));
    assert_eq!(read(0x10, &key), unknown(0x10));
    assert_eq!(read(0x11, &[0x18, 0]), unknown(0x11));
    assert_eq!(read(0x11, &[&key[..], &[0x18, 1]].concat()), unknown(0x11));
    assert_eq!(read(0x11, &part(6, &part(1, b"k"))), unknown(0x11));
    let empty = |opcode| Err(CodecError::Invalid { opcode, reason: "a key is empty" });
    assert_eq!(read(0x11, &part(4, b"")), empty(0x11));
    assert_eq!(read(0x10, &part(6, &part(1, b""))), empty(0x10));
    assert_eq!(KeyList::of([&b""[..]]), Err(EmptyKey));
}

fn all_kinds_of_mutations() -> Mutations {
    let long = vec![7; 70_000];
    let keys: [&[u8]; 2] = [b"k", &long];
    let values: [&[u8]; 3] = [b"", b"k", &long];
    let puts = keys.iter().flat_map(|key| values.iter().map(move |value| (*key, *value)));
    let with_expiry = puts.flat_map(|put| [0, 1, u64::MAX].map(|expire_at| (put, expire_at)));
    let puts = with_expiry.map(|((key, value), expire_at)| Mutation::Put { key, value, expire_at });
    Mutations::of(puts.chain(keys.iter().map(|key| Mutation::Delete { key }))).unwrap()
}

#[test]
fn write_batches_survive_a_round_trip() {
    let mut reads = ReadSet::builder(timestamp(u64::MAX)).unwrap();
    let long = vec![7; 70_000];
    [&b"k"[..], &long].into_iter().for_each(|key| reads.key(key).unwrap());
    for (start, end) in [(&b""[..], &b""[..]), (b"", b"b"), (b"a", b""), (b"a", &long), (b"b", b"a")] {
        reads.span(KeySpan { start, end });
    }
    let reads = [None, ReadSet::builder(timestamp(1)).map(ReadSetBuilder::build), Some(reads.build())];
    let mut writes = Vec::new();
    for (commit_ts, reads) in [0, 1, u64::MAX].map(timestamp).into_iter().zip(reads) {
        for request_id in [None, Some(RequestId::from_bytes([0; 16]))] {
            for mutations in [Mutations::default(), all_kinds_of_mutations()] {
                writes.push(Write { commit_ts, request_id, reads: reads.clone(), mutations });
            }
        }
    }
    for bounds in [TimestampBounds::default(), bounds(), TimestampBounds { oldest: timestamp(0), ..bounds() }]
    {
        let batch = WriteBatch { bounds, writes: Writes::of(&writes) };
        let payload = encode_payload(&Command::WriteBatch(batch.clone()));
        assert_eq!(payload.len(), 4 + batch.encoded_len());
        let Ok(Command::WriteBatch(read)) = decode_payload(payload) else { panic!("it does not decode") };
        assert_eq!(read.bounds, bounds);
        assert_eq!(read.writes.iter().collect::<Vec<_>>(), writes);
        assert_eq!(read, batch);
    }
}
