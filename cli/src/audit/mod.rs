//! `audit …`: the journal of who did what.

pub mod args;
mod list;
pub mod reports;

use elastickv_proto::v1;
use elastickv_types::millis;

use self::args::{AuditCommand, ConfigureArgs, ExpectedEntry, JournalArgs};
use self::reports::{AuditEntry, AuditSettingsReport, AuditStatusReport, AuditVerifyReport};
use crate::client::{CallPlan, Session, Survey, rpc};
use crate::error::{CliError, Code, ExitStatus};
use crate::output::amounts::{Millis, bytes_text};
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};
use crate::users::warn_of_unconfirmed;

pub(crate) async fn run(runner: CommandRunner<'_>, command: &AuditCommand) -> ExitStatus {
    let session = runner.session;
    match command {
        AuditCommand::List(args) => list::run(runner, args).await,
        AuditCommand::Verify { expect, journal } => runner.show(verify(session, expect, journal)).await,
        AuditCommand::Status => runner.show(status(session)).await,
        AuditCommand::Configure(args) => runner.show(configure(session, args)).await,
    }
}

/// The intent of the call that has this entry, with its result if that is known.
pub(crate) async fn find_call(
    session: &Session,
    survey: &Survey,
    number: u64,
) -> Result<AuditEntry, CliError> {
    let entries = async |request: v1::ListJournalRequest| {
        let page = list::page(session, survey, &request).await?;
        Ok::<_, CliError>(Vec::from_iter(page.entries.into_iter().map(AuditEntry::from)))
    };
    let find = async |number: u64| {
        let (after, before) = (number.saturating_sub(1), number.saturating_add(1));
        entries(v1::ListJournalRequest { after, before, ..Default::default() }).await?.pop().ok_or_else(
            || {
                CliError::new(Code::Usage, format!("the journal has no entry {number}"))
                    .hint("{cli} audit list --changes")
            },
        )
    };
    let mut call = find(number).await?;
    if let Some(intent) = call.intent {
        call = find(intent).await?;
    }
    // A large range is deleted in pages, and only the first entry precedes all of them.
    loop {
        let earlier =
            entries(v1::ListJournalRequest { before: call.entry, newest_first: true, ..Default::default() })
                .await?;
        match earlier.into_iter().rfind(|earlier| call.continues(earlier)) {
            Some(first) => call = first,
            None => break,
        }
    }
    let later = entries(v1::ListJournalRequest { after: call.entry, ..Default::default() }).await?;
    let result = later.into_iter().find(|outcome| outcome.ends(&call)).and_then(|outcome| outcome.result);
    Ok(AuditEntry { result: result.or(call.result), ..call })
}

async fn verify(
    session: &Session,
    expected: &[ExpectedEntry],
    journal: &JournalArgs,
) -> CommandResult<AuditVerifyReport> {
    let survey = find_leader(session, None).await?;
    let request = v1::VerifyJournalRequest {
        cluster_id: journal.of_cluster.clone().unwrap_or_default(),
        expected: expected.iter().map(|entry| entry.to_wire()).collect(),
    };
    let mut updates =
        session.call(CallPlan::read(leader_target(&survey)), &request, rpc::verify_journal).await?.message;
    let mut result = v1::JournalVerification::default();
    loop {
        session.begin_step();
        match tokio::time::timeout(session.remaining(), updates.message()).await {
            Ok(Ok(Some(update))) => result = update,
            Ok(Ok(None)) if result.finished => break,
            Ok(Err(status)) => {
                return Err(CliError::new(
                    Code::NoAnswer,
                    format!("the verification has ended early: {}", status.message()),
                ));
            }
            _ => return Err(CliError::new(Code::NoAnswer, "the verification has ended early")),
        }
        session.progress().say(format!("{} entries checked", result.entries));
    }
    let report = AuditVerifyReport::new(result, expected.len());
    let problem =
        (!report.intact).then(|| CliError::new(Code::JournalAltered, "the journal fails its verification"));
    Ok(CommandOutput::read(report).with_problem(problem))
}

async fn status(session: &Session) -> CommandResult<AuditStatusReport> {
    let survey = find_leader(session, None).await?;
    let plan = CallPlan::read(leader_target(&survey));
    let status = session.call(plan, &v1::GetJournalStatusRequest {}, rpc::get_journal_status).await?.message;
    Ok(CommandOutput::read(AuditStatusReport::new(survey.cluster_name, status)))
}

async fn configure(session: &Session, args: &ConfigureArgs) -> CommandResult<AuditSettingsReport> {
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let effects = [
        Vec::from_iter(
            args.keep.map(|keep| format!("the journal deletes its entries after {}", Millis::from(keep))),
        ),
        Vec::from_iter(
            args.max_size.map(|size| format!("the journal has at most {}", bytes_text(size.get()))),
        ),
        args.unmark.iter().map(|resource| format!("{resource} is no longer marked")).collect(),
        args.mark.iter().map(|resource| format!("the journal summarizes the reads of {resource}")).collect(),
    ];
    session.describe_effects(effects.concat());
    session.set_unknown_outcome_hint("{cli} audit status");
    let request = v1::ConfigureJournalRequest {
        keep_ms: args.keep.map(millis),
        max_bytes: args.max_size.map(Into::into),
        mark: args.mark.clone(),
        unmark: args.unmark.clone(),
    };
    let done = session
        .call(CallPlan::write(leader_target(&survey)), &request, rpc::configure_journal)
        .await?
        .message;
    warn_of_unconfirmed(session, &done.unconfirmed_members);
    let settings = done.settings.unwrap_or_default().into();
    let report =
        AuditSettingsReport { cluster_name: survey.cluster_name, settings, unchanged: !done.changed };
    Ok(CommandOutput::changed(report, done.changed))
}
