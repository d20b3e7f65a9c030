//! Warnings about a cluster.

use std::collections::BTreeSet;

use elastickv_health::{Availability, Health, Problem};
use elastickv_types::GroupId;

use super::status::{build_text, is_low};
use crate::client::outage::control_outage;
use crate::client::{NodeDescription, ReasonView, Survey, SurveyedMember};
use crate::error::{Code, Warning};
use crate::output::amounts::{Millis, bytes_text, counted};

/// A clock difference above this number of milliseconds causes a warning. The preflight checks use the same limit.
const WARNING_SKEW_MS: u64 = 500;
/// The limit for the cluster's time is higher, because that time is normally up to half a second ahead.
const WARNING_CLUSTER_SKEW_MS: u64 = 2_000;

pub fn status_warnings(survey: &Survey) -> Vec<Warning> {
    let mut found = warnings(survey, |_| true);
    found.extend(slow_commits(&survey.health()));
    found
}

/// A cluster without these warnings is healthy.
pub fn health_warnings(survey: &Survey) -> Vec<Warning> {
    let mut found = warnings(survey, |problem| !problem.is_advice());
    // A context keeps the address of a replaced node. A member that does not answer has another warning.
    found.retain(|warning| warning.code != Code::EndpointSilent);
    found
}

fn slow_commits(health: &Health) -> Option<Warning> {
    let slow = health.used_groups().filter(|(_, group)| group.availability == Availability::Slow);
    let (id, group) = slow.max_by_key(|(_, group)| group.commit_ms)?;
    let text = format!("a commit{} takes {}", place(&id), Millis(group.commit_ms?));
    Some(Warning::new(Code::SlowWrites, text).about("cluster"))
}

fn warnings(survey: &Survey, is_included: fn(&Problem) -> bool) -> Vec<Warning> {
    let mut found =
        Vec::from_iter(control_outage(survey).map(|error| Warning::new(error.code(), error.message())));
    let names: Vec<&str> = survey.claimed_leaders().iter().map(|member| member.entry.name.as_str()).collect();
    if names.len() > 1 {
        let text = format!("{} both report that they are the leader", names.join(" and "));
        found.push(Warning::new(Code::TwoLeaders, text));
    }
    if survey.membership_pending {
        found.push(Warning::new(Code::MembershipPending, "a membership change is not committed yet"));
    }
    found.extend(survey.refused_clock_step_ms().map(refused_step));
    found.extend(survey.members.iter().flat_map(member_warnings));
    found.extend(
        survey
            .health()
            .problems
            .iter()
            .filter(|(_, problem)| is_included(problem))
            .map(|(name, problem)| problem_warning(name, problem)),
    );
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

fn refused_step(step_ms: i64) -> Warning {
    let direction = if step_ms > 0 { "ahead" } else { "back" };
    let size = Millis(step_ms.unsigned_abs());
    let text = format!(
        "the clocks of the voters have jumped {size} {direction}, and the cluster keeps its own time"
    );
    Warning::new(Code::ClockStepRefused, text).about("cluster")
}

fn place(group: &u64) -> String {
    if *group == GroupId::CONTROL.get() { String::new() } else { format!(" in group {group}") }
}

/// Continues a sentence that begins with the name of a member.
pub fn only_copy_text(group: u64, path: &str) -> String {
    format!("keeps {path}, which it could not read; it may be the only copy of some writes{}", place(&group))
}

fn problem_warning(name: &str, problem: &Problem) -> Warning {
    let (code, text) = match problem {
        Problem::Lagging { group, needs_copy: true, .. } => {
            (Code::MemberLagging, format!("needs a copy of the data{}", place(group)))
        }
        Problem::Lagging { group, bytes: 0, .. } => {
            (Code::MemberLagging, format!("has not confirmed its log to the leader{}", place(group)))
        }
        Problem::Lagging { group, ms, bytes, .. } => (
            Code::MemberLagging,
            format!("is {} and {} behind{}", Millis(*ms), bytes_text(*bytes), place(group)),
        ),
        Problem::Blocked { group, reason } => {
            (Code::MemberLagging, format!("cannot catch up{}: {reason}", place(group)))
        }
        Problem::SlowDisk { sync_ms } => {
            (Code::SlowWrites, format!("has a slow disk: a write has waited for {}", Millis(*sync_ms)))
        }
        Problem::FailingReads { problem } => (Code::ReadsFail, problem.clone()),
        Problem::OnlyCopy { group, path } => (Code::OnlyCopyKept, only_copy_text(*group, path)),
        Problem::MuchData { data_bytes, free_bytes } => (
            Code::DiskLow,
            format!(
                "has {} of data, but only {} of free space; copies and key changes may not fit",
                bytes_text(*data_bytes),
                bytes_text(*free_bytes)
            ),
        ),
        Problem::BlockedKeys { group, is_recovery } => {
            let (code, work) = if *is_recovery {
                (Code::RangesUnavailable, "recovery")
            } else {
                (Code::RestoreGoesOn, "restore")
            };
            let text = format!("keys{} are unavailable until the {work} has ended", place(group));
            return Warning::new(code, text).about("backups");
        }
        Problem::CutLinks { to } => {
            (Code::LinkCut, format!("cannot reach {}, although this command can", to.join(", ")))
        }
        Problem::LostRows { group, rows, data } => {
            let data = if data.is_empty() {
                "only a user who may read all data can see which".to_owned()
            } else {
                data.join(", ")
            };
            (
                Code::RowsLost,
                format!("has no intact copy of {}{}: {data}", counted(*rows, "row"), place(group)),
            )
        }
    };
    Warning::new(code, format!("{name} {text}")).about(name)
}

fn member_warnings(member: &SurveyedMember) -> Vec<Warning> {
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
    time.map_or_default(|time| format!("; the leader has not heard from it for {time}"))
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
        let name = reply.answer.as_ref().map_or_default(|facts| facts.name.clone());
        Warning::new(Code::Stranger, format!("{name} at {} answers but is not a member", reply.address))
            .about(name)
    });
    let silent = survey.silent_endpoints.iter().map(|reply| {
        let error = reply.answer.as_ref().err().map_or_default(|failure| failure.brief());
        Warning::new(Code::EndpointSilent, format!("endpoint {} does not answer: {error}", reply.address))
            .about(reply.address.to_string())
    });
    strangers.chain(silent).collect()
}

