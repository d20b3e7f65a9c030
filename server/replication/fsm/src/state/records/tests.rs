use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_test_support::random::SeededRandom;
use elastickv_types::{ByteRate, FullNodeId, GroupId, LocalEpoch, Purpose};

use crate::encoding::{decode, encode};
use crate::state::CompletedSteps;
use crate::tests::fixtures::*;
use crate::*;

const PAGE: &str = include_str!("../../../../../../docs/internals/formats/encryption-state.md");

/// Reads the example records from the table in the format documentation.
fn documented_records() -> BTreeMap<Bytes, Bytes> {
    let rows = PAGE.lines().filter(|line| line.contains("| `652f"));
    let rows = rows.map(|row| {
        let [_, key, _, value, _] = row.split('`').collect::<Vec<_>>().try_into().unwrap();
        (hex::decode(key).unwrap().into(), hex::decode(value).unwrap().into())
    });
    rows.collect()
}

fn refused(name: &str, text: &str) -> Rejection {
    Rejection::Refused { name: RefusalName::truncated(name), text: ReasonText::truncated(text) }
}

/// A control group with a record of each kind.
fn sample() -> GroupState {
    let mut control = ControlState {
        stage: EncryptionStage::FullyEncrypted { bootstrap: at(2), storage: at(5), raft: at(7) },
        cluster_version: ClusterVersion(2),
        control_index: Some(at(12)),
        keyring_version: Some(at(12)),
        ..ControlState::default()
    };
    control.keys.put(key(1), key_row(Purpose::Storage, KeyState::Retired { closed: at(10), at: at(12) }, 2));
    control.keys.put(key(2), key_row(Purpose::Raft, KeyState::Active, 2));
    control.keys.put(key(3), key_row(Purpose::Storage, KeyState::Active, 8));
    control.keys.put(key(4), key_row(Purpose::Raft, KeyState::Closed { at: at(11) }, 3));
    control.writers.put(key(3), writer("n1", 3));
    let done = ChangeResult { changed: true, first: at(9), key: Some(key(3)) };
    control.history.put(at(9), record(7, Ok(done)));
    control.history.put(at(10), record(8, Err(refused("NoKek", "no"))));
    control.history.restore(UnixMillis::new(1_700_000_000_000), Some(UnixMillis::new(1_690_000_000_000)));
    let install = StepId { kind: StepKind::Install, purpose: Some(Purpose::Raft), key: None };
    let installed = ChangeResult { changed: true, first: at(14), key: Some(key(4)) };
    control.running = Some(RunningOperation {
        origin: origin(9),
        kind: OperationKind::Rotate,
        purpose: Some(Purpose::Raft),
        since: UnixMillis::new(1_700_000_000_000),
        deadline: UnixMillis::new(1_700_000_060_000),
        begun: at(13),
        steps: CompletedSteps::new(vec![(install, installed)]).unwrap(),
    });
    control.job = Some(RewriteJob {
        origin: origin(10),
        begun: at(15),
        rate: ByteRate::from_u64(20 << 20),
        phase: JobPhase::Paused,
        changed: at(16),
    });
    let raft = LogEncryption {
        cutover: Some(at(7)),
        floor: BTreeMap::from([(key(4), at(11))]),
        last_encrypted: BTreeMap::from([(key(2), at(14))]),
    };
    GroupState { raft: Arc::new(raft), control: Some(Arc::new(control)), ..GroupState::default() }
}

fn read(records: impl IntoIterator<Item = (Bytes, Bytes)>) -> Result<GroupState, StateRecordError> {
    GroupState::from_records(GroupId::CONTROL, records)
}

#[test]
fn records_have_the_documented_encoding() {
    assert_eq!(BTreeMap::from_iter(sample().records()), documented_records());
    assert_eq!(read(documented_records()), Ok(sample()));
}

#[test]
fn fingerprint_has_the_documented_value() {
    let documented = documented("fingerprint")[..].try_into().unwrap();
    assert_eq!(sample().control.unwrap().fingerprint(), Fingerprint::new(documented));
}

#[test]
fn a_new_state_survives_a_round_trip() {
    assert_eq!(read([]), Ok(GroupState::new(GroupId::CONTROL)));
    let other = GroupId::from_u64(2).unwrap();
    assert_eq!(GroupState::from_records(other, []), Ok(GroupState::new(other)));
    assert_eq!(GroupState::new(other).records().next(), None);
}

/// A truncated message must not decode to the same state, and an unknown field must be an error.
#[test]
fn unknown_fields_of_records_are_rejected() {
    for (key, value) in documented_records() {
        let with = |value: Bytes| {
            let mut records = documented_records();
            records.insert(key.clone(), value);
            read(records)
        };
        for cut in 0..value.len() {
            assert_ne!(with(value.slice(..cut)), Ok(sample()), "{} cut at {cut}", key.escape_ascii());
        }
        assert!(with([&value[..], &[0]].concat().into()).is_err(), "{} with more", key.escape_ascii());
        if value[0] & 0xf0 == 0x90 {
            assert!(with(with_extra_field(&value, 0)).is_err(), "{} with a field", key.escape_ascii());
        }
    }
}

