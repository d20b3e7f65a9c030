//! `elastickv.v1.Backup`: backups, their schedule, and restores.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_backup::{
    BackupParts, BackupState, BackupTarget, Backups, JobId, JobOutcome, JobStatus, KnownBackup,
    RestoreOutcome, RestoreRequest, RestoreScope, RowFormats, Schedule,
};
use elastickv_crypto::Compression;
use elastickv_proto::v1::backup_server::Backup;
use elastickv_proto::v1::follow_job_response::Outcome;
use elastickv_proto::v1::{self, backup_target, object_request, restore_request};
use elastickv_repository::{BackupError, ErrorKind, Location, Moment, StorageReply, Verb};
use elastickv_store::{ResourceKind, Role};
use elastickv_types::{KekLabel, Timestamp, millis};
use tonic::{Code, Request, Response, Status};

use super::RpcResult;
use crate::error_response::ErrorResponse;
use crate::listener::Caller;
use crate::node::Node;

const REDIS_DATABASES: u32 = 16;
const MAX_DIRECTORY_BYTES: usize = 1024;

pub fn start(node: &Arc<Node>) -> Arc<Backups> {
    let kek = node.keys.as_ref().map(|keys| match keys.keks.previous.clone() {
        Some(previous) => keys.keks.current.clone().with_previous(previous),
        None => keys.keks.current.clone(),
    });
    let identity = node.identity.clone();
    Backups::start(BackupParts {
        store: node.store.clone(),
        balancer: node.balancer.clone(),
        node: node.config.node_name.clone(),
        cluster_id: Box::new(move || identity.cluster_id()),
        kek,
        compresses: node.config.encryption.compression != Compression::Never,
        formats: RowFormats {
            table_key: elastickv_dynamodb::table_key,
            table_spans: elastickv_dynamodb::table_spans,
            queue_spans: elastickv_sqs::queue_spans,
            bucket_spans: elastickv_s3::bucket_spans,
            referenced_row: elastickv_redis::referenced_row,
        },
    })
}

#[derive(Debug)]
pub struct BackupService {
    pub node: Arc<Node>,
    pub backups: Arc<Backups>,
}

fn refusal(BackupError { kind, message }: BackupError) -> ErrorResponse {
    let code = if kind == ErrorKind::BadTarget { Code::InvalidArgument } else { Code::FailedPrecondition };
    ErrorResponse::new(code, kind.reason(), message)
}

fn job_id(raw: &[u8]) -> Result<JobId, ErrorResponse> {
    raw.try_into().map_err(|_| ErrorResponse::malformed("the id of a job has 16 bytes"))
}

/// A URL that is refused may contain a secret, so it is checked before it reaches the audit log.
fn checked_url(url: &str) -> Result<String, ErrorResponse> {
    Ok(url.parse::<Location>().map_err(refusal)?.to_string())
}

fn target(job: JobId, target: Option<v1::BackupTarget>) -> Result<BackupTarget, ErrorResponse> {
    match target.and_then(|target| target.place) {
        Some(backup_target::Place::Url(url)) => Ok(BackupTarget::Shared(checked_url(&url)?)),
        Some(backup_target::Place::ClientDirectory(directory)) if directory.len() <= MAX_DIRECTORY_BYTES => {
            Ok(BackupTarget::Client { job, directory })
        }
        _ => Err(ErrorResponse::malformed("the request has no valid target")),
    }
}

fn scope(scope: Option<restore_request::Scope>) -> Result<RestoreScope, ErrorResponse> {
    use restore_request::Scope as Wire;
    Ok(match scope {
        None => RestoreScope::All,
        Some(Wire::Prefix(prefix)) => RestoreScope::Prefix(prefix),
        Some(Wire::Table(name)) => RestoreScope::Table(name),
        Some(Wire::Queue(name)) => RestoreScope::Queue(name),
        Some(Wire::Bucket(name)) => RestoreScope::Bucket(name),
        Some(Wire::LostRanges(_)) => RestoreScope::LostRanges,
        Some(Wire::RedisDatabases(it))
            if it.numbers.is_empty() || it.numbers.iter().any(|it| *it >= REDIS_DATABASES) =>
        {
            return Err(ErrorResponse::malformed("the Redis databases have the numbers 0 to 15"));
        }
        Some(Wire::RedisDatabases(it)) => {
            RestoreScope::RedisDatabases(it.numbers.iter().map(|it| *it as u8).collect())
        }
    })
}

