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

pub fn with_predecessor() -> Command {
    let mut reads = ReadSet::builder(START_TS).unwrap();
    reads.predecessor(RequestId::from_bytes([0x11; 16]), &["r".into()]).unwrap();
    let mutations = Mutations::of([PUT]).unwrap();
    let write = Write { commit_ts: COMMIT_TS, request_id: None, reads: Some(reads.build()), mutations };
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

fn bin(bytes: &[u8]) -> Vec<u8> {
    [&[0xc4, u8::try_from(bytes.len()).unwrap()], bytes].concat()
}

fn is_valid<T: serde::Serialize + serde::de::DeserializeOwned>(list: &[u8]) -> bool {
    encoding::decode::<T>(&bin(list)).is_ok()
}

#[test]
fn invalid_lists_are_rejected() {
    let delete = [0x91, 0xc4, 1, b'k'];
    assert!(is_valid::<Mutations>(&delete) && is_valid::<KeyList>(&bin(b"k")));
    assert!(!is_valid::<KeyList>(&bin(b"")));
    let unknown_field = [0x94, 0xc4, 1, b'k', 0xc4, 0, 1, 1];
    for invalid in [&[0x91, 0xc4, 0][..], &delete[..3], &[0x90], &unknown_field] {
        assert!(!is_valid::<Mutations>(invalid), "{invalid:x?}");
    }

    let write = |header: u8, request: &[u8], mutations: &[u8], rest: &[u8]| {
        is_valid::<Writes>(&[&[header, 5], &bin(request)[..], &bin(mutations), rest].concat())
    };
    assert!(write(0x93, &[0x11; 16], &delete, &[]));
    assert!(!write(0x93, &[0x11; 15], &delete, &[]) && !write(0x93, &[], &unknown_field, &[]));
    assert!(!write(0x94, &[], &delete, &[1]), "an unknown field");
    let reads = |at: u8, keys: &[u8], spans: &[u8]| {
        write(0x96, &[], &[], &[vec![at], bin(keys), bin(spans)].concat())
    };
    assert!(reads(1, &bin(b"k"), &[0x92, 0xc4, 0, 0xc4, 0]));
    assert!(!reads(0, &bin(b"k"), &[]) && !reads(1, &bin(b""), &[]) && !reads(1, &[], &delete));
}

#[test]
fn invalid_lists_cannot_be_built() {
    assert_eq!(Mutations::of([Mutation::Delete { key: b"" }]), Err(EmptyKey));
    assert_eq!(KeyList::of([&b""[..]]), Err(EmptyKey));
    assert!(ReadSet::builder(Timestamp::ZERO).is_none());
    assert_eq!(ReadSet::builder(timestamp(1)).unwrap().key(b""), Err(EmptyKey));
}

#[test]
fn decoded_values_share_the_memory_of_the_entry() {
    for command in [plain(), prewrite()] {
        let payload = encode_payload(&command);
        let mutations = match decode_payload(payload.clone()).unwrap() {
            Command::WriteBatch(batch) => batch.writes.iter().next().unwrap().mutations,
            Command::PreWrite(command) => command.mutations,
            other => panic!("{other:?}"),
        };
        assert!(mutations.iter().all(|mutation| payload.as_ptr_range().contains(&mutation.key().as_ptr())));
    }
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
        assert!(payload.len() <= HEAD_BYTES + batch.writes.encoded_len());
        let Ok(Command::WriteBatch(read)) = decode_payload(payload) else { panic!("it does not decode") };
        assert_eq!(read.bounds, bounds);
        assert_eq!(read.writes.iter().collect::<Vec<_>>(), writes);
        assert_eq!(read, batch);
    }
}
