//! `encryption enable`: makes the cluster encrypt new values, new log entries and old data.

use elastickv_proto::v1;
use elastickv_proto::v1::set_key_goal_request::{Encrypt, Kind};

use super::args::EnableArgs;
use super::operation::{EncryptionStep, query_stage, run_preflight_checks};
use super::reports::{EnableReport, JobView, OperationKind, OperationView};
use super::{goal, rewrite};
use crate::args::sizes::RateLimit;
use crate::client::Session;
use crate::report::CommandOutput;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::find_leader;
use crate::runner::{CommandResult, warn_all};
use crate::ui::Ui;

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
    let stage = query_stage(session, &survey).await?;
    let steps = [EncryptionStep::EnableStorage, EncryptionStep::EnableRaft];
    if let Some(first) = steps.into_iter().find(|step| !step.is_reached(&stage)) {
        let judgement = run_preflight_checks(session, &survey, first).await?;
        warn_all(session, judgement.warnings());
        judgement.refusal().map_or(Ok(()), Err)?;
        let consequences = CONSEQUENCES.map(str::to_owned).to_vec();
        let step = IrreversibleStep::of_command(&survey, &args.expect, consequences, "encryption enable");
        confirm(session, ui, &step).await?;
    }
    let is_done = is_complete(&stage);
    session.describe_effects([if is_done {
        "nothing changes, because all data is encrypted"
    } else {
        "older data is encrypted"
    }]);
    // A request would resume the goal of another operator.
    let other_goal = goal::current(session, &survey).await?.filter(|goal| is_done && !goal.encrypts);
    let followed = match other_goal {
        Some(goal) => goal::FollowedGoal { goal, problem: None },
        None => goal::pursue(session, &survey, Kind::Encrypt(Encrypt {}), args.rate.unwrap_or(rate)).await?,
    };
    let history = goal::succeeded_operations(session, &survey, &followed).await;
    let operation = |kind, was_reached: bool| {
        let found = history.iter().rfind(|it| it.kind == kind && it.changed == Some(true))?;
        Some(OperationView { changed: Some(!was_reached), ..found.clone() })
    };
    let operations = [
        operation(OperationKind::EnableStorageEnvelope, stage.storage_index.is_some()),
        operation(OperationKind::EnableRaftEnvelope, stage.raft_index.is_some()),
    ];
    let job = session.with_call_time_limit(rewrite::get(session, &survey)).await.ok().flatten();
    let rewrite = job.as_ref().filter(|_| !is_done).map(JobView::from);
    warn_all(session, rewrite.iter().flat_map(JobView::warnings));
    let report = EnableReport {
        cluster_name: survey.cluster_name,
        operations: operations.into_iter().flatten().collect(),
        rewrite,
        fully_encrypted: followed.problem.is_none(),
    };
    Ok(CommandOutput::changed(report, !is_done).with_problem(followed.problem))
}

fn is_complete(stage: &v1::EncryptionStage) -> bool {
    stage.rewritten_index.is_some() && (!stage.encrypts_files || stage.files_encrypted_index.is_some())
}
