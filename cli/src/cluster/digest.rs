//! `cluster digest`
//!
//! The leader reports a log index and a timestamp. All members then hash their data at this position, so concurrent
//! writes do not matter. They begin at the same time, before garbage collection can remove versions.

use std::collections::BTreeSet;
use std::time::Duration;

use elastickv_proto::v1::{DigestRequest, DigestResponse};
use elastickv_types::GroupId;
use futures_util::future::join_all;

use super::args::DigestArgs;
use super::reports::{DigestReport, DigestRow};
use crate::client::survey::GroupRole;
use crate::client::{
    CallPlan, CallTarget, MemberRole, Session, Survey, SurveyedMember, TimeLimit, member_role, no_leader, rpc,
};
use crate::error::{CliError, Code};
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::{ask_member, find_leader};

const MAX_ATTEMPTS: usize = 5;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(session: &Session, args: &DigestArgs) -> CommandResult<DigestReport> {
    find_leader(session, None).await?;
    let mut survey = session.survey().await?;
    let first = args.group.group.unwrap_or(GroupId::CONTROL.get());
    let mut others: BTreeSet<u64> = survey.members.iter().flat_map(SurveyedMember::group_ids).collect();
    others.retain(|id| *id != first && args.group.group.is_none());
    let mut report = compare_with_retries(session, &mut survey, first).await?;
    for group_id in others {
        session.begin_step();
        report = report.combine(compare_with_retries(session, &mut survey, group_id).await?);
    }
    let problem = report.problem();
    Ok(CommandOutput::read(report).with_problem(problem))
}

/// A member that answers can still fail to hash its data, because a range or the watermark has just moved.
async fn compare_with_retries(
    session: &Session,
    survey: &mut Survey,
    group: u64,
) -> Result<DigestReport, CliError> {
    for _ in 1..MAX_ATTEMPTS {
        let result = compare_group(session, survey, group).await;
        let answers = |name| survey.member(name).is_some_and(|member| member.facts().is_some());
        let is_final = result.as_ref().is_ok_and(|report| {
            report.equal == Some(false)
                || report.members.iter().all(|row| row.error.is_none() || !answers(&row.member))
        });
        if is_final || !session.sleep(RETRY_INTERVAL).await {
            return result;
        }
        *survey = session.survey().await?;
    }
    compare_group(session, survey, group).await
}

async fn compare_group(session: &Session, survey: &Survey, group_id: u64) -> Result<DigestReport, CliError> {
    let (leader, others) = replicas(survey, group_id)?;
    let of_group = if survey.uses_catalog() { format!("group {group_id}: ") } else { String::new() };
    session.progress().say(format!("{of_group}the members are hashing their data"));
    let target = CallTarget::Only(session.address_of(leader)?);
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::read(target) };
    let request = DigestRequest { group_id, position_only: true, ..DigestRequest::default() };
    let at = session.call(plan.clone(), &request, rpc::digest).await?.message;
    let request = DigestRequest {
        group_id,
        at_index: at.index,
        at_ts: at.ts,
        at_oldest: Some(at.oldest),
        position_only: false,
    };
    let hashing =
        others.iter().map(|member| ask_member(session, member, TimeLimit::Work, &request, rpc::digest));
    let (first, results) = tokio::join!(session.call(plan, &request, rpc::digest), join_all(hashing));
    let first = first?.message;
    let results = others.iter().zip(results);
    let rows = results.map(|(member, result)| row(member, group_id, result, &first));
    Ok(report(survey, group_id, leader, &first, rows.collect()))
}

/// The leader of a group and its other members. Skips the learners of a data group, which are still being built.
fn replicas(survey: &Survey, id: u64) -> Result<(&SurveyedMember, Vec<&SurveyedMember>), CliError> {
    let hosts = survey.members.iter().filter_map(|member| Some((member, member.facts()?.group(id)?)));
    // If no member knows the group, the leader of the cluster reports that.
    if id == GroupId::CONTROL.get() || hosts.clone().next().is_none() {
        let leader = survey.working_leader().ok_or_else(|| no_leader(survey))?;
        return Ok((
            leader,
            survey.members.iter().filter(|member| member.entry.name != leader.entry.name).collect(),
        ));
    }
    let mut leaders = hosts.filter(|(_, replica)| replica.role == GroupRole::Leader && replica.has_quorum);
    let unavailable = || CliError::new(Code::RangesUnavailable, format!("group {id} has no leader"));
    let (leader, group) = leaders.next().ok_or_else(unavailable)?;
    let is_follower = |name: &String| {
        *name != leader.entry.name && group.members.iter().any(|entry| entry.voter && entry.name == *name)
    };
    Ok((leader, survey.members.iter().filter(|member| is_follower(&member.entry.name)).collect()))
}

