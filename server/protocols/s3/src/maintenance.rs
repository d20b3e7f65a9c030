//! The background work on buckets. Two workers visit all buckets in each round:
//!
//! - The *sweep* deletes the chunks that no object uses, measures each bucket, and forgets deleted buckets. It also
//!   starts the delivery of the events that it finds.
//! - The *expiry* applies the lifecycle rules, and ends abandoned uploads.
//!
//! Both run on the leader of the group that serves the directory of buckets. The rows show which work is left, so a new
//! leader continues it. An error in one bucket does not stop the work on the others.

use std::collections::{HashMap, HashSet};
use std::future::ready;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use elastickv_access::UNRESTRICTED;
use elastickv_aws::Mode;
use elastickv_store::Group;
use elastickv_sys::worker::{Worker, WorkerError, paced};
use elastickv_types::GroupId;
use elastickv_types::key_spaces::S3_DIRECTORY;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::error::{Code, Error, Result};
use crate::service::S3Service;
use crate::settings::{DAY_MS, LifecycleRule, Setting};
use crate::storage::{
    BucketId, BucketMeasurement, BucketSummary, Expire, ExpiryCursor, ForgetBucket, GetBucket, Inspect,
    ListBuckets, ShardId,
};

const SWEEPS_PER_LEASE: u64 = 4;
/// With many buckets, the pause after a sweep is this many times as long as the sweep.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_mins(1);
/// The garbage of one bucket and group is deleted for this long, and then has to wait for the next sweep.
const DELETION_TIME: Duration = Duration::from_secs(30);
/// `doctor` reports older events.
const MAX_EVENT_DELAY_MS: u64 = 60_000;
const CONCURRENT_BUCKETS: usize = 4;
const LISTED_BUCKETS: usize = 10_000;

pub fn start(service: Arc<S3Service>) {
    let store = service.port.store.clone();
    store.while_leading("S3 buckets", move |group| work_while_serving(service.clone(), group));
}

async fn work_while_serving(service: Arc<S3Service>, group: Arc<Group>) {
    let work = || async {
        tokio::join!(sweep_regularly(&service, &group), expire_regularly(&service, &group));
    };
    group.while_serving(S3_DIRECTORY, work).await;
}

/// The message may contain names and values, so only the code is reported.
impl From<Error> for WorkerError {
    fn from(error: Error) -> Self {
        // A client can delete a bucket during a round.
        let is_transient =
            matches!(error.code, Code::ServiceUnavailable | Code::SlowDown | Code::NoSuchBucket);
        Self { message: format!("{:?}", error.code), is_transient }
    }
}

/// Records a step, with the id of its bucket.
fn record_step<T>(worker: &Worker, bucket: BucketId, result: Result<T>) -> Option<T> {
    worker.record_step(result.map_err(|error| WorkerError::from(error).context(format!("bucket {bucket}"))))
}

async fn pause_after_round(service: &S3Service, began: Instant) {
    let interval = Duration::from_millis(service.chunks.grace_ms() / SWEEPS_PER_LEASE);
    sleep((began.elapsed() * PAUSE_FACTOR).clamp(interval, MAX_PAUSE)).await;
}

/// Includes the deleted buckets. Retries until it has the whole list, and each failed attempt counts as a round.
async fn all_buckets(service: &S3Service, worker: &Worker) -> Vec<BucketSummary> {
    let mut buckets = Vec::<BucketSummary>::new();
    loop {
        let after = buckets.last().map_or_default(|last| last.name.clone());
        let request = ListBuckets {
            after,
            limit: LISTED_BUCKETS,
            with_deleted: true,
            permissions: UNRESTRICTED.clone(),
            ..ListBuckets::default()
        };
        let Some(page) = worker.record_step(service.commands.run(request, Mode::StaleRead).await) else {
            worker.end_round();
            pause_after_round(service, Instant::now()).await;
            continue;
        };
        let is_last = page.len() < LISTED_BUCKETS;
        buckets.extend(page);
        if is_last {
            return buckets;
        }
    }
}

async fn sweep_regularly(service: &S3Service, group: &Group) {
    let worker = &group.handle().worker("S3 sweep");
    let events = &group.handle().worker("S3 events");
    let grants = &group.handle().worker("S3 grants");
    // Only the node that measures the buckets may report them.
    let measurements = &service.settings.statistics.buckets;
    let _clear = DropGuard::new((), |()| measurements.lock().clear());
    loop {
        let began = Instant::now();
        let sweep = BucketSweep { service, worker, unavailable: Mutex::default() };
        let buckets = all_buckets(service, worker).await;
        grants.record_round(check_authors(&buckets));
        let measured: Vec<_> = stream::iter(buckets)
            .map(|bucket| sweep.visit_bucket(bucket))
            .buffer_unordered(CONCURRENT_BUCKETS)
            .filter_map(ready)
            .collect()
            .await;
        events.record_round(check_event_delays(&measured));
        *measurements.lock() = measured;
        worker.end_round();
        pause_after_round(service, began).await;
    }
}

/// No request fails because of a revoked configuration, so `doctor` must report it.
fn check_authors(buckets: &[BucketSummary]) -> Result<(), WorkerError> {
    let Some(bucket) = buckets.iter().find(|bucket| bucket.are_events_revoked) else { return Ok(()) };
    Err(WorkerError::permanent(format!(
        "bucket {} drops events, because the user who configured them has lost a grant; put the notification \
         configuration again, or remove it",
        bucket.id
    )))
}

