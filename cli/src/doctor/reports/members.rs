//! Findings about members: missing answers, lag, disk space, clocks and background workers.

use elastickv_health::Health;

use super::{Finding, Severity, disks};
use crate::client::outage::{advice_for_silent, control_outage, failing_groups};
use crate::client::{FailingWorker, Survey, SurveyedMember, no_leader};
use crate::cluster::reports::{clock_warnings, status_warnings};
use crate::error::Code;
use crate::output::amounts::counted;

/// Beyond this clock difference, the preflight checks fail.
const FAULT_SKEW_MS: u64 = 10_000;

pub fn of_survey(survey: &Survey) -> Vec<Finding> {
    let health = survey.health();
    // The check of the backups has better advice about a restore or a recovery.
    let findings = status_warnings(survey)
        .into_iter()
        .filter(|warning| !matches!(warning.code, Code::RestoreGoesOn | Code::RangesUnavailable))
        .map(|warning| with_advice(survey, &health, Finding::of(&warning)));
    let mut found = Vec::from_iter(findings);
    found.extend(clock_warnings(survey).iter().map(|(warning, skew_ms)| {
        let severity = if *skew_ms > FAULT_SKEW_MS { Severity::Fault } else { Severity::Warning };
        Finding::of(warning).with_severity(severity)
    }));
    found.extend(survey.members.iter().filter_map(|member| damaged_files(member, &health)));
    found.extend(survey.members.iter().flat_map(replaced_stores));
    found.extend(survey.members.iter().filter_map(differing_replicas));
    found.extend(survey.members.iter().filter_map(lost_log_lines));
    found.extend(health.critical_zone.clone().map(critical_zone));
    found.extend(survey.members.iter().flat_map(failing_workers));
    found.extend(spare_voters(survey, &health));
    found
}

fn damaged_files(member: &SurveyedMember, health: &Health) -> Option<Finding> {
    let mut damage = member
        .facts()?
        .evidence
        .groups
        .iter()
        .filter_map(|group| group.damage.as_ref())
        .filter(|damage| damage.files > 0);
    let files = counted(damage.clone().map(|damage| damage.files).sum(), "damaged file");
    let rows = counted(damage.clone().map(|damage| damage.repaired_rows).sum(), "row");
    let name = &member.entry.name;
    let text = format!(
        "{name} has found {files} and repaired {rows} since its start; one file is {}",
        damage.next()?.last_file
    );
    let finding = Finding::new(Code::FilesDamaged, name, text);
    // The cluster would refuse to remove a member that it needs.
    let is_needed = health.group_that_needs(name).is_some() || health.control().voters.len() == 1;
    Some(if is_needed {
        finding.with_try("check the disk; the cluster cannot do without this member now")
    } else {
        finding
    })
}

/// A copy that may be the only one is a problem of health instead.
fn replaced_stores(member: &SurveyedMember) -> impl Iterator<Item = Finding> {
    let copies = member.facts().into_iter().flat_map(|facts| &facts.evidence.old_copies);
    copies.filter(|copy| !copy.may_be_only_copy).map(|copy| replaced_store(&member.entry.name, &copy.path))
}

pub fn replaced_store(node: &str, path: &str) -> Finding {
    Finding::new(Code::SetAside, node, format!("{node} keeps {path}, although a new store has all its data"))
}

/// A difference that lasts comes before one that is being repaired.
fn differing_replicas(member: &SurveyedMember) -> Option<Finding> {
    let name = &member.entry.name;
    let groups = &member.facts()?.evidence.groups;
    let replicas = groups.iter().filter_map(|group| Some((group.group_id, group.damage.as_ref()?)));
    let undecided = replicas.clone().filter(|(_, damage)| !damage.differs_from.is_empty());
    let undecided = Vec::from_iter(
        undecided.map(|(group, damage)| format!("{} in group {group}", damage.differs_from.join(" and "))),
    );
    if !undecided.is_empty() {
        let text = format!("the data of {name} differs from that of {}", undecided.join(", and of "));
        return Some(
            Finding::new(Code::DigestsDiffer, name, text)
                .with_means("no majority agrees, so nothing is rebuilt, and clients may get wrong values")
                .with_try(
                    "start all voters; if the finding stays, stop the member with the wrong data until the others agree",
                ),
        );
    }
    let rebuilt = replicas.filter(|(_, damage)| damage.rebuilds > 0);
    let rebuilt = Vec::from_iter(rebuilt.map(|(group, _)| format!("group {group}")));
    let text = format!("the data of {name} differed from that of a majority in {}", rebuilt.join(", "));
    (!rebuilt.is_empty()).then(|| {
        Finding::new(Code::DigestsDiffer, name, text)
            .with_means("the node replaces its data by itself, but clients may have got wrong values before")
            .with_try("find out who can write to its disk; then restart all nodes, one at a time")
    })
}

