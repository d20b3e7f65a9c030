//! Sample protobuf messages about the encryption status of nodes.

use std::collections::BTreeMap;

use elastickv_admin::client::{RpcFailure, Survey};
use elastickv_admin::encryption::reports::MemberReply;
use elastickv_proto::v1;
use elastickv_proto::v1::Verdict::{self, Blocks, NotAsked, Warns};
use elastickv_types::ErrorReason;

use crate::samples::NOW;

pub const OPERATION: [u8; 16] = [1, 0x93, 0x7a, 0x5e, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, 1];
pub const OLD_KEY: u32 = 286_331_153;
pub const STORAGE_KEY: u32 = 305_419_896;
pub const RAFT_KEY: u32 = 2_596_069_104;

const DAY_MS: u64 = 24 * 3600 * 1000;

fn kek(version: &str) -> v1::Kek {
    v1::Kek { provider: "file".to_owned(), key: "kek.bin".to_owned(), version: version.to_owned() }
}

fn full_id(name: &str) -> u64 {
    name.parse::<elastickv_types::NodeName>().unwrap().full_id().get()
}

pub fn key(id: u32, purpose: v1::Purpose, state: v1::KeyState, age_days: u64) -> v1::EncryptionKey {
    let writer = |name: &str, local_epoch| v1::Writer {
        full_node_id: full_id(name),
        node_name: if name == "n9" { String::new() } else { name.to_owned() },
        local_epoch,
    };
    v1::EncryptionKey {
        key_id: id,
        purpose: purpose.into(),
        state: state.into(),
        created_index: 184_100,
        created_ms: NOW - age_days * DAY_MS,
        kek: Some(kek("b9a0478b")),
        commitment: vec![0xdd; 32].into(),
        writers: vec![writer("n1", 7), writer("n2", 9), writer("n9", 3)],
        ..v1::EncryptionKey::default()
    }
}

fn keys() -> Vec<v1::EncryptionKey> {
    use v1::{KeyState, Purpose};
    let raft = v1::EncryptionKey {
        last_encrypted: vec![v1::LastEncrypted { group_id: 1, index: 184_299 }],
        ..key(RAFT_KEY, Purpose::Raft, KeyState::Active, 30)
    };
    vec![
        key(OLD_KEY, Purpose::Storage, KeyState::Retiring, 92),
        key(STORAGE_KEY, Purpose::Storage, KeyState::Active, 3),
        raft,
    ]
}

fn member_key(key_id: u32, purpose: v1::Purpose, epoch: u32, encryptions: u64) -> v1::MemberKey {
    v1::MemberKey {
        key_id,
        purpose: purpose.into(),
        unwrapped: true,
        local_epoch: epoch,
        encryptions,
        registered_epoch: Some(epoch),
        encrypting_key: key_id != OLD_KEY,
        ..v1::MemberKey::default()
    }
}

fn member_facts(name: &str, epoch: u32) -> v1::MemberFacts {
    use v1::Purpose::{Raft, Storage};
    v1::MemberFacts {
        node_name: name.to_owned(),
        full_node_id: full_id(name),
        encryption_enabled: true,
        kek: Some(kek("b9a0478b")),
        sidecar_present: true,
        sidecar_index: 184_102,
        stage: Some(v1::EncryptionStage {
            name: v1::encryption_stage::Name::StorageEncrypted.into(),
            bootstrap_index: Some(184_100),
            storage_index: Some(184_102),
            ..Default::default()
        }),
        control_index: Some(184_102),
        fingerprint: vec![0xab; 32].into(),
        keyring_version: Some(184_100),
        keys: vec![
            member_key(OLD_KEY, Storage, epoch, 0),
            member_key(STORAGE_KEY, Storage, epoch, 133_143_986),
            member_key(RAFT_KEY, Raft, epoch, 12),
        ],
        groups: vec![v1::MemberGroup { group_id: 1, applied_index: 184_302, ..v1::MemberGroup::default() }],
        unix_ms: NOW,
        kek_last_success_ms: Some(NOW - DAY_MS),
        syncs_directories: true,
        ..v1::MemberFacts::default()
    }
}

fn status_response(facts: v1::MemberFacts) -> v1::EncryptionStatusResponse {
    v1::EncryptionStatusResponse {
        facts: Some(facts),
        leader: "n2".to_owned(),
        has_quorum: true,
        keys: keys(),
        ..v1::EncryptionStatusResponse::default()
    }
}

