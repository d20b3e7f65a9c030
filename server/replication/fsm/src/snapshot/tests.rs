use std::path::Path;

use bytes::Bytes;
use elastickv_mvcc::LockKey;
use elastickv_test_support::memory_files::MemoryFiles;
use elastickv_types::{GroupId, RequestId, Timestamp};

use super::*;
use crate::command::UnixMillis;
use crate::state::{CommitPosition, GroupState, LogEncryption, RequestTable, TransactionOutcome};
use crate::tests::fixtures::*;

const END_BYTES: usize = 29;

fn head() -> SnapshotHead {
    SnapshotHead {
        group: GroupId::CONTROL,
        applied: AppliedState {
            last: Some(log_id(3, 9)),
            generation: Generation::FIRST,
            state: GroupState {
                last_commit_ts: Timestamp::from_unix_ms(5),
                ceiling: Timestamp::from_unix_ms(7),
                oldest: Timestamp::from_unix_ms(3),
                horizon: Some(UnixMillis::new(2)),
                transaction_horizon: Some(Timestamp::from_u64(3)),
                membership: Some(log_id(1, 0)),
                ..GroupState::new(GroupId::CONTROL)
            },
        },
        membership: MembershipRecord {
            id: Some(log_id(1, 0)),
            body: Bytes::from_static(b"members"),
            admitted: [elastickv_types::FullNodeId::of_name("n1")].into(),
        },
        keyring_version: None,
    }
}

fn requests() -> [(RequestId, CommitPosition); 2] {
    [(request(1), position(7, 8)), (request(2), position(5, 6))]
}

fn transactions() -> [(Timestamp, TransactionOutcome); 2] {
    let committed = TransactionOutcome::Committed(position(9, 3));
    [(timestamp(4), TransactionOutcome::RolledBack), (timestamp(5), committed)]
}

fn locks() -> [(Bytes, Bytes); 2] {
    [b"a", b"b"].map(|key| (LockKey::encode(key, timestamp(6), 7), Bytes::from_static(b"encrypted")))
}

/// Writes a snapshot and returns its bytes. `fill` adds the content.
fn write(head: &SnapshotHead, fill: impl FnOnce(&mut SnapshotWriter)) -> (Vec<u8>, SnapshotSummary) {
    let (files, path) = (MemoryFiles::default(), Path::new("/snapshot"));
    let mut writer = SnapshotWriter::create(&files, path, head).unwrap();
    fill(&mut writer);
    let summary = writer.finish().unwrap();
    (files.get(path).unwrap(), summary)
}

fn open(file: &[u8], group: GroupId) -> Result<SnapshotReader, SnapshotFileError> {
    let (files, path) = (MemoryFiles::default(), Path::new("/snapshot"));
    files.put(path, file.to_vec());
    SnapshotReader::open(&files, path, group)
}

fn read(file: &[u8]) -> Result<Vec<(Bytes, Bytes)>, SnapshotFileError> {
    let mut reader = open(file, GroupId::CONTROL)?;
    assert_eq!(*reader.head(), head());
    let mut rows = Vec::new();
    while let Some(section) = reader.next_section()? {
        match section {
            SnapshotSection::Requests(found) => assert_eq!(found, requests()),
            SnapshotSection::Transactions(found) => assert_eq!(found, transactions()),
            SnapshotSection::Locks(found) => assert_eq!(found.collect::<Vec<_>>(), locks()),
            SnapshotSection::Rows(more) => rows.extend(more),
        }
    }
    Ok(rows)
}

#[test]
fn every_damaged_byte_and_every_truncation_is_detected() {
    let (whole, summary) = write(&head(), |writer| {
        requests().into_iter().for_each(|(request, first)| writer.request(&request, first).unwrap());
        transactions().into_iter().for_each(|(start, outcome)| writer.transaction(start, outcome).unwrap());
        locks().into_iter().for_each(|(key, value)| writer.lock(&key, &value).unwrap());
        for (key, value) in [("a", "1"), ("b", ""), ("c", "333")] {
            writer.row(key.as_bytes(), value.as_bytes()).unwrap();
        }
    });
    assert_eq!(
        (summary.rows, summary.bytes, summary.crc32c),
        (3, whole.len() as u64, elastickv_crc::crc32c(&whole))
    );
    assert!(whole.starts_with(&documented("header v1")));
    assert_eq!(read(&whole).unwrap().len(), 3);
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x40;
        assert!(read(&damaged).is_err(), "byte {at}");
        assert!(read(&whole[..at]).is_err(), "cut at {at}");
    }
    assert!(read(&[&whole[..], b"x"].concat()).is_err(), "one extra byte");
}

