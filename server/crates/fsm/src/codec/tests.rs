use std::collections::BTreeSet;

use elastickv_types::{ByteRate, Commitment, Purpose};

use super::*;
use crate::command::*;
use crate::tests::fixtures::*;

mod writes;

fn new_key(id: u32) -> NewKey {
    NewKey {
        id: key(id),
        wrapping: wrapping(0xcc),
        commitment: Commitment::new([0xdd; 32]),
        created: UnixMillis::new(1_700_000_000_001),
        cohort: Cohort::new(vec![writer("n1", 0), writer("n2", 0xffff)]).unwrap(),
    }
}

/// One command of each kind, with the name of its block in the format documentation.
pub(super) fn samples() -> Vec<(&'static str, Command)> {
    let step = |last, step| Command::Step(StepCommand { origin: origin(7), last, step });
    let group = |change| Command::Group(GroupCommand { origin: origin(7), change });
    let phase = |phase| Command::Operation(OperationCommand { origin: origin(7), phase });
    let job = |change| Command::Job(JobCommand { origin: origin(7), change });
    let membership = log_id(2, 7);
    let rewrapped =
        RewrappedKey { key: key(5), commitment: Commitment::new([0xdd; 32]), wrapping: wrapping(0xee) };
    let done = OperationEnd::Done { changed: true, first: at(300) };
    let refused = OperationEnd::Refused {
        name: RefusalName::truncated("GateRefused"),
        text: ReasonText::new("n3 does not answer").unwrap(),
    };
    let bootstrap = BootstrapStep { storage: new_key(0x1122_3344), raft: new_key(0x5566_7788), membership };
    let install = InstallStep { purpose: Purpose::Raft, key: new_key(6), replaces: key(5) };
    let retire = RetireStep { key: key(5), closed: at(44), membership };
    let floor = KeyIdSet::new(BTreeSet::from([key(5), key(0xffff_ffff)])).unwrap();
    let begin = OperationPhase::Begin {
        kind: OperationKind::Rotate,
        purpose: Some(Purpose::Storage),
        since: UnixMillis::new(1_700_000_000_000),
        deadline: UnixMillis::new(1_700_000_060_000),
        membership,
    };
    vec![
        ("write-batch", writes::full()),
        ("write-batch plain", writes::plain()),
        ("02", Command::Ceiling(writes::bounds())),
        ("10", writes::prewrite()),
        ("11", writes::resolve()),
        ("03", Command::RegisterWriter(WriterRegistryRow { key: key(5), writer: writer("n1", 3) })),
        ("04", step(true, OperationStep::Bootstrap(Box::new(bootstrap)))),
        ("05-01", step(false, OperationStep::Install(Box::new(install)))),
        ("05-02", step(true, OperationStep::Rewrap(BoundedList::new(vec![rewrapped]).unwrap()))),
        ("05-03", step(true, OperationStep::Retire(retire))),
        ("05-04", step(true, OperationStep::EnableStorage { membership })),
        ("05-05", group(GroupChange::EnableRaft { membership })),
        ("05-06", step(true, OperationStep::Activate { key: key(6), replaces: key(5) })),
        ("05-07", step(true, OperationStep::Close { key: key(5) })),
        ("05-08", group(GroupChange::RaiseFloor { keys: floor })),
        ("05-09-begin", phase(begin)),
        ("05-09-done", phase(OperationPhase::End(done))),
        ("05-09-refused", phase(OperationPhase::End(refused))),
        ("05-09-deadline", phase(OperationPhase::End(OperationEnd::DeadlinePassed))),
        ("12-01", job(JobChange::StartRewrite { rate: ByteRate::from_u64(20 << 20) })),
        ("12-02", job(JobChange::Pause)),
        ("12-03", job(JobChange::Resume)),
        ("12-04", job(JobChange::SetRate { rate: None })),
        ("12-05", job(JobChange::Cancel)),
        ("12-06", job(JobChange::Finish { log_sealed: true, membership, under: key(3) })),
    ]
}

#[test]
fn commands_have_the_documented_encoding() {
    for (name, command) in samples() {
        assert_eq!(hex::encode(encode_payload(&command)), hex::encode(documented(name)), "{name}");
        assert_eq!(decode_payload(documented(name)), Ok(command), "{name}");
    }
}

#[test]
fn unknown_header_bytes_are_rejected() {
    let with = |at: usize, byte: u8| {
        let mut raw = documented("write-batch").to_vec();
        raw[at] = byte;
        decode_payload(raw.into()).unwrap_err()
    };
    assert_eq!(with(0, 2), CodecError::Format { found: 2 });
    assert_eq!(with(1, 1), CodecError::Sealed);
    assert_eq!(with(1, 2), CodecError::Kind { found: 2 });
    for opcode in [0x01].into_iter().chain(0x06..=0x0f).chain(0x13..=0x1f).chain(0x24..=0xff) {
        assert_eq!(with(2, opcode), CodecError::Opcode { found: opcode });
    }
    assert_eq!(with(3, 2), CodecError::Version { opcode: 0, found: 2 });
}

#[test]
fn truncated_payloads_are_rejected_unless_they_are_a_valid_shorter_batch() {
    for (name, _) in samples() {
        let raw = documented(name);
        for cut in 0..raw.len() {
            let read = decode_payload(raw.slice(..cut));
            // Some commands are still valid if they are truncated exactly between two fields.
            let ends: &[usize] = match name {
                "write-batch" => &[4, 13, 22],
                "write-batch plain" => &[4],
                "02" => &[4, 13],
                "10" => &[4, 13, 22, 31, 39],
                "11" => &[4, 13, 22, 24, 27],
                _ => &[],
            };
            assert_eq!(read.is_ok(), ends.contains(&cut), "{name} cut at {cut}");
        }
    }
}

