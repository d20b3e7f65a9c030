//! Receives messages, with or without waiting.
//!
//! The long polls of a queue on one node stand in a line. Only the first one watches the shards, and tries again after
//! a change. If it leaves, the next one takes over its watch. So an idle poll costs no call, and a send wakes one poll.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use elastickv_store::RequestNumber;
use elastickv_sys::random;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::calls::Calls;
use crate::error::{Code, Result};
use crate::storage::{QueueId, Receive, Received, SHARDS, StoredMessage};

type Watch = BoxFuture<'static, ()>;

#[derive(Default, derive_more::Debug)]
#[debug("Polls")]
pub struct Polls(Mutex<HashMap<QueueId, Arc<Line>>>);

#[derive(Default)]
struct Line {
    /// The first poll has the lock. The watch ends when a message may be available.
    watch: tokio::sync::Mutex<Option<Watch>>,
    /// The default wait of the queue. It is set while there is a watch.
    wait_seconds: Mutex<Option<u32>>,
    /// Lets polls try out of turn, because there are more messages than the first one takes.
    backlog: Notify,
}

/// Removes the line when its last poll leaves.
struct Place<'a> {
    polls: &'a Polls,
    queue: QueueId,
    line: Option<Arc<Line>>,
}

enum Outcome {
    Found { messages: Vec<StoredMessage>, has_more: bool },
    Empty { watch: Watch, wait_seconds: u32 },
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut lines = self.polls.0.lock();
        if self.line.take().is_some_and(|line| Arc::strong_count(&line) == 2) {
            lines.remove(&self.queue);
        }
    }
}

impl Polls {
    /// `interruption` ends the wait. A running attempt is never interrupted, because it may have claimed messages.
    pub async fn receive(
        &self,
        calls: &Arc<Calls>,
        request: &Receive,
        wait_seconds: Option<u32>,
        next_number: impl Fn() -> RequestNumber,
        interruption: impl Future<Output = ()>,
    ) -> Result<Vec<StoredMessage>> {
        let (began, queue, mut interruption) = (Instant::now(), request.queue.id, pin!(interruption));
        let place = Place { polls: self, queue, line: Some(self.0.lock().entry(queue).or_default().clone()) };
        let Some(line) = &place.line else { return Ok(Vec::new()) };
        let known_wait = *line.wait_seconds.lock();
        let mut wait = known_wait.map(|default| wait_seconds.unwrap_or(default));
        let mut must_try = wait.is_none_or(|seconds| seconds == 0) || request.attempt_id.is_some();
        let mut turn = None;
        loop {
            if std::mem::replace(&mut must_try, true) {
                let (watch, default) = match attempt(calls, request, &next_number).await? {
                    Outcome::Empty { watch, wait_seconds } => (watch, wait_seconds),
                    Outcome::Found { messages, has_more } => {
                        (0..if has_more { 2 } else { 0 }).for_each(|_| line.backlog.notify_one());
                        return Ok(messages);
                    }
                };
                wait = wait.or(wait_seconds).or(Some(default));
                if let Some(mut turn) = turn.take().or_else(|| line.watch.try_lock().ok()) {
                    *turn = Some(watch);
                    *line.wait_seconds.lock() = Some(default);
                }
            }
            let wait_for_turn = async {
                let mut turn = line.watch.lock().await;
                if let Some(watch) = &mut *turn {
                    watch.await;
                }
                *turn = None;
                *line.wait_seconds.lock() = None;
                turn
            };
            let deadline = began + Duration::from_secs(wait.unwrap_or_default().into());
            if deadline <= Instant::now() {
                return Ok(Vec::new());
            }
            turn = tokio::select! {
                biased;
                () = &mut interruption => return Ok(Vec::new()),
                turn = wait_for_turn => Some(turn),
                () = line.backlog.notified() => None,
                () = sleep_until(deadline) => return Ok(Vec::new()),
            };
        }
    }
}

/// Asks the groups of the queue one after another, until one has messages.
async fn attempt(
    calls: &Arc<Calls>,
    request: &Receive,
    next_number: impl Fn() -> RequestNumber,
) -> Result<Outcome> {
    let queue = request.queue.id;
    let count = calls.shard_count(queue);
    // A repeated attempt must find its earlier claims in any shard.
    let is_atomic = request.attempt_id.is_some();
    let mut parts =
        if is_atomic { vec![Vec::from_iter(0..count)] } else { calls.shards_by_group(queue, count) };
    let first = random::fast_u64() as usize % parts.len().max(1);
    parts.rotate_left(first);
    let (mut watches, mut wait_seconds, mut failure) = (Vec::new(), 0, None);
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
            return Ok(Outcome::Found { messages, has_more: received.next_in_ms == Some(0) });
        }
        if !received.claims.is_empty() || (received.shards == SHARDS && count < SHARDS) {
            received.next_in_ms = Some(0);
        }
        wait_seconds = received.wait_seconds;
        watches.push(watch(calls, received));
    }
    failure.map_or_else(
        || Ok(Outcome::Empty { watch: select_all(watches).map(drop).boxed(), wait_seconds }),
        Err,
    )
}

fn watch(calls: &Calls, Received { watched: (keys, after), next_in_ms, .. }: Received) -> Watch {
    let (store, until) =
        (calls.store.clone(), next_in_ms.map(|ms| Instant::now() + Duration::from_millis(ms)));
    Box::pin(async move {
        if next_in_ms != Some(0) {
            store.wait_for_change(&keys, after, until).await;
        }
    })
}