/// Like [`head`], but for a group whose log is encrypted.
fn cut_over() -> SnapshotHead {
    let mut head = head();
    head.group = GroupId::from_u64(2).unwrap();
    let raft = LogEncryption { cutover: Some(at(0x305)), ..LogEncryption::default() };
    let ownership = crate::Ownership::initial(head.group).into();
    head.applied.state = GroupState { raft: raft.into(), control: None, ownership, ..head.applied.state };
    head.keyring_version = Some(at(77));
    head
}

#[test]
fn the_header_contains_the_raft_cutover() {
    let head = cut_over();
    let (whole, _) = write(&head, |_| {});
    assert!(whole.starts_with(&documented("header v2")));
    let read = |file: &[u8]| open(file, head.group).map(|reader| reader.head().clone());
    assert_eq!(read(&whole).unwrap(), head);

    // The reader skips additional header fields from newer releases.
    let later = [&whole[..8], &[0, 20], &whole[10..26], b"more", &whole[26..]].concat();
    assert_eq!(read(&later).unwrap(), head);
    for len in [0, 15, 17, 1025, 0xffff_u16] {
        let wrong = [&whole[..8], &len.to_be_bytes(), &whole[10..]].concat();
        assert!(matches!(read(&wrong), Err(SnapshotFileError::Damaged { .. })), "{len}");
    }

    // The header must agree with the state section.
    let mut other = whole.clone();
    other[25] ^= 1;
    assert!(read(&other).unwrap_err().to_string().ends_with("have different cutovers"));
    let mut later = whole.clone();
    later[17] ^= 1;
    assert!(read(&later).unwrap_err().to_string().ends_with("have different ceilings"));
    let old = [&b"EKVTHLC1"[..], &whole[10..18], &whole[26..]].concat();
    assert!(read(&old).unwrap_err().to_string().ends_with("have different cutovers"));
    let unknown = [&b"EKVTHLC3"[..], &whole[8..]].concat();
    assert!(matches!(read(&unknown), Err(SnapshotFileError::HeaderUnknownMagic { .. })));
    for cut in 0..26 {
        assert!(read(&whole[..cut]).is_err(), "cut at {cut}");
    }
}

/// Reads a snapshot that contains these sections after the state.
fn of_sections(sections: &[(u8, Vec<u8>)]) -> Result<(), SnapshotFileError> {
    let (mut whole, _) = write(&head(), |_| {});
    whole.truncate(whole.len() - END_BYTES);
    let rows = sections.iter().filter(|(tag, _)| *tag == TAG_ROWS).count() as u64;
    let end = [rows, sections.len() as u64 + 2].map(u64::to_be_bytes).concat();
    for (tag, body) in sections.iter().chain([&(TAG_END, end)]) {
        let framed = [&[*tag], &(body.len() as u64).to_be_bytes()[..], body].concat();
        whole.extend([&framed[..], &elastickv_crc::crc32c(&framed).to_be_bytes()].concat());
    }
    let mut reader = open(&whole, GroupId::CONTROL)?;
    while reader.next_section()?.is_some() {}
    Ok(())
}

#[track_caller]
fn refused(sections: &[(u8, Vec<u8>)], reason: &str) {
    let error = of_sections(sections).unwrap_err().to_string();
    assert!(error.ends_with(reason), "{error}");
}

fn section_of(requests: &[(RequestId, CommitPosition)]) -> (u8, Vec<u8>) {
    let parts = requests.iter().map(|(request, first)| {
        let numbers = [first.commit_ts.get(), first.index.get()].map(u64::to_be_bytes).concat();
        [&request.as_bytes()[..], &numbers].concat()
    });
    (TAG_REQUESTS, parts.collect::<Vec<_>>().concat())
}

