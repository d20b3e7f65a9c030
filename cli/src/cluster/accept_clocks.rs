//! `cluster accept-clocks`

use elastickv_proto::v1::AcceptClocksRequest;

use super::args::AcceptClocksArgs;
use super::reports::ClockStepReport;
use crate::client::{CallPlan, Session, TimeLimit, rpc};
use crate::output::amounts::{Millis, utc};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{begin_change, leader_target, query_members};
use crate::ui::Ui;

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &AcceptClocksArgs,
) -> CommandResult<ClockStepReport> {
    begin_change(session, &args.change).await?;
    let survey = query_members(session).await?;
    let cluster_name = &survey.cluster_name;
    let output = |step_ms, unchanged: bool| {
        let report = ClockStepReport { cluster_name: cluster_name.clone(), step_ms, unchanged };
        CommandOutput::changed(report, !unchanged)
    };
    let Some(step_ms) = survey.refused_clock_step_ms() else { return Ok(output(0, true)) };
    let clocks_ms = session.cluster_unix_ms().saturating_add_signed(step_ms);
    let step = IrreversibleStep {
        consequences: consequences(cluster_name, step_ms, clocks_ms),
        cluster_name,
        expected: args.change.expect.expect_cluster.as_deref(),
        command: Some("cluster accept-clocks".to_owned()),
    };
    confirm(session, ui, &step).await?;
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::idempotent_write(leader_target(&survey)) };
    let unchanged =
        session.call(plan, &AcceptClocksRequest { step_ms }, rpc::accept_clocks).await?.message.unchanged;
    Ok(output(if unchanged { 0 } else { step_ms }, unchanged))
}

/// The size of the step is shown rounded down, so the loss is given by the time of the clocks.
fn consequences(cluster_name: &str, step_ms: i64, clocks_ms: u64) -> Vec<String> {
    let size = Millis(step_ms.unsigned_abs());
    if step_ms > 0 {
        return vec![
            format!("the time of {cluster_name} moves {size} ahead, to the clocks of the voters"),
            format!("all keys, items, messages and locks that expire before {} are lost", utc(clocks_ms)),
        ];
    }
    vec![
        format!("the time of {cluster_name} moves {size} back, to the clocks of the voters"),
        format!(
            "timestamps never go backwards, so times to live last twice as long for {}",
            Millis(2 * size.0)
        ),
    ]
}