fn lost_log_lines(member: &SurveyedMember) -> Option<Finding> {
    let name = &member.entry.name;
    let lines = Some(member.facts()?.evidence.lost_log_lines).filter(|lines| *lines > 0)?;
    let text = format!("{name} could not write {} to its log since its start", counted(lines, "line"));
    Some(Finding::new(Code::LogLinesLost, name, text))
}

fn critical_zone(zone: String) -> Finding {
    Finding::new(Code::NoSpareVoter, "zones", format!("too many voters are in {zone}, so writes stop if it fails"))
        .with_means("the other zones have no majority without it")
        .with_try("{cli} cluster add NAME=HOST --zone ZONE   # with members in three zones, the voters spread by themselves")
}

fn failing_workers(member: &SurveyedMember) -> Vec<Finding> {
    let Some(facts) = member.facts() else { return Vec::new() };
    let node = &member.entry.name;
    let finding = |FailingWorker { name, group, last_error }: &FailingWorker| {
        let place = group.map_or_default(|group| format!(" in group {group}"));
        let text = format!("{node}'s worker \"{name}\"{place} keeps failing: {last_error}");
        Finding::new(Code::WorkerFailing, node, text)
    };
    facts.failing_workers.iter().map(finding).collect()
}

/// Replaces the advice of the catalogue with one that fits the state of the cluster.
fn with_advice(survey: &Survey, health: &Health, finding: Finding) -> Finding {
    let member = survey.member(&finding.subject);
    match (finding.code, member, member.and_then(SurveyedMember::facts)) {
        (Code::NoLeader | Code::NoQuorum | Code::NoCommit | Code::LeaderMoved, ..) => {
            let error = no_leader(survey);
            let finding = finding.with_try(error.hint_text("{cli}"));
            if finding.code == Code::NoCommit { finding.with_means(error.state_text()) } else { finding }
        }
        (Code::MemberSilent, Some(member), _) => finding.with_try(advice_for_silent(survey, health, member)),
        (Code::StorageFull | Code::DiskLow, _, Some(node)) => disks::explain(finding, node, health),
        (Code::SlowWrites, _, Some(node)) => finding
            .with_means(
                "it leads a group only if no other voter can do better; a commit that needs it is slow",
            )
            .with_try(format!(
                "check the disk of {}; to watch its syncs: {{cli}} cluster activity",
                node.name
            )),
        // A drained member is expected to report "not ready".
        (Code::MemberNotReady, _, Some(node)) if node.draining => finding
            .with_severity(Severity::Note)
            .with_try(format!("{{cli}} cluster undrain {}   # after the maintenance", node.name)),
        _ => finding,
    }
}

/// Warns if the loss of one more voter would stop all writes.
fn spare_voters(survey: &Survey, health: &Health) -> Option<Finding> {
    let (answering, voters) = (survey.voters_answering(), survey.voters());
    if control_outage(survey).is_some() || !failing_groups(health).is_empty() {
        return None;
    }
    if answering > voters / 2 + 1 {
        // A drained member has its own note.
        let is_unexpected = |voter: &&String| {
            survey.member(voter).and_then(SurveyedMember::facts).is_some_and(|facts| !facts.draining)
        };
        let behind = health
            .used_groups()
            .flat_map(|(_, group)| group.impaired())
            .map(|(voter, _)| voter)
            .find(is_unexpected)?;
        let finding = Finding::new(
            Code::NoSpareVoter,
            "cluster",
            format!("{behind} is not current, so writes may stop if another member fails"),
        );
        return (health.tolerated_failures() == Some(0))
            .then(|| finding.with_try("{cli} cluster wait --for healthy   # before you stop any member"));
    }
    let text = match voters {
        1 => "there is only one voter, so writes stop if it fails".to_owned(),
        _ => format!("{answering} of {voters} voters answer, so writes stop if one more fails"),
    };
    let finding = Finding::new(Code::NoSpareVoter, "cluster", text);
    Some(if voters == answering {
        finding.with_severity(Severity::Note).with_try("{cli} cluster add NAME=HOST")
    } else {
        finding.with_severity(Severity::Warning)
    })
}

