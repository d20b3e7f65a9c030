//! Runs an operation that changes the keys or the encryption stage. The steps are: run the preflight checks, ask for
//! confirmation, send the request, and wait for the result.
//!
//! This program generates the operation id, and the servers execute each id only once. So it is safe to retry a request
//! that got no response. After the operation has started, the servers continue on their own. This program only shows
//! the progress.

use std::time::Duration;

use bytes::Bytes;
use elastickv_proto::{self as wire, v1};
use elastickv_types::RequestId;

use super::args::{KeyPurpose, OperationArgs};
use super::follow::follow_operation;
use super::keys;
use super::reports::{
    JudgementView, OperationKind, OperationReport, OperationState, OperationView, RewrapView,
};
use crate::args::ExpectArgs;
use crate::backup::kek_needs;
use crate::client::{CallPlan, CallTarget, Session, Survey, TimeLimit, encryption_rpc};
use crate::cluster::reports::clock_warnings;
use crate::error::{CliError, Code, ExitStatus, Warning};
use crate::report::CommandOutput;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{expected_cluster_id, leader_target};
use crate::runner::resume::ResumeNote;
use crate::runner::{CommandResult, warn_all};
use crate::ui::Ui;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EncryptionStep {
    Bootstrap,
    EnableStorage,
    EnableRaft,
    Rotate(KeyPurpose),
    Rewrap,
    Retire(u32),
}

impl EncryptionStep {
    fn kind(self) -> v1::OperationKind {
        match self {
            Self::Bootstrap => v1::OperationKind::Bootstrap,
            Self::EnableStorage => v1::OperationKind::EnableStorage,
            Self::EnableRaft => v1::OperationKind::EnableRaft,
            Self::Rotate(_) => v1::OperationKind::Rotate,
            Self::Rewrap => v1::OperationKind::Rewrap,
            Self::Retire(_) => v1::OperationKind::Retire,
        }
    }

    fn check_request(self) -> v1::CheckRequest {
        let purpose = match self {
            Self::Rotate(KeyPurpose::Storage) => v1::Purpose::Storage,
            Self::Rotate(KeyPurpose::Raft) => v1::Purpose::Raft,
            _ => v1::Purpose::Unspecified,
        };
        let key_id = if let Self::Retire(key) = self { key } else { 0 };
        v1::CheckRequest { gate: self.kind().into(), purpose: purpose.into(), key_id }
    }

    /// The command as it is typed, without the program name.
    pub fn command(self) -> String {
        let option = match self {
            Self::Rotate(purpose) => format!(" --purpose {}", purpose.word()),
            Self::Retire(key) => format!(" --key-id {key}"),
            _ => String::new(),
        };
        format!("encryption {}{option}", OperationKind::of(self.kind().into()))
    }

    /// The lines of the confirmation prompt. If the list is empty, there is no prompt.
    fn consequences(self) -> &'static [&'static str] {
        match self {
            Self::Bootstrap => &["the cluster gets its DEKs; nothing is encrypted yet"],
            Self::EnableStorage => &[
                "new values are encrypted; older values stay plaintext until you run a rewrite",
                "if you lose the KEK, you lose the data: store a copy outside of nodes and backups",
                "this cannot be undone",
            ],
            Self::EnableRaft => &[
                "new log entries are encrypted; writes wait for a moment during the change",
                "this cannot be undone",
            ],
            // `retire-dek` has its own confirmation prompt, which names the key.
            Self::Rotate(_) | Self::Rewrap | Self::Retire(_) => &[],
        }
    }

    /// Whether the cluster has already completed this step.
    pub fn is_reached(self, stage: &v1::EncryptionStage) -> bool {
        match self {
            Self::Bootstrap => stage.bootstrap_index.is_some(),
            Self::EnableStorage => stage.storage_index.is_some(),
            Self::EnableRaft => stage.raft_index.is_some(),
            Self::Rotate(_) | Self::Rewrap | Self::Retire(_) => false,
        }
    }

    /// The command that follows this step. Without the stage of the cluster, only the status can tell.
    pub fn next_command(self, stage: Option<&v1::EncryptionStage>) -> Option<&'static str> {
        let stage = match (self, stage) {
            (Self::Rotate(_), _) => return None,
            (Self::Rewrap | Self::Retire(_), _) | (_, None) => {
                return Some("elastickv-admin encryption status");
            }
            (_, Some(stage)) => stage,
        };
        if self != Self::EnableStorage && stage.storage_index.is_none() {
            Some("elastickv-admin encryption enable-storage-envelope")
        } else if self != Self::EnableRaft && stage.raft_index.is_none() {
            Some("elastickv-admin encryption enable-raft-envelope")
        } else {
            stage.rewritten_index.is_none().then_some("elastickv-admin encryption rewrite")
        }
    }
}

