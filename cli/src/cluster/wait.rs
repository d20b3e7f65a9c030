//! `cluster wait`: queries the cluster until all conditions hold.

use std::collections::BTreeSet;
use std::time::Duration;

use elastickv_health::Problem;

use super::args::{MemberState, WaitArgs, WaitCondition};
use super::placement;
use super::reports::{WaitReport, health_warnings};
use crate::client::outage::control_outage;
use crate::client::{Session, Survey, SurveyedMember, no_leader};
use crate::error::{Blocker, CliError, Code};
use crate::output::amounts::duration_text;
use crate::report::CommandOutput;
use crate::runner::CommandResult;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(session: &Session, args: &WaitArgs) -> CommandResult<WaitReport> {
    session.progress().say("querying all members");
    let mut missing = Vec::new();
    loop {
        let found = match session.survey().await {
            Ok(survey) => {
                [all_missing(args, &survey), missing_for_ranges(session, args, &survey).await].concat()
            }
            // If the endpoints belong to the wrong cluster, waiting does not help.
            Err(error) if matches!(error.code(), Code::ForeignCluster | Code::PinnedOtherwise) => {
                return Err(error);
            }
            Err(error) => vec![error.message().to_owned()],
        };
        if found.is_empty() {
            return Ok(CommandOutput::read(report(session, args, found)));
        }
        // If the deadline cuts a query short, its result blames members that are working.
        if missing.is_empty() || session.remaining() > POLL_INTERVAL {
            missing = found;
        }
        session.progress().say(format!("waiting: {}", missing.join("; ")));
        if !session.sleep(POLL_INTERVAL).await {
            let problem = timeout_error(session, args, &missing);
            return Ok(CommandOutput::read(report(session, args, missing)).with_problem(Some(problem)));
        }
    }
}

fn all_missing(args: &WaitArgs, survey: &Survey) -> Vec<String> {
    let mut unique = BTreeSet::new();
    let all = args.conditions.iter().flat_map(|condition| missing(condition, survey, args.max_lag));
    all.filter(|text| unique.insert(text.clone())).collect()
}

/// A restart is safe only if the data groups work, too. A cluster with too few members for its replicas is still ready.
async fn missing_for_ranges(session: &Session, args: &WaitArgs, survey: &Survey) -> Vec<String> {
    let is_wanted = |condition| args.conditions.contains(&condition);
    if !is_wanted(WaitCondition::Ready) && !is_wanted(WaitCondition::Healthy) {
        return Vec::new();
    }
    let mut warnings: Vec<_> =
        placement::query(session, survey).await.iter().flat_map(placement::warnings).collect();
    if !is_wanted(WaitCondition::Healthy) {
        warnings
            .retain(|warning| !matches!(warning.code, Code::RangesUnderReplicated | Code::PlacementStands));
    }
    warnings.into_iter().map(|warning| warning.message).collect()
}

fn report(session: &Session, args: &WaitArgs, missing: Vec<String>) -> WaitReport {
    WaitReport {
        conditions: args.conditions.iter().map(ToString::to_string).collect(),
        waited_ms: session.elapsed().into(),
        met: missing.is_empty(),
        missing,
    }
}

fn timeout_error(session: &Session, args: &WaitArgs, missing: &[String]) -> CliError {
    let text = format!("not met after {}: {}", duration_text(session.allowed()), missing.join("; "));
    let blocker = |text: &String| Blocker::new(text.split(' ').next().unwrap_or_default(), text);
    let options: String = args.conditions.iter().map(|condition| format!("--for {condition} ")).collect();
    let hint = format!("{{cli}} doctor   # or wait longer: {{cli}} cluster wait {options}--deadline 10m");
    CliError::new(Code::WaitEnded, text).hint(hint).blocked_by(missing.iter().map(blocker).collect())
}

/// The reasons why a condition is not met. Empty if the condition is met.
fn missing(condition: &WaitCondition, survey: &Survey, max_lag: u64) -> Vec<String> {
    let leaderless = control_outage(survey).map(|error| error.message().to_owned());
    let members = survey.members.iter();
    match condition {
        WaitCondition::Leader => leaderless.into_iter().collect(),
        WaitCondition::Ready => leaderless.into_iter().chain(members.filter_map(unready)).collect(),
        WaitCondition::Healthy => {
            health_warnings(survey).into_iter().map(|warning| warning.message).collect()
        }
        WaitCondition::Applied(index) => {
            members.filter_map(|member| not_applied(member, index.get())).collect()
        }
        WaitCondition::Member(name, state) => not_in_state(survey, name, *state).into_iter().collect(),
        WaitCondition::CaughtUp(name) => not_caught_up(survey, name, max_lag).into_iter().collect(),
    }
}

fn unready(member: &SurveyedMember) -> Option<String> {
    let name = &member.entry.name;
    match (member.facts(), member.error()) {
        (Some(facts), _) if facts.ready => None,
        (Some(facts), _) => {
            let reasons: Vec<&str> = facts.reasons.iter().map(|reason| reason.name.as_str()).collect();
            Some(format!("{name} is not ready ({})", reasons.join(", ")))
        }
        (None, error) => Some(format!("{name} does not answer ({})", error.unwrap_or_default())),
    }
}

fn not_applied(member: &SurveyedMember, index: u64) -> Option<String> {
    let name = &member.entry.name;
    match member.control().map(|control| control.applied) {
        Some(applied) if applied >= index => None,
        Some(applied) => Some(format!("{name} has applied {applied} of {index}")),
        None => unready(member).or_else(|| Some(format!("{name} does not report its log index"))),
    }
}

