//! `encryption policy`

use elastickv_proto::v1;

use super::args::upkeep::PolicyArgs;
use super::keys;
use super::reports::{PolicyReport, PolicyView};
use super::rewrite::rate_text;
use crate::client::rpc::encryption_rpc;
use crate::client::{CallPlan, Session};
use crate::output::amounts::Millis;
use crate::report::{CommandOutput, KekView};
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
    session.describe_effects(effects(&change));
    let request =
        v1::SetKeyPolicyRequest { expected_cluster_id: expected_cluster_id(&survey), policy: Some(change) };
    let status =
        session.call(CallPlan::idempotent_write(leader), &request, encryption_rpc::set_policy).await?.message;
    let has_changed = status.changed;
    Ok(CommandOutput::changed(report(status), has_changed))
}

fn effects(change: &v1::KeyPolicy) -> impl Iterator<Item = String> {
    let time = |ms| if ms == 0 { "off".to_owned() } else { Millis(ms).to_string() };
    let clock = |minutes: u32| format!("{:02}:{:02}", minutes / 60, minutes % 60);
    let window = |v1::DailyWindow { start, end }| {
        if start == end { "off".to_owned() } else { format!("{}-{}", clock(start), clock(end)) }
    };
    let settings = [
        ("max-age", change.max_age_ms.map(time)),
        ("window", change.window.map(window)),
        ("rate", change.rate.map(rate_text)),
        ("lock-within", change.lock_within_ms.map(time)),
    ];
    settings.into_iter().filter_map(|(name, value)| Some(format!("{name} becomes {}", value?)))
}
