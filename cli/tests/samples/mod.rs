//! Sample surveys of healthy and unhealthy clusters. A survey contains the status answers of all nodes.

use std::time::Duration;

use elastickv_admin::client::survey::GroupRole;
use elastickv_admin::client::{
    BuildView, DiskView, GroupDescription, LogView, MembershipEntry, NodeDescription, NodeReply, ReasonView,
    RpcFailure, Survey,
};
use elastickv_admin::output::amounts::Decimal;
use elastickv_proto::v1;
use elastickv_proto::v1::Role;
use elastickv_types::PeerAddress;

/// 2026-11-01T08:14:03.007Z.
pub const NOW: u64 = 1_793_520_843_007;

const CLUSTER: &str = "c7e1f0aa-3c52-4f1e-9d0b-6a1f2e3d4c5b";

fn address(number: u8) -> String {
    format!("10.0.0.1{number}:50051")
}

fn store(number: u8) -> String {
    format!("00000000-0000-4000-8000-00000000000{number}")
}

fn entry(number: u8, voter: bool) -> MembershipEntry {
    MembershipEntry {
        name: format!("n{number}"),
        address: address(number),
        store_id: store(number),
        voter,
        ..Default::default()
    }
}

fn disk(free: u64) -> DiskView {
    DiskView {
        used_bytes: Decimal(41 << 30),
        free_bytes: Decimal(free),
        total_bytes: Decimal(500 << 30),
        reserve_bytes: Decimal(256 << 20),
        full: free < 256 << 20,
    }
}

fn group(role: GroupRole, applied: u64, members: &[MembershipEntry]) -> GroupDescription {
    GroupDescription {
        group: 1,
        role,
        leader: if role == GroupRole::Candidate { "" } else { "n2" }.to_owned(),
        term: 4,
        committed: 184_302,
        applied,
        last_log: 184_302,
        first_log: 180_001,
        snapshot: 180_000,
        has_quorum: role == GroupRole::Leader,
        membership_index: 17,
        members: members.to_vec(),
        log_fsyncs: 2_211,
        log_bytes: 12 << 20,
        last_commit_ts: 117_540_181_968_000_000,
        ..Default::default()
    }
}

fn node(number: u8, role: GroupRole, applied: u64, members: &[MembershipEntry]) -> NodeDescription {
    NodeDescription {
        name: format!("n{number}"),
        store_id: store(number),
        cluster_id: CLUSTER.to_owned(),
        cluster_name: "prod-tokyo".to_owned(),
        address: address(number),
        build: BuildView {
            version: "1.2.3".to_owned(),
            sha: "9f2c1e0b77aa".to_owned(),
            oldest_cluster_version: 1,
            newest_cluster_version: 1,
        },
        cluster_version: 1,
        ready: true,
        uptime_ms: 5_400_000,
        disk: Some(disk(420 << 30)),
        unix_ms: NOW,
        log: LogView { level: "info".to_owned(), configured: "info".to_owned(), until: None },
        groups: vec![group(role, applied, members)],
        ..Default::default()
    }
}

/// The part of the original answer that the judgement of health reads.
fn with_evidence(node: NodeDescription) -> NodeDescription {
    let member = |entry: &MembershipEntry| v1::Member {
        name: entry.name.clone(),
        voter: entry.voter,
        lag: (!entry.voter || entry.last_contact_ms > Some(2_000)).then_some(v1::Lag {
            ms: 95_000,
            bytes: 80 << 20,
            needs_copy: false,
        }),
        ..Default::default()
    };
    let group = |group: &GroupDescription| v1::Group {
        group_id: group.group,
        role: if group.role == GroupRole::Leader { Role::Leader } else { Role::Follower }.into(),
        has_quorum: group.has_quorum,
        availability: if group.has_quorum { v1::Availability::Available } else { Default::default() }.into(),
        members: group.members.iter().map(member).collect(),
        ..Default::default()
    };
    let evidence = v1::DescribeResponse {
        node_name: node.name.clone(),
        draining: node.draining,
        groups: node.groups.iter().map(group).collect(),
        ..Default::default()
    };
    NodeDescription { evidence, ..node }
}

fn reply(number: u8, given: bool, took_ms: u64, answer: Option<NodeDescription>) -> NodeReply {
    let address: PeerAddress = address(number).parse().unwrap();
    let took = Duration::from_millis(took_ms);
    let answer = answer
        .map(with_evidence)
        .ok_or_else(|| RpcFailure::TimedOut { address: address.clone(), after: took });
    NodeReply { address, given, took, received_ms: NOW, answer }
}

/// Three healthy voters.
pub fn healthy() -> Survey {
    let members = [entry(1, true), entry(2, true), entry(3, true)];
    let mut known_to_leader = members.clone();
    known_to_leader[0].matched = Some(184_302);
    known_to_leader[0].last_contact_ms = Some(40);
    known_to_leader[2].matched = Some(184_300);
    known_to_leader[2].last_contact_ms = Some(90);
    Survey::of(vec![
        reply(1, true, 2, Some(node(1, GroupRole::Follower, 184_302, &members))),
        reply(2, false, 1, Some(node(2, GroupRole::Leader, 184_302, &known_to_leader))),
        reply(3, false, 3, Some(node(3, GroupRole::Follower, 184_299, &members))),
    ])
}

/// One voter does not answer. A learner is far behind and runs another build. A drained voter has little disk space.
pub fn troubled() -> Survey {
    let members = [entry(1, true), entry(2, true), entry(3, true), entry(4, false), entry(5, true)];
    let mut known_to_leader = members.clone();
    known_to_leader[2].last_contact_ms = Some(372_000);
    known_to_leader[2].matched = Some(150_000);
    known_to_leader[4].last_contact_ms = Some(120);
    let mut learner = node(4, GroupRole::Learner, 100_000, &members);
    learner.build.sha = "71ab03ffffff".to_owned();
    learner.ready = false;
    learner.reasons =
        vec![ReasonView { name: "CatchingUp".to_owned(), message: "84302 entries to go".to_owned() }];
    let mut drained = node(5, GroupRole::Follower, 184_302, &members);
    drained.draining = true;
    drained.ready = false;
    drained.disk = Some(disk(300 << 20));
    Survey::of(vec![
        reply(1, true, 2, Some(node(1, GroupRole::Follower, 184_302, &members))),
        reply(2, false, 1, Some(node(2, GroupRole::Leader, 184_302, &known_to_leader))),
        reply(3, false, 2_000, None),
        reply(4, false, 14, Some(learner)),
        reply(5, false, 4, Some(drained)),
    ])
}

/// Only one of three voters answers.
pub fn without_quorum() -> Survey {
    let members = [entry(1, true), entry(2, true), entry(3, true)];
    let mut last = node(1, GroupRole::Candidate, 184_302, &members);
    last.ready = false;
    last.reasons = vec![ReasonView { name: "NoQuorum".to_owned(), message: String::new() }];
    Survey::of(vec![
        reply(1, true, 2, Some(last)),
        reply(2, false, 2_000, None),
        reply(3, false, 2_000, None),
    ])
}
