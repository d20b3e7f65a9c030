//! Orders the findings: the root causes come first, then their consequences, and then everything else.

use super::{Finding, Severity};
use crate::error::Code;

/// Something outside of the cluster has failed: a machine, a disk or the network.
fn is_cause(finding: &Finding) -> bool {
    match finding.code {
        Code::MemberSilent | Code::StorageFull | Code::LinkCut => true,
        Code::SlowWrites => finding.subject != "cluster",
        _ => false,
    }
}

fn is_outage(finding: &Finding) -> bool {
    matches!(finding.code, Code::NoLeader | Code::NoQuorum | Code::NoCommit | Code::LeaderMoved)
}

/// The first of `causes` that explains a finding.
fn cause_of<'a>(finding: &Finding, causes: &'a [Finding], has_outage: bool) -> Option<&'a Finding> {
    let of_subject = || causes.iter().find(|cause| cause.subject == finding.subject);
    let with_code = |code| causes.iter().find(|cause| cause.code == code);
    match finding.code {
        _ if finding.severity == Severity::Note => None,
        _ if is_outage(finding) => causes.first(),
        Code::RangesUnavailable | Code::RangesUnderReplicated if finding.subject == "ranges" => {
            // Without a failed member, a group lacks replicas because the cluster has too few members.
            let words = || finding.message.split([' ', ',']);
            causes.iter().find(|cause| words().any(|word| word == cause.subject))
        }
        Code::NoSpareVoter if finding.subject == "cluster" => causes.first(),
        Code::TwoLeaders | Code::MembershipPending => causes.first(),
        Code::SlowWrites if !is_cause(finding) => with_code(Code::SlowWrites),
        Code::MemberNotReady => of_subject().or(causes.first().filter(|_| has_outage)),
        Code::MemberLagging | Code::ReplicaBroken => of_subject(),
        Code::NotLookedAt | Code::WorkerFailing | Code::BackupFailing if has_outage => causes.first(),
        _ => None,
    }
}

pub(super) fn sort_by_cause(findings: &mut [Finding]) {
    findings.sort_by(|one, other| {
        (one.severity, &one.subject, one.code).cmp(&(other.severity, &other.subject, other.code))
    });
    let causes = Vec::from_iter(findings.iter().filter(|finding| is_cause(finding)).cloned());
    let stops_ranges = |finding: &Finding| {
        finding.code == Code::RangesUnavailable && cause_of(finding, &causes, false).is_some()
    };
    let has_outage = findings.iter().any(|finding| is_outage(finding) || stops_ranges(finding));
    for finding in findings.iter_mut() {
        if let Some(cause) = cause_of(finding, &causes, has_outage) {
            finding.consequence = true;
            finding.r#try.clone_from(&cause.r#try);
        }
    }
    // The causes are as urgent as the worst thing that follows from them.
    let is_related = |finding: &Finding| finding.consequence || is_cause(finding);
    let urgency = findings.iter().filter(|finding| is_related(finding)).map(|finding| finding.severity).min();
    findings.sort_by_key(|finding| match urgency.filter(|_| is_related(finding)) {
        Some(urgency) => (urgency, false, finding.consequence),
        None => (finding.severity, true, false),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sorted(findings: &[(Code, &str)]) -> Vec<(Code, bool)> {
        let mut findings =
            Vec::from_iter(findings.iter().map(|(code, subject)| Finding::new(*code, *subject, "")));
        sort_by_cause(&mut findings);
        findings.iter().map(|finding| (finding.code, finding.consequence)).collect()
    }

    #[test]
    fn a_cause_comes_before_a_consequence_that_is_more_severe() {
        let found = [(Code::MixedBuilds, "cluster"), (Code::NoLeader, "cluster"), (Code::LinkCut, "n2")];
        assert_eq!(
            sorted(&found),
            [(Code::LinkCut, false), (Code::NoLeader, true), (Code::MixedBuilds, false)]
        );
    }

    #[test]
    fn a_finding_without_a_known_cause_keeps_its_own_advice() {
        assert_eq!(sorted(&[(Code::NoLeader, "cluster")]), [(Code::NoLeader, false)]);
        let found = [(Code::MemberLagging, "n2"), (Code::MemberSilent, "n3")];
        assert_eq!(sorted(&found), [(Code::MemberSilent, false), (Code::MemberLagging, false)]);
    }
}
