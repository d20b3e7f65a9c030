//! `cluster log-level`
//!
//! Calls all members concurrently. The command fails only if all members refuse the request.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::ErrorReason;
use futures_util::future::join_all;

use super::args::LogLevelArgs;
use super::reports::{LogLevelReport, LogLevelRow};
use crate::client::{CallKind, LogView, Session, SurveyedMember, TimeLimit, rpc};
use crate::error::CliError;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::query_members;

pub(crate) async fn run(session: &Session, args: &LogLevelArgs) -> CommandResult<LogLevelReport> {
    let survey = query_members(session).await?;
    session.expect_cluster(&survey, args.expect.expect_cluster.as_deref())?;
    let selected: Vec<&SurveyedMember> = match &args.node {
        Some(typed) => vec![survey.resolve(typed)?],
        None => survey.members.iter().collect(),
    };
    let members = match request(args) {
        None => selected.into_iter().map(current_row).collect(),
        Some(request) => {
            let level = args.level.as_deref().unwrap_or("its configured level");
            session.describe_effects(
                selected.iter().map(|member| format!("{} logs at {level}", member.entry.name)),
            );
            session.begin_concurrent_changes("{cli} cluster log-level   # shows the current levels");
            let results = join_all(selected.iter().map(|member| set(session, member, &request))).await;
            session.end_concurrent_changes();
            rows(&selected, results)?
        }
    };
    let report = LogLevelReport { cluster_name: survey.cluster_name, members };
    let (problem, changed) = (report.problem(), report.changed());
    let output = CommandOutput::changed(report, changed).with_problem(problem);
    output.unless_refused_preview(session.is_dry_run())
}

fn rows(
    selected: &[&SurveyedMember],
    results: Vec<Result<LogLevelRow, CliError>>,
) -> Result<Vec<LogLevelRow>, CliError> {
    if results.iter().all(Result::is_err) {
        return results.into_iter().collect();
    }
    let row = |(member, result): (&&SurveyedMember, Result<LogLevelRow, CliError>)| {
        result.unwrap_or_else(|refused| failed(member, refused.message().to_owned()))
    };
    Ok(selected.iter().zip(results).map(row).collect())
}

/// The request to change the level. `None` if the command only shows the level.
fn request(args: &LogLevelArgs) -> Option<v1::SetLogLevelRequest> {
    if args.reset {
        return Some(v1::SetLogLevelRequest::default());
    }
    let level = args.level.clone()?;
    let duration = if args.until_restart { Duration::ZERO } else { args.lasting };
    Some(v1::SetLogLevelRequest { level, for_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX) })
}

fn current_row(member: &SurveyedMember) -> LogLevelRow {
    let log = member.facts().map(|facts| facts.log.clone());
    LogLevelRow { name: member.entry.name.clone(), log, error: member.error(), ..LogLevelRow::default() }
}

/// Returns the member's row in the report, or an error if the member refused the request.
async fn set(
    session: &Session,
    member: &SurveyedMember,
    request: &v1::SetLogLevelRequest,
) -> Result<LogLevelRow, CliError> {
    use ErrorReason::{BadLogLevel, NotPermitted, Unauthenticated};
    if member.facts().is_none() {
        return Ok(current_row(member));
    }
    let address = session.address_of(member)?;
    match session.change_member(&address, TimeLimit::Probe, request, rpc::set_log_level).await {
        Ok(v1::SetLogLevelResponse { before, now }) => {
            Ok(LogLevelRow::changed(&member.entry.name, before.map(LogView::from), now.map(LogView::from)))
        }
        Err(failure) if matches!(failure.reason(), Some(BadLogLevel | NotPermitted | Unauthenticated)) => {
            Err(session.error_of(CallKind::Write, &failure))
        }
        Err(failure) => Ok(failed(member, failure.brief())),
    }
}

fn failed(member: &SurveyedMember, error: String) -> LogLevelRow {
    LogLevelRow { name: member.entry.name.clone(), error: Some(error), ..LogLevelRow::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::tests::entry;
    use crate::error::Code;

    #[test]
    fn reports_a_partial_change_if_only_some_members_refuse() {
        let member =
            ["n1", "n2"].map(|name| SurveyedMember { entry: entry(name, true), reply: None, impostor: None });
        let selected: Vec<&SurveyedMember> = member.iter().collect();
        let log = |level: &str| Some(LogView { level: level.to_owned(), ..LogView::default() });
        let done = || Ok(LogLevelRow::changed("n1", log("info"), log("trace")));
        let refused = || Err(CliError::new(Code::NotPermitted, "permission denied"));
        let report = |results| {
            rows(&selected, results)
                .map(|members| LogLevelReport { cluster_name: "demo".to_owned(), members })
        };
        let partly = report(vec![done(), refused()]).unwrap();
        assert!(partly.changed());
        let problem = partly.problem().unwrap();
        assert_eq!((problem.code(), problem.blocking()[0].member.as_str()), (Code::Partial, "n2"));
        assert_eq!(report(vec![refused(), refused()]).unwrap_err().code(), Code::NotPermitted);
    }
}