pub(crate) async fn query_stage(session: &Session, survey: &Survey) -> Result<v1::EncryptionStage, CliError> {
    session.progress().say("querying the encryption stage");
    let (plan, request) = (CallPlan::read(leader_target(survey)), v1::EncryptionStatusRequest {});
    let response = session.call(plan, &request, encryption_rpc::status).await?.message;
    Ok(response.facts.and_then(|facts| facts.stage).unwrap_or_default())
}

/// Makes the leader run the preflight checks.
pub(crate) async fn run_preflight_checks(
    session: &Session,
    survey: &Survey,
    step: EncryptionStep,
) -> Result<JudgementView, CliError> {
    session.progress().say("the leader is checking all members");
    // Use the longer time limit, because the leader waits for members that lag or do not answer.
    let plan = CallPlan { time_limit: TimeLimit::Write, ..CallPlan::read(leader_target(survey)) };
    let request = step.check_request();
    let response = session.call(plan, &request, encryption_rpc::check).await?.message;
    let judgement =
        response.judgement.ok_or_else(|| CliError::new(Code::Unexpected, "the leader returned no result"))?;
    Ok(JudgementView { key: Some(request.key_id).filter(|key| *key > 0), ..JudgementView::from(&judgement) })
}

pub struct OperationRun<'a> {
    session: &'a Session,
    step: EncryptionStep,
    args: &'a OperationArgs,
    operation: Bytes,
    /// The command that the operator can run to wait for this operation again.
    resume_command: String,
}

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    step: EncryptionStep,
    args: &OperationArgs,
) -> CommandResult<OperationReport> {
    session.begin_change();
    session.progress().say("looking for the leader");
    // A wrong clock can be detected only by comparing it with the clocks of the other members.
    let survey = session.survey_all_with_leader().await?;
    for (warning, _) in clock_warnings(&survey) {
        session.warn(Warning { code: Code::ClocksApart, ..warning });
    }
    let note = ResumeNote::of(session, &step.command());
    let continues = args.change.op_id.is_none() && continue_running(session, &survey, &note).await?;
    let run = OperationRun::new(session, step, args, session.change_id());
    session.expect_cluster(&survey, args.change.expect.expect_cluster.as_deref())?;
    let is_new = !continues && !run.is_known(&survey).await?;
    if is_new && let Some(refused) = run.check_and_confirm(ui, &survey).await? {
        return Ok(run.report(&survey, refused));
    }
    let is_rewrap = step == EncryptionStep::Rewrap;
    let keys_before =
        if is_rewrap && is_new { Some(keys::table(session, &survey, false).await?.keys) } else { None };
    if args.change.op_id.is_none() {
        note.record(session.change_id());
    }
    // If the leader already knows the id, it returns the earlier result and does not run the operation again. If the id
    // belongs to a different operation, the leader returns an error.
    let last = run.perform(&survey).await?;
    if last.state() != v1::OperationState::Running {
        note.clear();
    }
    let mut view = OperationView::from(&last);
    if is_rewrap && view.is_fulfilled() {
        // The operation has succeeded even if this call fails. The result then names no KEK.
        let keys = keys::table_since(session, &survey, last.ended_index).await.unwrap_or_default();
        view.rewrap = RewrapView::of(keys_before.as_deref(), &keys);
        view.changed = Some(!view.rewrap.as_ref().is_some_and(RewrapView::is_without_effect));
        view = with_backups(session, &survey, view).await;
    }
    let mut output = run.report(&survey, view);
    if output.report.next.is_some() && !is_rewrap {
        let stage = session.with_call_time_limit(query_stage(session, &survey)).await.ok();
        output.report.next = step.next_command(stage.as_ref()).map(str::to_owned);
    }
    Ok(output)
}

/// If the same command has started the running operation, this gives its id to the session.
async fn continue_running(session: &Session, survey: &Survey, note: &ResumeNote) -> Result<bool, CliError> {
    if note.earlier.is_none() {
        return Ok(false);
    }
    let plan = CallPlan::read(leader_target(survey));
    let running =
        session.call(plan, &v1::EncryptionStatusRequest {}, encryption_rpc::status).await?.message.running;
    let Some(id) = running.and_then(|running| note.recognize(&running.operation_id)) else {
        return Ok(false);
    };
    session.continue_change(id);
    Ok(true)
}

/// Adds the KEKs that backups need to an operation that has succeeded.
pub(crate) async fn with_backups(
    session: &Session,
    survey: &Survey,
    mut view: OperationView,
) -> OperationView {
    if view.is_fulfilled() {
        view.backup_keks = kek_needs(session, survey).await;
    }
    view
}

