//! Commands that run several operations: `encryption replace-deks`, and `retire-dek --all`.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::ErrorReason;

use super::args::{KeyPurpose, OperationArgs, ReplaceArgs, RetireArgs};
use super::keys;
use super::operation::{EncryptionStep, OperationRun, with_backups};
use super::reports::{OperationReport, OperationView, OperationsReport};
use super::retire::{is_resolved_by_prepare, prepare};
use crate::args::ChangeArgs;
use crate::args::sizes::RateLimit;
use crate::client::{Session, Survey};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::find_leader;
use crate::ui::Ui;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const REPLACE: &str = "encryption replace-deks";
const RESUME: &str = "encryption replace-deks --resume";

/// The operations of one command.
pub(super) struct KeyOperations<'a> {
    session: &'a Session,
    survey: Survey,
    args: &'a OperationArgs,
    resume_command: &'static str,
    done: Vec<CommandOutput<OperationReport>>,
}

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &ReplaceArgs,
    rate: RateLimit,
) -> CommandResult<OperationsReport> {
    let change = ChangeArgs { op_id: None, expect: args.expect.clone() };
    let options = OperationArgs { yes: args.yes, change, ..OperationArgs::default() };
    let command = if args.resume { RESUME } else { REPLACE };
    let mut operations = KeyOperations::begin(session, ui, &options, command).await?;
    let result = operations.replace(args.resume, rate).await;
    Ok(operations.report(result.err()).await)
}

pub(crate) async fn retire_all(
    session: &Session,
    ui: &Ui,
    args: &RetireArgs,
    rate: RateLimit,
) -> CommandResult<OperationsReport> {
    let command = match args.prepare {
        true => "encryption retire-dek --all --prepare",
        false => "encryption retire-dek --all",
    };
    let mut operations = KeyOperations::begin(session, ui, &args.step, command).await?;
    let result = operations.retire(args.prepare.then_some(rate)).await;
    Ok(operations.report(result.err()).await)
}

impl<'a> KeyOperations<'a> {
    /// The operator has confirmed the operations.
    pub(super) fn new(
        session: &'a Session,
        survey: Survey,
        args: &'a OperationArgs,
        command: &'static str,
    ) -> Self {
        Self { session, survey, args, resume_command: command, done: Vec::new() }
    }

    /// Fails if an operation has failed. Otherwise, returns whether there was one.
    pub(super) fn outcome(&self) -> Result<bool, CliError> {
        self.done.iter().find_map(|output| output.problem.clone()).map_or(Ok(!self.done.is_empty()), Err)
    }

    /// Asks for one confirmation that covers all operations.
    async fn begin(
        session: &'a Session,
        ui: &Ui,
        args: &'a OperationArgs,
        command: &'static str,
    ) -> Result<Self, CliError> {
        let survey = find_leader(session, args.change.expect.expect_cluster.as_deref()).await?;
        let consequences = [
            "all replaced DEKs are closed, and removed from all members when nothing needs them any more",
            "backups have their own keys, and do not need these DEKs",
            "this cannot be undone",
        ];
        let consequences = consequences.map(str::to_owned).to_vec();
        let step = IrreversibleStep::of_operation(&survey, args, consequences, command.to_owned());
        confirm(session, ui, &step).await?;
        Ok(Self::new(session, survey, args, command))
    }

    async fn replace(&mut self, resume: bool, rate: RateLimit) -> Result<(), CliError> {
        for purpose in [KeyPurpose::Storage, KeyPurpose::Raft].into_iter().filter(|_| !resume) {
            self.perform(EncryptionStep::Rotate(purpose), false).await?;
            if self.done.iter().any(|output| output.problem.is_some()) {
                return Ok(());
            }
        }
        self.resume_command = RESUME;
        self.retire(Some(rate)).await
    }

    /// Retires all replaced keys. If `rate` is given, also re-encrypts the data that still needs these keys.
    pub(super) async fn retire(&mut self, rate: Option<RateLimit>) -> Result<(), CliError> {
        let last_rotation = self.done.last().and_then(|output| output.report.operation.ended_index);
        let keys =
            keys::table_since(self.session, &self.survey, last_rotation.map_or(0, |index| index.0)).await?;
        let mut needed = Vec::new();
        for key in keys {
            let step = EncryptionStep::Retire(key.key_id);
            let is_replaced = matches!(key.state(), v1::KeyState::Retiring | v1::KeyState::Closed);
            if is_replaced && !self.perform(step, rate.is_some()).await? {
                needed.push(step);
            }
        }
        let Some(rate) = rate.filter(|_| !needed.is_empty()) else { return Ok(()) };
        prepare(self.session, &self.survey, self.resume_command, rate).await?;
        for step in needed {
            self.perform(step, false).await?;
        }
        Ok(())
    }

    /// Runs an operation until it ends. Returns false if a key cannot be retired yet. The caller must then call
    /// `retire::prepare` and retry.
    pub(super) async fn perform(&mut self, step: EncryptionStep, prepares: bool) -> Result<bool, CliError> {
        let (run, ended) = loop {
            let id = self.session.new_request_id();
            let run =
                OperationRun::new(self.session, step, self.args, id).with_resume_command(self.resume_command);
            let ended = match run.perform(&self.survey).await {
                // It belongs to an interrupted command, or to the policy.
                Err(error)
                    if error.code() == Code::OperationRunning && self.session.sleep(RETRY_INTERVAL).await =>
                {
                    continue;
                }
                ended => ended?,
            };
            if !is_lost_with_its_leader(&ended) || !self.session.sleep(RETRY_INTERVAL).await {
                break (run, ended);
            }
        };
        if prepares && is_resolved_by_prepare(&ended) {
            return Ok(false);
        }
        self.done.push(run.report(&self.survey, OperationView::from(&ended)));
        Ok(true)
    }

    /// `error` is the error that stopped the sequence of operations, if any.
    async fn report(self, error: Option<CliError>) -> CommandOutput<OperationsReport> {
        let has = |changed| self.done.iter().any(|output| output.changed == changed);
        let changed = if has(None) { None } else { Some(has(Some(true))) };
        let problem = self.done.iter().find_map(|output| output.problem.clone()).or(error);
        let mut operations = Vec::from_iter(self.done.into_iter().map(|output| output.report.operation));
        if let Some(last) = operations.pop() {
            operations.push(with_backups(self.session, &self.survey, last).await);
        }
        let report = OperationsReport { cluster_name: self.survey.cluster_name, operations };
        CommandOutput::changed(report, changed).with_problem(problem)
    }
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