fn check_event_delays(buckets: &[(String, BucketMeasurement)]) -> Result<(), WorkerError> {
    let Some((id, late)) = buckets.iter().find(|(_, bucket)| bucket.event_delay_ms > MAX_EVENT_DELAY_MS)
    else {
        return Ok(());
    };
    let problem = "a queue is missing, unavailable or over its quota; `s3 list` names it";
    Err(WorkerError::permanent(format!("bucket {id} has {} late events: {problem}", late.pending_events())))
}

/// One round of the sweep.
struct BucketSweep<'a> {
    service: &'a S3Service,
    worker: &'a Worker,
    /// The rest of the round skips these groups, because each call would wait for its timeout.
    unavailable: Mutex<HashSet<GroupId>>,
}

impl BucketSweep<'_> {
    /// Returns the id and the usage of the bucket. `None` if the bucket is deleted, or if a group has not answered.
    async fn visit_bucket(&self, bucket: BucketSummary) -> Option<(String, BucketMeasurement)> {
        let mut total = Some(BucketMeasurement::default());
        for (group, shards) in self.service.shards_by_group(bucket.id) {
            let usage = self.visit_group(bucket.id, group, shards).await;
            total = total.zip(usage).map(|(total, usage)| total.plus(usage));
        }
        let total = total?;
        if bucket.is_deleted {
            let forgotten = self.service.commands.run(ForgetBucket(bucket.id), Mode::IdempotentWrite).await;
            record_step(self.worker, bucket.id, forgotten);
            return None;
        }
        Some((bucket.id.to_string(), total))
    }

    async fn visit_group(
        &self,
        bucket: BucketId,
        group: GroupId,
        shards: Vec<u8>,
    ) -> Option<BucketMeasurement> {
        if self.unavailable.lock().contains(&group) {
            return None;
        }
        let result = self.delete_garbage(bucket, shards).await;
        if result.as_ref().is_err_and(|error| error.code == Code::ServiceUnavailable) {
            self.unavailable.lock().insert(group);
        }
        record_step(self.worker, bucket, result)
    }

    /// Returns the last measured usage of the shards.
    async fn delete_garbage(&self, bucket: BucketId, shards: Vec<u8>) -> Result<BucketMeasurement> {
        let commands = &self.service.commands;
        let deadline = Instant::now() + DELETION_TIME;
        loop {
            let inspect = Inspect { bucket, shards: shards.clone(), finds_garbage: true };
            let (usage, deletions) = commands.run(inspect, Mode::StaleRead).await?;
            for (backlog, _) in &usage.backlogs {
                self.service.deliveries.start(backlog);
            }
            if deletions.is_empty() || Instant::now() >= deadline {
                return Ok(usage);
            }
            for deletion in deletions {
                // A deletion also needs the groups of the chunks, so its failure says nothing about this group.
                let deleted = paced(commands.run(deletion, Mode::IdempotentWrite)).await;
                if record_step(self.worker, bucket, deleted).is_none() {
                    return Ok(usage);
                }
            }
        }
    }
}

/// One visit of all shards of a bucket. It can take several rounds.
///
/// The periods of all rules end at midnight, so a bucket needs one pass per day, and one after each of its changes.
struct ExpiryPass {
    revision: u64,
    day: u64,
    shards_left: Vec<ShardId>,
}

async fn expire_regularly(service: &S3Service, group: &Group) {
    let worker = &group.handle().worker("S3 expiry");
    let mut passes = HashMap::<BucketId, ExpiryPass>::new();
    loop {
        let began = Instant::now();
        let day = group.clock().wall_time().unix_ms() / DAY_MS;
        let running = stream::iter(all_buckets(service, worker).await).map(|bucket| {
            let mut pass = match passes.remove(&bucket.id) {
                Some(pass) if pass.revision == bucket.revision && pass.day == day => pass,
                _ => ExpiryPass { revision: bucket.revision, day, shards_left: bucket.id.shards().collect() },
            };
            async move {
                record_step(worker, bucket.id, expire(service, &bucket, &mut pass.shards_left).await);
                (bucket.id, pass)
            }
        });
        passes = running.buffer_unordered(CONCURRENT_BUCKETS).collect().await;
        worker.end_round();
        pause_after_round(service, began).await;
    }
}

/// After an error, the shard that has failed is the last one of `left`, so that it cannot block the others.
async fn expire(service: &S3Service, summary: &BucketSummary, left: &mut Vec<ShardId>) -> Result<()> {
    let commands = &service.commands;
    let mut rules = Vec::new();
    let mut revision = summary.revision;
    if summary.has_lifecycle && !left.is_empty() {
        let bucket = commands.run(GetBucket(summary.id), Mode::Read).await?;
        if let Some(document) = bucket.documents.get(&Setting::Lifecycle) {
            rules = LifecycleRule::all_of(document)?;
        }
        revision = bucket.revision;
    }
    while let Some(&shard) = left.first() {
        left.rotate_left(1);
        let mut next = Some(ExpiryCursor::first());
        while let Some(cursor) = next {
            let step =
                Expire { shard, revision, rules: rules.clone(), cursor, grace_ms: service.chunks.grace_ms() };
            // Most steps change nothing. A read finds that out without delaying the writes of clients.
            let needs_write;
            (needs_write, next) = paced(commands.run(step.clone(), Mode::Read)).await?;
            if needs_write {
                (_, next) = paced(commands.run(step, Mode::IdempotentWrite)).await?;
            }
        }
        left.pop();
    }
    Ok(())
}
