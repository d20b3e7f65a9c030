//! `quota …`, `cluster resolve` and `s3 public-data`

pub mod args;
pub mod reports;

use elastickv_proto::v1;
use elastickv_proto::v1::change_sharing_request::Change;

use self::args::{QuotaArgs, QuotaCommand};
use self::reports::{PublicDataReport, QuotaChangeReport, QuotasReport, ResourceIdReport};
use crate::args::ExpectArgs;
use crate::client::{CallPlan, Session, rpc};
use crate::error::{CliError, ExitStatus};
use crate::output::amounts::{Decimal, bytes_text};
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};
use crate::users::warn_of_unconfirmed;

pub(crate) async fn run_quota(runner: CommandRunner<'_>, command: &QuotaCommand) -> ExitStatus {
    let session = runner.session;
    match command {
        QuotaCommand::List => runner.show(list_quotas(session)).await,
        QuotaCommand::Set { quota, size } => {
            runner.show(change_quota(session, quota, Some(size.get()))).await
        }
        QuotaCommand::Remove(quota) => runner.show(change_quota(session, quota, None)).await,
    }
}

async fn list_quotas(session: &Session) -> CommandResult<QuotasReport> {
    let survey = find_leader(session, None).await?;
    let listed = session
        .call(CallPlan::read(leader_target(&survey)), &v1::ListQuotasRequest {}, rpc::list_quotas)
        .await?;
    Ok(CommandOutput::read(QuotasReport::new(survey.cluster_name, listed.message)))
}

async fn change_quota(
    session: &Session,
    args: &QuotaArgs,
    limit: Option<u64>,
) -> CommandResult<QuotaChangeReport> {
    let resource = args.resource.clone();
    let request = match limit {
        Some(limit_bytes) => Change::SetQuota(v1::Quota { resource, limit_bytes }),
        None => Change::RemoveQuota(resource),
    };
    session.set_unknown_outcome_hint("{cli} quota list".to_owned());
    let (cluster_name, has_changed) = change(session, &args.expect, request).await?;
    let report = QuotaChangeReport {
        cluster_name,
        resource: args.resource.clone(),
        limit_bytes: limit.map(Decimal),
        unchanged: !has_changed,
    };
    Ok(CommandOutput::changed(report, has_changed))
}

pub(crate) async fn set_public_data(
    session: &Session,
    expect: &ExpectArgs,
    allowed: bool,
) -> CommandResult<PublicDataReport> {
    session.set_unknown_outcome_hint("{cli} s3 list".to_owned());
    let (cluster_name, has_changed) = change(session, expect, Change::AllowPublicData(allowed)).await?;
    Ok(CommandOutput::changed(PublicDataReport { cluster_name, allowed }, has_changed))
}

/// Returns the name of the cluster, and whether the rules have changed.
async fn change(session: &Session, expect: &ExpectArgs, change: Change) -> Result<(String, bool), CliError> {
    let survey = find_leader(session, expect.expect_cluster.as_deref()).await?;
    session.describe_effects([match &change {
        Change::SetQuota(quota) => {
            format!("{} has a quota of {}", quota.resource, bytes_text(quota.limit_bytes))
        }
        Change::RemoveQuota(resource) => format!("{resource} has no quota of its own"),
        Change::AllowPublicData(true) => {
            "anyone can read what `s3 list` shows as public or blocked".to_owned()
        }
        Change::AllowPublicData(false) => "all reads without a signature are refused".to_owned(),
    }]);
    let request = v1::ChangeSharingRequest { change: Some(change) };
    let done =
        session.call(CallPlan::write(leader_target(&survey)), &request, rpc::change_sharing).await?.message;
    warn_of_unconfirmed(session, &done.unconfirmed_members);
    Ok((survey.cluster_name, done.changed))
}

pub(crate) async fn resolve(session: &Session, resource: &str) -> CommandResult<ResourceIdReport> {
    let survey = find_leader(session, None).await?;
    let request = v1::ResolveResourceRequest { resource: resource.to_owned() };
    let v1::ResolveResourceResponse { name, id } =
        session.call(CallPlan::read(leader_target(&survey)), &request, rpc::resolve_resource).await?.message;
    Ok(CommandOutput::read(ResourceIdReport { was_id: id == resource, name, id }))
}
