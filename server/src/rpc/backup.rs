//! `elastickv.v1.Backup`: backups, their schedule, and restores.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{CallEffect, ResourceKind, Role, Subject};
use elastickv_backup::{
    BackupParts, BackupState, BackupTarget, Backups, ContainerKind, JobId, JobOutcome, JobStatus, KeyChanges,
    KnownBackup, RestoreOutcome, RestoreRequest, RestoreScope, Schedule,
};
use elastickv_crypto::Compression;
use elastickv_proto::v1::backup_server::Backup;
use elastickv_proto::v1::follow_job_response::Outcome;
use elastickv_proto::v1::{self, backup_target, object_request, restore_request};
use elastickv_repository::{BackupError, Location, Moment, RecoveredKey, StorageReply, Verb, time_text};
use elastickv_types::{KekLabel, Span, SpanSet, Timestamp, millis};
use tonic::{Request, Response, Status};

use super::{RpcResult, wire};
use crate::error_response::ErrorResponse;
use crate::listener::{Caller, previewed};
use crate::node::Node;
use crate::row_formats::ProtocolRows;

pub(super) const REDIS_DATABASES: u8 = 16;
const MAX_RECOVERED_KEYS: usize = 2;
const MAX_DIRECTORY_BYTES: usize = 1024;
pub(super) const UNCHECKED_TARGET: &str =
    "whether all nodes may write to the target, and see the same objects there";

pub fn start(node: &Arc<Node>) -> Arc<Backups> {
    let keys = node.keys.clone();
    let settings = node.keys.as_ref().map(|keys| keys.settings.clone());
    let identity = node.identity.clone();
    let machine = node.environment.machine.clone();
    Backups::start(BackupParts {
        store: node.store.clone(),
        balancer: node.balancer.clone(),
        node: node.config.node_name.clone(),
        cluster_id: Box::new(move || identity.cluster_id()),
        kek: Box::new(move || Some(keys.as_ref()?.keks().combined())),
        recovery_keys: Box::new(move || {
            settings.iter().flat_map(|it| it.loaded().config.recovery_keys).collect()
        }),
        compresses: node.config.encryption.compression != Compression::Never,
        formats: Box::new(ProtocolRows),
        open_repository: Box::new(move |location| machine.open_backups(location)),
        files: node.environment.files.clone(),
        data_dir: node.config.data_dir.clone(),
    })
}

#[derive(Debug)]
pub struct BackupService {
    pub node: Arc<Node>,
    pub backups: Arc<Backups>,
}

/// Names the restored resource, and its copy.
async fn audited_scope(node: &Node, scope: &RestoreScope) -> Subject {
    let prefix_text = |prefix: &Bytes| wire::range_resource(prefix, &Span::with_prefix(prefix).end);
    let (source, copy) = match scope {
        RestoreScope::Container { kind, name, new_name } => {
            (format!("{kind}:{name}"), new_name.as_ref().map(|name| format!("{kind}:{name}")))
        }
        RestoreScope::Prefix { prefix, new_prefix } => {
            (prefix_text(prefix), new_prefix.as_ref().map(prefix_text))
        }
        RestoreScope::RedisDatabases(numbers) => {
            let databases = numbers.iter().map(|number| Subject::resource(&format!("redis/{number}")));
            return databases.fold(Subject::default(), Subject::and);
        }
        RestoreScope::LostRanges(_) | RestoreScope::RedisCopy { .. } => return format!("{scope:?}").into(),
        RestoreScope::All | RestoreScope::Verbatim => return Subject::concealed("*", format!("{scope:?}")),
    };
    let source = node.conceal(&source).await;
    match copy {
        Some(copy) => source.and("as").and(node.conceal(&copy).await),
        None => source,
    }
}

fn effect_of(scope: &RestoreScope) -> CallEffect {
    match scope {
        RestoreScope::LostRanges(_) => CallEffect::Repairs,
        RestoreScope::Container { new_name: Some(_), .. }
        | RestoreScope::Prefix { new_prefix: Some(_), .. }
        | RestoreScope::RedisCopy { .. } => CallEffect::Changes,
        _ => CallEffect::DestroysData,
    }
}

pub(super) fn refusal(error: BackupError) -> ErrorResponse {
    error.into()
}

