//! Converts the state of placement to protobuf messages.

use elastickv_fsm::{PlacementSettings, RangeDescriptor, ReplicaState};
use elastickv_health::Health;
use elastickv_proto::v1;
use elastickv_ranges::{
    Activity, ActivityKind, GroupPlacement, NodePlacement, NodeState, PlacementStatus, ReplicaPlacement,
    UsageTotals,
};
use elastickv_types::{GroupId, RangeId, Timestamp, millis};

/// Usage and moves are not set.
pub fn range(range: &RangeDescriptor) -> v1::RangeStatus {
    v1::RangeStatus {
        range_id: range.id.get(),
        start: range.span.start.clone(),
        end: range.span.end.clone(),
        group_id: range.group.get(),
        generation: range.generation,
        split_by_hand: range.split_at != Timestamp::ZERO,
        ..v1::RangeStatus::default()
    }
}

pub fn usage(UsageTotals { bytes, keys, requests_per_second }: UsageTotals) -> v1::RangeUsage {
    v1::RangeUsage { bytes, keys, requests_per_second }
}

pub fn settings(settings: PlacementSettings) -> v1::PlacementSettings {
    let PlacementSettings { replicas, range_bytes, dead_after_ms, paused } = settings;
    v1::PlacementSettings { replicas: replicas.into(), range_bytes, dead_after_ms, paused }
}

pub fn status(status: PlacementStatus, health: &Health) -> v1::PlacementStatus {
    v1::PlacementStatus {
        catalog_version: status.catalog_version.get(),
        settings: status.settings.map(settings),
        ranges: status.ranges as u64,
        nodes: status.nodes.into_iter().map(node).collect(),
        groups: groups(status.groups, health, status.settings),
        running: status.running.into_iter().map(activity).collect(),
        planned: status.planned.into_iter().map(activity).collect(),
        bytes_to_move: status.bytes_to_move,
        balanced: status.is_balanced,
        unmeasured_ranges: status.unmeasured_ranges as u64,
    }
}

fn node(node: NodePlacement) -> v1::NodePlacement {
    v1::NodePlacement {
        node: node.name,
        zone: node.zone,
        state: same_variant!(node.state, NodeState => v1::NodeState, Live, Draining, Unreachable, Dead)
            .into(),
        bytes: node.bytes,
        ranges: node.ranges,
        replicas: node.replicas as u64,
        leaders: node.leaders as u64,
        free_bytes: node.free_bytes,
        silent_ms: millis(node.silent_for),
    }
}

pub fn groups(
    groups: Vec<GroupPlacement>,
    health: &Health,
    settings: Option<PlacementSettings>,
) -> Vec<v1::GroupPlacement> {
    let convert = |group: GroupPlacement| {
        let mut placement = v1::GroupPlacement {
            group_id: group.id.get(),
            replicas: group.replicas.into_iter().map(replica).collect(),
            ranges: group.ranges,
            usage: Some(usage(group.usage)),
            ..v1::GroupPlacement::default()
        };
        health.describe(&mut placement, settings.map(|settings| settings.replicas.into()));
        placement
    };
    groups.into_iter().map(convert).collect()
}

fn replica(replica: ReplicaPlacement) -> v1::ReplicaPlacement {
    v1::ReplicaPlacement {
        node: replica.node,
        state: same_variant!(replica.state, ReplicaState => v1::ReplicaState, Joining, Active, Leaving)
            .into(),
        voter: replica.is_voter,
        problem: String::new(),
    }
}

fn activity(activity: Activity) -> v1::Activity {
    let kind = same_variant!(
        activity.kind, ActivityKind => v1::ActivityKind,
        Split, Merge, CreateGroup, MoveRanges, AddReplica, RemoveReplica, TransferLeadership
    );
    v1::Activity {
        kind: kind.into(),
        group_id: activity.group.map_or(0, GroupId::get),
        to_group_id: activity.to_group.map_or(0, GroupId::get),
        range_id: activity.range.map_or(0, RangeId::get),
        ranges: activity.ranges as u64,
        from_nodes: activity.from_nodes,
        to_nodes: activity.to_nodes,
        total_bytes: activity.total_bytes,
        done_bytes: activity.done_bytes,
        running_ms: millis(activity.running_for),
        stuck: activity.is_stuck,
        error: activity.error.unwrap_or_default(),
        reason: activity.reason.unwrap_or_default(),
    }
}