/// Compares each member's clock, and the cluster's time, with the median of all members. The clock of the operator's
/// machine is not used. Returns each warning with its skew in milliseconds.
pub fn clock_warnings(survey: &Survey) -> Vec<(Warning, u64)> {
    let answering = survey.members.iter().filter(|member| member.facts().is_some());
    let clocks = answering
        .clone()
        .filter_map(|member| Some((&member.entry.name, member.reply.as_ref()?.clock_offset()?)));
    let mut offsets: Vec<i64> = clocks.clone().map(|(_, (offset, _))| offset).collect();
    offsets.sort_unstable();
    let Some(&median) = offsets.get(offsets.len() / 2) else { return Vec::new() };
    let warnings = clocks.filter_map(|(name, (offset, uncertainty))| {
        let skew_ms = offset.abs_diff(median).saturating_sub(uncertainty);
        let direction = if offset > median { "ahead of" } else { "behind" };
        let text = format!("{name}'s clock is {} {direction} the others", Millis(skew_ms));
        let warning = Warning::new(Code::ClocksApart, text).about(name);
        (skew_ms > WARNING_SKEW_MS).then_some((warning, skew_ms))
    });
    // A refused step has its own warning.
    let cluster_time = cluster_time(answering, median).filter(|_| survey.refused_clock_step_ms().is_none());
    warnings.chain(cluster_time).collect()
}

/// Uses the latest time that a member reports, because that time spreads to all members.
fn cluster_time<'a>(
    members: impl Iterator<Item = &'a SurveyedMember>,
    median: i64,
) -> Option<(Warning, u64)> {
    let leads = members.filter_map(|member| {
        let (facts, (offset, uncertainty)) = (member.facts()?, member.reply.as_ref()?.clock_offset()?);
        let lead = facts.cluster_time_ms?.checked_signed_diff(facts.unix_ms)?;
        Some((lead.saturating_add(offset).saturating_sub(median), uncertainty))
    });
    let (lead, uncertainty) = leads.max()?;
    let skew_ms = lead.unsigned_abs().saturating_sub(uncertainty);
    let direction = if lead > 0 { "ahead of" } else { "behind" };
    let text = format!("the cluster's time is {} {direction} the members' clocks", Millis(skew_ms));
    let warning = Warning::new(Code::ClusterTimeWrong, text).about("cluster");
    (skew_ms > WARNING_CLUSTER_SKEW_MS).then_some((warning, skew_ms))
}
