//! Warnings about ranges and their replicas.
//!
//! This module skips the control group, because the warnings about members already cover it.

use std::collections::BTreeSet;

use elastickv_proto::v1::{self, GroupHealth, NodeState, ReplicaState};
use elastickv_types::GroupId;

use super::ActivityView;
use crate::error::{Code, Warning};
use crate::output::amounts::counted;
use crate::report::missing_answers::what_is_lacking;

pub fn placement_warnings(status: &v1::PlacementStatus) -> Vec<Warning> {
    let mut found = Vec::new();
    let lacks = what_is_lacking(data_groups(status));
    found.extend(unhealthy(status, GroupHealth::Unavailable, Code::RangesUnavailable, lacks));
    let too_few = "too few replicas";
    found.extend(unhealthy(status, GroupHealth::UnderReplicated, Code::RangesUnderReplicated, too_few));
    found.extend(unhealthy(
        status,
        GroupHealth::Unspecified,
        Code::NotLookedAt,
        "no leader that answers in time",
    ));
    found.extend(status.nodes.iter().filter_map(|node| broken_replicas(status, node)));
    found.extend(status.running.iter().filter(|work| work.stuck).map(stuck));
    found
}

/// Whether a group other than the control group has a replica on this member.
pub fn has_data_replica(status: &v1::PlacementStatus, member: &str) -> bool {
    data_groups(status).flat_map(|group| &group.replicas).any(|replica| replica.node == member)
}

fn data_groups(status: &v1::PlacementStatus) -> impl Iterator<Item = &v1::GroupPlacement> {
    status.groups.iter().filter(|group| group.group_id != GroupId::CONTROL.get())
}

/// One warning for all groups with this health, because a single failed node affects many groups. Empty groups are
/// ignored: they store nothing, and cannot be deleted.
fn unhealthy(status: &v1::PlacementStatus, health: GroupHealth, code: Code, what: &str) -> Option<Warning> {
    let groups: Vec<_> =
        data_groups(status).filter(|group| group.health() == health && group.ranges > 0).collect();
    let ranges = counted(groups.iter().map(|group| group.ranges).sum(), "range");
    let ids: Vec<String> = groups.iter().map(|group| group.group_id.to_string()).collect();
    let subject = match ids.as_slice() {
        [] => return None,
        [id] => format!("group {id} ({ranges}) has"),
        _ => format!("groups {} ({ranges}) have", ids.join(", ")),
    };
    let replicas = groups.iter().flat_map(|group| &group.replicas);
    let failed: BTreeSet<&str> =
        replicas.filter(|replica| !replica.problem.is_empty()).map(|replica| replica.node.as_str()).collect();
    let cause = match Vec::from_iter(failed).join(", ") {
        names if names.is_empty() => names,
        names => format!("; the replicas on {names} do not work"),
    };
    let contents =
        Vec::from_iter(groups.iter().map(|group| group.contents.as_str()).filter(|text| !text.is_empty()))
            .join("; ");
    let data = if contents.is_empty() { contents } else { format!(". This includes: {contents}") };
    Some(Warning::new(code, format!("{subject} {what}{cause}{data}")).about("ranges"))
}

fn broken_replicas(status: &v1::PlacementStatus, node: &v1::NodePlacement) -> Option<Warning> {
    let problems = data_groups(status).filter_map(|group| {
        let replica = group.replicas.iter().find(|replica| replica.node == node.node)?;
        let is_broken = replica.state() == ReplicaState::Active && !replica.problem.is_empty();
        is_broken.then(|| format!("group {} ({})", group.group_id, replica.problem))
    });
    let problems: Vec<String> = problems.collect();
    let answers = matches!(node.state(), NodeState::Live | NodeState::Draining);
    let text = format!("{} has no working replica of {}", node.node, problems.join(", "));
    (answers && !problems.is_empty()).then(|| Warning::new(Code::ReplicaBroken, text).about(&node.node))
}

fn stuck(work: &v1::Activity) -> Warning {
    let ActivityView { description, error, .. } = work.into();
    let error = error.map_or_default(|error| format!(": {error}"));
    let text = format!("\"{description}\" makes no progress{error}");
    Warning::new(Code::PlacementStands, text).about(format!("group-{}", work.group_id))
}