pub(super) fn job_id(raw: &[u8]) -> Result<JobId, ErrorResponse> {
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

fn redis_database(number: Option<u32>) -> Result<u8, ErrorResponse> {
    let number =
        number.and_then(|number| u8::try_from(number).ok()).filter(|number| *number < REDIS_DATABASES);
    number.ok_or_else(|| ErrorResponse::malformed("the Redis databases have the numbers 0 to 15"))
}

fn scope(scope: Option<restore_request::Scope>, new: Option<Bytes>) -> Result<RestoreScope, ErrorResponse> {
    use restore_request::Scope as Wire;
    let new_name = new.as_deref().map(|name| String::from_utf8_lossy(name).into_owned());
    Ok(match scope {
        Some(Wire::Prefix(prefix)) => RestoreScope::Prefix { prefix, new_prefix: new },
        Some(Wire::Table(name)) => RestoreScope::Container { kind: ContainerKind::Table, name, new_name },
        Some(Wire::Queue(name)) => RestoreScope::Container { kind: ContainerKind::Queue, name, new_name },
        Some(Wire::Bucket(name)) => RestoreScope::Container { kind: ContainerKind::Bucket, name, new_name },
        Some(Wire::RedisDatabases(it)) if it.numbers.len() == 1 && new.is_some() => RestoreScope::RedisCopy {
            database: redis_database(it.numbers.first().copied())?,
            new_database: redis_database(new_name.and_then(|name| name.parse().ok()))?,
        },
        _ if new.is_some() => {
            return Err(ErrorResponse::malformed(
                "a new name needs one prefix, Redis database, table, queue or bucket",
            ));
        }
        Some(Wire::RedisDatabases(it)) => {
            redis_database(it.numbers.first().copied())?;
            RestoreScope::RedisDatabases(
                it.numbers.into_iter().map(Some).map(redis_database).collect::<Result<_, _>>()?,
            )
        }
        Some(Wire::LostRanges(_)) => RestoreScope::LostRanges(SpanSet::default()),
        Some(Wire::Verbatim(_)) => RestoreScope::Verbatim,
        None => RestoreScope::All,
    })
}

pub(super) fn known_backup(state: &BackupState, backup: &KnownBackup) -> v1::KnownBackup {
    v1::KnownBackup {
        target: backup.target.clone(),
        id: backup.id.clone(),
        from: backup.from.get(),
        until: backup.summary.until.get(),
        increments: backup.summary.manifests.saturating_sub(1),
        full_bytes: Some(backup.summary.full_bytes),
        increment_bytes: Some(backup.summary.increment_bytes),
        kek: backup.kek.clone().map(|KekLabel { provider, key, version }| v1::Kek { provider, key, version }),
        expires_ms: state.expiry(backup).map_or(0, Timestamp::unix_ms),
        managed: state.is_managed(backup),
        scheduled: backup.is_scheduled,
        verified_ms: backup.check.verified.map_or(0, |verified| verified.at.unix_ms()),
        verified_until: backup.check.verified.map_or(0, |verified| verified.until.get()),
        failure: backup.check.failure.as_ref().map_or_default(|failure| failure.error.to_string()),
        damaged: backup.is_damaged(),
        deleting: backup.check.is_deleted,
        recovery_keys: backup.recovery_keys.iter().map(ToString::to_string).collect(),
    }
}

pub(super) fn schedule_message(schedule: &Schedule) -> v1::BackupSchedule {
    v1::BackupSchedule {
        url: schedule.target.clone(),
        every_ms: millis(schedule.every),
        full_every_ms: millis(schedule.full_every),
        keep_ms: millis(schedule.keep),
        max_hold_ms: millis(schedule.max_hold),
        verify_rate: schedule.verify_rate.get(),
    }
}

/// Also returns whether the cluster needs no backups. `None` leaves that as it is.
pub(super) fn parse_schedule(
    request: v1::ScheduleBackupsRequest,
) -> Result<(Option<Schedule>, Option<bool>), ErrorResponse> {
    let Some(schedule) = request.schedule else {
        return Ok((None, (request.not_needed || request.needed).then_some(request.not_needed)));
    };
    let schedule = Schedule {
        target: checked_url(&schedule.url)?,
        every: Duration::from_millis(schedule.every_ms),
        full_every: Duration::from_millis(schedule.full_every_ms),
        keep: Duration::from_millis(schedule.keep_ms),
        max_hold: Duration::from_millis(schedule.max_hold_ms),
        verify_rate: NonZeroU64::new(schedule.verify_rate).unwrap_or(Schedule::DEFAULT_VERIFY_RATE),
    };
    Ok((Some(schedule), None))
}

/// Returns what it could not check.
pub(super) async fn check_schedule(
    backups: &Backups,
    schedule: Option<&Schedule>,
) -> Result<&'static [&'static str], ErrorResponse> {
    let Some(schedule) = schedule else { return Ok(&[]) };
    Ok(if backups.check_schedule(schedule).await? { &[UNCHECKED_TARGET] } else { &[] })
}

