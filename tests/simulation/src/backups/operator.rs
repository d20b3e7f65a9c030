//! Schedules, restores and recovers, with the same RPCs as `elastickv-admin`.

use anyhow::{Context, Result, bail, ensure};
use elastickv_proto::v1::follow_job_response::Outcome;
use elastickv_proto::v1::recovery_client::RecoveryClient;
use elastickv_proto::v1::restore_request::{LostRanges, Moment, Scope};
use elastickv_proto::v1::{self, backup_target};
use elastickv_tests::client::{CallError, CallResult, NodeClient, request_id};
use elastickv_tests::wait::{self, TIMEOUT};

use crate::cluster::Cluster;
use crate::target::URL;

pub async fn schedule(cluster: &Cluster, schedule: v1::BackupSchedule) -> Result<()> {
    let request = &v1::ScheduleBackupsRequest {
        schedule: Some(v1::BackupSchedule { url: URL.to_owned(), ..schedule }),
        not_needed: false,
        needed: false,
    };
    let call =
        |client: NodeClient| async move { Ok(client.backup().schedule_backups(request.clone()).await?) };
    cluster.call_leader("the schedule", call).await?;
    wait_until_covered(cluster).await.map(drop)
}

pub async fn list(cluster: &Cluster) -> Result<v1::KnownBackups> {
    let call = |client: NodeClient| async move {
        Ok(client.backup().list_backups(v1::ListBackupsRequest {}).await?)
    };
    Ok(cluster.call_leader("the list of backups", call).await?.into_inner())
}

/// Returns a backup that has all writes so far.
pub async fn wait_until_covered(cluster: &Cluster) -> Result<v1::KnownBackup> {
    let now = cluster.call_leader("a timestamp", |client| async move { client.begin().await }).await?;
    wait::until("the next increment", TIMEOUT, || async {
        let known = list(cluster).await?;
        known
            .backups
            .iter()
            .find(|backup| backup.until >= now)
            .cloned()
            .with_context(|| format!("problems: {:?}", known.problems))
    })
    .await
}

pub fn restore_request(scope: Scope, at: u64) -> v1::RestoreRequest {
    v1::RestoreRequest {
        job_id: request_id(),
        target: Some(v1::BackupTarget { place: Some(backup_target::Place::Url(URL.to_owned())) }),
        moment: Some(Moment::Timestamp(at)),
        scope: Some(scope),
        ..Default::default()
    }
}

/// Plans a restore, and runs it. The inner error means that the restore had no effect.
pub async fn restore(cluster: &Cluster, request: v1::RestoreRequest) -> Result<CallResult<v1::Restored>> {
    let plan = v1::RestoreRequest { job_id: request_id(), dry_run: true, ..request.clone() };
    match run_job(cluster, &plan).await? {
        Ok(v1::Restored { backup_id, .. }) => {
            run_job(cluster, &v1::RestoreRequest { plan_id: plan.job_id, backup_id, ..request }).await
        }
        refused => Ok(refused),
    }
}

pub async fn follow(client: &NodeClient, request: &v1::RestoreRequest) -> CallResult<v1::FollowJobResponse> {
    let follow = v1::FollowJobRequest { job_id: request.job_id.clone(), replies: Vec::new() };
    Ok(client.backup().follow_job(follow).await?.into_inner())
}

pub async fn run_job(cluster: &Cluster, request: &v1::RestoreRequest) -> Result<CallResult<v1::Restored>> {
    let poll = |client: NodeClient| async move {
        let polled = async {
            let status = follow(&client, request).await?;
            if status.unknown {
                client.backup().restore(request.clone()).await?;
            }
            Ok::<_, CallError>(status.outcome)
        };
        let is_final = |reason: String| {
            ["Backup", "Target", "Restore", "GroupUnavailable", "OutsideWindow"]
                .iter()
                .any(|it| reason.contains(it))
        };
        match polled.await {
            Err(error) if !is_final(error.kind()) => Err(error),
            polled => Ok(polled),
        }
    };
    let deadline = tokio::time::Instant::now() + 5 * TIMEOUT;
    while tokio::time::Instant::now() < deadline {
        match cluster.call_leader("the state of a restore", poll).await? {
            Ok(Some(Outcome::Restored(restored))) => return Ok(Ok(restored)),
            Err(error) => return Ok(Err(error)),
            Ok(_) => {}
        }
    }
    bail!("a restore does not end")
}

async fn call_recover(cluster: &Cluster, request: &v1::RecoverRequest) -> Result<v1::RecoverResponse> {
    let call = |client: NodeClient| async move {
        Ok(RecoveryClient::new(client.with_deadline(TIMEOUT).channel()).recover(request.clone()).await?)
    };
    Ok(cluster.call_leader("the recovery", call).await?.into_inner())
}

/// Accepts the plan, and repeats each step until it succeeds. Returns the plan.
pub async fn recover(cluster: &Cluster, lost_nodes: Vec<String>) -> Result<v1::RecoverResponse> {
    let request = v1::RecoverRequest { lost_nodes, ..Default::default() };
    let dry_run = &v1::RecoverRequest { dry_run: true, backup_url: Some(URL.to_owned()), ..request.clone() };
    let plan = wait::until("the plan of the recovery", 3 * TIMEOUT, || async {
        let plan = call_recover(cluster, dry_run).await?;
        ensure!(plan.backup_problem.is_empty(), "{}", plan.backup_problem);
        Ok(plan)
    });
    let plan = plan.await?;
    let backup = &plan.newest_backup.clone().unwrap_or_default();
    let request = &v1::RecoverRequest { backup_until: backup.until, ..request };
    let recovered = wait::until("the end of the recovery", 5 * TIMEOUT, || async {
        while call_recover(cluster, request).await?.needs_restore {
            let restore = restore_request(Scope::LostRanges(LostRanges {}), backup.until);
            run_job(cluster, &v1::RestoreRequest { backup_id: backup.id.clone(), ..restore }).await??;
        }
        Ok(())
    });
    recovered.await.map(|()| plan)
}
