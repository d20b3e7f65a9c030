//! `cluster status`

use super::placement;
use super::reports::{StatusReport, status_warnings};
use crate::client::Session;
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
    let problem = report.problem();
    Ok(CommandOutput::read(report).with_problem(problem))
}