fn restored(outcome: RestoreOutcome, effects: Vec<String>, of_other_cluster: bool) -> v1::Restored {
    let RestoreOutcome { backup_id, at, commit_ts, bytes, groups, changes } = outcome;
    let commit_ts = commit_ts.map_or(0, Timestamp::get);
    let changes = changes.map(|KeyChanges { added, changed, deleted, unchanged, kept_private, rows }| {
        v1::KeyChanges { added, changed, deleted, unchanged, kept_private, rows }
    });
    v1::Restored { backup_id, at: at.get(), commit_ts, bytes, groups, changes, effects, of_other_cluster }
}

fn object_request((number, request): (u64, elastickv_repository::StorageRequest)) -> v1::ObjectRequest {
    let (verb, start, end) = match request.verb {
        Verb::Get => (object_request::Verb::Get, 0, 0),
        Verb::GetRange { start, end } => (object_request::Verb::GetRange, start, end),
        Verb::Create => (object_request::Verb::Create, 0, 0),
        Verb::List => (object_request::Verb::List, 0, 0),
        Verb::Delete => (object_request::Verb::Delete, 0, 0),
    };
    v1::ObjectRequest { number, verb: verb.into(), name: request.name, data: request.data, start, end }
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
        caller.actor.require(Role::Admin).map_err(|error| self.node.refusal(error.into()))
    }

    fn known_backups(&self) -> Result<v1::KnownBackups, ErrorResponse> {
        let state = BackupState::of(&self.node.store).map_err(refusal)?;
        let now = self.node.store.groups().control().clock().wall_time();
        let unfinished = state.unfinished.iter().filter(|backup| !state.is_growing(&backup.id));
        Ok(v1::KnownBackups {
            schedule: state.schedule.as_ref().map(schedule_message),
            stopped_schedule: state.stopped_schedule.as_ref().map(schedule_message),
            retention_paused: state.is_retention_paused,
            not_needed: state.declined_at.is_some(),
            recovering: self.backups.is_recovering(),
            unverified_ms: millis(state.unverified_age(now)),
            backups: state.backups.iter().map(|backup| known_backup(&state, backup)).collect(),
            unfinished: unfinished.map(|backup| known_backup(&BackupState::default(), backup)).collect(),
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
        caller.announce(&self.node.store, CallEffect::Repairs, target.to_string()).await?;
        if caller.is_preview {
            // The client checks its own directory.
            let BackupTarget::Shared(url) = &target else { return Ok(previewed(&[])) };
            self.backups.check_target(url).await.map_err(refusal)?;
            return Ok(previewed(&[UNCHECKED_TARGET]));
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
        if request.recovered_keys.len() > MAX_RECOVERED_KEYS {
            return Err(ErrorResponse::malformed("a restore needs the keys of at most two backups").into());
        }
        let recovered = |it: v1::RecoveredKey| (it.backup_id, RecoveredKey::from_bytes(it.key.into()));
        let restore = RestoreRequest {
            recovered_keys: request.recovered_keys.into_iter().map(recovered).collect(),
            target: target(id, request.target)?,
            backup_id: Some(request.backup_id).filter(|id| !id.is_empty()),
            moment,
            scope: scope(request.scope, request.new_name)?,
            plan: (!request.plan_id.is_empty()).then(|| job_id(&request.plan_id)).transpose()?,
            rate: NonZeroU64::new(request.rate),
            allows_unencrypted: request.allow_unencrypted,
            is_dry_run: request.dry_run,
            skips_counts: request.skip_counts,
        };
        let restored = audited_scope(&self.node, &restore.scope).await;
        let at = match moment {
            Moment::Newest => "newest".to_owned(),
            Moment::Timestamp(at) => time_text(at.unix_ms()),
            Moment::Time(unix_ms) => time_text(unix_ms),
        };
        let subject = restored.and(format!("at {at} from {}", restore.target));
        if request.dry_run {
            caller.set_subject(subject.with_prefix("dry run of "));
        } else {
            caller.announce(&self.node.store, effect_of(&restore.scope), subject).await?;
        }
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
        let Some(JobStatus { activity, done_bytes, total_bytes, obstacle, requests, outcome }) =
            self.backups.follow(id, replies.collect()).await
        else {
            return Ok(Response::new(v1::FollowJobResponse { unknown: true, ..Default::default() }));
        };
        let outcome = outcome.transpose().map_err(refusal)?.map(|outcome| match outcome {
            JobOutcome::Created(backup) => Outcome::Created(known_backup(&BackupState::default(), &backup)),
            JobOutcome::Restored(outcome, effects) => {
                Outcome::Restored(restored(outcome, effects, self.backups.plans_other_cluster(id)))
            }
        });
        let requests = requests.into_iter().map(object_request).collect();
        Ok(Response::new(v1::FollowJobResponse {
            unknown: false,
            activity: activity.map_or_default(|activity| activity.to_string()),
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
        let (caller, _) = self.begin(request).await?;
        caller.announce(&self.node.store, CallEffect::Repairs, "").await?;
        if caller.is_preview {
            return Ok(previewed(&[]));
        }
        let job = self.backups.cancel_restore().await.map_err(refusal)?;
        Ok(Response::new(v1::CancelRestoreResponse { job_id: job.map_or_default(Bytes::from_owner) }))
    }

    async fn schedule_backups(
        &self,
        request: Request<v1::ScheduleBackupsRequest>,
    ) -> RpcResult<v1::ScheduleBackupsResponse> {
        let (caller, request) = self.begin(request).await?;
        let (schedule, declines) = parse_schedule(request)?;
        let off = if declines == Some(true) { "off, not needed" } else { "off" };
        let describe = |schedule: &Schedule| {
            let [every, keep] = [schedule.every, schedule.keep].map(humantime::format_duration);
            format!("{} every {every}, keep {keep}", schedule.target)
        };
        // Removing the schedule also ends the restores of a state that cannot be decoded.
        let effect = if schedule.is_some() { CallEffect::Changes } else { CallEffect::Repairs };
        caller.announce(&self.node.store, effect, schedule.as_ref().map_or(off.to_owned(), describe)).await?;
        if caller.is_preview {
            return Ok(previewed(check_schedule(&self.backups, schedule.as_ref()).await?));
        }
        let mut changed = self.backups.set_schedule(schedule).await.map_err(refusal)?;
        if let Some(declines) = declines {
            changed |= self.backups.set_declined(declines).await.map_err(refusal)?;
        }
        Ok(Response::new(v1::ScheduleBackupsResponse { changed, backups: Some(self.known_backups()?) }))
    }

    async fn list_backups(&self, request: Request<v1::ListBackupsRequest>) -> RpcResult<v1::KnownBackups> {
        let (caller, _) = self.begin(request).await?;
        let mut known = self.known_backups()?;
        if caller.actor.require(Role::Operate).is_err() {
            for backup in &mut known.backups {
                backup.full_bytes = None;
                backup.increment_bytes = None;
            }
        }
        Ok(Response::new(known))
    }

    async fn delete_backup(
        &self,
        request: Request<v1::DeleteBackupRequest>,
    ) -> RpcResult<v1::DeleteBackupResponse> {
        let (caller, request) = self.begin(request).await?;
        caller.announce(&self.node.store, CallEffect::Changes, Subject::named("backup", &request.id)).await?;
        if caller.is_preview {
            self.backups.check_deletion(&request.id).await.map_err(refusal)?;
            return Ok(previewed(if request.keep_objects {
                &[]
            } else {
                &["whether the target allows deletions"]
            }));
        }
        self.backups.delete(&request.id, request.keep_objects).await.map_err(refusal)?;
        Ok(Response::new(v1::DeleteBackupResponse {}))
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
