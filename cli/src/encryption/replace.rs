//! Commands that run several operations: `encryption replace-deks`, and `retire-dek --all`.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::ErrorReason;

use super::args::{KeyPurpose, OperationArgs, ReplaceArgs, RetireArgs};
use super::keys;
use super::operation::{EncryptionStep, OperationRun, run_preflight_checks, with_backups};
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
use crate::runner::resume::ResumeNote;
use crate::ui::Ui;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const REPLACE: &str = "encryption replace-deks";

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
    let options = OperationArgs { change, ..OperationArgs::default() };
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let note = ResumeNote::of(session, REPLACE);
    let kept = match note.earlier {
        Some(_) => already_rotated(&keys::table(session, &survey, false).await?.keys),
        None => Vec::new(),
    };
    if session.is_dry_run() && kept.is_empty() {
        let judgement =
            run_preflight_checks(session, &survey, EncryptionStep::Rotate(KeyPurpose::Storage)).await?;
        judgement.refusal().map_or(Ok(()), Err)?;
    }
    let purposes = [KeyPurpose::Storage, KeyPurpose::Raft].split_at(kept.len()).1;
    let keeps = kept.iter().map(|key| format!("the new DEK {key} of an unfinished replacement stays active"));
    let rotates =
        purposes.iter().map(|purpose| format!("a new {} DEK replaces the active one", purpose.word()));
    let mut operations = KeyOperations::new(session, survey, &options, REPLACE);
    let rewrites = "all members rewrite their data with the new DEK".to_owned();
    operations.confirm(ui, keeps.chain(rotates).chain([rewrites]).collect()).await?;
    let result = operations.replace(purposes, rate, &note).await;
    let mut output = operations.report(result.err()).await;
    if output.problem.is_none() {
        note.clear();
    }
    output.report.kept_key_ids = kept;
    Ok(output)
}

/// The DEKs that an unfinished replacement has created: none, the storage DEK, or also the raft DEK.
fn already_rotated(keys: &[v1::EncryptionKey]) -> Vec<u32> {
    let mut previous = keys.iter().filter(|key| is_replaced(key)).map(|key| key.created_index).max();
    let rotated = [v1::Purpose::Storage, v1::Purpose::Raft].into_iter().map_while(|purpose| {
        let active =
            keys.iter().find(|key| key.purpose() == purpose && key.state() == v1::KeyState::Active)?;
        let is_next = previous.replace(active.created_index)? < active.created_index;
        is_next.then_some(active.key_id)
    });
    rotated.collect()
}

fn is_replaced(key: &v1::EncryptionKey) -> bool {
    matches!(key.state(), v1::KeyState::Retiring | v1::KeyState::Closed)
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
    let survey = find_leader(session, args.step.change.expect.expect_cluster.as_deref()).await?;
    let mut operations = KeyOperations::new(session, survey, &args.step, command);
    operations.confirm(ui, Vec::new()).await?;
    let result = operations.retire(args.prepare.then_some(rate)).await;
    Ok(operations.report(result.err()).await)
}

impl<'a> KeyOperations<'a> {
    pub(super) fn new(
        session: &'a Session,
        survey: Survey,
        args: &'a OperationArgs,
        command: &'static str,
    ) -> Self {
        Self { session, survey, args, resume_command: command, done: Vec::new() }
    }

    pub(super) fn has_run_any(&self) -> bool {
        !self.done.is_empty()
    }

    fn first_failure(&self) -> Option<CliError> {
        self.done.iter().find_map(|output| output.problem.clone())
    }

    /// Asks for one confirmation that covers all operations.
    async fn confirm(&self, ui: &Ui, mut consequences: Vec<String>) -> Result<(), CliError> {
        let retirement = [
            "all replaced DEKs are closed, and removed from all members when nothing needs them any more",
            "backups have their own keys, and do not need these DEKs",
            "this cannot be undone",
        ];
        consequences.extend(retirement.map(str::to_owned));
        let step = IrreversibleStep::of_operation(
            &self.survey,
            self.args,
            consequences,
            self.resume_command.to_owned(),
        );
        confirm(self.session, ui, &step).await
    }