#[cfg(test)]
mod tests {
    use super::Severity::{Fault, Note, Warning};
    use super::*;
    use crate::client::survey::tests::{reply, three_voters, timed_out, unconnected};
    use crate::client::{NodeDescription, NodeReply, RpcFailure};

    const NOW: u64 = 1_800_000_000_000;

    /// The findings in a cluster of three healthy members, after `change` has modified n3.
    fn found(change: impl FnOnce(&mut NodeDescription)) -> Vec<(Severity, Code)> {
        let mut nodes = three_voters().map(|node| NodeDescription { unix_ms: NOW, ..node });
        change(&mut nodes[2]);
        // The operator's own clock is an hour behind.
        let received_ms = NOW - 3_600_000;
        let answer = |(node, n)| NodeReply { received_ms, ..reply(&format!("10.0.0.1{n}:50051"), node) };
        let findings = of_survey(&Survey::of(nodes.into_iter().zip(1..=3).map(answer).collect()));
        let is_expected = |it: &Finding| it.subject == "n3" || it.code == Code::ClusterTimeWrong;
        assert!(findings.iter().all(is_expected), "{findings:?}");
        findings.iter().map(|finding| (finding.severity, finding.code)).collect()
    }

    #[test]
    fn missing_answers_do_not_make_a_cluster_leaderless() {
        let verdict = |hears_leader: bool, failure: fn(&str) -> RpcFailure| {
            let [_, _, mut n3] = three_voters();
            n3.groups[0].leader = "n1".to_owned();
            n3.groups[0].has_quorum = hears_leader;
            let silent = |at| NodeReply { answer: Err(failure(at)), ..reply(at, None) };
            let replies =
                vec![silent("10.0.0.11:50051"), silent("10.0.0.12:50051"), reply("10.0.0.13:50051", n3)];
            let findings = of_survey(&Survey::of(replies));
            let names_recovery = findings.iter().any(|finding| finding.r#try.contains("recover"));
            assert_eq!(names_recovery, !hears_leader, "{findings:?}");
            findings[0].code
        };
        assert_eq!(verdict(true, timed_out), Code::LeaderMoved);
        assert_eq!(verdict(true, unconnected), Code::LeaderMoved);
        assert_eq!(verdict(false, timed_out), Code::LeaderMoved);
        assert_eq!(verdict(false, unconnected), Code::NoLeader);
    }

    #[test]
    fn reports_each_failing_worker() {
        let findings = found(|n3| n3.failing_workers = vec![FailingWorker::default(); 2]);
        assert_eq!(findings, [(Warning, Code::WorkerFailing); 2]);
    }

    #[test]
    fn compares_clocks_among_the_members() {
        assert!(found(|_| {}).is_empty());
        assert!(found(|n3| n3.unix_ms += 400).is_empty());
        assert_eq!(found(|n3| n3.unix_ms += 2000), [(Warning, Code::ClocksApart)]);
        assert_eq!(found(|n3| n3.unix_ms -= 60_000), [(Fault, Code::ClocksApart)]);
    }

    #[test]
    fn compares_the_time_of_the_cluster_with_the_clocks() {
        let with_lead = |ms| found(|n3| n3.cluster_time_ms = NOW.checked_add_signed(ms));
        assert!(with_lead(450).is_empty());
        assert_eq!(with_lead(3_000), [(Warning, Code::ClusterTimeWrong)]);
        assert_eq!(with_lead(-60_000), [(Fault, Code::ClusterTimeWrong)]);
    }

    #[test]
    fn reports_rejected_files_and_drained_members() {
        assert_eq!(found(|n3| n3.rejected_files = vec!["access file"]), [(Fault, Code::FilesRejected)]);
        assert_eq!(found(|n3| (n3.draining, n3.ready) = (true, false)), [(Note, Code::MemberNotReady)]);
    }
}
