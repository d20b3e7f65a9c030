//! The commands that measure queues, and that delete expired and purged messages.
//!
//! A receive cleans up only the messages that it meets. These commands do the rest, also for queues without consumers.
//! Each one does a limited amount of work, and is safe to repeat.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_store::Transaction;
use elastickv_types::Span;
use serde::{Deserialize, Serialize};

use super::layout::{DirectoryRow, QueueRow, directory, home_shard, scan_records};
use super::redrive::MoveHistory;
use super::shard::{Counters, OpenQueue};
use super::{LeaderCommand, MoveStatus, MoveTask, QueueId, SHARDS};
use crate::error::{Error, Result};

const TIDY_STEPS: usize = 128;
const GARBAGE_ROWS: NonZeroUsize = NonZeroUsize::new(1000).expect("it is not zero");
/// The most tasks and generations that one search returns.
const MAX_WORK: usize = 2000;

/// The number of messages in each state, for a queue or for some of its shards.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Depth {
    pub visible: u64,
    pub in_flight: u64,
    pub delayed: u64,
    /// The age of the oldest message in any state.
    pub oldest_ms: Option<u64>,
    /// The [`Tidy`] has changed rows.
    pub(crate) needs_commit: bool,
    /// The [`Tidy`] has reached its limit of steps.
    pub(crate) is_incomplete: bool,
}

/// Ends the timers that are due, deletes expired messages, and advances the cursors. As a read, it only measures.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tidy {
    pub queue: QueueId,
    pub shards: Vec<u8>,
}

/// The messages that a purge or a deletion has discarded.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Garbage {
    pub queue: QueueId,
    pub generation: u64,
}

/// Returns the running move tasks, and the garbage.
#[derive(Debug, Serialize, Deserialize)]
pub struct FindWork;

/// Deletes some rows of a shard, and returns where to continue. After the last shard, it deletes the record.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeleteGarbage {
    pub garbage: Garbage,
    pub shard: u8,
    pub start: Bytes,
}

impl Depth {
    pub fn messages(&self) -> u64 {
        self.visible + self.in_flight + self.delayed
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            visible: self.visible + other.visible,
            in_flight: self.in_flight + other.in_flight,
            delayed: self.delayed + other.delayed,
            oldest_ms: self.oldest_ms.max(other.oldest_ms),
            needs_commit: self.needs_commit || other.needs_commit,
            is_incomplete: self.is_incomplete || other.is_incomplete,
        }
    }
}

impl Garbage {
    pub fn key(self) -> Bytes {
        self.queue.record(DirectoryRow::Garbage, &self.generation.to_be_bytes())
    }
}

impl LeaderCommand<Error> for Tidy {
    const NAME: &'static str = "tidy";
    type Output = Depth;

    fn home(&self) -> Bytes {
        self.queue.shard(home_shard(self.shards.iter().copied()))
    }

    fn run(self, rows: &Transaction) -> Result<Depth> {
        let mut queue = OpenQueue::with_shards(rows, self.queue, &self.shards)?;
        let mut depth = Depth::default();
        for number in Vec::from_iter(queue.shards.keys().copied()) {
            let has_expired_all = expire(&mut queue, number)?;
            let shard = queue.shard(number)?;
            let has_released_all = shard.release_due(TIDY_STEPS)?;
            let Counters { messages, timers, delayed, .. } = shard.counters;
            depth = depth.plus(Depth {
                visible: messages.count.checked_sub(timers.count).ok_or_else(Error::damaged)?,
                in_flight: timers.count.checked_sub(delayed).ok_or_else(Error::damaged)?,
                delayed,
                oldest_ms: (messages.count > 0)
                    .then(|| rows.now_ms().saturating_sub(messages.cursor.unix_ms)),
                needs_commit: shard.has_changed(),
                is_incomplete: !has_expired_all || !has_released_all,
            });
        }
        queue.save()?;
        Ok(depth)
    }
}

/// Deletes messages that are older than the retention period. Returns whether none of them is left.
fn expire(queue: &mut OpenQueue<'_>, number: u8) -> Result<bool> {
    for _ in 0..TIDY_STEPS {
        let shard = queue.shard(number)?;
        if shard.counters.messages.count == 0 {
            return Ok(true);
        }
        // Without an entry, this step has already passed many deleted rows.
        let Some(position) = shard.first(QueueRow::Delivery)? else { return Ok(false) };
        if !queue.is_expired(position) {
            return Ok(true);
        }
        let shard = queue.shard(number)?;
        shard.remove(&shard.delivery(position)?)?;
    }
    Ok(false)
}

impl LeaderCommand<Error> for FindWork {
    const NAME: &'static str = "find-work";
    type Output = (Vec<MoveTask>, Vec<Garbage>);

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<Self::Output> {
        let mut running = Vec::new();
        let mut garbage = Vec::new();
        scan_records(rows, DirectoryRow::MoveTasks, |MoveHistory { tasks }| {
            running.extend(tasks.into_iter().filter(|task| task.status == MoveStatus::Running));
            Ok(running.len() < MAX_WORK)
        })?;
        scan_records(rows, DirectoryRow::Garbage, |found| {
            garbage.push(found);
            Ok(garbage.len() < MAX_WORK)
        })?;
        Ok((running, garbage))
    }
}

impl LeaderCommand<Error> for DeleteGarbage {
    const NAME: &'static str = "delete-garbage";
    type Output = Option<Bytes>;

    fn home(&self) -> Bytes {
        if self.shard < SHARDS { self.garbage.queue.shard(self.shard) } else { directory() }
    }

    fn run(self, rows: &Transaction) -> Result<Option<Bytes>> {
        let Garbage { queue, generation } = self.garbage;
        if self.shard >= SHARDS {
            rows.delete(self.garbage.key())?;
            return Ok(None);
        }
        // A restore may have brought the generation back.
        if OpenQueue::find(rows, queue, self.shard)?
            .is_some_and(|queue| queue.settings.generation == generation)
        {
            return Ok(None);
        }
        let Span { start, end } = Span::with_prefix(&queue.generation(self.shard, generation));
        let page = rows.keys_to_delete(&start.max(self.start), &end, GARBAGE_ROWS)?;
        for key in page.keys {
            rows.delete(key)?;
        }
        Ok(page.next)
    }
}
