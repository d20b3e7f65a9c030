//! The interface of this crate to the server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use elastickv_access::{Action, Permissions, Resource, ResourceKind};
use elastickv_aws::{Commands, Mode, Port};
use elastickv_sqs::SqsService;
use elastickv_store::EntryError;
use elastickv_types::GroupId;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;

use crate::chunks::Chunks;
use crate::error::Result;
use crate::events::Deliveries;
use crate::lookups::UnsignedLookups;
use crate::maintenance;
use crate::storage::{
    BucketCommands, BucketId, BucketMeasurement, BucketSummary, Inspect, ListBuckets, ShardId, Versioning,
};
use crate::tls_policies::TlsPolicies;

/// The limits for the length of a lease.
const MIN_GRACE: Duration = Duration::from_secs(2);
const MAX_GRACE: Duration = Duration::from_mins(1);
const PAGE_BUCKETS: usize = 200;
const CONCURRENT_BUCKETS: usize = 16;

#[derive(Debug)]
pub struct S3Settings {
    /// A request for `BUCKET.DOMAIN` names its bucket in the host.
    pub domain: Option<String>,
    pub uses_tls: bool,
    /// Whether data can be public while no operator has set the switch.
    pub is_public_by_default: bool,
    /// Unused chunks are kept for this long, but at most for a minute.
    pub gc_retention: Duration,
    pub statistics: Arc<S3Statistics>,
}

#[derive(Default, Debug)]
pub struct S3Statistics {
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
    /// The result of the last sweep, by the ids of the buckets. It is empty on all nodes but one.
    pub buckets: Mutex<Vec<(String, BucketMeasurement)>>,
}

/// The state that the S3 connections of a node share.
#[derive(derive_more::Debug)]
#[debug("S3Service")]
pub struct S3Service {
    pub(crate) port: Arc<Port>,
    pub(crate) settings: S3Settings,
    pub(crate) commands: Arc<Commands<BucketCommands>>,
    pub(crate) chunks: Arc<Chunks>,
    pub(crate) deliveries: Arc<Deliveries>,
    pub(crate) lookups: UnsignedLookups,
    pub(crate) tls_policies: TlsPolicies,
}

#[derive(derive_more::Debug)]
#[debug("BucketOverview({id})")]
pub struct BucketOverview {
    /// Metrics use the id, because the name of a bucket is user data.
    pub id: String,
    pub name: String,
    pub created_ms: u64,
    /// "off", "enabled" or "suspended".
    pub versioning: &'static str,
    /// "private", "public", "public objects", "blocked" or "unknown".
    pub access: &'static str,
    pub has_lifecycle: bool,
    pub has_object_lock: bool,
    /// `None` if a group of the bucket does not answer, or if the caller may not read the whole bucket.
    pub measured: Option<BucketMeasurement>,
}

impl S3Service {
    /// Every node must start this service, even without a listener, because a leader executes the commands of all nodes.
    pub fn start(port: Arc<Port>, settings: S3Settings, queues: Arc<SqsService>) -> Arc<Self> {
        let commands = Commands::start(BucketCommands, &port.store);
        let chunks =
            Chunks::start(&port.store, commands.clone(), settings.gc_retention.clamp(MIN_GRACE, MAX_GRACE));
        let service = Arc::new(Self {
            port,
            settings,
            deliveries: Deliveries::new(commands.clone(), queues),
            commands,
            chunks,
            lookups: UnsignedLookups::default(),
            tls_policies: TlsPolicies::default(),
        });
        maintenance::start(service.clone());
        service
    }

    /// Returns the next buckets in the order of their names. An empty page is the last one.
    pub async fn list(
        &self,
        permissions: &Permissions,
        prefix: String,
        after: String,
    ) -> Result<Vec<BucketOverview>, EntryError> {
        let request = ListBuckets {
            permissions: permissions.clone(),
            prefix,
            after,
            limit: PAGE_BUCKETS,
            ..ListBuckets::default()
        };
        let overviews =
            stream::iter(self.commands.run(request, Mode::Read).await?).map(|bucket| async move {
                let may_read = permissions
                    .allows(Action::Read, Resource::named(ResourceKind::Bucket, bucket.name.as_bytes()));
                let measured = self.measure(bucket.id).await.ok();
                BucketOverview {
                    access: self.access_of(&bucket, measured.as_ref()),
                    id: bucket.id.to_string(),
                    name: bucket.name,
                    created_ms: bucket.created_ms,
                    versioning: match bucket.versioning {
                        Versioning::Off => "off",
                        Versioning::Enabled => "enabled",
                        Versioning::Suspended => "suspended",
                    },
                    has_lifecycle: bucket.has_lifecycle,
                    has_object_lock: bucket.has_object_lock,
                    measured: measured.filter(|_| may_read),
                }
            });
        Ok(overviews.buffered(CONCURRENT_BUCKETS).collect().await)
    }

    pub fn allows_public_data(&self) -> bool {
        self.port.store.users().rules().allows_public_data.unwrap_or(self.settings.is_public_by_default)
    }

    fn access_of(&self, bucket: &BucketSummary, measured: Option<&BucketMeasurement>) -> &'static str {
        let if_allowed = match measured.map(|measured| measured.usage.public_versions) {
            _ if bucket.is_public => "public",
            _ if !bucket.honors_acls => return "private",
            Some(0) => return "private",
            Some(_) => "public objects",
            None => return "unknown",
        };
        if self.allows_public_data() { if_allowed } else { "blocked" }
    }

    async fn measure(&self, bucket: BucketId) -> Result<BucketMeasurement> {
        let inspect =
            |shards| self.commands.run(Inspect { bucket, shards, finds_garbage: false }, Mode::Read);
        let parts = try_join_all(self.shards_by_group(bucket).into_values().map(inspect)).await?;
        Ok(parts.into_iter().fold(BucketMeasurement::default(), |total, (part, _)| total.plus(part)))
    }

    /// The time of the majority.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.port.store.groups().control().clock().wall_time().unix_ms()
    }

    /// Computes the id for a name. The bucket need not exist.
    pub(crate) async fn bucket_id(&self, name: &str) -> Result<BucketId> {
        let hasher = self.port.store.names().hasher().await?;
        Ok(BucketId::new(|name| hasher.hash(name), name))
    }

    /// If the catalog is outdated, a command is only slower.
    pub(crate) fn group_of(&self, shard: ShardId) -> GroupId {
        self.port.store.groups().catalog().range_of(&shard.partition()).group
    }

    pub(crate) fn shards_by_group(&self, bucket: BucketId) -> BTreeMap<GroupId, Vec<u8>> {
        let mut by_group = BTreeMap::<_, Vec<u8>>::new();
        for shard in bucket.shards() {
            by_group.entry(self.group_of(shard)).or_default().push(shard.number);
        }
        by_group
    }
}
