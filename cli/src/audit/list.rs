//! `audit list`

use std::time::Duration;

use elastickv_proto::v1;

use super::args::AuditListArgs;
use super::reports::{AuditEntry, AuditReport, EntryType};
use crate::args::OutputFormat;
use crate::client::{CallPlan, Session, Survey, rpc};
use crate::error::{CliError, Code, ExitStatus};
use crate::report::{CommandOutput, Report};
use crate::runner::CommandRunner;
use crate::runner::leader::{find_leader, leader_target};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(runner: CommandRunner<'_>, args: &AuditListArgs) -> ExitStatus {
    let mut report = AuditReport {
        position: args.after.unwrap_or(0),
        is_restored: args.journal.of_cluster.is_some(),
        ..AuditReport::default()
    };
    let result = match runner.perform(AuditReport::KIND, list(runner, args, &mut report)).await {
        Ok(()) => Ok(CommandOutput::read(report)),
        Err(error) if report.is_printed => {
            if !runner.ui.format().is_for_machines() {
                runner.ui.aside(&format!("to continue, use --after {}\n", report.position));
            }
            // Ctrl-C is the normal way to end `--follow`.
            let problem = Some(error).filter(|error| !args.follow || error.code() != Code::Interrupted);
            Ok(CommandOutput::read(report).with_problem(problem))
        }
        Err(error) => Err(error),
    };
    runner.ui.finish(runner.finished(result))
}

async fn list(
    runner: CommandRunner<'_>,
    args: &AuditListArgs,
    report: &mut AuditReport,
) -> Result<(), CliError> {
    let session = runner.session;
    let format = runner.ui.format();
    if args.follow && matches!(format, OutputFormat::Json | OutputFormat::Yaml) {
        let error = CliError::new(Code::Usage, "json and yaml are a single document, so they cannot follow");
        return Err(error.hint("use -o ndjson, which prints one document per line"));
    }
    let survey = find_leader(session, None).await?;
    let mut request = request(session, args);
    if args.after.is_none() {
        find_newest(session, &survey, request.clone(), args.limit.get(), report).await?;
        request.flush = false;
    }
    let prints_at_once = args.follow || format == OutputFormat::Ndjson;
    let mut has_more = args.after.is_some();
    loop {
        if prints_at_once && !print(runner, report)? {
            return Ok(());
        }
        if !has_more && !args.follow {
            return Ok(());
        } else if !has_more {
            session.progress().say("");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        request.after = report.position;
        let page = page(session, &survey, &request).await?;
        request.flush = false;
        has_more = page.more;
        report.position = report.position.max(page.position);
        report.entries.extend(page.entries.into_iter().map(AuditEntry::from));
    }
}

fn request(session: &Session, args: &AuditListArgs) -> v1::ListJournalRequest {
    let now_ms = session.cluster_unix_ms();
    let filter = v1::JournalFilter {
        since_ms: args.since.map_or(0, |time| time.unix_ms(now_ms)),
        until_ms: args.until.map_or(0, |time| time.unix_ms(now_ms).max(1)),
        user: args.user.clone().unwrap_or_default(),
        resource: args.resource.clone().unwrap_or_default(),
        call: args.call.clone().unwrap_or_default(),
        omit_summaries: args.changes,
    };
    v1::ListJournalRequest {
        cluster_id: args.journal.of_cluster.clone().unwrap_or_default(),
        filter: Some(filter),
        flush: true,
        ..v1::ListJournalRequest::default()
    }
}

pub(super) async fn page(
    session: &Session,
    survey: &Survey,
    request: &v1::ListJournalRequest,
) -> Result<v1::ListJournalResponse, CliError> {
    session.begin_step();
    Ok(session.call(CallPlan::read(leader_target(survey)), request, rpc::list_journal).await?.message)
}

/// An outcome usually shares a row with its intent, so outcomes count only towards a higher limit.
async fn find_newest(
    session: &Session,
    survey: &Survey,
    mut request: v1::ListJournalRequest,
    limit: u64,
    report: &mut AuditReport,
) -> Result<(), CliError> {
    request.newest_first = true;
    let mut calls = 0;
    loop {
        let page = page(session, survey, &request).await?;
        report.position = report.position.max(page.highest);
        for entry in page.entries.into_iter().map(AuditEntry::from) {
            report.is_limited = calls == limit || report.entries.len() as u64 >= limit.saturating_mul(3);
            if report.is_limited {
                break;
            }
            calls += u64::from(entry.r#type != EntryType::Outcome);
            report.entries.push(entry);
        }
        if report.is_limited || !page.more {
            report.entries.reverse();
            return Ok(());
        }
        session.progress().say(format!("searching; {} entries remain at most", page.position));
        request.before = page.position;
        request.flush = false;
    }
}

/// Prints the entries and removes them from the report. Returns false if the output is closed.
fn print(runner: CommandRunner<'_>, report: &mut AuditReport) -> Result<bool, CliError> {
    report.is_printed = true;
    for entry in std::mem::take(&mut report.entries) {
        let is_open = match runner.ui.format() {
            OutputFormat::Ndjson => runner.ui.item(AuditEntry::KIND, &entry)?,
            _ => runner.ui.bytes(entry.line().as_bytes())?,
        };
        if !is_open {
            return Ok(false);
        }
    }
    Ok(true)
}
