//! Tests the encryption commands against a fake node. The tests check the requests and the exit statuses.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use assert_cmd::assert::OutputAssertExt;
use elastickv_proto::v1::{self, OperationKind as Kind, OperationState as State};

use crate::fake::{FakeBehaviour, FakeNode, FakeState, node_state, operation};
use crate::program::{PROGRAM, RunWithJson, assert_contains, parse};

const ID: &str = "01937a5e-0000-7000-8000-000000000001";
const YES: &str = "--yes --expect-cluster demo";

fn encryption(node: &FakeNode, line: &str) -> assert_cmd::Command {
    node.admin(&format!("encryption {line}"))
}

fn blocks() -> v1::Judgement {
    let finding = v1::Finding {
        check: "enabled".into(),
        member: "n3".into(),
        verdict: v1::Verdict::Blocks.into(),
        message: "off".into(),
        ..Default::default()
    };
    v1::Judgement { findings: vec![finding], ..Default::default() }
}

fn node_with_endless_rotation() -> FakeNode {
    let operation_states = vec![operation(Kind::Rotate, State::Running, false)];
    FakeNode::start(FakeState { operation_states, ..node_state(Kind::Rotate) })
}

fn sent(node: &FakeNode) -> Vec<&'static str> {
    node.inspect(|state| state.requests.iter().map(|(name, _)| *name).collect())
}

#[test]
fn starts_each_operation_and_waits_for_its_end() {
    for (line, kind, wanted) in [
        ("bootstrap", Kind::Bootstrap, "bootstrap"),
        ("enable-storage-envelope", Kind::EnableStorage, "enable storage"),
        ("enable-raft-envelope", Kind::EnableRaft, "enable raft"),
        ("rotate-dek --purpose storage", Kind::Rotate, "rotate storage"),
        ("rotate-dek --purpose raft", Kind::Rotate, "rotate raft"),
        ("rewrap-deks", Kind::Rewrap, "rewrap"),
    ] {
        let node = FakeNode::start(node_state(kind));
        let document = encryption(&node, &format!("{line} {YES}")).ends_with(0);
        assert_eq!(document["changed"], true, "{document}");
        assert_eq!(document["data"]["state"], "done", "{document}");
        assert_eq!(sent(&node), [wanted]);
        assert_eq!(document["data"]["operation_id"], document["op_id"], "{document}");
        // The first stream ended before the operation did, so the program opened a second stream.
        assert_eq!(node.inspect(|state| state.watches), 2);
    }
}

#[test]
fn retires_all_keys_with_one_confirmation() {
    for line in ["retire-dek --all", "retire-dek --all --prepare"] {
        let node = FakeNode::start(node_state(Kind::Retire));
        assert_contains(&encryption(&node, line).fails_with(2, "EK-0006")["error"]["try"], line);
        let document = encryption(&node, &format!("{line} {YES}")).ends_with(0);
        assert_eq!(document["changed"], true, "{document}");
        assert_eq!(document["data"]["operations"].as_array().unwrap().len(), 2, "{document}");
        assert_eq!(sent(&node), ["retire", "retire"]);
    }
}

#[test]
fn a_retirement_of_all_keys_repeats_an_operation_that_a_leader_change_has_ended() {
    for reason in ["LeaderLost", "GateRefused"] {
        let behaviour = FakeBehaviour::EndsFirstRetirement(reason);
        let node = FakeNode::start(FakeState { behaviour, ..node_state(Kind::Retire) });
        encryption(&node, &format!("retire-dek --all {YES}")).ends_with(0);
        assert_eq!(sent(&node), ["retire", "retire", "retire"], "{reason}");
    }
}

#[test]
fn a_dry_run_only_runs_the_preflight_checks() {
    for (judgement, status) in [(v1::Judgement { passed: true, ..Default::default() }, 0), (blocks(), 3)] {
        let node = FakeNode::start(FakeState { judgement, ..node_state(Kind::EnableStorage) });
        for line in ["enable-storage-envelope --dry-run", "enable-storage-envelope --dry-run --yes"] {
            assert_eq!(encryption(&node, line).ends_with(status)["kind"], "EncryptionCheck", "{line}");
        }
        assert_eq!((sent(&node).len(), node.inspect(|state| state.checks)), (0, 2));
    }
}