#[test]
fn invalid_requests_are_rejected() {
    let [one, other] = requests();
    let (first, second) = (section_of(&[one]), section_of(&[other]));
    let row = (TAG_ROWS, vec![0, 0, 0, 1, b'a', 0, 0, 0, 0]);
    of_sections(&[first.clone(), second.clone(), row.clone()]).unwrap();
    refused(&[section_of(&[other, one])], "its requests are not in order");
    refused(&[section_of(&[one, one])], "its requests are not in order");
    refused(&[second, first.clone()], "its requests are not in order");
    refused(&[row, first.clone()], "a section is out of order");
    let cut = first.1[..31].to_vec();
    refused(&[(TAG_REQUESTS, cut)], "it contains an incomplete request");
    let untimed = RequestId::from_bytes([0x11; 16]);
    refused(&[section_of(&[(untimed, one.1)])], "contains no time");
    let numbered = |number: u64| {
        let tail = (1 << 63 | number).to_be_bytes();
        let id = [&one.0.as_bytes()[..8], &tail].concat();
        (RequestId::from_slice(&id).unwrap(), one.1)
    };
    let many: Vec<_> = (0..=RequestTable::MAX_LEN as u64).map(numbered).collect();
    of_sections(&[section_of(&many[1..])]).unwrap();
    refused(&[section_of(&many)], "it contains too many requests");
}

#[test]
fn invalid_transactions_and_locks_are_rejected() {
    let transaction = |start: u64, kind: u8, numbers: u64| {
        let numbers = numbers.to_be_bytes().repeat(2);
        (TAG_TRANSACTIONS, [&start.to_be_bytes()[..], &[kind], &numbers].concat())
    };
    let pair = |key: &[u8]| [&(key.len() as u32).to_be_bytes()[..], key, &[0; 4]].concat();
    let lock = |key| (TAG_LOCKS, pair(&LockKey::encode(key, Timestamp::from_u64(6), 7)));
    let row = (TAG_ROWS, pair(b"a"));
    of_sections(&[transaction(1, 0, 0), transaction(2, 1, 5), lock(b"b"), lock(b"c"), row.clone()]).unwrap();
    refused(&[transaction(2, 0, 0), transaction(2, 0, 0)], "its transactions are not in order");
    for wrong in [transaction(2, 0, 5), transaction(2, 2, 0)] {
        refused(&[wrong], "has an unknown outcome");
    }
    refused(&[(TAG_TRANSACTIONS, vec![0; 24])], "it contains an incomplete transaction");
    refused(&[lock(b"b"), transaction(1, 0, 0)], "a section is out of order");
    refused(&[row, lock(b"b")], "a section is out of order");
    refused(&[lock(b"b"), lock(b"a")], "its rows are not in key order");
    refused(&[(TAG_LOCKS, pair(b"no lock at all, and longer"))], "its user key is not terminated");
}

#[test]
fn sections_match_their_documentation() {
    let first = position(0x4142_4344_4546_4748, 9);
    let mut start = 0;
    let (whole, _) = write(&head(), |writer| {
        start = writer.bytes() as usize;
        writer.request(&request(0), first).unwrap();
        writer.transaction(timestamp(0x4142_4344_4546_4747), TransactionOutcome::Committed(first)).unwrap();
    });
    let sections = [documented("section requests"), documented("section over")].concat();
    assert_eq!(hex::encode(&whole[start..whole.len() - END_BYTES]), hex::encode(sections));
}

#[test]
fn the_cluster_version_is_checked_before_the_state_is_decoded() {
    let open_with = |version: u32| {
        let body = [&version.to_be_bytes()[..], b"the state of a later build"].concat();
        let section = [&[TAG_STATE][..], &(body.len() as u64).to_be_bytes(), &body].concat();
        let checksum = elastickv_crc::crc32c(&section).to_be_bytes();
        open(&[&documented("header v1")[..], &section, &checksum].concat(), GroupId::CONTROL)
    };
    let newest = crate::SupportedVersions::of_this_build().newest.0;
    assert!(matches!(open_with(newest + 1), Err(SnapshotFileError::Unsupported { .. })));
    assert!(matches!(open_with(newest), Err(SnapshotFileError::Damaged { .. })));
}

/// If unknown fields were ignored, the replica would continue without a part of the state.
#[test]
fn unknown_fields_in_the_state_are_rejected() {
    let head = cut_over();
    assert_eq!(SnapshotHead::decode(&head.encode()), Ok(head.clone()));
    assert!(SnapshotHead::decode(&with_extra_field(&head.encode(), 0)).is_err(), "after the records");
    let end = 1 + encoding::encode(&head).len();
    let (fields, records) = (head.encode().slice(..end), head.encode().slice(end..));
    let longer = [with_extra_field(&fields, 1), records].concat();
    assert!(SnapshotHead::decode(&longer.into()).is_err(), "before the records");
}

#[test]
fn the_state_section_has_the_documented_encoding() {
    assert_eq!(hex::encode(cut_over().encode()), hex::encode(documented("state")));
}
