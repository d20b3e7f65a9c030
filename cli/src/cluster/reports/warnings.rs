//! Warnings about a cluster. A cluster without warnings is healthy.

use std::collections::BTreeSet;

use elastickv_types::GroupId;

use super::status::{MAX_LAG, build_text, committed, is_low};
use crate::client::survey::GroupRole;
use crate::client::{NodeDescription, ReasonView, Survey, SurveyedMember, no_leader};
use crate::error::{Code, Warning};
use crate::output::amounts::{Millis, bytes_text};

pub fn status_warnings(survey: &Survey) -> Vec<Warning> {
    let mut found = Vec::new();
    if survey.working_leader().is_none() {
        let error = no_leader(survey);
        found.push(Warning::new(error.code(), error.message()));
    }
    let names: Vec<&str> = survey.claimed_leaders().iter().map(|member| member.entry.name.as_str()).collect();
    if names.len() > 1 {
        let text = format!("{} both report that they are the leader", names.join(" and "));
        found.push(Warning::new(Code::TwoLeaders, text));
    }
    if survey.membership_pending {
        found.push(Warning::new(Code::MembershipPending, "a membership change is not committed yet"));
    }
    found.extend(survey.members.iter().flat_map(|member| member_warnings(survey, member)));
    let nodes = survey.members.iter().filter_map(SurveyedMember::facts);
    let builds = nodes.map(|node| build_text(&node.build));
    found.extend(different_values(Code::MixedBuilds, "members run different builds", builds));
    found.extend(non_member_warnings(survey));
    found
}

pub fn silent_members(survey: &Survey) -> Vec<Warning> {
    let silent = survey.members.iter().filter(|member| member.facts().is_none());
    silent.map(no_answer_warning).collect()
}

fn member_warnings(survey: &Survey, member: &SurveyedMember) -> Vec<Warning> {
    let name = &member.entry.name;
    let Some(facts) = member.facts() else { return vec![no_answer_warning(member)] };
    let mut found = Vec::new();
    if !facts.ready {
        found.push((Code::MemberNotReady, format!("{name} is not ready: {}", why_not_ready(facts))));
    }
    if !facts.rejected_files.is_empty() {
        let files = facts.rejected_files.join(" and ");
        let text = format!("{name} cannot load its changed {files}, and still uses the previous version");
        found.push((Code::FilesRejected, text));
    }
    for replica in &facts.groups {
        let (group, is_control) = (replica.group, replica.group == GroupId::CONTROL.get());
        let lag = committed(survey, group).unwrap_or_default().saturating_sub(replica.applied);
        // A learner of a data group is still being built.
        if lag > MAX_LAG && (is_control || replica.role != GroupRole::Learner) {
            let place = if is_control { String::new() } else { format!(" in group {group}") };
            found.push((Code::MemberLagging, format!("{name} is {lag} entries behind{place}")));
        }
    }
    if let Some(disk) = facts.disk.as_ref().filter(|disk| is_low(disk)) {
        let (free, reserve) = (bytes_text(disk.free_bytes.0), bytes_text(disk.reserve_bytes.0));
        let code = if disk.full { Code::StorageFull } else { Code::DiskLow };
        found.push((code, format!("{name} has {free} of free disk space; its reserve is {reserve}")));
    }
    found.into_iter().map(|(code, text)| Warning::new(code, text).about(name)).collect()
}

/// A text that says when the leader last heard from the member. Empty if the time is unknown.
pub fn last_contact_text(member: &SurveyedMember) -> String {
    let time = member.entry.last_contact_ms.map(Millis);
    time.map(|time| format!("; the leader has not heard from it for {time}")).unwrap_or_default()
}

fn no_answer_warning(member: &SurveyedMember) -> Warning {
    let name = &member.entry.name;
    let error = member.error().unwrap_or_default();
    let text = match &member.impostor {
        Some(impostor) => format!("another node answers instead of {name}: {impostor}"),
        None => format!("{name} does not answer: {error}{}", last_contact_text(member)),
    };
    Warning::new(Code::MemberSilent, text).about(name)
}

fn why_not_ready(facts: &NodeDescription) -> String {
    if facts.draining {
        return "drained".to_owned();
    }
    let text = |reason: &ReasonView| match reason.message.as_str() {
        "" => reason.name.clone(),
        message => format!("{} ({message})", reason.name),
    };
    let texts: Vec<String> = facts.reasons.iter().map(text).collect();
    if texts.is_empty() { "no reason given".to_owned() } else { texts.join(", ") }
}

/// Returns a warning if the values are not all equal.
pub fn different_values(code: Code, text: &str, values: impl Iterator<Item = String>) -> Option<Warning> {
    let values: BTreeSet<String> = values.collect();
    let list: Vec<&str> = values.iter().map(String::as_str).collect();
    (list.len() > 1).then(|| Warning::new(code, format!("{text}: {}", list.join(", "))))
}

fn non_member_warnings(survey: &Survey) -> Vec<Warning> {
    let strangers = survey.strangers.iter().map(|reply| {
        let name = reply.answer.as_ref().map(|facts| facts.name.clone()).unwrap_or_default();
        Warning::new(Code::Stranger, format!("{name} at {} answers but is not a member", reply.address))
            .about(name)
    });
    let silent = survey.silent_endpoints.iter().map(|reply| {
        let error = reply.answer.as_ref().err().map(|failure| failure.brief()).unwrap_or_default();
        Warning::new(Code::EndpointSilent, format!("endpoint {} does not answer: {error}", reply.address))
            .about(reply.address.to_string())
    });
    strangers.chain(silent).collect()
}