impl<'a> OperationRun<'a> {
    pub fn new(session: &'a Session, step: EncryptionStep, args: &'a OperationArgs, id: RequestId) -> Self {
        let resume_command =
            format!("{{cli}} {} --op-id {id}   # waits for the same operation", step.command());
        Self { session, step, args, operation: Bytes::copy_from_slice(id.as_bytes()), resume_command }
    }

    pub fn with_resume_command(self, command: &str) -> Self {
        Self { resume_command: format!("{{cli}} {command}"), ..self }
    }

    /// Whether the cluster already knows the operation id that the operator gave.
    pub(crate) async fn is_known(&self, survey: &Survey) -> Result<bool, CliError> {
        if self.args.change.op_id.is_none() {
            return Ok(false);
        }
        let request = v1::GetOperationRequest { operation_id: self.operation.clone() };
        let plan = CallPlan::read(leader_target(survey));
        let found = match self.session.call(plan, &request, encryption_rpc::get_operation).await {
            Ok(response) => response.message.operation,
            Err(error) if error.code() == Code::UnknownOperation => None,
            Err(error) => return Err(error),
        };
        if let Some(other) = found.as_ref().filter(|found| found.kind != i32::from(self.step.kind())) {
            let text = format!("this id belongs to another operation: {}", OperationKind::of(other.kind));
            return Err(CliError::new(Code::OperationIdSpent, text));
        }
        Ok(found.is_some())
    }

    /// Runs the preflight checks and asks for confirmation. Skips both steps if the operation needs no confirmation or
    /// is already done. If the checks fail, this method returns the refused operation.
    async fn check_and_confirm(&self, ui: &Ui, survey: &Survey) -> Result<Option<OperationView>, CliError> {
        if self.step.consequences().is_empty()
            || self.step.is_reached(&query_stage(self.session, survey).await?)
        {
            return Ok(None);
        }
        let judgement = run_preflight_checks(self.session, survey, self.step).await?;
        warn_all(self.session, judgement.warnings());
        if !judgement.has_passed() {
            let kind = OperationKind::of(self.step.kind().into());
            return Ok(Some(OperationView::stopped_by(judgement, &self.operation, kind)));
        }
        let names: Vec<&str> = judgement.members.iter().map(|member| member.name.as_str()).collect();
        let mut lines: Vec<String> = self.step.consequences().iter().map(ToString::to_string).collect();
        lines.push(format!("members that pass all checks: {}", names.join(", ")));
        lines.extend(judgement.warnings().into_iter().map(|warning| format!("warning: {}", warning.message)));
        let step = IrreversibleStep::of_operation(survey, self.args, lines, self.step.command());
        confirm(self.session, ui, &step).await?;
        Ok(None)
    }

    /// In a dry run, the leader checks the request. That includes the role of the caller, and a running operation.
    pub(crate) async fn check(&self, survey: &Survey) -> Result<(), CliError> {
        if self.session.is_dry_run() {
            self.send(leader_target(survey), &expected_cluster_id(survey)).await?;
        }
        Ok(())
    }

    /// Starts the operation, and follows it until it has ended.
    pub(crate) async fn perform(&self, survey: &Survey) -> Result<v1::Operation, CliError> {
        let started = self.begin(survey).await?;
        self.session.continue_in_background(Code::OperationGoesOn, &self.resume_command);
        Ok(if self.args.no_wait { started } else { follow_operation(self.session, started).await })
    }

    /// Sends the request until there is a response.
    async fn begin(&self, survey: &Survey) -> Result<v1::Operation, CliError> {
        self.session.set_unknown_outcome_hint(&self.resume_command);
        let cluster = expected_cluster_id(survey);
        let mut target = leader_target(survey);
        loop {
            let kind = OperationKind::of(self.step.kind().into());
            self.session.progress().say(format!("{kind}: sending the request to the leader"));
            let lost = match self.send(target, &cluster).await {
                Err(error) if error.exit() == ExitStatus::OutcomeUnknown => error,
                started => return started,
            };
            self.session.progress().say("the answer was lost; retrying with the same operation id");
            if !self.session.sleep(RETRY_INTERVAL).await {
                return Err(lost);
            }
            target = leader_target(&self.session.survey_with_leader().await.map_err(|_| lost)?);
        }
    }

