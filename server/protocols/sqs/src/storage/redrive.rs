//! Tasks that move messages out of a dead-letter queue. Each step moves some messages and records its progress in one
//! transaction, so a task continues on a new leader without a loss or a duplicate.

use bytes::Bytes;
use elastickv_access::{Action, Author, Permissions, Resource, ResourceKind};
use elastickv_store::Transaction;
use serde::{Deserialize, Serialize};

use super::layout::{DirectoryRow, directory, get, home_shard, put};
use super::messages::{arrival, nearby_shard};
use super::queues::Queue;
use super::shard::{Delivery, OpenQueue, ReadySearch};
use super::{LeaderCommand, QueueId, QueueName};
use crate::error::{Code, Error, Result};
use crate::message::Message;

const KEPT_TASKS: usize = 10;
const STEPS: usize = 64;
const STEP_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
#[display(rename_all = "UPPERCASE")]
pub enum MoveStatus {
    Running,
    Completed,
    Cancelled,
    Failed,
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("MoveTask({source:?}, {status})")]
pub struct MoveTask {
    #[serde(with = "serde_bytes")]
    pub id: [u8; 16],
    pub(crate) source: QueueName,
    /// By default, each message returns to the queue that it came from.
    pub destination: Option<String>,
    /// Messages per second.
    pub rate: Option<u32>,
    /// The grants that the client had when it started the task.
    pub(crate) permissions: Permissions,
    pub started_ms: u64,
    pub status: MoveStatus,
    pub failure: Option<String>,
    pub moved: u64,
    /// The task moves no more than this, because failing consumers may refill the queue.
    pub to_move: u64,
    /// The task also needs the current grants of this user.
    pub(crate) author: Option<Author>,
}

/// The latest tasks of one source queue, newest first. Only the first one can be running.
#[derive(Serialize, Deserialize)]
pub struct MoveHistory {
    pub tasks: Vec<MoveTask>,
}

/// Records a task, which the background work then runs. Fails if the source already has a running task.
#[derive(Debug, Serialize, Deserialize)]
pub struct StartMove(pub MoveTask);

/// Returns the latest tasks of a queue, newest first.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListMoves(pub QueueId);

/// Ends a running task with a status. Returns the number of moved messages.
#[derive(Debug, Serialize, Deserialize)]
pub struct EndMove(pub QueueId, pub [u8; 16], pub MoveStatus);

/// Moves messages of some shards. Returns their number, and whether the shards may have more.
#[derive(Debug, Serialize, Deserialize)]
pub struct MoveStep {
    pub queue: QueueId,
    pub task: [u8; 16],
    pub shards: Vec<u8>,
    pub max_messages: u64,
}

pub(super) fn may_write(grants: &Permissions, queue: &str) -> bool {
    grants.allows(Action::Write, Resource::named(ResourceKind::Queue, queue.as_bytes()))
}

fn load_tasks(rows: &Transaction, queue: QueueId) -> Result<Vec<MoveTask>> {
    let history = get::<MoveHistory>(rows, &queue.record(DirectoryRow::MoveTasks, &[]))?;
    Ok(history.map_or_default(|history| history.tasks))
}

fn save_tasks(rows: &Transaction, queue: QueueId, tasks: Vec<MoveTask>) -> Result<()> {
    put(rows, queue.record(DirectoryRow::MoveTasks, &[]), &MoveHistory { tasks })
}

/// `tasks` are the earlier tasks of the source.
pub fn check_start(tasks: &[MoveTask], is_destination_missing: bool) -> Result<()> {
    if is_destination_missing {
        return Err(Error::no_resource("DestinationArn"));
    }
    if tasks.first().is_some_and(|task| task.status == MoveStatus::Running) {
        return Err(Code::InvalidParameterValue.with(
            "There is already a task running. Only one active task is allowed for a source queue arn at a given time.",
        ));
    }
    Ok(())
}

fn running(tasks: &mut [MoveTask]) -> Option<&mut MoveTask> {
    tasks.first_mut().filter(|task| task.status == MoveStatus::Running)
}

impl LeaderCommand<Error> for ListMoves {
    const NAME: &'static str = "list-moves";
    type Output = Vec<MoveTask>;

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<Vec<MoveTask>> {
        Queue::find(rows, self.0)?.ok_or_else(|| Error::no_resource("SourceArn"))?;
        load_tasks(rows, self.0)
    }
}

impl LeaderCommand<Error> for StartMove {
    const NAME: &'static str = "start-move";
    type Output = ();

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<()> {
        let Self(task) = self;
        let id = task.source.id;
        let mut tasks = ListMoves(id).run(rows)?;
        let destination =
            task.destination.as_ref().map(|name| Queue::find(rows, QueueName::of(rows, name).id));
        check_start(&tasks, matches!(destination.transpose()?, Some(None)))?;
        tasks.insert(0, MoveTask { started_ms: rows.now_ms(), ..task });
        tasks.truncate(KEPT_TASKS);
        save_tasks(rows, id, tasks)
    }
}

impl LeaderCommand<Error> for EndMove {
    const NAME: &'static str = "end-move";
    type Output = u64;

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<u64> {
        let Self(queue, id, status) = self;
        let mut tasks = ListMoves(queue).run(rows)?;
        let task = running(&mut tasks).filter(|task| task.id == id);
        let task = task.ok_or_else(|| Code::ResourceNotFoundException.with("Task does not exist."))?;
        task.status = status;
        let moved = task.moved;
        save_tasks(rows, queue, tasks)?;
        Ok(moved)
    }
}

