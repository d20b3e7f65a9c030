//! `cluster digest`
//!
//! The leader hashes its data first and reports the log index and the timestamp. The other members then hash their data
//! at the same index and timestamp, so concurrent writes do not matter.

use elastickv_proto::v1::{DigestRequest, DigestResponse};
use futures_util::future::join_all;

use crate::args::cluster::DigestArgs;
use crate::client::{CallPlan, CallTarget, Session, Survey, SurveyedMember, TimeLimit, no_leader, rpc};
use crate::commands::CommandResult;
use crate::commands::leader::{ask_member, find_leader};
use crate::model::{CommandOutput, Decimal, DigestReport, DigestRow};

pub async fn run(session: &Session, args: &DigestArgs) -> CommandResult<DigestReport> {
    find_leader(session, None).await?;
    let survey = session.survey().await?;
    let leader = survey.working_leader().ok_or_else(|| no_leader(&survey))?;
    session.progress().say(format!("the leader, {}, is hashing its data", leader.entry.name));
    let group_id = args.group.group;
    let target = CallTarget::Only(session.address_of(leader)?);
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::read(target) };
    let request = DigestRequest { group_id, ..DigestRequest::default() };
    let first = session.call(plan, &request, rpc::digest).await?.message;
    session.progress().say(format!("the other members are hashing their data at index {}", first.index));
    let others: Vec<&SurveyedMember> =
        survey.members.iter().filter(|member| member.entry.name != leader.entry.name).collect();
    let request = DigestRequest { group_id, at_index: first.index, at_ts: first.ts, at_oldest: first.oldest };
    let hashing =
        others.iter().map(|member| ask_member(session, member, TimeLimit::Work, &request, rpc::digest));
    let rows = others.iter().zip(join_all(hashing).await).map(|(member, result)| row(member, result, &first));
    let report = report(&survey, group_id, leader, &first, rows.collect());
    let problem = report.problem();
    Ok(CommandOutput::read(report).with_problem(problem))
}

fn row(member: &SurveyedMember, result: Result<DigestResponse, String>, first: &DigestResponse) -> DigestRow {
    let response = result.as_ref().ok();
    DigestRow {
        member: member.entry.name.clone(),
        role: if member.entry.voter { "voter" } else { "learner" },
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
    let mut members = vec![DigestRow { role: "leader", ..row(leader, Ok(first.clone()), first) }];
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
    use crate::error::Code;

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
            survey.members.iter().skip(1).zip(results).map(|(member, result)| row(member, result, &first));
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
    fn equal_digests_succeed_only_if_all_members_answer() {
        let report = compare(vec![Ok(digest(1)), Ok(digest(1))]);
        assert_eq!((report.equal, report.problem()), (Some(true), None));
        let report = compare(vec![Ok(digest(1)), Err("refused".to_owned())]);
        assert_eq!(report.problem().map(|problem| problem.exit().code()), Some(7));
        let all_failed = compare(vec![Err("refused".to_owned()), Err("refused".to_owned())]);
        assert_eq!(all_failed.equal, None);
    }
}
