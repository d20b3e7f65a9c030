//! Receives messages, with or without waiting.
//!
//! A *long poll* is a receive that waits up to 20 seconds for a message. Thousands of consumers can wait for one queue.
//! If each send woke all of them, all but one would call the leader in vain (a thundering herd).
//!
//! The polls of a queue on one node therefore wait in a [`Line`]. Only the first poll watches the shards, and makes an
//! attempt after a change. If it leaves, the next poll takes over its watch. As a result, an idle poll costs no call,
//! and a send wakes one poll.
//!
//! One attempt at a time would be too slow for a backlog. So a poll that leaves messages behind wakes other polls,
//! which make their attempts concurrently.

use std::collections::HashMap;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use elastickv_store::RequestNumber;
use elastickv_sys::random;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, Notify};
use tokio::time::{Instant, sleep_until};

use crate::calls::Calls;
use crate::error::{Code, Result};
use crate::storage::{QueueId, Receive, Received, SHARDS, StoredMessage};

/// With more than one, the number of concurrent attempts grows until the backlog is gone.
const WAKEUPS_FOR_BACKLOG: usize = 2;

/// Completes when a message may be available.
type Watch = BoxFuture<'static, ()>;

/// The lock that the first poll of a line holds.
type HeadLock<'a> = MutexGuard<'a, Option<Watch>>;

/// The running receives of this node. For each queue, it has their line and their number.
#[derive(Default, derive_more::Debug)]
#[debug("Polls")]
pub struct Polls(Mutex<HashMap<QueueId, (Arc<Line>, usize)>>);

#[derive(Default)]
struct Line {
    /// The mutex is fair, so the polls get it in the order of their arrival.
    watch: tokio::sync::Mutex<Option<Watch>>,
    /// The default wait of the queue. It is set while there is a watch.
    default_wait_seconds: Mutex<Option<u32>>,
    /// Wakes polls behind the first one.
    backlog: Notify,
}

enum PollState<'a> {
    /// The poll asks the leaders for messages. The first poll of the line keeps its lock meanwhile.
    Attempting(Option<HeadLock<'a>>),
    /// The queue is empty. The seconds count from the start of the request.
    Waiting { seconds: u32 },
}

enum AttemptOutcome {
    Found { messages: Vec<StoredMessage>, has_more: bool },
    Empty { watch: Watch, default_wait_seconds: u32 },
}

impl Line {
    /// Does nothing if another poll is the first one, because that poll has its own watch.
    fn set_watch<'a>(&'a self, head: Option<HeadLock<'a>>, watch: Watch, default_wait_seconds: u32) {
        if let Some(mut head) = head.or_else(|| self.watch.try_lock().ok()) {
            *head = Some(watch);
            *self.default_wait_seconds.lock() = Some(default_wait_seconds);
        }
    }

    /// Waits until this poll is the first one, and a message may be available. If the wait is cancelled, the watch
    /// remains for the next poll.
    async fn wait_at_head(&self) -> HeadLock<'_> {
        let mut head = self.watch.lock().await;
        if let Some(watch) = &mut *head {
            watch.await;
        }
        *head = None;
        *self.default_wait_seconds.lock() = None;
        head
    }

    fn announce_backlog(&self) {
        for _ in 0..WAKEUPS_FOR_BACKLOG {
            self.backlog.notify_one();
        }
    }
}

impl Polls {
    fn join(&self, queue: QueueId) -> Arc<Line> {
        let mut lines = self.0.lock();
        let (line, polls) = lines.entry(queue).or_default();
        *polls += 1;
        line.clone()
    }

    fn leave(&self, queue: QueueId) {
        let mut lines = self.0.lock();
        let (_, polls) = lines.get_mut(&queue).expect("a line exists until its last poll leaves");
        *polls -= 1;
        if *polls == 0 {
            lines.remove(&queue);
        }
    }