/// Three healthy members. Values are encrypted, the log is not.
pub fn encrypted() -> MemberReply {
    let members = [("n1", 7), ("n2", 9), ("n3", 8)];
    members.map(|(name, epoch)| (name.to_owned(), Ok(status_response(member_facts(name, epoch))))).into()
}

/// Five members during an unfinished rotation. n1 has every problem that causes a warning. n3 does not answer. n4 runs
/// a build without encryption. n5 was started without encryption.
pub fn troubled() -> MemberReply {
    let mut faulty = member_facts("n1", 0xFF01);
    faulty.sidecar_index = 184_000;
    faulty.previous_kek = Some(kek("00112233"));
    faulty.groups[0].waits_for_key = Some(STORAGE_KEY);
    faulty.keys[1].unwrapped = false;
    faulty.keys[1].encrypting_key = false;
    let message = "the KEK can not be reached".to_owned();
    faulty.keys[1].closed_by = Some(v1::Reason { name: "KekUnavailable".to_owned(), message });
    faulty.keys[2].encryptions = 268_800_000_000;
    let off = v1::MemberFacts {
        encryption_enabled: false,
        kek: None,
        sidecar_present: false,
        keys: Vec::new(),
        ..member_facts("n5", 0)
    };
    let mut leader = status_response(v1::MemberFacts { kek: Some(kek("c0ffee00")), ..member_facts("n2", 9) });
    leader.keys[2].created_ms = NOW - 100 * DAY_MS;
    leader.running = Some(rotation(v1::OperationState::Running));
    leader.previous_kek = Some(v1::PreviousKek {
        may_go: false,
        waiting: vec![waiting("n1", "its log starts at index 180001, but must start after 180012")],
    });
    let refusal = RpcFailure::Refused {
        address: "10.0.0.14:50051".parse().unwrap(),
        reason: ErrorReason::UnknownCall,
        message: "unknown RPC".to_owned(),
        details: Default::default(),
    };
    BTreeMap::from([
        ("n1".to_owned(), Ok(status_response(faulty))),
        ("n2".to_owned(), Ok(leader)),
        ("n4".to_owned(), Err(refusal)),
        ("n5".to_owned(), Ok(status_response(off))),
    ])
}

/// A cluster without keys.
pub fn clear(survey: &Survey) -> MemberReply {
    let name = v1::encryption_stage::Name::Cleartext.into();
    let answer = |node_name: &str| {
        let facts = v1::MemberFacts {
            node_name: node_name.to_owned(),
            encryption_enabled: true,
            kek: Some(kek("b9a0478b")),
            stage: Some(v1::EncryptionStage { name, ..Default::default() }),
            ..Default::default()
        };
        v1::EncryptionStatusResponse { facts: Some(facts), ..Default::default() }
    };
    survey.members.iter().map(|seen| (seen.entry.name.clone(), Ok(answer(&seen.entry.name)))).collect()
}

fn waiting(member: &str, message: &str) -> v1::Waiting {
    v1::Waiting {
        member: member.to_owned(),
        group_id: 1,
        name: "KeyNotUnwrapped".to_owned(),
        message: message.to_owned(),
        since_ms: NOW - 4_000,
    }
}

/// A rotation of the storage key.
pub fn rotation(state: v1::OperationState) -> v1::Operation {
    let begun = v1::Operation {
        operation_id: OPERATION.to_vec().into(),
        kind: v1::OperationKind::Rotate.into(),
        state: state.into(),
        actor: "ops".to_owned(),
        reason: "every quarter".to_owned(),
        since_ms: NOW - 5_000,
        deadline_ms: NOW + 55_000,
        begun_index: 184_303,
        ..v1::Operation::default()
    };
    match state {
        v1::OperationState::Done => v1::Operation {
            settled: true,
            ended_index: 184_305,
            ended_ms: NOW,
            done: Some(v1::Done { changed: true, first_index: 184_305, key_id: Some(STORAGE_KEY) }),
            ..begun
        },
        v1::OperationState::Refused => v1::Operation {
            ended_index: 184_304,
            ended_ms: NOW,
            refusal: Some(v1::Refusal {
                code: 14,
                reason: "MembershipChanged".to_owned(),
                message: "membership 4.17 was checked, but 4.184303 is in effect".to_owned(),
                ..v1::Refusal::default()
            }),
            ..begun
        },
        _ => v1::Operation {
            phase: "unwrap".to_owned(),
            waiting: vec![waiting("n1", "key 305419896 is not open")],
            ..begun
        },
    }
}

