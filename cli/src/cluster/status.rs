//! `cluster status`

use super::placement;
use super::reports::{StatusReport, status_warnings};
use crate::client::Session;
use crate::client::outage::advice_for_silent;
use crate::report::CommandOutput;
use crate::runner::leader::query_members;
use crate::runner::{CommandResult, warn_all};

pub(crate) async fn run(session: &Session) -> CommandResult<StatusReport> {
    let survey = query_members(session).await?;
    warn_all(session, status_warnings(&survey));
    let answer = placement::query(session, &survey).await;
    warn_all(session, answer.iter().flat_map(placement::warnings));
    let placement = answer.and_then(Result::ok).as_ref().map(Into::into);
    let report = StatusReport { placement, ..StatusReport::of(&survey, session.unix_ms()) };
    let silent = survey.members.iter().find(|member| member.facts().is_none());
    let advice = silent.map(|member| advice_for_silent(&survey, &survey.health(), member));
    let problem = report.problem().zip(advice).map(|(problem, advice)| problem.hint(advice));
    Ok(CommandOutput::read(report).with_problem(problem))
}
