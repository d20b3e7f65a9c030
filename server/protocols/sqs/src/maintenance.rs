//! The background work on queues. There are three workers:
//!
//! - The *moves* run the tasks of `StartMessageMoveTask`, within their rate limits.
//! - The *cleanup* deletes the rows of deleted and purged queues.
//! - The *sweep* visits all queues. It deletes expired messages, and measures the depth of each queue.
//!
//! They run on the leader of the group that serves the directory of queues. The directory shows which work is left, so
//! a new leader continues it. An error in one queue does not stop the work on the others.

use std::collections::HashSet;
use std::future::ready;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::UNRESTRICTED;
use elastickv_store::Group;
use elastickv_sys::backoff::Backoff;
use elastickv_sys::worker::{Worker, WorkerError, paced};
use elastickv_types::GroupId;
use elastickv_types::key_spaces::SQS_DIRECTORY;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::calls::{Calls, Mode};
use crate::error::{Code, Error, Result};
use crate::service::{QueueMeasurement, SqsService};
use crate::storage::{
    DeleteGarbage, Depth, EndMove, FindWork, Garbage, ListQueues, MoveStatus, MoveStep, MoveTask, QueueId,
    QueueSummary, SHARDS, Tidy,
};

const SWEEP_INTERVAL: Duration = Duration::from_secs(15);
/// With many queues, the pause after a sweep is this many times as long as the sweep.
const SWEEP_PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_mins(1);
/// One queue is tidied for this long, and then has to wait for the next sweep.
const TIDY_TIME: Duration = Duration::from_secs(5);
/// The period of a move task's rate limit. The backoff between idle searches also starts with it.
const ROUND: Duration = Duration::from_secs(1);
/// All changes of the directory within this time share one search for work.
const SEARCH_DELAY: Duration = Duration::from_millis(100);
/// Messages per round, for a move task without a rate limit.
const DEFAULT_RATE: u32 = 5000;
const CONCURRENT_QUEUES: usize = 4;
const LISTED_QUEUES: usize = 10_000;

pub fn start(service: Arc<SqsService>) {
    let store = service.calls.store.clone();
    store.while_leading("SQS queues", move |group| work_while_serving(service.clone(), group));
}

async fn work_while_serving(service: Arc<SqsService>, group: Arc<Group>) {
    let calls = &*service.calls;
    let work = || async {
        let moves = group.handle().worker("SQS moves");
        let cleanup = group.handle().worker("SQS cleanup");
        let sweep = group.handle().worker("SQS sweep");
        let grants = group.handle().worker("SQS grants");
        tokio::join!(
            follow_directory(calls, &moves, || run_moves(calls, &moves)),
            follow_directory(calls, &cleanup, || run_cleanup(calls, &cleanup)),
            sweep_regularly(&service, &sweep, &grants),
        );
    };
    group.while_serving(SQS_DIRECTORY, work).await;
}

/// The message may contain names and values, so only the code is reported.
impl From<Error> for WorkerError {
    fn from(error: Error) -> Self {
        // During a round, a client can delete a queue, and a move task can end.
        let is_gone = matches!(error.code, Code::QueueDoesNotExist | Code::ResourceNotFoundException);
        let is_unavailable = matches!(error.code, Code::ServiceUnavailable | Code::RequestThrottled);
        Self { message: format!("{:?}", error.code), is_transient: is_gone || is_unavailable }
    }
}

/// Records a step, with the id of its queue.
fn record_step<T>(worker: &Worker, queue: QueueId, result: Result<T>) -> Option<T> {
    worker.record_step(result.map_err(|error| WorkerError::from(error).context(format!("queue {queue}"))))
}

/// Repeats `round`, which returns whether it has found work. Without work, the pauses double, and a change of the
/// directory ends a pause early.
async fn follow_directory<F: Future<Output = Result<bool>>>(
    calls: &Calls,
    worker: &Worker,
    round: impl Fn() -> F,
) {
    let mut changes = calls.commands.directory_changes.subscribe();
    let mut backoff = Backoff::new(ROUND, MAX_PAUSE);
    loop {
        changes.mark_unchanged();
        let next_round = Instant::now() + ROUND;
        let has_work = worker.record_round(round().await).unwrap_or(false);
        if has_work {
            backoff.reset();
            sleep_until(next_round).await;
        } else {
            drop(timeout(backoff.next_delay(), changes.changed()).await);
            sleep(SEARCH_DELAY).await;
        }
    }
}

async fn run_moves(calls: &Calls, worker: &Worker) -> Result<bool> {
    let (tasks, _) = calls.run(FindWork, Mode::StaleRead).await?;
    let has_work = !tasks.is_empty();
    let run = |task: MoveTask| async move {
        record_step(worker, task.source.id, move_messages(calls, task).await);
    };
    stream::iter(tasks).for_each_concurrent(CONCURRENT_QUEUES, run).await;
    Ok(has_work)
}

/// Moves the messages of one round.
async fn move_messages(calls: &Calls, MoveTask { id: task, source, rate, .. }: MoveTask) -> Result<()> {
    let queue = source.id;
    let deadline = Instant::now() + ROUND;
    let mut max_messages = u64::from(rate.unwrap_or(DEFAULT_RATE));
    for shards in calls.shards_by_group(queue, SHARDS) {
        loop {
            let step = MoveStep { queue, task, shards: shards.clone(), max_messages };
            let (moved, has_more) = paced(calls.run(step, Mode::IdempotentWrite)).await?;
            max_messages = max_messages.saturating_sub(moved);
            if !has_more {
                break;
            }
            if max_messages == 0 || Instant::now() >= deadline {
                return Ok(());
            }
        }
    }
    calls.run(EndMove(queue, task, MoveStatus::Completed), Mode::IdempotentWrite).await.map(drop)
}