fn not_in_state(survey: &Survey, name: &str, state: MemberState) -> Option<String> {
    let Some(member) = survey.member(name) else {
        return (state != MemberState::Absent).then(|| format!("{name} is not a member"));
    };
    let leads = survey.working_leader().is_some_and(|leader| leader.entry.name == name);
    match state {
        MemberState::Absent => Some(format!("{name} is still a member")),
        MemberState::Voter => (!member.entry.voter).then(|| format!("{name} is a learner")),
        MemberState::Learner => member.entry.voter.then(|| format!("{name} is a voter")),
        MemberState::Leader => (!leads).then(|| format!("{name} is not the leader")),
        MemberState::Ready => unready(member),
        MemberState::Drained => match member.facts() {
            Some(facts) if facts.draining => None,
            Some(_) => Some(format!("{name} is not drained")),
            None => unready(member),
        },
    }
}

fn not_caught_up(survey: &Survey, name: &str, max_lag: u64) -> Option<String> {
    let Some(member) = survey.member(name) else { return Some(format!("{name} is not a member")) };
    let Some(leader) = survey.working_leader() else { return Some(no_leader(survey).message().to_owned()) };
    // If the log is short, even a member without any data has a small lag. So the lag is checked only after the member
    // has answered the leader.
    if member.entry.matched.is_none() && leader.entry.name != name {
        return unready(member).or_else(|| Some(format!("the leader does not know the lag of {name} yet")));
    }
    // A few entries can be large.
    if survey
        .health()
        .problems
        .iter()
        .any(|(node, problem)| node == name && matches!(problem, Problem::Lagging { .. }))
    {
        return Some(format!("{name} is still behind"));
    }
    match survey.lag(member) {
        Some(lag) if lag <= max_lag => None,
        Some(lag) => Some(format!("{name} is {lag} entries behind")),
        None => unready(member).or_else(|| Some(format!("{name} does not report its log index"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::NodeDescription;
    use crate::client::survey::GroupRole;
    use crate::client::survey::tests::{entry, facts, reply};

    /// A cluster with the leader n1 and the learner n2. `matched` is the match index of n2 on the leader.
    fn survey(matched: Option<u64>, n2: Option<NodeDescription>) -> Survey {
        let mut leader = facts("n1", GroupRole::Leader, &[entry("n1", true), entry("n2", false)]);
        leader.groups[0].members[1].matched = matched;
        Survey::of(vec![reply("10.0.0.11:50051", leader), reply("10.0.0.12:50051", n2)])
    }

    fn learner(applied: u64) -> NodeDescription {
        let mut learner = facts("n2", GroupRole::Learner, &[entry("n1", true), entry("n2", false)]);
        learner.groups[0].applied = applied;
        learner
    }

    fn assert_conditions(survey: &Survey, met: &[&str], unmet: &[&str]) {
        for condition in met.iter().chain(unmet) {
            let lacking = missing(&condition.parse().unwrap(), survey, 10);
            assert_eq!(lacking.is_empty(), met.contains(condition), "{condition}: {lacking:?}");
        }
    }

    #[test]
    fn a_healthy_cluster_meets_all_conditions() {
        let survey = survey(Some(1), Some(learner(100)));
        assert_conditions(&survey, &["ready", "leader", "healthy", "applied=100"], &["applied=101"]);
        let n1 = ["member=n1:leader", "member=n1:voter"];
        assert_conditions(&survey, &n1, &["member=n1:absent", "member=n1:drained"]);
        let n2 = ["member=n2:learner", "member=n2:ready", "learner-caught-up=n2"];
        assert_conditions(&survey, &n2, &["member=n2:voter"]);
        assert_conditions(&survey, &["member=n9:absent"], &["member=n9:voter"]);
    }

    #[test]
    fn the_endpoint_of_a_removed_member_does_not_make_a_cluster_unhealthy() {
        let mut survey = survey(Some(1), Some(learner(100)));
        survey.silent_endpoints.push(reply("10.0.0.13:50051", None));
        assert_conditions(&survey, &["healthy"], &[]);
    }

    #[test]
    fn a_silent_member_fails_the_ready_condition_but_not_the_leader_condition() {
        let survey = survey(Some(1), None);
        assert_conditions(&survey, &["leader"], &["healthy", "applied=0", "learner-caught-up=n2"]);
        assert_eq!(missing(&WaitCondition::Ready, &survey, 10), ["n2 does not answer (connection refused)"]);
    }

    #[test]
    fn a_member_is_caught_up_if_it_is_close_enough_to_the_leader() {
        let caught_up = WaitCondition::CaughtUp("n2".to_owned());
        let lacking = |matched, applied| missing(&caught_up, &survey(matched, Some(learner(applied))), 10);
        assert!(lacking(Some(1), 90).is_empty());
        assert_eq!(lacking(Some(1), 89), ["n2 is 11 entries behind"]);
        assert_eq!(lacking(None, 90), ["the leader does not know the lag of n2 yet"]);
    }

    #[test]
    fn a_drained_member_is_not_healthy() {
        let drained = NodeDescription { draining: true, ready: false, ..learner(100) };
        assert_conditions(&survey(Some(1), Some(drained)), &["member=n2:drained"], &["healthy", "ready"]);
    }
}