#[test]
fn the_operation_is_not_sent_if_its_preflight_checks_fail() {
    let node = FakeNode::start(FakeState { judgement: blocks(), ..node_state(Kind::EnableStorage) });
    let document = encryption(&node, &format!("enable-storage-envelope {YES}")).fails_with(3, "EK-1201");
    assert_eq!(document["error"]["blocking"][0]["member"], "n3");
    assert_eq!((&document["changed"], sent(&node).len()), (&false.into(), 0));
}

#[test]
fn only_irreversible_operations_need_a_confirmation() {
    for line in [
        "enable-storage-envelope",
        "enable-storage-envelope --yes",
        "enable-raft-envelope --expect-cluster demo",
        "bootstrap",
    ] {
        let node = FakeNode::start(node_state(Kind::EnableStorage));
        encryption(&node, line).fails_with(2, "EK-0006");
        assert_eq!(sent(&node).len(), 0, "{line}");
    }
    encryption(&FakeNode::start(node_state(Kind::Rotate)), "rotate-dek --purpose raft").ends_with(0);
}

#[test]
fn sends_nothing_to_an_unexpected_cluster() {
    let node = FakeNode::start(node_state(Kind::EnableStorage));
    encryption(&node, "bootstrap --yes --expect-cluster prod").fails_with(3, "EK-1213");
    assert_eq!((sent(&node).len(), node.inspect(|state| state.checks)), (0, 0));
}

#[test]
fn completed_operations_need_no_confirmation() {
    let stage = v1::EncryptionStage { storage_index: Some(5), ..Default::default() };
    let mut done = operation(Kind::EnableStorage, State::Done, true);
    done.done = Some(v1::Done { changed: false, first_index: 5, key_id: None });
    let state = FakeState { stage, judgement: blocks(), operation_states: vec![done], ..Default::default() };
    let node = FakeNode::start(state);
    let document = encryption(&node, "enable-storage-envelope").ends_with(0);
    assert_eq!((&document["changed"], &document["data"]["first_index"]), (&false.into(), &"5".into()));
    encryption(&node, "enable-storage-envelope --detailed-exit-code").ends_with(10);
    assert_eq!(node.inspect(|state| state.checks), 0);
}

#[test]
fn retries_with_the_same_id_after_a_lost_response() {
    let behaviour = FakeBehaviour::LosesFirstResponse;
    let node = FakeNode::start(FakeState { behaviour, ..node_state(Kind::Rotate) });
    assert_eq!(encryption(&node, "rotate-dek --purpose storage").ends_with(0)["changed"], true);
    let ids: BTreeSet<_> = node.inspect(|state| state.requests.iter().map(|(_, id)| id.clone()).collect());
    assert_eq!((sent(&node).len(), ids.len()), (2, 1));
}

#[test]
fn the_outcome_is_unknown_if_all_responses_are_lost() {
    let behaviour = FakeBehaviour::Refuses("OutcomeUnknown");
    let node = FakeNode::start(FakeState { behaviour, ..node_state(Kind::Rotate) });
    let document = encryption(&node, "rotate-dek --purpose storage --deadline 1200ms").ends_with(13);
    // Use `get`, because `document["changed"]` is also null if the field is missing.
    assert_eq!(document.get("changed"), Some(&serde_json::Value::Null), "{document}");
    assert_contains(&document["error"]["try"], &format!("--op-id {}", document["op_id"].as_str().unwrap()));
}

#[test]
fn an_unfinished_operation_gives_exit_status_8_and_prints_how_to_continue() {
    let rotate = "rotate-dek --purpose raft";
    for flags in ["--no-wait", "--deadline 1s"] {
        let node = node_with_endless_rotation();
        let document = encryption(&node, &format!("{rotate} {flags}")).fails_with(8, "EK-1603");
        let id = document["op_id"].as_str().unwrap();
        assert_contains(&document["error"]["try"], &format!("encryption {rotate} --op-id {id}"));
        assert_eq!(sent(&node), ["rotate raft"]);
    }
}