async fn run_cleanup(calls: &Calls, worker: &Worker) -> Result<bool> {
    let (_, all_garbage) = calls.run(FindWork, Mode::StaleRead).await?;
    let has_work = !all_garbage.is_empty();
    let delete = |garbage: Garbage| async move {
        record_step(worker, garbage.queue, delete_garbage(calls, garbage).await);
    };
    stream::iter(all_garbage).for_each_concurrent(CONCURRENT_QUEUES, delete).await;
    Ok(has_work)
}

async fn delete_garbage(calls: &Calls, garbage: Garbage) -> Result<()> {
    // The number after the last shard stands for the record in the directory.
    for shard in 0..=SHARDS {
        let mut next = Some(Bytes::new());
        while let Some(start) = next {
            next = paced(calls.run(DeleteGarbage { garbage, shard, start }, Mode::IdempotentWrite)).await?;
        }
    }
    Ok(())
}

async fn sweep_regularly(service: &SqsService, worker: &Worker, grants: &Worker) {
    // Only the node that measures the queues may report them.
    let measurements = &service.settings.measurements;
    let _clear = DropGuard::new((), |()| measurements.lock().clear());
    loop {
        let began = Instant::now();
        let sweep = QueueSweep { calls: &service.calls, worker, grants, unavailable: Mutex::default() };
        match worker.record_round(sweep.run().await) {
            Some(measured) => *measurements.lock() = measured,
            None => measurements.lock().clear(),
        }
        sleep((began.elapsed() * SWEEP_PAUSE_FACTOR).clamp(SWEEP_INTERVAL, MAX_PAUSE)).await;
    }
}

/// No request fails because of a revoked policy, so `doctor` must report it.
fn check_authors(queues: &[QueueSummary]) -> Result<(), WorkerError> {
    let Some(queue) = queues.iter().find(|queue| queue.is_redrive_revoked) else { return Ok(()) };
    Err(WorkerError::permanent(format!(
        "queue {} moves no dead letters, because the user who set its redrive policy has lost a grant; set the policy \
         again, or remove it",
        queue.name.id
    )))
}

/// One round of the sweep.
struct QueueSweep<'a> {
    calls: &'a Calls,
    worker: &'a Worker,
    grants: &'a Worker,
    /// The rest of the round skips these groups, because each call would wait for its timeout.
    unavailable: Mutex<HashSet<GroupId>>,
}

impl QueueSweep<'_> {
    async fn run(&self) -> Result<Vec<QueueMeasurement>> {
        let mut queues = Vec::new();
        let mut request =
            ListQueues { limit: LISTED_QUEUES, permissions: UNRESTRICTED.clone(), ..ListQueues::default() };
        loop {
            let page = self.calls.run(request.clone(), Mode::StaleRead).await?;
            let last_of_full_page = page.get(LISTED_QUEUES - 1).map(|last| last.name.name.clone());
            queues.extend(page);
            let Some(after) = last_of_full_page else { break };
            request.after = after;
        }
        self.grants.record_round(check_authors(&queues));
        let dead_letter_queues: HashSet<_> =
            queues.iter().filter_map(|queue| queue.dead_letter_queue.clone()).collect();
        let measured = stream::iter(queues).map(|queue| {
            let has_dead_letters = dead_letter_queues.contains(&queue.name.name);
            self.visit_queue(queue.name.id, has_dead_letters)
        });
        Ok(measured.buffered(CONCURRENT_QUEUES).filter_map(ready).collect().await)
    }

    /// Returns `None` if a group has not answered.
    async fn visit_queue(&self, queue: QueueId, has_dead_letters: bool) -> Option<QueueMeasurement> {
        let mut total = Some(Depth::default());
        for shards in self.calls.shards_by_group(queue, SHARDS) {
            let depth = self.visit_group(queue, shards).await;
            total = total.zip(depth).map(|(total, depth)| total.plus(depth));
        }
        Some(QueueMeasurement { id: queue.to_string(), has_dead_letters, depth: total? })
    }

    async fn visit_group(&self, queue: QueueId, shards: Vec<u8>) -> Option<Depth> {
        let group = self.calls.group_of(queue, *shards.first()?);
        if self.unavailable.lock().contains(&group) {
            return None;
        }
        let result = tidy(self.calls, queue, shards).await;
        if result.as_ref().is_err_and(|error| error.code == Code::ServiceUnavailable) {
            self.unavailable.lock().insert(group);
        }
        record_step(self.worker, queue, result)
    }
}

/// Begins with a stale read, so that an idle queue causes no writes.
async fn tidy(calls: &Calls, queue: QueueId, shards: Vec<u8>) -> Result<Depth> {
    let run = |mode| calls.run(Tidy { queue, shards: shards.clone() }, mode);
    let deadline = Instant::now() + TIDY_TIME;
    let mut depth = run(Mode::StaleRead).await?;
    let mut has_work = depth.needs_commit;
    while has_work && Instant::now() < deadline {
        depth = paced(run(Mode::IdempotentWrite)).await?;
        has_work = depth.is_incomplete;
    }
    Ok(depth)
}
