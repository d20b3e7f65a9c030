//! `cluster finalize-upgrade`

use elastickv_proto::v1::RaiseVersionRequest;

use super::args::FinalizeUpgradeArgs;
use super::reports::UpgradeReport;
use crate::client::{CallPlan, Session, SurveyedMember, TimeLimit, rpc};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{begin_change, leader_target, query_members};
use crate::ui::Ui;

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &FinalizeUpgradeArgs,
) -> CommandResult<UpgradeReport> {
    begin_change(session, &args.change).await?;
    let survey = query_members(session).await?;
    let (cluster_name, active) = (&survey.cluster_name, survey.cluster_version().unwrap_or_default());
    let output = |cluster_version, unchanged| {
        let report = UpgradeReport { cluster_name: cluster_name.clone(), cluster_version, unchanged };
        CommandOutput::changed(report, !unchanged)
    };
    // If any member supports a newer version, the leader either raises the version or names the other members.
    let nodes = survey.members.iter().filter_map(SurveyedMember::facts);
    let newest = nodes.map(|node| node.build.newest_cluster_version).max();
    let Some(version) = newest.filter(|newest| *newest > active) else {
        return Ok(output(active, true));
    };
    let step = IrreversibleStep {
        consequences: vec![
            format!("cluster version of {cluster_name} {active} → {version}"),
            format!("builds that do not support version {version} can never run this cluster again"),
        ],
        cluster_name,
        expected: args.change.expect.expect_cluster.as_deref(),
        command: Some("cluster finalize-upgrade".to_owned()),
    };
    confirm(session, ui, &step).await?;
    session.progress().say(format!("raising the cluster version to {version}"));
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::idempotent_write(leader_target(&survey)) };
    let response = session.call(plan, &RaiseVersionRequest { version }, rpc::raise_version).await?;
    Ok(output(version, response.message.unchanged))
}
