//! `encryption replace-deks`

use elastickv_proto::v1;
use elastickv_proto::v1::set_key_goal_request::{Kind, ReplaceDeks};

use super::args::{KeyPurpose, ReplaceArgs};
use super::operation::{EncryptionStep, run_preflight_checks};
use super::reports::{GoalView, OperationKind, OperationsReport};
use super::retire_all::{self, operations_report};
use super::{goal, keys};
use crate::args::sizes::RateLimit;
use crate::client::{Session, Survey};
use crate::error::CliError;
use crate::report::CommandOutput;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::find_leader;
use crate::runner::{CommandResult, warn_all};
use crate::ui::Ui;

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &ReplaceArgs,
    rate: RateLimit,
) -> CommandResult<OperationsReport> {
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let (mut consequences, kept) = match unfinished_replacement(session, &survey).await? {
        Some(kept) => (vec!["the unfinished replacement continues, and keeps its new DEKs".to_owned()], kept),
        None => {
            let first_step = EncryptionStep::Rotate(KeyPurpose::Storage);
            let judgement = run_preflight_checks(session, &survey, first_step).await?;
            warn_all(session, judgement.warnings());
            judgement.refusal().map_or(Ok(()), Err)?;
            (vec!["a new storage DEK and a new raft DEK replace the active ones".to_owned()], Vec::new())
        }
    };
    consequences.push("all members rewrite their data with the new DEK".to_owned());
    consequences.extend(retire_all::CONSEQUENCES.map(str::to_owned));
    let step = IrreversibleStep::of_command(&survey, &args.expect, consequences, "encryption replace-deks");
    confirm(session, ui, &step).await?;

    let followed = goal::pursue(session, &survey, Kind::ReplaceDeks(ReplaceDeks {}), rate).await?;
    let operations = goal::operations(session, &survey, &followed).await;
    let mut report = operations_report(session, survey, operations).await;
    // The replacement may have ended before the request. This command has then replaced its DEKs too.
    let is_kept = |key: &u32| {
        report.operations.iter().any(|it| it.key_id == Some(*key) && it.kind == OperationKind::RotateDek)
    };
    report.kept_key_ids = kept.into_iter().filter(is_kept).collect();
    Ok(CommandOutput::changed(report, true).with_problem(followed.problem))
}

/// If the cluster is replacing its DEKs, returns the DEKs that it has already created.
async fn unfinished_replacement(session: &Session, survey: &Survey) -> Result<Option<Vec<u32>>, CliError> {
    let goal = goal::current(session, survey).await?;
    let Some(until) =
        goal.filter(|goal| !GoalView::from(goal).is_over()).and_then(|goal| goal.replaces_deks_until)
    else {
        return Ok(None);
    };
    let keys = keys::table(session, survey, false).await?.keys;
    let new = keys.iter().filter(|key| key.state() == v1::KeyState::Active && key.created_index > until);
    Ok(Some(new.map(|key| key.key_id).collect()))
}