    /// Returns an empty list if no message arrives within `wait_seconds`, or within the default wait of the queue.
    ///
    /// `interruption` ends the wait. A running attempt is never interrupted, because it may have claimed messages.
    pub(crate) async fn receive(
        &self,
        calls: &Arc<Calls>,
        request: &Receive,
        wait_seconds: Option<u32>,
        next_number: impl Fn() -> RequestNumber,
        interruption: impl Future<Output = ()>,
    ) -> Result<Vec<StoredMessage>> {
        let began = Instant::now();
        let mut interruption = pin!(interruption);
        let line = self.join(request.queue.id);
        let _leave = DropGuard::new(request.queue.id, |queue| self.leave(queue));

        // While the line has a watch, the queue is empty. But a retry must still look for its earlier claims.
        let known_default = *line.default_wait_seconds.lock();
        let may_skip_attempt = known_default.is_some() && request.attempt_id.is_none();
        let mut wait_seconds = wait_seconds.or(known_default);
        let mut state = match wait_seconds {
            Some(seconds @ 1..) if may_skip_attempt => PollState::Waiting { seconds },
            _ => PollState::Attempting(None),
        };
        loop {
            state = match state {
                PollState::Attempting(head) => match attempt(calls, request, &next_number).await? {
                    AttemptOutcome::Found { messages, has_more } => {
                        if has_more {
                            line.announce_backlog();
                        }
                        return Ok(messages);
                    }
                    AttemptOutcome::Empty { watch, default_wait_seconds } => {
                        line.set_watch(head, watch, default_wait_seconds);
                        PollState::Waiting { seconds: *wait_seconds.get_or_insert(default_wait_seconds) }
                    }
                },
                PollState::Waiting { seconds } => {
                    let deadline = began + Duration::from_secs(seconds.into());
                    if deadline <= Instant::now() {
                        return Ok(Vec::new());
                    }
                    tokio::select! {
                        biased;
                        () = &mut interruption => return Ok(Vec::new()),
                        head = line.wait_at_head() => PollState::Attempting(Some(head)),
                        () = line.backlog.notified() => PollState::Attempting(None),
                        () = sleep_until(deadline) => return Ok(Vec::new()),
                    }
                }
            };
        }
    }
}

/// Asks the groups of the queue one after another, until one has messages.
async fn attempt(
    calls: &Arc<Calls>,
    request: &Receive,
    next_number: impl Fn() -> RequestNumber,
) -> Result<AttemptOutcome> {
    let queue = request.queue.id;
    let count = calls.shard_count(queue);
    // A repeated attempt must find its earlier claims in any shard.
    let is_atomic = request.attempt_id.is_some();
    let mut parts =
        if is_atomic { vec![Vec::from_iter(0..count)] } else { calls.shards_by_group(queue, count) };
    // With a fixed order, a busy group would starve the others.
    let first = random::fast_u64() as usize % parts.len().max(1);
    parts.rotate_left(first);
    parts.sort_by_cached_key(|shards| !calls.seems_available(queue, shards));
    let mut watches = Vec::new();
    let mut default_wait_seconds = 0;
    let mut failure = None;
    for shards in parts {
        let (mut received, messages) =
            match calls.receive(Receive { shards, ..request.clone() }, next_number()).await {
                // The other groups may still have messages.
                Err(error) if error.code == Code::ServiceUnavailable => {
                    failure = Some(error);
                    continue;
                }
                result => result?,
            };
        calls.learn_shard_count(queue, received.shards);
        if !messages.is_empty() {
            return Ok(AttemptOutcome::Found { messages, has_more: received.next_in_ms == Some(0) });
        }
        // In both cases, the queue may have messages, so the watch must complete at once.
        let has_lost_claims = !received.claims.is_empty();
        let has_skipped_shards = received.shards == SHARDS && count < SHARDS;
        if has_lost_claims || has_skipped_shards {
            received.next_in_ms = Some(0);
        }
        default_wait_seconds = received.wait_seconds;
        watches.push(watch(calls, received));
    }
    if let Some(error) = failure {
        return Err(error);
    }
    Ok(AttemptOutcome::Empty { watch: select_all(watches).map(drop).boxed(), default_wait_seconds })
}

/// Completes when the shards change after an empty receive, or when their next timer is due.
fn watch(calls: &Calls, received: Received) -> Watch {
    let Received { watched_keys, read_at, next_in_ms, .. } = received;
    let store = calls.store.clone();
    let until = next_in_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
    Box::pin(async move {
        if next_in_ms != Some(0) {
            store.executors().wait_for_change(&watched_keys, read_at, until).await;
        }
    })
}
