//! `cluster transfer-leader`

use std::time::Duration;

use elastickv_proto::RaftAdminTransferLeadershipRequest;

use super::args::TransferLeaderArgs;
use super::reports::LeaderTransferReport;
use crate::client::{CallPlan, Session, Survey, SurveyedMember, rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::{begin_change, leader_target};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(session: &Session, args: &TransferLeaderArgs) -> CommandResult<LeaderTransferReport> {
    let survey = begin_change(session, &args.change).await?;
    let from = survey.leader().map_or_default(|leader| leader.entry.name.clone());
    let target = args.member.as_deref().map(|typed| survey.resolve(typed)).transpose()?;
    if target.is_some_and(|target| target.entry.name == from) {
        return Ok(CommandOutput::changed(report(&survey, &from, true), false));
    }
    if let Some(name) = target.filter(|target| !target.entry.voter).map(|learner| &learner.entry.name) {
        let hint = format!("{{cli}} cluster promote {name}");
        return Err(CliError::new(Code::NotAVoter, format!("{name} is a learner")).hint(hint));
    }
    if survey.voters() < 2 {
        return Err(CliError::new(Code::NoSuccessor, "there is only one voter"));
    }
    let successor = target.map_or("an up-to-date voter", |target| &target.entry.name);
    session.describe_effects([format!("{from} hands over its leadership to {successor}")]);
    session.progress().say(format!("{from} is handing over its leadership"));
    let request = RaftAdminTransferLeadershipRequest {
        target_id: target.map_or_default(|target| target.entry.name.clone()),
        target_address: target.map_or_default(|target| target.entry.address.clone()),
        gated: args.max_lag.is_some(),
        max_lag: args.max_lag.unwrap_or_default(),
        target_candidates: Vec::new(),
    };
    session.call(CallPlan::write(leader_target(&survey)), &request, rpc::transfer_leadership).await?;
    wait_for_successor(session, &from).await
}

/// Waits for the new leader. For a short time, the old leader may still report that it is the leader.
async fn wait_for_successor(session: &Session, from: &str) -> CommandResult<LeaderTransferReport> {
    session.progress().say(format!("waiting for the new leader after {from}"));
    loop {
        let after = session.survey_with_leader().await?;
        let report = report(&after, from, false);
        if report.to != from {
            return Ok(CommandOutput::changed(report, true));
        }
        if !session.sleep(POLL_INTERVAL).await {
            return Err(CliError::new(Code::HandOverFailed, format!("{from} is still the leader")));
        }
    }
}

fn report(survey: &Survey, from: &str, unchanged: bool) -> LeaderTransferReport {
    let leader = survey.leader();
    LeaderTransferReport {
        cluster_name: survey.cluster_name.clone(),
        from: from.to_owned(),
        to: leader.map_or_default(|leader| leader.entry.name.clone()),
        term: leader.and_then(SurveyedMember::control).map(|control| Decimal(control.term)),
        unchanged,
    }
}