#[test]
fn a_rotation_does_not_wait_for_a_member_that_is_down() {
    let waiting = v1::Waiting { member: "n3".into(), message: "no answer".into(), ..Default::default() };
    for (line, kind, status, warnings) in [
        ("rotate-dek --purpose raft --deadline 50s", Kind::Rotate, 0, 1),
        ("enable-raft-envelope --deadline 5s", Kind::EnableRaft, 8, 0),
    ] {
        let missed = v1::Operation { waiting: vec![waiting.clone()], ..operation(kind, State::Done, false) };
        let behaviour = FakeBehaviour::StreamsForever;
        let node =
            FakeNode::start(FakeState { behaviour, operation_states: vec![missed], ..node_state(kind) });
        let start = std::time::Instant::now();
        let document = encryption(&node, &format!("{line} {YES}")).ends_with(status);
        assert_eq!(document["changed"], true, "{document}");
        assert_eq!(document["warnings"].as_array().unwrap().len(), warnings, "{document}");
        assert!(start.elapsed().as_secs() < 20, "{line} took {:?}", start.elapsed());
    }
}

#[test]
fn an_interruption_does_not_stop_the_operation() {
    let node = node_with_endless_rotation();
    let line = ["encryption", "rotate-dek", "--purpose", "raft", "-o", "json", "--endpoint", &node.address];
    let child =
        Command::new(PROGRAM).args(line).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    node.wait_for_watch_request();
    Command::new("kill").args(["-INT", &child.id().to_string()]).assert().success();
    let document = parse(&child.wait_with_output().unwrap().assert().code(8).get_output().stdout);
    assert_eq!(document["error"]["code"], "EK-1603", "{document}");
    assert_contains(&document["error"]["try"], "--op-id");
}

#[test]
fn continues_an_operation_by_its_id_without_a_confirmation() {
    let node = FakeNode::start(node_state(Kind::EnableStorage));
    let line = format!("enable-storage-envelope --op-id {ID}");
    encryption(&node, &format!("{line} {YES} --no-wait")).ends_with(8);
    assert_eq!(encryption(&node, &line).ends_with(0)["op_id"], ID);
    assert_eq!(sent(&node), ["enable storage"; 2]);
    encryption(&node, &format!("rewrap-deks --op-id {ID}")).fails_with(2, "EK-1242");
}

#[test]
fn refusals_have_the_exit_status_of_their_reason() {
    for (reason, status) in [
        ("OperationRunning", 11),
        ("MembershipChanged", 11),
        ("KekUnavailable", 12),
        ("KekMismatch", 12),
        ("NotBootstrapped", 3),
        ("OperationIdExpired", 2),
    ] {
        let behaviour = FakeBehaviour::Refuses(reason);
        let node = FakeNode::start(FakeState { behaviour, ..node_state(Kind::Rewrap) });
        assert_eq!(encryption(&node, "rewrap-deks").ends_with(status)["changed"], false, "{reason}");
    }
}

#[test]
fn finds_keys_by_unique_prefixes() {
    let node = FakeNode::start(FakeState::default());
    assert_eq!(encryption(&node, "keys show 0x1122").ends_with(0)["data"]["key"]["key_hex"], "0x11222222");
    encryption(&node, "keys show 0x11").fails_with(2, "EK-1302");
    encryption(&node, "keys show 7").fails_with(2, "EK-1301");
    let document = encryption(&node, "register-writer n3 --key-id 0x1122").ends_with(0);
    assert_eq!(document["data"]["rows"][0]["key_id"], 0x1122_2222);
    assert_eq!(document["data"]["rows"][0]["node"], "n3");
}

#[test]
fn reads_pages_of_the_history_up_to_the_limit() {
    let node = FakeNode::start(FakeState::default());
    for (limit, wanted, more) in [(3, 3, true), (20, 20, true), (50, 50, false), (90, 50, false)] {
        let document = encryption(&node, &format!("history --limit {limit}")).ends_with(0);
        let operations = document["data"]["operations"].as_array().unwrap();
        assert_eq!((operations.len(), &document["data"]["more"]), (wanted, &more.into()), "{limit}");
        let indexes: BTreeSet<&str> =
            operations.iter().map(|operation| operation["ended_index"].as_str().unwrap()).collect();
        assert_eq!(indexes.len(), wanted);
    }
    encryption(&node, &format!("history --id {ID}")).fails_with(2, "EK-1244");
}

#[test]
fn encryption_cannot_be_disabled() {
    let document = encryption(&FakeNode::start(FakeState::default()), "disable").fails_with(3, "EK-1249");
    assert!(document["data"]["steps"].as_array().is_some_and(|steps| steps.len() > 3));
}
