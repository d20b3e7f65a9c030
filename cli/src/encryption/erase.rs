//! `encryption erase`

use elastickv_proto::v1;
use elastickv_proto::v1::erasure_status::State;
use elastickv_proto::v1::set_key_goal_request::{Erase, Kind};

use super::args::upkeep::EraseArgs;
use super::goal;
use super::reports::ErasureReceipt;
use crate::args::sizes::RateLimit;
use crate::client::{CallPlan, Session, Survey, TimeLimit, encryption_rpc};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{expected_cluster_id, find_leader, leader_target};
use crate::ui::Ui;

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &EraseArgs,
    rate: RateLimit,
) -> CommandResult<ErasureReceipt> {
    let resource = &args.resource;
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let problem = match state(session, &survey, resource, args.again).await? {
        State::Receipt(receipt) => {
            session.preview([
                "nothing changes, because the resource was erased before; the receipt is updated",
            ])?;
            return Ok(output(survey, resource, receipt, false));
        }
        State::Goal(goal) => {
            session.preview(["nothing changes, because the cluster is already erasing the resource"])?;
            goal::follow(session, &survey, goal).await
        }
        State::Plan(plan) => {
            let step = IrreversibleStep {
                consequences: consequences(resource, &plan),
                cluster_name: &survey.cluster_name,
                expected: args.expect.expect_cluster.as_deref(),
                command: None,
            };
            confirm(session, ui, &step).await?;
            goal::pursue(session, &survey, Kind::Erase(Erase { resource: resource.clone() }), rate)
                .await?
                .problem
        }
    };
    let unfinished = "some or all of the data may be deleted, but there is no receipt yet";
    let last_state = async { state(session, &session.survey_with_leader().await?, resource, false).await };
    let state = match (last_state.await, problem) {
        // Another part of the goal can have a problem although this erasure has finished.
        (Ok(state @ State::Receipt(_)), _) | (Ok(state), None) => state,
        (Err(error), None) => return Err(error.state(unfinished)),
        (_, Some(problem)) => {
            let state = format!("{unfinished}; {}", problem.state_text());
            return Err(problem.state(state));
        }
    };
    match state {
        State::Receipt(receipt) => Ok(output(survey, resource, receipt, true)),
        State::Plan(plan) if !plan.earlier_refusal.is_empty() => {
            Err(CliError::new(Code::ErasureRefused, plan.earlier_refusal).state(unfinished))
        }
        _ => {
            Err(CliError::new(Code::ErasureRefused, "another command has cancelled or repeated the erasure")
                .state(unfinished))
        }
    }
}

async fn state(session: &Session, survey: &Survey, resource: &str, again: bool) -> Result<State, CliError> {
    session.progress().say("checking the resource, the members and the backups".to_owned());
    let request = v1::GetErasureRequest {
        expected_cluster_id: expected_cluster_id(survey),
        resource: resource.to_owned(),
        again,
    };
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::read(leader_target(survey)) };
    let status = session.call(plan, &request, encryption_rpc::get_erasure).await?.message;
    status.state.ok_or_else(|| CliError::new(Code::Unexpected, "the leader returned no erasure"))
}

fn consequences(resource: &str, plan: &v1::ErasurePlan) -> Vec<String> {
    let mut lines = vec![
        if plan.exists {
            format!(
                "{resource} is deleted with all its data and old versions; only a backup can bring it back"
            )
        } else {
            format!("{resource} does NOT exist (check the name), so only what is left of it is erased")
        },
        "all members rewrite their data with new DEKs, and the old DEKs are retired".to_owned(),
    ];
    lines.extend(plan.copies.iter().map(|copy| format!("this copy stays: {copy}")));
    lines
}

fn output(
    survey: Survey,
    resource: &str,
    receipt: v1::ErasureReceipt,
    changed: bool,
) -> CommandOutput<ErasureReceipt> {
    let newer_data = receipt.exists_again.then(|| {
        CliError::new(
            Code::ErasureRefused,
            format!("{resource} has data again, from a client or from a restore"),
        )
        .state("the receipt does not cover that data")
        .hint("to erase it too, add --again")
    });
    CommandOutput::changed(ErasureReceipt::new(survey.cluster_name, resource, receipt), changed)
        .with_problem(newer_data)
}