fn row(
    member: &SurveyedMember,
    group: u64,
    result: Result<DigestResponse, String>,
    first: &DigestResponse,
) -> DigestRow {
    let response = result.as_ref().ok();
    DigestRow {
        member: member.entry.name.clone(),
        group_id: Decimal(group),
        role: member_role(false, member.entry.voter || group != GroupId::CONTROL.get()),
        digest: response.map(|response| hex::encode(&response.digest)),
        rows: response.map(|response| Decimal(response.rows)),
        keys: response.map(|response| Decimal(response.keys)),
        differs: response.is_some_and(|response| response.digest != first.digest),
        error: result.err(),
    }
}

fn report(
    survey: &Survey,
    group: u64,
    leader: &SurveyedMember,
    first: &DigestResponse,
    others: Vec<DigestRow>,
) -> DigestReport {
    let compared = others.iter().filter(|row| row.digest.is_some()).count();
    let equal = (compared > 0).then(|| others.iter().all(|row| !row.differs));
    let mut members =
        vec![DigestRow { role: MemberRole::Leader, ..row(leader, group, Ok(first.clone()), first) }];
    members.extend(others);
    DigestReport {
        cluster_name: survey.cluster_name.clone(),
        group_id: Decimal(group),
        index: Decimal(first.index),
        ts: Decimal(first.ts),
        equal,
        members,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::tests::{reply, three_voters};

    fn digest(byte: u8) -> DigestResponse {
        DigestResponse { index: 9, ts: 7, digest: vec![byte; 4].into(), rows: 3, keys: 2, oldest: 1 }
    }

    fn compare(results: Vec<Result<DigestResponse, String>>) -> DigestReport {
        let [mut n1, ..] = three_voters();
        n1.groups[0].members[2].voter = false;
        let survey = Survey::of(vec![reply("a:1", n1)]);
        let leader = survey.leader().unwrap();
        let first = digest(1);
        let others =
            survey.members.iter().skip(1).zip(results).map(|(member, result)| row(member, 1, result, &first));
        report(&survey, 1, leader, &first, others.collect())
    }

    #[test]
    fn a_difference_is_a_fault_even_if_a_member_is_silent() {
        let report = compare(vec![Ok(digest(2)), Err("no answer (2.0s)".to_owned())]);
        let problem = report.problem().unwrap();
        assert_eq!((report.equal, problem.code()), (Some(false), Code::DigestsDiffer));
        assert_eq!(problem.exit().code(), 9);
        assert!(problem.message().contains("n2") && !problem.message().contains("n3"));
    }

    #[test]
    fn a_difference_in_one_group_decides_the_combined_result() {
        let (equal, unknown) = (compare(vec![Ok(digest(1))]), compare(Vec::new()));
        let mut differing = compare(vec![Ok(digest(2))]);
        differing.members.iter_mut().for_each(|row| row.group_id = Decimal(2));
        assert_eq!(unknown.clone().combine(equal.clone()).equal, Some(true));
        let all = equal.combine(differing).combine(unknown);
        assert_eq!(all.equal, Some(false));
        assert!(all.problem().unwrap().message().starts_with("the data of n2 in group 2 differs"));
    }

    #[test]
    fn equal_digests_succeed_only_if_all_members_answer() {
        let report = compare(vec![Ok(digest(1)), Ok(digest(1))]);
        assert_eq!((report.equal, report.problem()), (Some(true), None));
        let report = compare(vec![Ok(digest(1)), Err("refused".to_owned())]);
        assert_eq!(report.problem().map(|problem| problem.exit().code()), Some(7));
        let all_failed = compare(vec![Err("refused".to_owned()), Err("refused".to_owned())]);
        assert_eq!(all_failed.equal, None);
    }
}
