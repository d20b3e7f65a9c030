//! Finds the backup and the keys of a restore. Nothing here changes a value.
//!
//! The rows of Redis, DynamoDB, SQS and S3 contain hashes of names, which depend on a secret of the cluster. These rows
//! are usable only with the secret of their backup. Only a restore of all data may replace the cluster's own secret.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::PlacementSettings;
use elastickv_ranges::ControlLeader;
use elastickv_repository::{Backup, Contents, DataObject, ErrorKind, Moment, Placement, Result};
use elastickv_store::{Consistency, Direction, NameHasher, RangeScan, ReadAt, Requester};
use elastickv_types::key_spaces::{NAME_SECRET, REDIS_KEYS, RESERVED_PREFIX, USERS};
use elastickv_types::{NodeName, Span, SpanSet};
use futures_util::future::join_all;

use crate::export::ReadClockLeads;
use crate::retry::{retry, unavailable};
use crate::service::Backups;
use crate::state::{BackupState, RestoreOutcome, RestorePhase, RunningRestore};
use crate::target::{BackupRef, BackupTarget, JobId};

/// A cluster with fewer rows counts as new. Its keys are spread over the nodes before the data arrives.
const MAX_ROWS_OF_NEW_CLUSTER: usize = 100;
/// How long a step of the planning may fail before the restore is refused.
const PLAN_PATIENCE: Duration = Duration::from_secs(30);
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// The debug output omits keys and names.
#[derive(Clone, derive_more::Debug)]
pub enum RestoreScope {
    /// The users are included only if the cluster has none.
    All,
    /// The gRPC keys with a prefix.
    #[debug("Prefix")]
    Prefix(Bytes),
    RedisDatabases(Vec<u8>),
    #[debug("Table")]
    Table(String),
    #[debug("Queue")]
    Queue(String),
    #[debug("Bucket")]
    Bucket(String),
    /// The keys that a recovery has left without a group.
    LostRanges,
}

#[derive(Clone, Debug)]
pub struct RestoreRequest {
    pub target: BackupTarget,
    /// The backup to use. By default, it is the newest one that covers `moment`.
    pub backup_id: Option<String>,
    pub moment: Moment,
    pub scope: RestoreScope,
    pub rate: Option<NonZeroU64>,
    pub allows_unencrypted: bool,
    pub is_dry_run: bool,
}

pub(super) fn check_idle(state: &BackupState) -> Result<()> {
    if state.is_restoring() {
        return Err(ErrorKind::RestoreRefused.with("another restore is running; wait for it, or cancel it"));
    }
    Ok(())
}

fn refused<T>(text: impl ToString) -> Result<T> {
    Err(ErrorKind::RestoreRefused.with(text))
}

fn keys_with_prefix(prefix: &[u8]) -> Result<SpanSet> {
    let client_keys =
        SpanSet::from_iter([Span { start: Bytes::new(), end: Bytes::from_static(RESERVED_PREFIX) }]);
    let spans = client_keys.intersection(&SpanSet::from_iter([Span::with_prefix(prefix)]));
    if spans.is_empty() {
        return refused("the prefix is reserved for the data of other protocols");
    }
    Ok(spans)
}

/// A backup at the time that is restored.
struct RestoreSource {
    backup: Backup,
    contents: Contents,
}

impl RestoreSource {
    async fn value(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.backup.value(&self.contents, key).await
    }

    /// Fails unless the backup has the queue or bucket with these spans. The first span has its definition.
    async fn require_definition(&self, what: &str, spans: Vec<Span>) -> Result<SpanSet> {
        let definition = spans.first().expect("a queue or a bucket has a definition");
        if self.value(&definition.start).await?.is_none() {
            return self.lacks(what);
        }
        Ok(SpanSet::from_iter(spans))
    }

    fn lacks<T>(&self, what: &str) -> Result<T> {
        let at = elastickv_repository::time_text(self.contents.at.unix_ms());
        refused(format!("the backup has no such {what} at {at}; choose an earlier time"))
    }
}