    async fn replace(
        &mut self,
        purposes: &[KeyPurpose],
        rate: RateLimit,
        note: &ResumeNote,
    ) -> Result<(), CliError> {
        for &purpose in purposes {
            self.perform(EncryptionStep::Rotate(purpose)).await?;
            note.record(self.session.new_request_id());
        }

        self.retire(Some(rate)).await
    }

    /// Retires all replaced keys. If `rate` is given, also re-encrypts the data that still needs these keys.
    /// If one key cannot be retired, this method continues with the others, and fails at the end.
    pub(super) async fn retire(&mut self, rate: Option<RateLimit>) -> Result<(), CliError> {
        let last_rotation = self.done.last().and_then(|output| output.report.operation.ended_index);
        let keys =
            keys::table_since(self.session, &self.survey, last_rotation.map_or(0, |index| index.0)).await?;
        let mut needed = Vec::new();
        for key in keys.into_iter().filter(is_replaced) {
            let step = EncryptionStep::Retire(key.key_id);
            let (run, ended) = self.run_to_end(step).await?;
            if rate.is_some() && is_resolved_by_prepare(&ended) {
                needed.push(step);
            } else {
                self.record(&run, &ended);
            }
        }
        if let Some(rate) = rate.filter(|_| !needed.is_empty()) {
            prepare(self.session, &self.survey, self.resume_command, rate).await?;
        }
        for step in needed {
            let (run, ended) = self.run_to_end(step).await?;
            self.record(&run, &ended);
        }
        self.first_failure().map_or(Ok(()), Err)
    }

    /// Runs an operation, and fails unless it succeeds.
    pub(super) async fn perform(&mut self, step: EncryptionStep) -> Result<(), CliError> {
        let (run, ended) = self.run_to_end(step).await?;
        self.record(&run, &ended);
        self.first_failure().map_or(Ok(()), Err)
    }

    async fn run_to_end(&self, step: EncryptionStep) -> Result<(OperationRun<'a>, v1::Operation), CliError> {
        loop {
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
                return Ok((run, ended));
            }
        }
    }

    fn record(&mut self, run: &OperationRun<'_>, ended: &v1::Operation) {
        self.done.push(run.report(&self.survey, OperationView::from(ended)));
    }

    /// `error` is the error that stopped the sequence of operations, if any.
    async fn report(self, error: Option<CliError>) -> CommandOutput<OperationsReport> {
        let has = |changed| self.done.iter().any(|output| output.changed == changed);
        let changed = if has(None) { None } else { Some(has(Some(true))) };
        let problem = self.first_failure().or(error);
        let mut operations = Vec::from_iter(self.done.into_iter().map(|output| output.report.operation));
        if let Some(last) = operations.pop() {
            operations.push(with_backups(self.session, &self.survey, last).await);
        }
        let report =
            OperationsReport { cluster_name: self.survey.cluster_name, operations, kept_key_ids: Vec::new() };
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

#[cfg(test)]
mod tests {
    use v1::KeyState::{Active, Closed, Retiring};
    use v1::Purpose::{Raft, Storage};

    use super::*;

    #[test]
    fn a_repeated_replacement_keeps_only_the_keys_that_it_has_created() {
        let kept = |oldest_first: &[(v1::Purpose, v1::KeyState)]| {
            let keys = (1..).zip(oldest_first).map(|(key_id, &(purpose, state))| v1::EncryptionKey {
                key_id,
                created_index: key_id.into(),
                purpose: purpose.into(),
                state: state.into(),
                ..Default::default()
            });
            already_rotated(&Vec::from_iter(keys))
        };
        assert!(kept(&[(Storage, Active), (Raft, Active)]).is_empty());
        assert!(kept(&[(Storage, Active), (Raft, Retiring), (Raft, Active)]).is_empty());
        assert_eq!(kept(&[(Storage, Retiring), (Raft, Active), (Storage, Active)]), [3]);
        let almost_done = [(Raft, Closed), (Storage, Active), (Raft, Active)];
        assert_eq!(kept(&almost_done), [2, 3]);
    }
}
