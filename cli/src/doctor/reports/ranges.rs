//! Findings about ranges and their replicas.

use elastickv_proto::v1::{self, NodeState};

use super::{Finding, Severity};
use crate::client::Survey;
use crate::client::outage::{advice_for_silent, failing_groups, way_out};
use crate::cluster::placement::reports::{has_data_replica, placement_warnings};
use crate::error::Code;

pub fn of_placement(survey: &Survey, status: &v1::PlacementStatus) -> Vec<Finding> {
    let findings = placement_warnings(status).into_iter().map(|warning| match warning.code {
        Code::RangesUnderReplicated => Finding::of(&warning).with_try(repair_advice(survey, status)),
        Code::RangesUnavailable => Finding::of(&warning).with_try(way_out(survey, &survey.health())),
        _ => Finding::of(&warning),
    });
    let paused = status.settings.filter(|settings| settings.paused).map(|_| {
        let finding = Finding::new(Code::PlacementStands, "placement", "placement is paused");
        finding.with_severity(Severity::Note).with_try("{cli} cluster rebalance --resume")
    });
    findings.chain(paused).collect()
}

/// The next step towards a full set of replicas.
fn repair_advice(survey: &Survey, status: &v1::PlacementStatus) -> String {
    let live = status.nodes.iter().filter(|node| node.state() == NodeState::Live).count();
    let mut silent = status.nodes.iter().filter(|node| node.state() == NodeState::Unreachable);
    let silent =
        silent.find(|node| has_data_replica(status, &node.node)).and_then(|node| survey.member(&node.node));
    let health = survey.health();
    match silent {
        Some(member) => advice_for_silent(survey, &health, member),
        // A group that cannot write cannot rebuild a replica either.
        None if !failing_groups(&health).is_empty() => way_out(survey, &health),
        None if live < status.settings.unwrap_or_default().replicas as usize => {
            let start = if live < status.nodes.len() { "start the members that are down, or " } else { "" };
            format!("{start}add a member: {{cli}} cluster add NAME=HOST")
        }
        None => "{cli} cluster status --watch   # the cluster rebuilds the replicas by itself".to_owned(),
    }
}