impl Backups {
    pub(super) async fn plan_restore(
        self: &Arc<Self>,
        job: JobId,
        request: &RestoreRequest,
    ) -> Result<RunningRestore> {
        check_idle(&self.state()?)?;
        let leader = self.parts.balancer.leader().await.map_err(unavailable)?;
        let source = self.open_source(request).await?;
        let reference = BackupRef::new(&request.target, source.backup.description());
        if matches!(request.target, BackupTarget::Shared(_)) {
            self.probe_members(&reference).await?;
        }
        let is_lost = matches!(request.scope, RestoreScope::LostRanges);
        let (spans, replaces_secret) = if is_lost {
            (self.lost_keys(&leader, &source).await?, false)
        } else {
            self.keys_of(&request.scope, &source).await?
        };
        if replaces_secret && let Some(silent) = self.silent_member().await {
            return refused(format!(
                "a restore from another cluster needs all members, but {silent} does not answer"
            ));
        }
        let objects =
            source.contents.objects().filter(|(_, object)| !spans.intersection(&object.spans).is_empty());
        let outcome = RestoreOutcome {
            backup_id: reference.id.clone(),
            at: source.contents.at,
            commit_ts: None,
            bytes: objects.map(|(_, object)| object.bytes).sum(),
            groups: 0,
            restores_users: spans.contains(USERS) && source.value(USERS).await?.is_some(),
        };
        let mut new_group = None;
        if is_lost && !request.is_dry_run {
            new_group = Some(leader.create_group_for_lost_keys().await.map_err(unavailable)?);
        } else if matches!(request.scope, RestoreScope::All) && !request.is_dry_run {
            retry(PLAN_PATIENCE, || self.prepare_new_cluster(&leader, &source.contents)).await?;
        }
        Ok(RunningRestore {
            job,
            id: self.store().groups().control().clock().now(),
            source: reference,
            spans,
            rate: request.rate,
            checks_references: matches!(request.scope, RestoreScope::RedisDatabases(_)),
            replaces_secret,
            new_group,
            groups: BTreeSet::new(),
            outcome,
            phase: RestorePhase::Writing,
        })
    }

    /// Any cheap call shows whether a member answers.
    async fn silent_member(&self) -> Option<NodeName> {
        let members = self.store().members();
        let calls = members
            .iter()
            .map(|member| self.store().call_member(&ReadClockLeads, member.id, &(), MEMBER_TIMEOUT));
        let answers = join_all(calls).await;
        members.into_iter().zip(answers).find(|(_, answer)| answer.is_err()).map(|(member, _)| member.name)
    }

    async fn open_source(&self, request: &RestoreRequest) -> Result<RestoreSource> {
        let repository = self.repository(&request.target)?;
        let description = repository.choose(request.backup_id.as_deref(), request.moment).await?;
        if description.header.key.is_none() && self.cluster_kek().is_some() && !request.allows_unencrypted {
            let text = format!(
                "backup {} in {repository} is not encrypted, so it may be forged",
                description.header.id
            );
            return Err(ErrorKind::BackupNotEncrypted.with(text));
        }
        let backup = Backup::open(repository, description, self.parts.kek.as_ref()).await?;
        Ok(RestoreSource { contents: backup.contents(request.moment).await?, backup })
    }

    async fn lost_keys(&self, leader: &ControlLeader, source: &RestoreSource) -> Result<SpanSet> {
        let theirs = source.backup.description().header.cluster_id;
        let ours = self.cluster_id()?;
        if theirs != ours {
            let text = format!(
                "{} has backups of cluster {theirs}, not of cluster {ours}",
                source.backup.repository()
            );
            return Err(ErrorKind::BackupOfAnother.with(text));
        }
        let spans = leader.unowned_keys().await.map_err(unavailable)?;
        if spans.is_empty() { refused("every range has a group, so no range is lost") } else { Ok(spans) }
    }

    async fn current_value(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let key = Bytes::copy_from_slice(key);
        let read = || async {
            self.store()
                .kv()
                .get(Requester::INTERNAL, &key, ReadAt::Newest, Consistency::Linearizable)
                .await
                .map_err(unavailable)
        };
        Ok(retry(PLAN_PATIENCE, read).await?.found.map(|found| found.value))
    }

