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
        ("write-batch predecessor", writes::with_predecessor()),
        ("ceiling", Command::Ceiling(writes::bounds())),
        ("pre-write", writes::prewrite()),
        ("resolve", writes::resolve()),
        (
            "register-writer",
            Command::RegisterWriter(WriterRegistryRow { key: key(5), writer: writer("n1", 3) }),
        ),
        ("bootstrap", step(true, OperationStep::Bootstrap(Box::new(bootstrap)))),
        ("install", step(false, OperationStep::Install(Box::new(install)))),
        ("rewrap", step(true, OperationStep::Rewrap(BoundedList::new(vec![rewrapped]).unwrap()))),
        ("retire", step(true, OperationStep::Retire(retire))),
        ("enable-storage", step(true, OperationStep::EnableStorage { membership })),
        ("enable-raft", group(GroupChange::EnableRaft { membership })),
        ("activate", step(true, OperationStep::Activate { key: key(6), replaces: key(5) })),
        ("close", step(true, OperationStep::Close { key: key(5) })),
        ("raise-floor", group(GroupChange::RaiseFloor { keys: floor })),
        ("begin", phase(begin)),
        ("done", phase(OperationPhase::End(done))),
        ("refused", phase(OperationPhase::End(refused))),
        ("deadline-passed", phase(OperationPhase::End(OperationEnd::DeadlinePassed))),
        ("start-rewrite", job(JobChange::StartRewrite { rate: ByteRate::from_u64(20 << 20) })),
        ("pause", job(JobChange::Pause)),
        ("resume", job(JobChange::Resume)),
        ("set-rate", job(JobChange::SetRate { rate: None })),
        ("cancel", job(JobChange::Cancel)),
        ("finish", job(JobChange::Finish { log_encrypted: true, membership, under: key(3) })),
        ("raise-version", Command::RaiseVersion { to: crate::ClusterVersion(2), membership }),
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
    assert_eq!(with(1, 1), CodecError::Encrypted);
    assert_eq!(with(1, 2), CodecError::Kind { found: 2 });
}

#[test]
fn truncated_payloads_are_rejected() {
    for (name, _) in samples() {
        let raw = documented(name);
        assert!((0..raw.len()).all(|cut| decode_payload(raw.slice(..cut)).is_err()), "{name}");
    }
}

/// If a replica skipped an unknown field, it would diverge from the replicas that know the field.
#[test]
fn unknown_fields_are_rejected() {
    for (name, command) in samples() {
        let raw = encode_command(&command);
        // The array of the fields follows the header of a map and the name of the command.
        let longer = with_extra_field(&raw, 2 + usize::from(raw[1] & 0x1f));
        assert!(matches!(decode_command(longer), Err(CodecError::Command(_))), "{name}");
    }
    let unknown = error_after_replacing("close", b"\xa5Close", b"\xa5Other");
    assert!(unknown.contains("unknown variant `Other`"), "{unknown}");
}

/// Replaces some bytes of a documented command, and returns the error of the decoder.
fn error_after_replacing(name: &str, from: &[u8], to: &[u8]) -> String {
    let raw = documented(name);
    let at = raw.windows(from.len()).position(|window| window == from).unwrap();
    decode_payload([&raw[..at], to, &raw[at + from.len()..]].concat().into()).unwrap_err().to_string()
}

#[test]
fn out_of_range_values_are_rejected_with_a_reason() {
    let cases: [(&str, &[u8], &[u8], &str); 8] = [
        ("register-writer", b"\x03\xcf", b"\xce\x00\x01\x00\x00\xcf", "expected u16"),
        ("register-writer", b"\x92\x05", b"\x92\x00", "nonzero"),
        ("raise-floor", b"\x92\x05\xce\xff\xff\xff\xff", b"\x90", "a set has no keys or too many"),
        ("raise-floor", b"\x05\xce\xff\xff\xff\xff", b"\x06\x05", "another encoding"),
        ("install", b"\xa4raft", b"\xa4rows", "unknown variant"),
        ("install", b"\xc4\x04\xcc\xcc\xcc\xcc", b"\xc4\x00", "the wrapped key is empty"),
        ("install", b"file", b"fi\ne", "the KEK label is too long or has control characters"),
        ("pause", b"ops", b"o\ns", "a text is too long or has control characters"),
    ];
    for (name, from, to, reason) in cases {
        let error = error_after_replacing(name, from, to);
        assert!(error.contains(reason), "{name}: {error}");
    }
}

#[test]
fn debug_output_contains_no_secrets() {
    let printed: String = samples().iter().map(|(_, command)| format!("{command:?}")).collect();
    for secret in ["204, 204", "cccc", "72623859790382856", "gone"] {
        assert!(!printed.contains(secret), "{secret}");
    }
}

#[test]
fn lists_above_their_limit_are_rejected() {
    let cohort = |len| encoding::decode::<Cohort>(&encoding::encode(&vec![writer("n1", 1); len]));
    assert!(cohort(Cohort::MAX_LEN).is_ok());
    assert_eq!(cohort(Cohort::MAX_LEN + 1).unwrap_err().to_string(), "a list is too long");
}
