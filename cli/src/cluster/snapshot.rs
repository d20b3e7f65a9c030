//! `cluster snapshot`

use elastickv_proto::v1::{SnapshotRequest, SnapshotResponse};
use elastickv_types::GroupId;
use futures_util::future::join_all;

use super::args::SnapshotArgs;
use super::reports::{SnapshotReport, SnapshotRow};
use crate::client::survey::member_names;
use crate::client::{CallKind, RpcFailure, Session, Survey, SurveyedMember, TimeLimit, rpc};
use crate::error::CliError;
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::CommandResult;

pub(crate) async fn run(session: &Session, args: &SnapshotArgs) -> CommandResult<SnapshotReport> {
    session.begin_change();
    let only_leader = !args.all && args.member.is_empty();
    let survey = if only_leader { session.survey_with_leader().await? } else { session.survey().await? };
    session.expect_cluster(&survey, args.expect.expect_cluster.as_deref())?;
    let members = targets(&survey, args)?;
    let names = member_names(members.iter().copied());
    let purge = if args.purge { ", and the log entries that it covers are deleted" } else { "" };
    session.describe_effects([format!("a snapshot is written on {names}{purge}")]);
    session.progress().say(format!("{names}: writing a snapshot"));
    let addresses = members.iter().map(|member| session.address_of(member)).collect::<Result<Vec<_>, _>>()?;
    session.begin_concurrent_changes("run it again; another snapshot does no harm");
    // A member writes one snapshot at a time, because its disk may be almost full.
    let requests = members.iter().zip(&addresses).map(async |(member, address)| {
        let mut results = Vec::new();
        for group_id in args.group.group.map_or_else(|| member.group_ids(), |id| [id].into()) {
            let request = SnapshotRequest { group_id, purge: args.purge };
            results.push((
                *member,
                group_id,
                session.change_member(address, TimeLimit::Work, &request, rpc::snapshot).await,
            ));
        }
        results
    });
    let results: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
    if let [(_, _, Err(failure))] = results.as_slice() {
        // The operator named a single member, so its failure is the failure of the command.
        let kind = if session.is_dry_run() { CallKind::Read } else { CallKind::Write };
        return Err(session.error_of(kind, failure));
    }
    session.end_concurrent_changes();
    let report = SnapshotReport {
        cluster_name: survey.cluster_name.clone(),
        group_id: Decimal(args.group.group.unwrap_or(GroupId::CONTROL.get())),
        purged: args.purge,
        members: results.iter().map(|(member, group_id, result)| row(member, *group_id, result)).collect(),
    };
    let problem = report.problem();
    let any = results.iter().any(|(_, _, result)| result.is_ok());
    CommandOutput::changed(report, any).with_problem(problem).unless_refused_preview(session.is_dry_run())
}

fn targets<'a>(survey: &'a Survey, args: &SnapshotArgs) -> Result<Vec<&'a SurveyedMember>, CliError> {
    if args.all {
        return Ok(survey.members.iter().collect());
    }
    if args.member.is_empty() {
        return Ok(survey.leader().into_iter().collect());
    }
    let mut members: Vec<&SurveyedMember> = Vec::new();
    for typed in &args.member {
        let member = survey.resolve(typed)?;
        if !members.iter().any(|other| other.entry.name == member.entry.name) {
            members.push(member);
        }
    }
    Ok(members)
}

fn row(member: &SurveyedMember, group_id: u64, result: &Result<SnapshotResponse, RpcFailure>) -> SnapshotRow {
    let response = result.as_ref().ok();
    SnapshotRow {
        member: member.entry.name.clone(),
        group_id: Decimal(group_id),
        index: response.map(|response| Decimal(response.index)),
        bytes: response.map(|response| Decimal(response.bytes)),
        first_log_index: response.map(|response| Decimal(response.first_log_index)),
        error: result.as_ref().err().map(RpcFailure::brief),
    }
}