    /// Also returns whether the restore replaces the cluster's secret for the hashes of names.
    async fn keys_of(&self, scope: &RestoreScope, source: &RestoreSource) -> Result<(SpanSet, bool)> {
        if let RestoreScope::Prefix(prefix) = scope {
            return Ok((keys_with_prefix(prefix)?, false));
        }
        let formats = self.parts.formats;
        let theirs = source.value(NAME_SECRET).await?;
        let ours = self.current_value(NAME_SECRET).await?;
        let needs_secret = theirs.is_some() && theirs != ours;
        let replaces_secret = needs_secret && ours.is_some();
        // A backup without a secret has no hashed names, so any hasher finds nothing in it.
        let hasher = NameHasher::new(&theirs.unwrap_or_default());
        let mut spans = match scope {
            RestoreScope::RedisDatabases(_)
            | RestoreScope::Table(_)
            | RestoreScope::Queue(_)
            | RestoreScope::Bucket(_)
                if replaces_secret =>
            {
                let text = "the backup is from an unrelated cluster, so only all of its data or a prefix can be restored";
                return Err(ErrorKind::BackupOfAnother.with(text));
            }
            RestoreScope::RedisDatabases(all) => {
                all.iter().map(|database| Span::with_prefix(&[REDIS_KEYS, &[*database]].concat())).collect()
            }
            RestoreScope::Table(name) => self.keys_of_table(name, &hasher, source).await?,
            RestoreScope::Queue(name) => {
                let spans = (formats.queue_spans)(&|name| hasher.hash(name), name);
                source.require_definition("queue", spans).await?
            }
            RestoreScope::Bucket(name) => {
                let spans = (formats.bucket_spans)(&|name| hasher.hash(name), name);
                source.require_definition("bucket", spans).await?
            }
            // A restore must neither lock the operator out, nor bring back a user that was removed.
            _ if self.current_value(USERS).await?.is_some() => {
                SpanSet::all().without(&SpanSet::from_iter([Span::with_prefix(USERS)]))
            }
            _ => SpanSet::all(),
        };
        spans.remove(&Span::of_key(NAME_SECRET));
        if needs_secret {
            spans.insert(&Span::of_key(NAME_SECRET));
        }
        Ok((spans, replaces_secret))
    }

    /// A table with the same name may exist now. Its rows are included, so that the restore deletes them.
    async fn keys_of_table(
        &self,
        name: &str,
        hasher: &NameHasher,
        source: &RestoreSource,
    ) -> Result<SpanSet> {
        let formats = self.parts.formats;
        let key = (formats.table_key)(&|name| hasher.hash(name), name);
        let Some(definition) = source.value(&key).await? else {
            return source.lacks("table");
        };
        let mut spans = vec![Span::of_key(&key)];
        for definition in self.current_value(&key).await?.into_iter().chain([definition]) {
            let Some(rows) = (formats.table_spans)(&|name| hasher.hash(name), &definition) else {
                return refused("the definition of the table cannot be read");
            };
            spans.extend(rows);
        }
        Ok(SpanSet::from_iter(spans))
    }

    /// Gives a new cluster the placement settings of the backup, and a group for each share of the data.
    async fn prepare_new_cluster(&self, leader: &Arc<ControlLeader>, contents: &Contents) -> Result<()> {
        let scan = RangeScan {
            start: Bytes::new(),
            end: Bytes::from_static(USERS),
            at: ReadAt::Newest,
            direction: Direction::Forward,
            keys_only: true,
            limit: Some(MAX_ROWS_OF_NEW_CLUSTER),
            token: None,
            resumes: true,
            hold: None,
        };
        let page = self
            .store()
            .kv()
            .scan(Requester::INTERNAL, &scan, Consistency::Linearizable)
            .await
            .map_err(unavailable)?;
        if page.found.pairs.len() == MAX_ROWS_OF_NEW_CLUSTER {
            return Ok(());
        }
        let placement = contents.manifests.last().and_then(|manifest| manifest.placement);
        if let Some(Placement { replicas, range_bytes, dead_after_ms }) = placement
            && leader.catalog().placement.is_none()
            && self.store().members().len() > replicas.into()
        {
            let election_timeout = self.store().groups().control().handle().config().election_timeout;
            let dead_after_ms = dead_after_ms.max(elastickv_types::millis(election_timeout));
            let settings = PlacementSettings { replicas, range_bytes, dead_after_ms, paused: false };
            leader.configure(settings, false).await.map_err(unavailable)?;
        }
        let mut samples =
            Vec::from_iter(contents.objects().flat_map(|(_, object)| object.samples.iter().cloned()));
        samples.sort();
        leader.spread(&samples, samples.len() as u64 * DataObject::SAMPLE_BYTES).await.map_err(unavailable)
    }
}
