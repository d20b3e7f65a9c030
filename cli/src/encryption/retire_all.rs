//! `encryption retire-dek --all`

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::ErrorReason;

use super::args::{OperationArgs, RetireArgs};
use super::keys;
use super::operation::{EncryptionStep, OperationRun, with_backups};
use super::reports::{OperationReport, OperationView, OperationsReport};
use super::retire::{may_pass_after_preparing, prepare};
use crate::args::sizes::RateLimit;
use crate::client::{Session, Survey};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::find_leader;
use crate::ui::Ui;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
pub(super) const CONSEQUENCES: [&str; 3] = [
    "all replaced DEKs are closed, and removed from all members when nothing needs them any more",
    "backups have their own keys, and do not need these DEKs",
    "this cannot be undone",
];

struct Retirements<'a> {
    session: &'a Session,
    survey: Survey,
    args: &'a OperationArgs,
    command: &'static str,
    done: Vec<CommandOutput<OperationReport>>,
    has_closed_a_key: bool,
}

pub(super) async fn run(
    session: &Session,
    ui: &Ui,
    args: &RetireArgs,
    rate: RateLimit,
) -> CommandResult<OperationsReport> {
    let command =
        if args.prepare { "encryption retire-dek --all --prepare" } else { "encryption retire-dek --all" };
    let expect = &args.step.change.expect;
    let survey = find_leader(session, expect.expect_cluster.as_deref()).await?;
    let consequences = CONSEQUENCES.map(str::to_owned).to_vec();
    confirm(session, ui, &IrreversibleStep::of_command(&survey, expect, consequences, command)).await?;
    if session.is_dry_run() {
        for key in replaced_keys(session, &survey).await? {
            super::retire::check(session, &survey, args, key.key_id).await?.1.map_or(Ok(()), Err)?;
        }
        session.preview(CONSEQUENCES)?;
    }
    let mut retirements =
        Retirements { session, survey, args: &args.step, command, done: Vec::new(), has_closed_a_key: false };
    let result = retirements.retire(args.prepare.then_some(rate)).await;
    Ok(retirements.report(result.err()).await)
}

async fn replaced_keys(session: &Session, survey: &Survey) -> Result<Vec<v1::EncryptionKey>, CliError> {
    let mut keys = keys::table(session, survey, false).await?.keys;
    keys.retain(|key| matches!(key.state(), v1::KeyState::Retiring | v1::KeyState::Closed));
    Ok(keys)
}

impl<'a> Retirements<'a> {
    /// If one key cannot be retired, this method continues with the others.
    async fn retire(&mut self, rewrite: Option<RateLimit>) -> Result<(), CliError> {
        let mut needed = Vec::new();
        for key in replaced_keys(self.session, &self.survey).await? {
            let (run, ended) = self.run_to_end(key.key_id).await?;
            let judgement = OperationView::from(&ended).judgement;
            self.has_closed_a_key |=
                key.state() == v1::KeyState::Retiring && judgement.is_some_and(|it| it.is_key_closed());
            if may_pass_after_preparing(&ended, rewrite) {
                needed.push(key.key_id);
            } else {
                self.done.push(run.report(&self.survey, OperationView::from(&ended)));
            }
        }
        if !needed.is_empty() {
            prepare(self.session, &self.survey, self.command, rewrite).await?;
        }
        for key in needed {
            let (run, ended) = self.run_to_end(key).await?;
            self.done.push(run.report(&self.survey, OperationView::from(&ended)));
        }
        Ok(())
    }

    async fn run_to_end(&self, key: u32) -> Result<(OperationRun<'a>, v1::Operation), CliError> {
        loop {
            let id = self.session.new_request_id();
            let run = OperationRun::new(self.session, EncryptionStep::Retire(key), self.args, id)
                .with_resume_command(self.command);
            let ended = match run.perform(&self.survey).await {
                // It belongs to an interrupted command, to a goal, or to the policy.
                Err(error)
                    if error.code() == Code::OperationRunning && self.session.sleep(RETRY_INTERVAL).await =>
                {
                    continue;
                }
                ended => ended?,
            };
            if !is_lost_with_its_leader(&ended) || !self.session.sleep(RETRY_INTERVAL).await {
                return Ok((run, ended));
            }
        }
    }

    /// `error` is the error that stopped the sequence of operations, if any.
    async fn report(self, error: Option<CliError>) -> CommandOutput<OperationsReport> {
        let has = |changed| self.done.iter().any(|output| output.changed == changed);
        let changed = (!has(None)).then(|| has(Some(true)) || self.has_closed_a_key);
        let problem = self.done.iter().find_map(|output| output.problem.clone()).or(error);
        let operations = self.done.into_iter().map(|output| output.report.operation).collect();
        let report = operations_report(self.session, self.survey, operations).await;
        CommandOutput::changed(report, changed).with_problem(problem)
    }
}

pub(super) async fn operations_report(
    session: &Session,
    survey: Survey,
    mut operations: Vec<OperationView>,
) -> OperationsReport {
    if let Some(last) = operations.pop() {
        operations.push(with_backups(session, &survey, last).await);
    }
    OperationsReport { cluster_name: survey.cluster_name, operations, kept_key_ids: Vec::new() }
}

/// Only the leader that began an operation knows which key to retire. Only the leader that ran the preflight checks
/// knows which of them have failed. A new operation repeats both steps.
fn is_lost_with_its_leader(ended: &v1::Operation) -> bool {
    match ended.refusal.as_ref().and_then(|refusal| ErrorReason::parse(&refusal.reason)) {
        Some(ErrorReason::LeaderLost) => true,
        Some(ErrorReason::GateRefused) => ended.judgement.is_none(),
        _ => false,
    }
}
