//! The background work on queues. It runs on the leader of the directory's group. The directory shows which work is
//! left, so a new leader continues it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{Group, UNRESTRICTED};
use elastickv_types::GroupId;
use elastickv_types::key_spaces::SQS_DIRECTORY;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::calls::{Calls, Mode};
use crate::error::{Code, Result};
use crate::service::{QueueMeasurement, SqsService};
use crate::storage::{
    DeleteGarbage, Depth, EndMove, FindWork, Garbage, ListQueues, MoveStatus, MoveStep, MoveTask, QueueId,
    SHARDS, Tidy,
};

const SWEEP_INTERVAL: Duration = Duration::from_secs(15);
/// With many queues, the pause after a sweep is this many times as long as the sweep.
const SWEEP_PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// One queue is tidied for this long, and then has to wait for the next sweep.
const TIDY_TIME: Duration = Duration::from_secs(5);
/// The period of a move task's rate limit. It is also the shortest time between two searches for work.
const ROUND: Duration = Duration::from_secs(1);
const DEFAULT_RATE: u32 = 5000;
const CONCURRENT_QUEUES: usize = 4;
const LISTED_QUEUES: usize = 10_000;

pub fn start(service: Arc<SqsService>) {
    service
        .calls
        .store
        .clone()
        .while_leading("SQS queues", move |group| work_while_serving(service.clone(), group));
}

async fn work_while_serving(service: Arc<SqsService>, group: Arc<Group>) {
    let calls = &*service.calls;
    loop {
        group.wait_until_serving(SQS_DIRECTORY, true).await;
        let moves = repeat(calls, |(tasks, _)| async move {
            let has_work = !tasks.is_empty();
            stream::iter(tasks)
                .for_each_concurrent(CONCURRENT_QUEUES, |task| {
                    move_messages(calls, task).map(report).map(drop)
                })
                .await;
            has_work
        });
        let cleanup = repeat(calls, |(_, garbage)| async move {
            let has_work = !garbage.is_empty();
            stream::iter(garbage)
                .for_each_concurrent(CONCURRENT_QUEUES, |garbage| {
                    delete_garbage(calls, garbage).map(report).map(drop)
                })
                .await;
            has_work
        });
        // Only the node that measures the queues must report them.
        let _measurements = scopeguard::guard((), |()| service.settings.measurements.lock().clear());
        tokio::select! {
            () = group.wait_until_serving(SQS_DIRECTORY, false) => {}
            () = moves => {}
            () = cleanup => {}
            () = sweep_regularly(&service) => {}
        }
    }
}

fn report<T>(result: Result<T>) -> Option<T> {
    result
        .inspect_err(|error| tracing::debug!(?error, "a background task for SQS queues was interrupted"))
        .ok()
}

/// `work` returns whether it has found something to do.
async fn repeat<F: Future<Output = bool>>(calls: &Calls, work: impl Fn((Vec<MoveTask>, Vec<Garbage>)) -> F) {
    let (mut changes, mut pause) = (calls.commands.directory_changes.subscribe(), ROUND);
    loop {
        changes.mark_unchanged();
        let next_round = Instant::now() + ROUND;
        if work(report(calls.run(FindWork, Mode::StaleRead).await).unwrap_or_default()).await {
            pause = ROUND;
            sleep_until(next_round).await;
        } else {
            drop(timeout(pause, changes.changed()).await);
            pause = MAX_PAUSE.min(2 * pause);
            sleep(ROUND / 10).await;
        }
    }
}

/// Pauses after a step for as long as the step took, so that clients have at least half of the time.
async fn paced<T>(step: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let output = step.await;
    sleep(began.elapsed().min(ROUND)).await;
    output
}

