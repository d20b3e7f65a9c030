//! `encryption policy`

use elastickv_proto::v1;

use super::args::upkeep::PolicyArgs;
use super::keys;
use super::reports::{KekView, PolicyReport, PolicyView};
use crate::client::rpc::encryption_rpc;
use crate::client::{CallPlan, Session};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::{expected_cluster_id, find_leader, leader_target};

pub(crate) async fn run(session: &Session, args: &PolicyArgs) -> CommandResult<PolicyReport> {
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let keys = keys::table(session, &survey, false).await?.keys;
    let report = |status| PolicyReport {
        cluster_name: survey.cluster_name.clone(),
        policy: PolicyView::from(status),
        kek_is_revocable: keys
            .iter()
            .filter_map(|key| key.kek.as_ref())
            .any(|kek| KekView::from(kek).is_revocable()),
    };
    let leader = leader_target(&survey);
    let Some(change) = args.change() else {
        let response =
            session.call(CallPlan::read(leader), &v1::KeyReportRequest {}, encryption_rpc::report).await?;
        return Ok(CommandOutput::read(report(response.message.policy.unwrap_or_default())));
    };
    let request =
        v1::SetKeyPolicyRequest { expected_cluster_id: expected_cluster_id(&survey), policy: Some(change) };
    let status =
        session.call(CallPlan::idempotent_write(leader), &request, encryption_rpc::set_policy).await?.message;
    let has_changed = status.changed;
    Ok(CommandOutput::changed(report(status), has_changed))
}
