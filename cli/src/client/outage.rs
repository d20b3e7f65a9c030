//! Explains why groups do not work, and chooses the way out from the state of the members.

use std::collections::BTreeMap;

use elastickv_health::{Availability, GroupHealth, Health, Impairment, Service};
use elastickv_types::ErrorReason;

use super::{Survey, SurveyedMember};
use crate::error::{CliError, Code};

const WAIT_FOR_LEADER: &str = "{cli} cluster wait --for leader";
const ASK_AGAIN: &str = "{cli} doctor --timeout 10s --deadline 60s   # or run it on another machine";

/// The error if the control group is not known to commit.
pub fn control_outage(survey: &Survey) -> Option<CliError> {
    (survey.working_leader().is_none() || survey.health().control().availability == Availability::ReadOnly)
        .then(|| no_leader(survey))
}

/// Builds the error for a survey whose control group has no leader that commits. Missing answers alone do not show that
/// there is none.
pub fn no_leader(survey: &Survey) -> CliError {
    let (answering, voters) = (survey.voters_answering(), survey.voters());
    let health = survey.health();
    let leader =
        survey.leader().map(|leader| (&leader.entry.name, leader.control().is_some_and(|it| it.has_quorum)));
    if let Some((name, true)) = leader {
        let state = match health.control().availability {
            Availability::ReadOnly => "acknowledged writes are safe; single keys can still be read",
            _ => "acknowledged writes are safe; only reads with --stale work",
        };
        let text = format!("leader {name} cannot commit{}", causes(health.control()));
        return CliError::new(Code::NoCommit, text).state(state).hint(way_out(survey, &health));
    }
    if survey.may_miss_leader() {
        let text = match survey.unreached_leader() {
            Some(leader) => {
                format!("leader {} answers other members, but not this program", leader.entry.name)
            }
            None => format!("the leader is unknown: only {answering} of {voters} voters answer this program"),
        };
        return CliError::new(Code::LeaderMoved, text).hint(ASK_AGAIN);
    }
    let needed = voters / 2 + 1;
    let counted = if answering >= needed {
        format!(", although {answering} of {voters} voters answer")
    } else {
        format!(": {answering} of {voters} voters answer, {needed} are needed")
    };
    let error = match leader {
        Some((name, _)) => CliError::new(Code::NoQuorum, format!("leader {name} has no quorum{counted}")),
        None => CliError::new(Code::NoLeader, format!("there is no leader{counted}")),
    };
    error.hint(way_out(survey, &health))
}

/// The impaired voters of a group, in parentheses. Empty if there is none.
pub fn causes(group: &GroupHealth) -> String {
    let causes = Vec::from_iter(group.impaired().map(|(name, cause)| format!("{name}: {cause}")));
    if causes.is_empty() { String::new() } else { format!(" ({})", causes.join("; ")) }
}

/// The groups in which writes fail.
pub fn failing_groups(health: &Health) -> Vec<&GroupHealth> {
    let groups = health.used_groups().map(|(_, group)| group);
    groups.filter(|group| group.availability.writes() == Service::Fails).collect()
}

fn silent_names(survey: &Survey) -> String {
    let silent = survey.members.iter().filter(|member| member.facts().is_none());
    Vec::from_iter(silent.map(|member| member.entry.name.as_str())).join(",")
}

/// What brings the failing groups back.
pub fn way_out(survey: &Survey, health: &Health) -> String {
    let failed = failing_groups(health);
    let silent = silent_names(survey);
    // Missing answers do not show that data is lost, so a restart comes first.
    if !silent.is_empty() && failed.iter().any(|group| group.lacks_majority()) {
        return format!(
            "start {silent}, or repair the network; if the disks are lost: {{cli}} cluster recover --lost {silent} --dry-run"
        );
    }
    let impaired = BTreeMap::from_iter(failed.iter().flat_map(|group| group.impaired()));
    let repairs = Vec::from_iter(impaired.into_iter().filter_map(|(name, cause)| repair(name, cause)));
    if repairs.is_empty() {
        return "if this lasts for more than a minute: {cli} cluster recover --dry-run".to_owned();
    }
    format!("{}; then: {WAIT_FOR_LEADER}", repairs.join(", or "))
}

/// `None` if the group must help itself, or needs `cluster recover`.
fn repair(name: &str, cause: &Impairment) -> Option<String> {
    match cause {
        Impairment::NoAnswer => Some(format!("start {name}")),
        Impairment::FullDisk => Some(format!("free disk space on {name}")),
        Impairment::SlowDisk | Impairment::FailingReads => Some(format!("repair the disk of {name}")),
        Impairment::CutOff => Some(format!("repair the network of {name}")),
        Impairment::Leaving => Some(format!("undrain {name}")),
        Impairment::Broken(_) | Impairment::Missing | Impairment::Blocked(_) | Impairment::Lagging => None,
    }
}

/// What to do about a member without an answer. `cluster remove` is named only if the cluster could carry it out.
pub fn advice_for_silent(survey: &Survey, health: &Health, member: &SurveyedMember) -> String {
    let name = &member.entry.name;
    if member.failure().is_some_and(|failure| failure.reason() == Some(ErrorReason::NotReady)) {
        return format!(
            "{name} is starting; remove any cause that it names, then: {{cli}} cluster wait --for member={name}:ready"
        );
    }
    if !failing_groups(health).is_empty() {
        return way_out(survey, health);
    }
    let may_have_majority =
        2 * survey.voters_answering() > survey.voters() || survey.unreached_leader().is_some();
    if health.control().leader.is_none() && may_have_majority {
        return format!("start {name}, or repair the network; if it runs: {ASK_AGAIN}");
    }
    // A machine without power does not refuse connections, so the state of its groups stays unknown.
    if health.control().leader.is_none() {
        let silent = silent_names(survey);
        return format!(
            "start {silent}, or repair the network; if they run, ask with a longer --timeout, or from another machine; \
             if the machines are lost: {{cli}} cluster recover --lost {silent} --dry-run"
        );
    }
    if member.impostor.is_none() && member.may_run_unseen() && answers_leader(survey, name) {
        return ASK_AGAIN.to_owned();
    }
    format!(
        "start {name} again with its own data directory; if its disk is lost: {{cli}} cluster remove {name}"
    )
}

fn answers_leader(survey: &Survey, name: &str) -> bool {
    let groups = survey
        .leader()
        .and_then(SurveyedMember::facts)
        .into_iter()
        .flat_map(|node| node.evidence.groups.first());
    groups.flat_map(|control| &control.members).any(|member| member.name == name && member.lag.is_none())
}