    async fn send(&self, target: CallTarget, cluster: &Bytes) -> Result<v1::Operation, CliError> {
        macro_rules! call {
            ($rpc:ident, $package:ident::$request:ident $(, $field:ident: $value:expr)?) => {{
                let request = $package::$request {
                    operation_id: self.operation.clone(),
                    reason: self.args.change.expect.reason.clone(),
                    expected_cluster_id: cluster.clone(),
                    detach: true,
                    $($field: $value,)?
                    ..Default::default()
                };
                let plan = CallPlan::write(target);
                if self.session.is_dry_run() {
                    self.session.check(plan, &request, encryption_rpc::$rpc).await?;
                    return Ok(v1::Operation::default());
                }
                self.session.call(plan, &request, encryption_rpc::$rpc).await?.message.operation
            }};
        }
        let started = match self.step {
            EncryptionStep::Bootstrap => call!(bootstrap_encryption, wire::BootstrapEncryptionRequest),
            EncryptionStep::EnableStorage => {
                call!(enable_storage_envelope, wire::EnableStorageEnvelopeRequest)
            }
            EncryptionStep::EnableRaft => call!(enable_raft_envelope, wire::EnableRaftEnvelopeRequest),
            EncryptionStep::Rotate(purpose) => {
                let purpose = match purpose {
                    KeyPurpose::Storage => wire::DekPurpose::Storage,
                    KeyPurpose::Raft => wire::DekPurpose::Raft,
                };
                call!(rotate_dek, wire::RotateDekRequest, purpose: purpose.into())
            }
            EncryptionStep::Rewrap => call!(rewrap, v1::RewrapRequest),
            EncryptionStep::Retire(key) => call!(retire, v1::RetireRequest, key_id: key),
        };
        started.ok_or_else(|| CliError::new(Code::Unexpected, "the leader returned no operation"))
    }

    pub fn report(&self, survey: &Survey, mut operation: OperationView) -> CommandOutput<OperationReport> {
        if let (EncryptionStep::Retire(key), Some(judgement)) = (self.step, &mut operation.judgement) {
            judgement.key = Some(key);
        }
        if let Some(judgement) = operation.judgement.as_ref().filter(|judgement| judgement.has_passed()) {
            warn_all(self.session, judgement.warnings());
        }
        warn_all(self.session, operation.warnings());
        let problem = operation.problem(&self.resume_command).map(|problem| match problem.code() {
            // The cluster aborted this operation at its deadline. A retry needs a new operation id.
            Code::OperationGivenUp => {
                let hint = format!("{{cli}} {}   # without --op-id, to continue", self.step.command());
                problem.hint(hint)
            }
            _ => problem,
        });
        let changed = (operation.state != OperationState::Running).then_some(operation.changed == Some(true));
        let next = self
            .step
            .next_command(None)
            .filter(|_| operation.state == OperationState::Done)
            .map(str::to_owned);
        let cluster_name = survey.cluster_name.clone();
        let report = OperationReport { cluster_name, applied_index: None, operation, next };
        CommandOutput::changed(report, changed).with_problem(problem)
    }
}

impl<'a> IrreversibleStep<'a> {
    /// `command` is the command line to show in the hint.
    pub fn of_operation(
        survey: &'a Survey,
        args: &'a OperationArgs,
        consequences: Vec<String>,
        command: String,
    ) -> Self {
        Self::of_command(survey, &args.change.expect, consequences, &command)
    }

    pub fn of_command(
        survey: &'a Survey,
        args: &'a ExpectArgs,
        consequences: Vec<String>,
        command: &str,
    ) -> Self {
        let expected = args.expect_cluster.as_deref();
        Self { consequences, cluster_name: &survey.cluster_name, expected, command: Some(command.to_owned()) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::EncryptionStep::{Bootstrap, EnableRaft, EnableStorage, Rewrap, Rotate};
    use super::*;

    pub const STEPS: [EncryptionStep; 6] =
        [Bootstrap, EnableStorage, EnableRaft, Rotate(KeyPurpose::Storage), Rotate(KeyPurpose::Raft), Rewrap];

    #[test]
    fn confirmation_is_skipped_only_for_completed_stages_and_repeatable_operations() {
        let stage =
            v1::EncryptionStage { bootstrap_index: Some(2), storage_index: Some(5), ..Default::default() };
        for step in STEPS {
            assert_eq!(step.is_reached(&stage), matches!(step, Bootstrap | EnableStorage), "{step:?}");
            assert_eq!(step.consequences().is_empty(), matches!(step, Rotate(_) | Rewrap), "{step:?}");
        }
    }

    #[test]
    fn the_next_command_is_the_first_missing_step() {
        let next = |step: EncryptionStep, [storage_index, raft_index, rewritten_index]: [Option<u64>; 3]| {
            let stage =
                v1::EncryptionStage { storage_index, raft_index, rewritten_index, ..Default::default() };
            step.next_command(Some(&stage)).and_then(|command| command.rsplit(' ').next())
        };
        assert_eq!(next(EncryptionStep::EnableStorage, [Some(1), None, None]), Some("enable-raft-envelope"));
        assert_eq!(next(EncryptionStep::EnableRaft, [None, Some(1), None]), Some("enable-storage-envelope"));
        assert_eq!(next(EncryptionStep::Bootstrap, [Some(1), Some(2), None]), Some("rewrite"));
        assert_eq!(next(EncryptionStep::EnableStorage, [Some(1), Some(2), Some(3)]), None);
    }
}
