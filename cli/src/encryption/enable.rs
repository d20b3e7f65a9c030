//! `encryption enable`: encrypts new values, new log entries and old data. A second run skips the finished steps.

use std::time::Duration;

use elastickv_proto::v1;

use super::args::{EnableArgs, OperationArgs};
use super::follow::follow_rewrite;
use super::operation::{EncryptionStep, OperationRun, query_stage, run_preflight_checks};
use super::reports::{EnableReport, JobView, OperationView};
use super::retire::start_or_find_rewrite;
use crate::args::ChangeArgs;
use crate::args::sizes::RateLimit;
use crate::client::{Session, Survey};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::find_leader;
use crate::runner::{CommandResult, warn_all};
use crate::ui::Ui;

const COMMAND: &str = "encryption enable";
const RESUME: &str = "{cli} encryption enable   # continues";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A rewrite that began before the log was encrypted leaves plaintext in the log. So a second one may be needed.
const MAX_REWRITES: usize = 2;
const CONSEQUENCES: [&str; 3] = [
    "all values and log entries are encrypted; clients can continue meanwhile",
    "if you lose the KEK, you lose the data: store a copy outside of nodes and backups",
    "this cannot be undone",
];

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &EnableArgs,
    rate: RateLimit,
) -> CommandResult<EnableReport> {
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let change = ChangeArgs { op_id: None, expect: args.expect.clone() };
    let options = OperationArgs { change, ..OperationArgs::default() };
    let stage = query_stage(session, &survey).await?;
    let steps = [EncryptionStep::EnableStorage, EncryptionStep::EnableRaft];
    if let Some(first) = steps.into_iter().find(|step| !step.is_reached(&stage)) {
        let judgement = run_preflight_checks(session, &survey, first).await?;
        warn_all(session, judgement.warnings());
        judgement.refusal().map_or(Ok(()), Err)?;
        let consequences = CONSEQUENCES.map(str::to_owned).to_vec();
        confirm(
            session,
            ui,
            &IrreversibleStep::of_operation(&survey, &options, consequences, COMMAND.to_owned()),
        )
        .await?;
    }
    let is_done = is_complete(&stage);
    session.preview([if is_done {
        "nothing changes, because all data is encrypted"
    } else {
        "older data is encrypted"
    }])?;
    let (cluster_name, operations) = (survey.cluster_name.clone(), Vec::new());
    let mut report = EnableReport { cluster_name, operations, rewrite: None, fully_encrypted: false };
    let mut work = async || {
        for step in steps {
            report.operations.push(perform(session, &survey, step, &options).await?);
        }
        rewrite(session, &survey, args.rate.unwrap_or(rate), &mut report).await
    };
    let problem = work().await.err();
    let has_changed = report.rewrite.is_some() || report.operations.iter().any(|it| it.changed == Some(true));
    let changed = (has_changed || problem.is_none()).then_some(has_changed);
    Ok(CommandOutput::changed(report, changed).with_problem(problem))
}

fn is_complete(stage: &v1::EncryptionStage) -> bool {
    stage.rewritten_index.is_some() && (!stage.encrypts_files || stage.files_encrypted_index.is_some())
}

async fn perform(
    session: &Session,
    survey: &Survey,
    step: EncryptionStep,
    options: &OperationArgs,
) -> Result<OperationView, CliError> {
    loop {
        let run =
            OperationRun::new(session, step, options, session.new_request_id()).with_resume_command(COMMAND);
        match run.perform(survey).await {
            // The operation of an interrupted command may still be running.
            Err(error) if error.code() == Code::OperationRunning && session.sleep(RETRY_INTERVAL).await => {}
            ended => {
                let output = run.report(survey, OperationView::from(&ended?));
                return output.problem.map_or(Ok(output.report.operation), Err);
            }
        }
    }
}

async fn rewrite(
    session: &Session,
    survey: &Survey,
    rate: RateLimit,
    report: &mut EnableReport,
) -> Result<(), CliError> {
    for _ in 0..MAX_REWRITES {
        if is_complete(&query_stage(session, survey).await?) {
            break;
        }
        let (job, _) = start_or_find_rewrite(session, survey, rate, "enabling encryption").await?;
        session.continue_in_background(Code::JobGoesOn, RESUME);
        let ended = report.rewrite.insert(JobView::from(&follow_rewrite(session, job).await));
        warn_all(session, ended.warnings());
        ended.problem(RESUME).map_or(Ok(()), Err)?;
    }
    report.fully_encrypted = is_complete(&query_stage(session, survey).await?);
    if report.fully_encrypted {
        return Ok(());
    }
    Err(CliError::new(Code::Partial, "the rewrite has ended, but plaintext may remain")
        .hint("{cli} encryption status"))
}
