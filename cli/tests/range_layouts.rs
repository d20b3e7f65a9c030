//! Compares the reports about ranges and their placement with the files in tests/golden.

use elastickv_admin::cluster::activity::reports::ActivityReport;
use elastickv_admin::cluster::placement::reports::{RebalanceReport, placement_warnings};
use elastickv_admin::cluster::range::reports::{RangeChangeReport, RangeListReport, RangeReport, RangeView};
use elastickv_admin::cluster::reports::StatusReport;
use elastickv_admin::doctor::reports::{Examination, of_placement};
use elastickv_admin::output::amounts::Decimal;
use elastickv_admin::output::notation::Notation;
use elastickv_proto::v1::{self, ActivityKind, GroupHealth, NodeState};

use crate::golden_files::{CLI, assert_ascii, check, check_report, finished};
use crate::samples;

const MIB: u64 = 1 << 20;

fn usage(mebibytes: u64) -> Option<v1::RangeUsage> {
    Some(v1::RangeUsage { bytes: mebibytes * MIB, keys: mebibytes * 1000, requests_per_second: 120.4 })
}

/// Each replica is the name of a node and its problem.
fn group(group_id: u64, health: GroupHealth, replicas: [(&str, &str); 3]) -> v1::GroupPlacement {
    let replica = |(node, problem): (&str, &str)| v1::ReplicaPlacement {
        node: node.to_owned(),
        state: v1::ReplicaState::Active.into(),
        voter: true,
        problem: problem.to_owned(),
    };
    v1::GroupPlacement {
        group_id,
        leader: if health == GroupHealth::Unavailable { "" } else { replicas[0].0 }.to_owned(),
        replicas: replicas.map(replica).into(),
        health: health.into(),
        ranges: 12,
        usage: usage(700),
        contents: if health == GroupHealth::Unavailable { "table orders" } else { "" }.to_owned(),
    }
}

fn node(name: &str, zone: &str, state: NodeState, replicas: u64) -> v1::NodePlacement {
    v1::NodePlacement {
        node: name.to_owned(),
        zone: zone.to_owned(),
        state: state.into(),
        bytes: replicas * 700 * MIB,
        ranges: replicas * 12,
        replicas,
        leaders: (state == NodeState::Live && replicas > 1).into(),
        ..Default::default()
    }
}

fn activity(kind: ActivityKind, group_id: u64, done_mebibytes: u64) -> v1::Activity {
    v1::Activity {
        kind: kind.into(),
        group_id,
        to_group_id: 3,
        range_id: 7,
        ranges: 1,
        from_nodes: vec!["n3".to_owned()],
        to_nodes: vec!["n4".to_owned()],
        total_bytes: 700 * MIB,
        done_bytes: done_mebibytes * MIB,
        running_ms: done_mebibytes * 100,
        ..Default::default()
    }
}

/// n3 is down, and n5 has lost a replica. One move makes progress, and one is stuck.
fn troubled() -> v1::PlacementStatus {
    let silent = ("n3", "no answer");
    let stuck = v1::Activity {
        stuck: true,
        error: "the disk of n4 is full".to_owned(),
        ..activity(ActivityKind::MoveRanges, 2, 70)
    };
    v1::PlacementStatus {
        catalog_version: 91,
        settings: Some(v1::PlacementSettings {
            replicas: 3,
            range_bytes: 64 * MIB,
            dead_after_ms: 300_000,
            paused: false,
        }),
        ranges: 36,
        nodes: vec![
            node("n1", "a", NodeState::Live, 3),
            node("n2", "b", NodeState::Live, 2),
            node("n3", "c", NodeState::Unreachable, 2),
            node("n4", "c", NodeState::Live, 1),
            node("n5", "b", NodeState::Draining, 1),
        ],
        groups: vec![
            group(2, GroupHealth::UnderReplicated, [("n1", ""), ("n2", ""), silent]),
            group(3, GroupHealth::Healthy, [("n2", ""), ("n1", ""), ("n4", "")]),
            group(4, GroupHealth::Unavailable, [("n1", ""), silent, ("n5", "its directory is missing")]),
        ],
        running: vec![activity(ActivityKind::AddReplica, 2, 280), stuck],
        planned: vec![v1::Activity {
            reason: "drain".to_owned(),
            ..activity(ActivityKind::AddReplica, 4, 0)
        }],
        bytes_to_move: 1750 * MIB,
        ..Default::default()
    }
}