fn known_backup(state: &BackupState, backup: &KnownBackup) -> v1::KnownBackup {
    v1::KnownBackup {
        target: backup.target.clone(),
        id: backup.id.clone(),
        from: backup.from.get(),
        until: backup.summary.until.get(),
        increments: backup.summary.manifests.saturating_sub(1),
        full_bytes: backup.summary.full_bytes,
        increment_bytes: backup.summary.increment_bytes,
        kek: backup.kek.clone().map(|KekLabel { provider, key, version }| v1::Kek { provider, key, version }),
        expires_ms: state.expiry(backup).map_or(0, Timestamp::unix_ms),
        managed: state.is_managed(backup),
    }
}

fn restored(
    RestoreOutcome { backup_id, at, commit_ts, bytes, groups, restores_users }: RestoreOutcome,
) -> v1::Restored {
    let commit_ts = commit_ts.map_or(0, Timestamp::get);
    v1::Restored { backup_id, at: at.get(), commit_ts, bytes, groups, users: restores_users }
}

fn object_request((number, request): (u64, elastickv_repository::StorageRequest)) -> v1::ObjectRequest {
    let verb = match request.verb {
        Verb::Get => object_request::Verb::Get,
        Verb::Put => object_request::Verb::Put,
        Verb::List => object_request::Verb::List,
        Verb::Delete => object_request::Verb::Delete,
    };
    v1::ObjectRequest { number, verb: verb.into(), name: request.name, data: request.data }
}

impl BackupService {
    async fn require_leader(&self) -> Result<(), Status> {
        self.node.balancer.leader().await.map(drop).map_err(|error| self.node.ranges_refusal(error).into())
    }

    /// Fails unless this node leads the control group.
    async fn begin<T>(&self, request: Request<T>) -> Result<(Arc<Caller>, T), Status> {
        self.require_leader().await?;
        Ok(Caller::with_message(request))
    }

    fn require_admin(&self, caller: &Caller) -> Result<(), Status> {
        caller.actor.require(Role::Admin).map_err(|error| self.node.refusal(error))
    }

    fn known_backups(&self) -> Result<v1::KnownBackups, ErrorResponse> {
        let state = BackupState::of(&self.node.store).map_err(refusal)?;
        let now = self.node.store.groups().control().clock().wall_time();
        let schedule = state.schedule.as_ref().map(|schedule| v1::BackupSchedule {
            url: schedule.target.clone(),
            every_ms: millis(schedule.every),
            full_every_ms: millis(schedule.full_every),
            keep_ms: millis(schedule.keep),
            max_hold_ms: millis(schedule.max_hold),
        });
        Ok(v1::KnownBackups {
            schedule,
            backups: state.backups.iter().map(|backup| known_backup(&state, backup)).collect(),
            age_ms: millis(state.age(now)),
            problems: state.problems().map(ToString::to_string).collect(),
            hold_expired: state.has_hold_expired(now),
            copying: state.is_copying(),
            restoring: state.is_restoring(),
        })
    }
}

impl Backup for BackupService {
    async fn create_backup(&self, request: Request<v1::CreateBackupRequest>) -> RpcResult<v1::StartedJob> {
        let (caller, request) = self.begin(request).await?;
        let id = job_id(&request.job_id)?;
        let target = target(id, request.target)?;
        caller.set_subject(target.to_string());
        if matches!(target, BackupTarget::Shared(_)) {
            self.require_admin(&caller)?;
        }
        self.backups.create(id, target, NonZeroU64::new(request.rate)).map_err(refusal)?;
        Ok(Response::new(v1::StartedJob {}))
    }