#[test]
fn invalid_record_keys_are_rejected() {
    for bad in [&b"e/"[..], b"e/\xa5Other", b"e/\x81\xa3Key\0", b"e/\xa3Job\0", b"x/\xa3Job"] {
        let error = read([(Bytes::from_static(bad), Bytes::new())]).unwrap_err();
        assert_eq!(error.reason, "is not supported by this build", "{bad:?}");
    }
    for key in sample().record_keys() {
        assert_eq!(StateRecordKey::decode(&key.encode()), Some(key));
    }
    let error = read([(vec![b'x'; 1 << 20].into(), Bytes::new())]).unwrap_err();
    assert_eq!(error.key, "x".repeat(40));
}

/// Changes the sample, writes and reads its records, and returns the error.
fn load_error(change: impl FnOnce(&mut GroupState)) -> String {
    let mut state = sample();
    change(&mut state);
    read(state.records()).unwrap_err().to_string()
}

fn control(state: &mut GroupState) -> &mut ControlState {
    Arc::make_mut(state.control.as_mut().unwrap())
}

#[test]
fn contradictory_records_are_rejected() {
    let with_keys = |ids: &[u32], row: KeyRow| {
        load_error(|state| ids.iter().for_each(|id| control(state).keys.put(key(*id), row.clone())))
    };
    let retiring = key_row(Purpose::Storage, KeyState::Retiring, 8);
    let second = with_keys(&[9], key_row(Purpose::Raft, KeyState::Active, 9));
    assert_eq!(second, "the record Key(KeyId(9)) is a second active key of its purpose");
    let waiting = with_keys(&[8, 9], key_row(Purpose::Raft, KeyState::Installed, 9));
    assert_eq!(waiting, "the record Key(KeyId(9)) is a second installed key of its purpose");
    assert_eq!(with_keys(&[3], retiring.clone()), "the record Control contradicts the active keys");
    let cutover = load_error(|state| Arc::make_mut(&mut state.raft).cutover = Some(at(8)));
    assert_eq!(cutover, "the record Cutover contradicts the encryption stage");
    let alone = documented_records().into_iter().filter(|(key, _)| key.ends_with(b"Cutover"));
    assert_eq!(read(alone).unwrap_err().reason, "contradicts the encryption stage");
    let orphan = load_error(|state| control(state).writers.put(key(1), writer("n1", 3)));
    assert!(orphan.ends_with("belongs to a key that is retired or does not exist"), "{orphan}");
    let state = KeyState::Retired { closed: at(10), at: at(12) };
    let wrapped = with_keys(&[1], KeyRow { state, ..key_row(Purpose::Storage, KeyState::Active, 2) });
    assert!(wrapped.ends_with("unless the key is retired"), "{wrapped}");
    let many = with_keys(&Vec::from_iter(100..=100 + MAX_KEYS as u32), retiring.clone());
    assert!(many.ends_with("exceeds the maximum number of keys"), "{many}");
    let late = with_keys(&[9], KeyRow { created_at: MAX_KEY_CREATION_TIME.saturating_add(1), ..retiring });
    assert!(late.ends_with("has a creation time that is too late"), "{late}");
    let twice = load_error(|state| control(state).history.put(at(11), record(7, Ok(unchanged()))));
    assert!(twice.ends_with("is a second record of its operation"), "{twice}");
}

#[test]
fn duplicate_records_are_rejected() {
    let records: Vec<_> = sample().records().collect();
    let twice = records.iter().flat_map(|record| [record.clone(), record.clone()]);
    assert_eq!(read(twice).unwrap_err().reason, "exists twice");
    assert_eq!(read(records.into_iter().rev()), Ok(sample()));
}

#[test]
fn control_records_of_other_groups_are_rejected() {
    let other = GroupId::from_u64(2).unwrap();
    let error = GroupState::from_records(other, sample().records()).unwrap_err();
    assert_eq!(error.reason, "is only allowed in the control group");
    let keys = documented_records().into_iter().filter(|(key, _)| key.starts_with(b"e/\x81\xa3Key"));
    assert_eq!(read(keys).unwrap_err().reason, "exists without the record Control");
}

fn framed(records: &[(Bytes, Bytes)]) -> Vec<u8> {
    let mut out = vec![1];
    for part in records.iter().flat_map(|(key, value)| [key, value]) {
        out.extend_from_slice(&(part.len() as u16).to_be_bytes());
        out.extend_from_slice(part);
    }
    out
}

