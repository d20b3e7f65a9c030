//! Snapshot files (docs/internals/formats/snapshot.md).

use std::path::Path;

use bytes::Bytes;
use elastickv_fsm::{
    AppliedState, CommitPosition, Generation, GroupState, MembershipRecord, SnapshotHead, SnapshotReader,
    SnapshotWriter, TransactionOutcome,
};
use elastickv_mvcc::LockKey;
use elastickv_test_support::memory_files::MemoryFiles;
use elastickv_types::{FullNodeId, GroupId, LogId, LogIndex, RequestId, Term, Timestamp};

use super::{COSTLY_BYTES, bin, repeated, target};
use crate::{FuzzTarget, MemoryLimit};

const FILE: &str = "/snapshot";

/// The limit covers two copies of the file, one copy of a section, and a map of the records. The map is larger than the
/// records in the file, because its nodes may be half empty.
const MEMORY: MemoryLimit = MemoryLimit { factor: 12, fixed: 10 << 10 };

pub const SNAPSHOT: FuzzTarget = target("snapshot", snapshot, snapshots, costly_snapshots, MEMORY);

fn section(tag: u8, body: &[u8]) -> Vec<u8> {
    let framed = [&[tag], &(body.len() as u64).to_be_bytes()[..], body].concat();
    let crc = elastickv_crc::crc32c(&framed);
    [framed, crc.to_be_bytes().to_vec()].concat()
}

/// Snapshots with valid checksums and as many elements as possible. Each element is empty or very short.
fn costly_snapshots() -> Vec<Vec<u8>> {
    let header = [&b"EKVTHLC1"[..], &[0; 8]].concat();
    // The version and the head of an empty control group, up to its list of admitted nodes.
    let head = b"\0\0\0\x01\x92\x94\x01\x93\xc0\0\x95\0\0\0\xc0\xc0\x93\xc0\xc4\0";
    let state_with = |admitted: &[u8], records: &[u8]| {
        [&header[..], &section(1, &[head, admitted, &[0xc0], &bin(records)].concat())].concat()
    };
    let state = |records: &[u8]| state_with(&[0x90], records);
    let floor =
        |key: u16| [bin(&[&b"e/\x81\xa5Floor\xcd"[..], &key.to_be_bytes()].concat()), bin(&[1])].concat();
    let rows = (0..COSTLY_BYTES as u32 / 11).flat_map(|row| {
        let key = row.to_be_bytes();
        [&[0, 0, 0, 3], &key[1..], &[0; 4]].concat()
    });
    let request = |number: u32| {
        let id = [&[1, 2, 3, 4, 5, 6, 0x70, 0, 0x80, 0, 0, 0], &number.to_be_bytes()[..]].concat();
        [id, vec![0; 16]].concat()
    };
    let finished = |start: u64| [&start.to_be_bytes()[..], &[0; 17]].concat();
    let lock = |key: u32| {
        let key = [&[9; 3], &key.to_be_bytes()[..]].concat();
        let key = LockKey::encode(&key, Timestamp::from_u64(1), 1);
        [&(key.len() as u32).to_be_bytes()[..], &key, &[0; 4]].concat()
    };
    let with_section = |tag: u8, body: Vec<u8>| [state(&[]), section(tag, &body)].concat();
    vec![
        state(&bin(&[]).repeat(COSTLY_BYTES / 2)),
        state(&(256..COSTLY_BYTES as u16 / 17).flat_map(floor).collect::<Vec<_>>()),
        state_with(&repeated(&[1], COSTLY_BYTES), &[]),
        state(&[bin(&[0; COSTLY_BYTES]), bin(&[0])].concat()),
        with_section(2, rows.collect()),
        with_section(4, (1..COSTLY_BYTES as u64 / 25).flat_map(finished).collect()),
        with_section(5, (1..COSTLY_BYTES as u32 / 30).flat_map(lock).collect()),
        with_section(3, (1..COSTLY_BYTES as u32 / 32).flat_map(request).collect()),
    ]
}

fn snapshots() -> Vec<Vec<u8>> {
    let files = MemoryFiles::shared();
    let head = SnapshotHead {
        group: GroupId::CONTROL,
        keyring_version: None,
        applied: AppliedState {
            last: Some(LogId::new(Term::new(3), LogIndex::new(9))),
            generation: Generation::FIRST,
            state: GroupState {
                last_commit_ts: Timestamp::from_unix_ms(7),
                ..GroupState::new(GroupId::CONTROL)
            },
        },
        membership: MembershipRecord {
            id: None,
            body: Bytes::from_static(b"members"),
            admitted: [FullNodeId::of_name("n1")].into(),
        },
    };
    let mut writer =
        SnapshotWriter::create(&*files, Path::new(FILE), &head).expect("the snapshot is created");
    for request in 0..20_u8 {
        let id = RequestId::from_bytes([1, 2, 3, 4, 5, 6, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, request]);
        let first =
            CommitPosition { commit_ts: Timestamp::from_u64(request.into()), index: LogIndex::new(1) };
        writer.request(&id, first).expect("the request is written");
    }
    for number in 0..20_u8 {
        writer
            .transaction(Timestamp::from_u64(number.into()), TransactionOutcome::RolledBack)
            .expect("the transaction is written");
    }
    for number in 0..20_u8 {
        let key = LockKey::encode(&[number; 5], Timestamp::from_u64(7), 9);
        writer.lock(&key, &[5; 20]).expect("the lock is written");
    }
    for row in 0..20_u8 {
        writer.row(&[row; 12], &[row; 40]).expect("the row is written");
    }
    writer.finish().expect("the snapshot is finished");
    files.get(Path::new(FILE)).into_iter().collect()
}

fn snapshot(data: &[u8]) {
    let files = MemoryFiles::shared();
    files.put(Path::new(FILE), data.to_vec());
    if let Ok(mut reader) = SnapshotReader::open(&*files, Path::new(FILE), GroupId::CONTROL) {
        while let Ok(Some(_)) = reader.next_section() {}
    }
}