    async fn restore(&self, request: Request<v1::RestoreRequest>) -> RpcResult<v1::StartedJob> {
        let (caller, request) = self.begin(request).await?;
        let id = job_id(&request.job_id)?;
        let moment = match request.moment {
            None => Moment::Newest,
            Some(restore_request::Moment::Timestamp(at)) => Moment::Timestamp(Timestamp::from_u64(at)),
            Some(restore_request::Moment::UnixMs(unix_ms)) => Moment::Time(unix_ms),
        };
        let restore = RestoreRequest {
            target: target(id, request.target)?,
            backup_id: Some(request.backup_id).filter(|id| !id.is_empty()),
            moment,
            scope: scope(request.scope)?,
            rate: NonZeroU64::new(request.rate),
            allows_unencrypted: request.allow_unencrypted,
            is_dry_run: request.dry_run,
        };
        let dry_run = if request.dry_run { "dry run of " } else { "" };
        caller.set_subject(format!("{dry_run}{:?} from {}", restore.scope, restore.target));
        self.backups.restore(id, restore).map_err(refusal)?;
        Ok(Response::new(v1::StartedJob {}))
    }

    async fn follow_job(&self, request: Request<v1::FollowJobRequest>) -> RpcResult<v1::FollowJobResponse> {
        let (caller, request) = self.begin(request).await?;
        let id = job_id(&request.job_id)?;
        if self.backups.is_restore(id) {
            self.require_admin(&caller)?;
        }
        let replies = request
            .replies
            .into_iter()
            .map(|it| (it.number, StorageReply { data: it.data, names: it.names }));
        let Some(JobStatus { done_bytes, total_bytes, obstacle, requests, outcome }) =
            self.backups.follow(id, replies.collect()).await
        else {
            return Ok(Response::new(v1::FollowJobResponse { unknown: true, ..Default::default() }));
        };
        let outcome = outcome.transpose().map_err(refusal)?.map(|outcome| match outcome {
            JobOutcome::Created(backup) => Outcome::Created(known_backup(&BackupState::default(), &backup)),
            JobOutcome::Restored(outcome) => Outcome::Restored(restored(outcome)),
        });
        let requests = requests.into_iter().map(object_request).collect();
        Ok(Response::new(v1::FollowJobResponse {
            unknown: false,
            obstacle: obstacle.unwrap_or_default(),
            done_bytes,
            total_bytes,
            requests,
            outcome,
        }))
    }

    async fn cancel_restore(
        &self,
        request: Request<v1::CancelRestoreRequest>,
    ) -> RpcResult<v1::CancelRestoreResponse> {
        self.begin(request).await?;
        let job = self.backups.cancel_restore().await.map_err(refusal)?;
        Ok(Response::new(v1::CancelRestoreResponse {
            job_id: job.map(Bytes::from_owner).unwrap_or_default(),
        }))
    }

    async fn schedule_backups(
        &self,
        request: Request<v1::ScheduleBackupsRequest>,
    ) -> RpcResult<v1::ScheduleBackupsResponse> {
        let (caller, request) = self.begin(request).await?;
        let schedule = match request.schedule {
            Some(schedule) => Some(Schedule {
                target: checked_url(&schedule.url)?,
                every: Duration::from_millis(schedule.every_ms),
                full_every: Duration::from_millis(schedule.full_every_ms),
                keep: Duration::from_millis(schedule.keep_ms),
                max_hold: Duration::from_millis(schedule.max_hold_ms),
            }),
            None => None,
        };
        caller.set_subject(schedule.as_ref().map_or("off", |schedule| &schedule.target).to_owned());
        let changed = self.backups.set_schedule(schedule).await.map_err(refusal)?;
        Ok(Response::new(v1::ScheduleBackupsResponse { changed, backups: Some(self.known_backups()?) }))
    }

    async fn list_backups(&self, request: Request<v1::ListBackupsRequest>) -> RpcResult<v1::KnownBackups> {
        self.begin(request).await?;
        Ok(Response::new(self.known_backups()?))
    }

    async fn digest_values(
        &self,
        request: Request<v1::DigestValuesRequest>,
    ) -> RpcResult<v1::DigestValuesResponse> {
        let (caller, v1::DigestValuesRequest { timestamp, unexpired_at }) = Caller::with_message(request);
        caller.check_reads_all(ResourceKind::Everything).map_err(|error| self.node.refusal(error))?;
        self.require_leader().await?;
        let (at, unexpired_at) = (Timestamp::from_u64(timestamp), Timestamp::from_u64(unexpired_at));
        let digest =
            self.backups.digest(self.node.random.bytes16(), at, unexpired_at).await.map_err(refusal)?;
        Ok(Response::new(v1::DigestValuesResponse { values: digest.values, digest: digest.to_string() }))
    }
}