#[test]
fn reading_mutated_records_does_not_panic() {
    let seed: Vec<_> = sample().records().collect();
    crate::fuzz::records(&framed(&seed));
    let mut accepted = 0;
    for round in 0..40_000 {
        let rng = SeededRandom::shared(round);
        let mut records = seed.clone();
        for _ in 0..=below(&rng, 2) {
            let at = below(&rng, records.len());
            match below(&rng, 4) {
                0 => drop(records.remove(at)),
                1 => records[at].1 = seed[below(&rng, seed.len())].1.clone(),
                _ => {
                    let mut value = records[at].1.to_vec();
                    let place = below(&rng, value.len());
                    value[place] = rng.u64() as u8;
                    records[at].1 = value.into();
                }
            }
        }
        accepted += u32::from(read(records.clone()).is_ok());
        let outcome = std::panic::catch_unwind(|| crate::fuzz::records(&framed(&records)));
        assert!(outcome.is_ok(), "round {round}");
    }
    assert!(accepted > 1000, "{accepted} were accepted");
}

/// Returns at least one rejection of each kind.
fn rejections() -> Vec<Rejection> {
    use RequiredKeyState::{Active, Closed, Held, Installed, Retiring};
    let operation = origin(7).operation;
    let [n1, n2] = ["n1", "n2"].map(FullNodeId::of_name);
    let [one, two] = [3, 4].map(LocalEpoch::new);
    let (early, late) = (UnixMillis::new(5), UnixMillis::new(6));
    let states = [
        KeyState::Installed,
        KeyState::Active,
        KeyState::Retiring,
        KeyState::Closed { at: at(7) },
        KeyState::Retired { closed: at(8), at: at(9) },
    ];
    let wrong_state = states.into_iter().zip([Installed, Active, Retiring, Closed, Held]);
    let wrong_state =
        wrong_state.map(|(found, wanted)| Rejection::KeyStateWrong { key: key(2), found, wanted });
    let mut rejections = vec![
        Rejection::NotControlGroup,
        Rejection::LocalEpochRollback { key: key(2), node: n1, proposed: one, last: two },
        Rejection::NodeIdCollision { key: key(2), node: n1, holder: n2 },
        Rejection::OperationRunning { running: operation, kind: OperationKind::Rotate, begun: at(9) },
        Rejection::OperationNotRunning { operation },
        Rejection::OperationIdExpired { operation },
        Rejection::OperationIdUntimed { operation },
        Rejection::OperationIdAhead { operation, created: late, at: early },
        Rejection::OperationIdReused { operation, kind: OperationKind::Retire },
        Rejection::StepNotOfOperation { kind: OperationKind::Close },
        Rejection::DeadlineNotReached { deadline: late, at: early },
        Rejection::DeadlinePassed { deadline: late },
        refused("GateRefused", "n3 does not answer"),
        refused("", "without a name"),
        Rejection::MembershipChanged { named: log_id(1, 2), effective: Some(log_id(3, 4)) },
        Rejection::MembershipChanged { named: log_id(1, 2), effective: None },
        Rejection::NotBootstrapped,
        Rejection::BootstrappedOtherwise { first: at(9) },
        Rejection::UnknownKey { key: key(2) },
        Rejection::KeyIdUsed { key: key(2) },
        Rejection::KeyPurposeWrong { key: key(2), found: Purpose::Raft },
        Rejection::CloseIndexWrong { key: key(2), closed: at(9), named: at(8) },
        Rejection::NotInKeyFloor { key: key(2) },
        Rejection::FloorHoldsOwnKey { key: key(2) },
        Rejection::RewrapIncomplete { key: key(2) },
        Rejection::RewrapTwice { key: key(2) },
        Rejection::CommitmentWrong { key: key(2) },
        Rejection::TooManyKeys { key: key(2) },
        Rejection::CreatedTooLate { key: key(2), created: late },
        Rejection::FloorBeforeCutover,
        Rejection::RowsNotEncrypted,
        Rejection::JobRunning { job: operation, begun: at(9) },
        Rejection::UnknownJob { job: operation },
        Rejection::JobOver { job: operation, since: at(9) },
    ];
    rejections.extend(wrong_state);
    rejections
}

#[test]
fn rejections_survive_a_round_trip() {
    let mut codes = std::collections::BTreeSet::new();
    for kept in rejections() {
        codes.insert(kept.code());
        assert_eq!(decode(&encode(&kept)), Ok(kept));
    }
    assert_eq!(codes, (1..=33).collect());
}

/// The size of a record is limited, so that the whole history fits into one section of a snapshot.
#[test]
fn largest_history_record_fits_its_limit() {
    let wide = "x".repeat(600);
    let (actor, reason) = (ActorName::truncated(&wide), ReasonText::truncated(&wide));
    let largest = OperationRecord { actor, reason, ..record(7, Err(refused(&wide, &wide))) };
    let raw = encode(&largest).len() + StateRecordKey::History(at(u64::MAX)).encode().len();
    assert!((1200..1325).contains(&raw), "{raw} bytes");
}
