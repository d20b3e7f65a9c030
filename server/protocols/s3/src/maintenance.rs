//! The background work on buckets. It runs on the leader of the directory's group. The rows show which work is left, so
//! a new leader continues it.

use std::collections::{HashMap, HashSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use elastickv_aws::Mode;
use elastickv_store::{Group, UNRESTRICTED};
use elastickv_types::GroupId;
use elastickv_types::key_spaces::S3_DIRECTORY;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::error::{Code, Result};
use crate::service::S3Service;
use crate::settings::{DAY_MS, LifecycleRule, Setting};
use crate::storage::{
    BucketId, BucketSummary, BucketUsage, Expire, ExpiryCursor, ForgetBucket, GetBucket, Inspect,
    ListBuckets, ShardId,
};

const SWEEPS_PER_LEASE: u64 = 4;
/// With many buckets, the pause after a sweep is this many times as long as the sweep.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The garbage of one bucket and group is deleted for this long, and then has to wait for the next sweep.
const DELETION_TIME: Duration = Duration::from_secs(30);
const CONCURRENT_BUCKETS: usize = 4;
const LISTED_BUCKETS: usize = 10_000;

pub fn start(service: Arc<S3Service>) {
    service
        .port
        .store
        .clone()
        .while_leading("S3 buckets", move |group| work_while_serving(service.clone(), group));
}

async fn work_while_serving(service: Arc<S3Service>, group: Arc<Group>) {
    loop {
        group.wait_until_serving(S3_DIRECTORY, true).await;
        // Only the node that measures the buckets must report them.
        let _measurements = scopeguard::guard((), |()| service.settings.statistics.buckets.lock().clear());
        tokio::select! {
            () = group.wait_until_serving(S3_DIRECTORY, false) => {}
            () = sweep_regularly(&service) => {}
            () = expire_regularly(&service, &group) => {}
        }
    }
}

fn report<T>(result: Result<T>) -> Option<T> {
    result
        .inspect_err(|error| tracing::debug!(?error, "a background task for S3 buckets was interrupted"))
        .ok()
}

async fn pause(service: &S3Service, began: Instant) {
    let interval = Duration::from_millis(service.chunks.grace_ms() / SWEEPS_PER_LEASE);
    sleep((began.elapsed() * PAUSE_FACTOR).clamp(interval, MAX_PAUSE)).await;
}

/// Pauses after a step for as long as the step took, so that clients have at least half of the time.
async fn paced<T>(step: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let output = step.await;
    sleep(began.elapsed().min(Duration::from_secs(1))).await;
    output
}

async fn all_buckets(service: &S3Service) -> Vec<BucketSummary> {
    let mut buckets = Vec::<BucketSummary>::new();
    loop {
        let after = buckets.last().map(|last| last.name.clone()).unwrap_or_default();
        let request = ListBuckets {
            after,
            limit: LISTED_BUCKETS,
            with_deleted: true,
            permissions: UNRESTRICTED.clone(),
            ..ListBuckets::default()
        };
        let Some(page) = report(service.commands.run(request, Mode::StaleRead).await) else {
            pause(service, Instant::now()).await;
            continue;
        };
        let is_last = page.len() < LISTED_BUCKETS;
        buckets.extend(page);
        if is_last {
            return buckets;
        }
    }
}

async fn sweep_regularly(service: &S3Service) {
    loop {
        let began = Instant::now();
        let unavailable = &Mutex::default();
        let measured = stream::iter(all_buckets(service).await).map(|bucket| async move {
            let usage = sweep_bucket(service, bucket.id, unavailable).await?;
            if bucket.is_deleted {
                report(service.commands.run(ForgetBucket(bucket.id), Mode::IdempotentWrite).await);
            }
            (!bucket.is_deleted).then(|| (bucket.id.to_string(), usage))
        });
        let measured = measured.buffer_unordered(CONCURRENT_BUCKETS).filter_map(ready).collect().await;
        *service.settings.statistics.buckets.lock() = measured;
        pause(service, began).await;
    }
}

/// Skips the groups that have failed during this sweep, because each call would wait for its timeout.
async fn sweep_bucket(
    service: &S3Service,
    bucket: BucketId,
    unavailable: &Mutex<HashSet<GroupId>>,
) -> Option<BucketUsage> {
    let mut total = Some(BucketUsage::default());
    for (group, shards) in service.shards_by_group(bucket) {
        let mut usage = None;
        if !unavailable.lock().contains(&group) {
            let result = sweep_shards(service, bucket, shards).await;
            let is_unavailable = result.as_ref().is_err_and(|error| error.code == Code::ServiceUnavailable);
            unavailable.lock().extend(is_unavailable.then_some(group));
            usage = report(result);
        }
        total = total.zip(usage).map(|(total, usage)| total.plus(usage));
    }
    total
}

async fn sweep_shards(service: &S3Service, bucket: BucketId, shards: Vec<u8>) -> Result<BucketUsage> {
    let end = Instant::now() + DELETION_TIME;
    loop {
        let inspect = Inspect { bucket, shards: shards.clone(), finds_garbage: true };
        let (usage, work) = service.commands.run(inspect, Mode::StaleRead).await?;
        if work.is_empty() || Instant::now() >= end {
            return Ok(usage);
        }
        for deletion in work {
            // A deletion also needs the groups of the chunks, so its failure says nothing about this group.
            if report(paced(service.commands.run(deletion, Mode::IdempotentWrite)).await).is_none() {
                return Ok(usage);
            }
        }
    }
}

/// All periods end at midnight. So a shard needs one pass per day, and one after each change of its bucket.
async fn expire_regularly(service: &S3Service, group: &Group) {
    // For each bucket: the revision and the day of its pass, and the shards that are left.
    let mut passes = HashMap::new();
    loop {
        let began = Instant::now();
        let day = group.clock().wall_time().unix_ms() / DAY_MS;
        let running = stream::iter(all_buckets(service).await).map(|bucket| {
            let pass = (bucket.revision, day);
            let earlier = passes.remove(&bucket.id).filter(|(earlier, _)| *earlier == pass);
            let mut left = earlier.map_or_else(|| Vec::from_iter(bucket.id.shards()), |(_, left)| left);
            async move {
                report(expire(service, &bucket, &mut left).await);
                (bucket.id, (pass, left))
            }
        });
        passes = running.buffer_unordered(CONCURRENT_BUCKETS).collect().await;
        pause(service, began).await;
    }
}

/// After an error, the shard that has failed is the last one of `left`, so that it cannot block the others.
async fn expire(service: &S3Service, summary: &BucketSummary, left: &mut Vec<ShardId>) -> Result<()> {
    let commands = &service.commands;
    let mut rules = Vec::new();
    let mut revision = summary.revision;
    if summary.has_lifecycle && !left.is_empty() {
        let bucket = commands.run(GetBucket(summary.id), Mode::Read).await?;
        rules = bucket.documents.get(&Setting::Lifecycle).map_or(Ok(rules), LifecycleRule::all_of)?;
        revision = bucket.revision;
    }
    while let Some(&shard) = left.first() {
        left.rotate_left(1);
        let mut next = Some(ExpiryCursor::first());
        while let Some(cursor) = next {
            let step =
                Expire { shard, revision, rules: rules.clone(), cursor, grace_ms: service.chunks.grace_ms() };
            // Most steps change nothing, and so need not delay the writes of clients.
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
