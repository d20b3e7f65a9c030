//! The settings that a backup has recorded.

use elastickv_proto::v1;

use super::args::{RecoveryKeyArgs, SourceArgs};
use super::restore::{add_recovered_keys, perform, request};
use super::{BackupTarget, LeaderJob};
use crate::client::{CallPlan, CallTarget, Session, Survey, rpc};
use crate::error::CliError;

/// Lets the leader plan a restore of all data, which reads the settings.
pub(crate) async fn read(
    session: &Session,
    survey: &Survey,
    source: &SourceArgs,
    recovery: &RecoveryKeyArgs,
    allow_unencrypted: bool,
) -> Result<v1::ClusterSettings, CliError> {
    let target = BackupTarget::parse(source.target.as_deref().unwrap_or_default())?;
    let moment = source.moment(session);
    let mut request = v1::RestoreRequest {
        dry_run: true,
        skip_counts: true,
        allow_unencrypted,
        ..request(&target, source, moment)
    };
    if let Some(secret) = recovery.read()? {
        add_recovered_keys(&mut request, &target, moment, &secret).await?;
    }
    let job = LeaderJob::reading(session, survey, Some(&target))?;
    perform(&job, request).await?;
    of_plan(&job).await
}

/// `job` is the dry run of a restore of all data.
pub(super) async fn of_plan(job: &LeaderJob<'_>) -> Result<v1::ClusterSettings, CliError> {
    job.call(&v1::GetBackupSettingsRequest { job_id: job.id() }, rpc::get_backup_settings).await
}

/// The sections of the settings file in which the cluster differs from a backup. A restore reports on the users itself.
pub(super) async fn differences(
    session: &Session,
    stored: Option<&v1::ClusterSettings>,
) -> Vec<&'static str> {
    session.begin_step();
    let query =
        session.call(CallPlan::read(CallTarget::Anyone), &v1::GetSettingsRequest {}, rpc::get_settings);
    let (Some(stored), Ok(current)) = (stored, session.with_call_time_limit(query).await) else {
        return vec!["issuers", "public-data", "key-policy", "backups"];
    };
    let current = current.message;
    let issuers = |settings: &v1::ClusterSettings| {
        Vec::from_iter(
            settings.issuers.iter().map(|issuer| v1::Issuer { key_ids: Vec::new(), ..issuer.clone() }),
        )
    };
    // A restore may still set these sections.
    let is_final = !session.is_dry_run();
    let sections = [
        ("issuers", issuers(stored) != issuers(&current)),
        ("quotas", is_final && stored.quotas != current.quotas),
        ("public-data", stored.allows_public_data != current.allows_public_data),
        ("key-policy", stored.key_policy.is_some() && stored.key_policy != current.key_policy),
        ("backups", stored.backups.is_some() && stored.backups != current.backups),
        ("placement", is_final && stored.placement.is_some() && stored.placement != current.placement),
        ("journal", is_final && stored.journal != current.journal),
    ];
    sections.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect()
}