/// Moves the messages of one round.
async fn move_messages(calls: &Calls, MoveTask { id: task, source, rate, .. }: MoveTask) -> Result<()> {
    let (queue, end) = (source.id, Instant::now() + ROUND);
    let mut max_messages = u64::from(rate.unwrap_or(DEFAULT_RATE));
    for shards in calls.shards_by_group(queue, SHARDS) {
        loop {
            let step = MoveStep { queue, task, shards: shards.clone(), max_messages };
            let (moved, has_more) = paced(calls.run(step, Mode::IdempotentWrite)).await?;
            max_messages = max_messages.saturating_sub(moved);
            if !has_more {
                break;
            }
            if max_messages == 0 || Instant::now() >= end {
                return Ok(());
            }
        }
    }
    calls.run(EndMove(queue, task, MoveStatus::Completed), Mode::IdempotentWrite).await.map(drop)
}

async fn delete_garbage(calls: &Calls, garbage: Garbage) -> Result<()> {
    for shard in 0..=SHARDS {
        let mut next = Some(Bytes::new());
        while let Some(start) = next {
            next = paced(calls.run(DeleteGarbage { garbage, shard, start }, Mode::IdempotentWrite)).await?;
        }
    }
    Ok(())
}

async fn sweep_regularly(service: &SqsService) {
    loop {
        let began = Instant::now();
        *service.settings.measurements.lock() = report(sweep(&service.calls).await).unwrap_or_default();
        sleep((began.elapsed() * SWEEP_PAUSE_FACTOR).clamp(SWEEP_INTERVAL, MAX_PAUSE)).await;
    }
}

async fn sweep(calls: &Calls) -> Result<Vec<QueueMeasurement>> {
    let (mut queues, mut request) = (
        Vec::new(),
        ListQueues { limit: LISTED_QUEUES, permissions: UNRESTRICTED.clone(), ..ListQueues::default() },
    );
    loop {
        let page = calls.run(request.clone(), Mode::StaleRead).await?;
        let last = page.get(LISTED_QUEUES - 1).map(|last| last.name.name.clone());
        queues.extend(page);
        let Some(after) = last else { break };
        request.after = after;
    }
    let dead_letter_queues =
        HashSet::<_>::from_iter(queues.iter().filter_map(|it| it.dead_letter_queue.clone()));
    let unavailable = &Mutex::default();
    let measured = stream::iter(queues).map(|queue| {
        let (id, has_dead_letters) = (queue.name.id, dead_letter_queues.contains(&queue.name.name));
        async move {
            let depth = tidy_queue(calls, id, unavailable).await?;
            Some(QueueMeasurement { id: id.to_string(), has_dead_letters, depth })
        }
    });
    Ok(measured.buffered(CONCURRENT_QUEUES).filter_map(std::future::ready).collect().await)
}

/// Skips the groups that have failed during this sweep, because each call would wait for its timeout.
async fn tidy_queue(calls: &Calls, queue: QueueId, unavailable: &Mutex<HashSet<GroupId>>) -> Option<Depth> {
    let mut total = Some(Depth::default());
    for shards in calls.shards_by_group(queue, SHARDS) {
        let (group, mut depth) = (calls.group_of(queue, *shards.first()?), None);
        if !unavailable.lock().contains(&group) {
            let result = tidy(calls, queue, shards).await;
            let is_unavailable = result.as_ref().is_err_and(|error| error.code == Code::ServiceUnavailable);
            unavailable.lock().extend(is_unavailable.then_some(group));
            depth = report(result);
        }
        total = total.zip(depth).map(|(total, depth)| total.plus(depth));
    }
    total
}

async fn tidy(calls: &Calls, queue: QueueId, shards: Vec<u8>) -> Result<Depth> {
    let run = |mode| calls.run(Tidy { queue, shards: shards.clone() }, mode);
    let (end, mut depth) = (Instant::now() + TIDY_TIME, run(Mode::StaleRead).await?);
    let mut is_due = depth.needs_commit;
    while is_due && Instant::now() < end {
        depth = paced(run(Mode::IdempotentWrite)).await?;
        is_due = depth.is_incomplete;
    }
    Ok(depth)
}