fn ranges() -> Vec<RangeView> {
    let range = |range_id, start: &[u8], end: &[u8], group_id| v1::RangeStatus {
        range_id,
        start: start.to_vec().into(),
        end: end.to_vec().into(),
        group_id,
        usage: usage(41),
        ..Default::default()
    };
    let long = b"user/with-a-rather-long-key/\x00\xff";
    let ranges = [
        range(1, b"", b"order/5000", 3),
        v1::RangeStatus { moving_to_group_id: 3, move_stuck: true, ..range(7, b"order/5000", b"user/", 2) },
        range(2, b"user/", long, 2),
        v1::RangeStatus { usage: None, ..range(19, long, b"\xff\xffc", 4) },
        v1::RangeStatus {
            contents: "bucket photos, chunks".to_owned(),
            ..range(20, b"\xff\xffc", b"\xff\xffd", 3)
        },
    ];
    ranges.iter().map(|range| RangeView::of(range, Notation::Text)).collect()
}

#[test]
fn status_shows_the_data_of_each_node_and_the_moves() {
    let placement = Some((&troubled()).into());
    let report = StatusReport { placement, ..StatusReport::of(&samples::troubled(), samples::NOW) };
    assert_ascii(&report);
    check("status-placement", 0, &finished(None, placement_warnings(&troubled()), report));
}

#[test]
fn rebalance_shows_the_next_moves() {
    let status = v1::PlacementStatus { running: Vec::new(), ..troubled() };
    let report =
        RebalanceReport { cluster_name: "prod-tokyo".to_owned(), dry_run: true, placement: (&status).into() };
    check_report("rebalance-dry-run", report);
}

#[test]
fn doctor_explains_the_problems_of_ranges() {
    let mut examination = Examination::default();
    let mut survey = samples::troubled();
    // No member that answers has a replica of this group.
    for reply in survey.members.iter_mut().flat_map(|member| &mut member.reply) {
        reply.answer.iter_mut().for_each(|node| node.evidence.used_groups = vec![4]);
    }
    examination.examined("ranges", of_placement(&survey, &troubled()));
    let report = examination.report("prod-tokyo", samples::NOW, CLI);
    check("doctor-ranges", 9, &finished(report.problem(), Vec::new(), report));
}

#[test]
fn ranges_and_their_changes() {
    let (groups, catalog_version) = (troubled().groups, Decimal(91));
    let list = RangeListReport {
        cluster_name: "prod-tokyo".to_owned(),
        catalog_version,
        total_ranges: Decimal(36),
        ranges: ranges(),
        groups: groups.iter().map(Into::into).collect(),
    };
    check_report("range-list", list);
    check_report("range-show", RangeReport { range: ranges().remove(1), group: (&groups[0]).into() });
    let (summary, ranges) = ("created 2 ranges".to_owned(), ranges().split_off(2));
    check_report("range-split", RangeChangeReport { summary, catalog_version, ranges, unchanged: false });
}

#[test]
fn the_activity_of_the_last_hour() {
    let protocol = v1::Protocol::Redis.into();
    let sample = |(number, ms): (u64, f64)| v1::ActivitySample {
        number,
        protocols: vec![v1::ProtocolSample {
            protocol,
            requests_per_second: 9e3 / ms,
            errors_per_second: 0.1,
            p99_ms: Some(2.0 * ms),
        }],
        cpu_percent: Some(37.0),
        memory_bytes: Some(900 << 20),
        disk_free_bytes: 40 << 30,
        sync_ms: Some(ms),
        lag_ms: [("n1".to_owned(), 0), ("n2".to_owned(), 10_000 * number)].into(),
    };
    let unix_ms = 1_800_000_000_000;
    let first = v1::NodeActivity {
        samples: [(1, 2100.0), (2, 1.5)].map(sample).into(),
        slow_requests: vec![v1::SlowRequest {
            unix_ms,
            protocol,
            operation: "set".into(),
            duration_ms: 4200,
            stages_ms: "log_sync 2100.0 apply 0.1".into(),
        }],
        events: vec![v1::NodeEvent { unix_ms, text: "no longer has a slow disk".into() }],
    };
    check_report(
        "activity",
        ActivityReport::of(&[("n1".into(), first), ("n2".into(), Default::default())], None),
    );
}