/// If a replica skipped an unknown field, it would diverge from the replicas that know the field.
#[test]
fn unknown_fields_are_rejected() {
    for (name, _) in samples() {
        let raw = [&documented(name)[..], &UNKNOWN_FIELD].concat();
        let found = decode_payload(raw.into());
        let opcode = documented(name)[2];
        assert_eq!(found, Err(CodecError::Unknown { opcode }), "{name}");
    }
    let sub_tag = [&[1, 0, 5, 1, 0x52, 0x00][..], &documented("05-07")[11..]].concat();
    assert!(matches!(decode_payload(sub_tag.into()), Err(CodecError::Unknown { opcode: 5 })));
}

/// Encodes a message and returns the reason if the decoder finds it invalid.
fn decode(opcode: Opcode, message: &impl Message) -> Result<(), &'static str> {
    let mut out = BytesMut::new();
    put(opcode, message, &mut out);
    let raw = out.freeze();
    decode_command(raw.clone()).map(drop).map_err(|error| match error {
        CodecError::Invalid { opcode, reason } if opcode == raw[0] => reason,
        other => panic!("{other:?}"),
    })
}

fn decode_change(change: wire::Change, last: bool) -> Result<(), &'static str> {
    let origin = Some(fields::origin_to_wire(&origin(7)));
    decode(Opcode::KeyChange, &wire::KeyChange { change: Some(change), last, origin })
}

#[test]
fn out_of_range_values_are_rejected_with_a_reason() {
    let writer = |node, epoch| Some(wire::Writer { node, epoch, token: 1 });
    let register =
        |key, writer| decode(Opcode::RegisterWriter, &wire::Registration { key, writer }).unwrap_err();
    assert_eq!(register(1, writer(1, 0x1_0000)), "the local epoch does not fit into two bytes");
    assert_eq!(register(1, writer(0, 1)), "node id 0 is invalid");
    assert_eq!(register(0, writer(1, 1)), "key id 0 is invalid");
    assert_eq!(register(1, None), "the registration has no writer");

    let change = |change, last| decode_change(change, last).unwrap_err();
    let floor = |keys| wire::Change::RaiseFloor(wire::RaiseFloor { keys });
    assert_eq!(change(floor(vec![]), false), "the key floor has no keys or too many");
    assert_eq!(change(floor((1..=1025).collect()), false), "the key floor has no keys or too many");
    assert_eq!(change(floor(vec![2, 1]), false), "the ids of the key floor are not sorted");
    assert_eq!(change(floor(vec![1]), true), "a change to the log of a group cannot end an operation");
    let install = |purpose| wire::Change::Install(wire::Install { purpose, key: None, replaces: 1 });
    assert_eq!(change(install(3), false), "unknown key purpose");
    assert_eq!(change(install(0x101), false), "unknown key purpose");
    assert_eq!(change(install(1), false), "the new key is missing");
    let cutover = wire::Change::EnableStorage(wire::Cutover { membership: None });
    assert_eq!(change(cutover, false), "the membership is missing");
}

#[test]
fn debug_output_contains_no_secrets() {
    let printed: String = samples().iter().map(|(_, command)| format!("{command:?}")).collect();
    for secret in ["204, 204", "cccc", "72623859790382856", "gone"] {
        assert!(!printed.contains(secret), "{secret}");
    }
}

/// A list can need fifty times more memory after decoding. So the decoder must check the limits of a list first.
#[test]
fn list_limits_are_checked_before_decoding() {
    let rewrapped = wire::Rewrapped {
        key: 5,
        commitment: Bytes::from_static(&[0xdd; 32]),
        wrapping: Some(fields::wrapping_to_wire(&wrapping(1))),
    };
    let rewrap = |keys: Vec<wire::Rewrapped>| decode_change(wire::Change::Rewrap(list_of(1, &keys)), false);
    assert!(rewrap(vec![rewrapped.clone(); MAX_KEYS]).is_ok());
    assert_eq!(rewrap(vec![rewrapped; MAX_KEYS + 1]), Err("too many keys are rewrapped"));
    let empty = wire::Rewrapped { key: 0, commitment: Bytes::new(), wrapping: None };
    let short = "a list element is too short or too long";
    assert_eq!(rewrap(vec![empty]), Err(short));
    let install = |cohort: Vec<wire::Writer>| {
        let without_cohort = NewKey { cohort: Cohort::default(), ..new_key(6) };
        let key = [fields::new_key_to_wire(&without_cohort), list_of(5, &cohort)].concat().into();
        let install = wire::Install { purpose: 1, key: Some(key), replaces: 5 };
        decode_change(wire::Change::Install(install), false)
    };
    let one = fields::writer_to_wire(&writer("n1", 1));
    assert!(install(vec![one.clone(); 1024]).is_ok());
    assert_eq!(install(vec![one; 1025]), Err("the cohort is too large"));
    assert_eq!(install(vec![wire::Writer { node: 0, epoch: 0, token: 0 }]), Err(short));
}

fn list_of(field: u32, elements: &[impl Message]) -> Bytes {
    let mut out = Vec::new();
    elements.iter().for_each(|element| prost::encoding::message::encode(field, element, &mut out));
    out.into()
}