impl LeaderCommand<Error> for MoveStep {
    const NAME: &'static str = "move-step";
    type Output = (u64, bool);

    /// Most reads are in the source, so its leader runs the step.
    fn home(&self) -> Bytes {
        self.queue.shard(home_shard(self.shards.iter().copied()))
    }

    fn run(self, rows: &Transaction) -> Result<(u64, bool)> {
        let mut tasks = load_tasks(rows, self.queue)?;
        let Some(task) = running(&mut tasks).filter(|task| task.id == self.task) else {
            return Ok((0, false));
        };
        let before = task.moved;
        let has_more = task.advance(rows, &self.shards, task.to_move.min(before + self.max_messages))?;
        if task.failure.is_some() {
            task.status = MoveStatus::Failed;
        } else if task.moved >= task.to_move {
            task.status = MoveStatus::Completed;
        }
        let output = (task.moved - before, has_more && task.status == MoveStatus::Running);
        save_tasks(rows, self.queue, tasks)?;
        Ok(output)
    }
}

impl MoveTask {
    /// Returns whether the shards may have more visible messages.
    fn advance(&mut self, rows: &Transaction, shards: &[u8], limit: u64) -> Result<bool> {
        let mut source = OpenQueue::with_shards(rows, self.source.id, shards)?;
        let mut has_due_timers = false;
        for shard in source.shards.values_mut() {
            if !shard.release_due(STEPS)? {
                has_due_timers = true;
            }
        }
        let may_have_ready = self.move_ready(rows, &mut source, limit)?;
        source.save()?;
        Ok(may_have_ready || has_due_timers)
    }

    /// Moves ready messages until the task has moved `limit` in total. Returns false if no ready message is left.
    fn move_ready(&mut self, rows: &Transaction, source: &mut OpenQueue<'_>, limit: u64) -> Result<bool> {
        let mut bytes = 0;
        for _ in 0..STEPS {
            if self.moved >= limit || bytes >= STEP_BYTES {
                break;
            }
            let (number, position) = match source.find_ready()? {
                ReadySearch::Found { shard, position } => (shard, position),
                ReadySearch::Unfinished => continue,
                ReadySearch::Empty => return Ok(false),
            };
            if !source.is_expired(position) {
                let message = source.shard(number)?.message(position)?;
                bytes += message.size();
                if let Err(reason) = self.deliver(rows, message, number)? {
                    self.failure = Some(reason.to_owned());
                    break;
                }
                self.moved += 1;
            }
            let shard = source.shard(number)?;
            shard.remove(&shard.delivery(position)?)?;
        }
        Ok(true)
    }

    /// The destination gets a new message with the same content. The inner error ends the task.
    fn deliver(
        &self,
        rows: &Transaction,
        mut message: Message,
        shard: u8,
    ) -> Result<Result<(), &'static str>> {
        let Some(name) = self.destination.clone().or(message.source_queue.take()) else {
            return Ok(Err("CouldNotDetermineMessageSource"));
        };
        let unknown = || Code::ServiceUnavailable.with("The leader does not know the current users yet.");
        let grants = rows.permissions_of(self.author.as_ref()).ok_or_else(unknown)?;
        let is_allowed = may_write(&grants, &self.source.name) && may_write(&grants, &name);
        if !is_allowed || !may_write(&self.permissions, &name) {
            return Ok(Err("AccessDenied"));
        }
        if rows.quotas().admit(format_args!("queue:{name}"), message.size()).is_err() {
            return Ok(Err("OverLimit"));
        }
        let id = QueueName::of(rows, &name).id;
        let preferred = nearby_shard(rows, id, shard);
        let Some(mut target) = OpenQueue::find(rows, id, preferred)? else {
            return Ok(Err("AWS.SimpleQueueService.NonExistentQueue"));
        };
        // A command has no random numbers, so the new id is a hash.
        message.id = rows.hash_name(&[self.id, message.id].concat());
        message.source_queue = None;
        let (place, group) = target.place_of(&message, preferred);
        let delivery = Delivery { group, ..arrival(rows, target.settings.delay_seconds) };
        target.shard(place)?.insert(&message, delivery)?;
        target.save().map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use elastickv_access::UNRESTRICTED;
    use elastickv_store::record::assert_format;

    use super::*;

    #[test]
    fn move_tasks_keep_their_format() {
        let task = MoveTask {
            id: *b"0123456789abcdef",
            source: QueueName::example(),
            destination: Some("to".into()),
            rate: Some(1),
            permissions: UNRESTRICTED.clone(),
            started_ms: 2,
            status: MoveStatus::Failed,
            failure: Some("why".into()),
            moved: 3,
            to_move: 4,
            author: None,
        };
        let pinned: &[u8] =
            b"\x9b\xc4\x100123456789abcdef\x92\xc4\x08QUEUE_ID\xa4jobs\xa2to\x01\xaaEverything\x02\xa6Failed\
              \xa3why\x03\x04\xc0";
        assert_format(&task, pinned);
        assert_format(&MoveHistory { tasks: vec![task] }, &[b"\x91\x91", pinned].concat());
    }
}