/// An operation that enables storage encryption. n3 has not applied the operation yet.
pub fn partial_cutover() -> v1::Operation {
    v1::Operation {
        kind: v1::OperationKind::EnableStorage.into(),
        settled: false,
        waiting: vec![waiting("n3", "has applied 184200 of 184305")],
        done: Some(v1::Done { changed: true, first_index: 184_305, key_id: None }),
        ..rotation(v1::OperationState::Done)
    }
}

/// Preflight checks that all pass. The first check applies to the cluster, and the other checks apply to each member.
/// n2 is the leader, and n4 is a learner.
fn passed(gate: v1::OperationKind, members: &[&str], checks: &[(&str, &str)]) -> v1::Judgement {
    let member = |name: &str| v1::JudgedMember {
        name: name.to_owned(),
        address: format!("10.0.0.1{}:50051", name.trim_start_matches('n')),
        voter: name != "n4",
        leader: name == "n2",
        full_node_id: full_id(name),
        answered: true,
        took_ms: 3,
    };
    let finding = |member: &str, check: &str| v1::Finding {
        check: check.to_owned(),
        member: member.to_owned(),
        verdict: Verdict::Passes.into(),
        ..v1::Finding::default()
    };
    let mut findings = vec![finding("", checks[0].0)];
    for name in members {
        findings.extend(checks[1..].iter().map(|(check, _)| finding(name, check)));
    }
    v1::Judgement {
        gate: gate.into(),
        passed: true,
        members: members.iter().copied().map(member).collect(),
        checks: checks
            .iter()
            .map(|&(name, title)| v1::Check { name: name.into(), title: title.into() })
            .collect(),
        findings,
        membership_index: 17,
        unix_ms: NOW,
    }
}

/// Changes the result of a check on a member.
fn set(gate: &mut v1::Judgement, member: &str, check: &str, verdict: Verdict, reason: &str, text: &str) {
    gate.passed &= verdict != Blocks;
    let found = gate.findings.iter_mut().find(|one| one.member == member && one.check == check).unwrap();
    found.verdict = verdict.into();
    found.reason = reason.to_owned();
    found.message = text.to_owned();
}

/// The preflight checks for enabling storage encryption on four members. If `n4_passes` is false, n4 fails them.
pub fn judgement(n4_passes: bool) -> v1::Judgement {
    let checks = [
        ("settled", "no membership change in progress"),
        ("reachable", "reachable"),
        ("cluster-version", "build supports the cluster version"),
        ("enabled", "encryption enabled"),
        ("kek", "KEK unwraps the leader's test key"),
        ("sidecar", "sidecar in sync"),
    ];
    let mut gate = passed(v1::OperationKind::EnableStorage, &["n1", "n2", "n3", "n4"], &checks);
    set(&mut gate, "n3", "sidecar", Warns, "Behind", "2 entries behind, catching up");
    if !n4_passes {
        let old = "its build 71ab03 does not support cluster version 2";
        let off = "it was started without --encryption-enabled";
        set(&mut gate, "n4", "cluster-version", Blocks, "ClusterVersionUnsupported", old);
        set(&mut gate, "n4", "enabled", Blocks, "EncryptionNotEnabled", off);
        set(&mut gate, "n4", "kek", NotAsked, "", "");
        set(&mut gate, "n4", "sidecar", NotAsked, "", "");
    }
    gate
}

/// The preflight checks for a storage key that cannot be retired yet.
pub fn blocked_retirement() -> v1::Judgement {
    let checks = [
        ("key-closed", "key is closed"),
        ("reachable", "reachable"),
        ("no-row-under-it", "no values under the key since it was closed"),
        ("no-older-read", "no reads from before the values were counted"),
        ("nothing-set-aside", "no leftover files with old values"),
    ];
    let rows = "1902441 values are still encrypted under the key";
    let reads = "reads from before its values were counted are still open: 1";
    let files = "leftover files may contain old values or keys: keys.json.aside-1";
    let mut gate = passed(v1::OperationKind::Retire, &["n1", "n2"], &checks);
    set(&mut gate, "n1", "no-row-under-it", Blocks, "RowsLeft", rows);
    set(&mut gate, "n1", "no-older-read", Blocks, "OlderReads", reads);
    set(&mut gate, "n2", "nothing-set-aside", Blocks, "Leftovers", files);
    gate
}
