//! What a caller may do with queues, independent of its protocol. Operators use it through gRPC.

use std::num::NonZeroUsize;

use elastickv_access::{Action, Author, Permissions, Resource, ResourceKind, UNRESTRICTED};
use elastickv_store::{EntryName, RequestNumber};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};

use crate::attributes::{is_fifo, is_queue_name};
use crate::calls::Mode;
use crate::error::{Code, Error, Result};
use crate::service::SqsService;
use crate::storage::{
    ChangeQueue, Depth, EndMove, GetQueue, ListMoves, ListQueues, MoveStatus, MoveTask, PeekMessages,
    QueueChange, QueueId, QueueName, SHARDS, StartMove, StoredMessage, check_start,
};

const PAGE_QUEUES: usize = 200;
const CONCURRENT_QUEUES: usize = 16;
const MAX_PEEKED_MESSAGES: usize = 10;
const MAX_MOVE_RATE: i64 = 500;

/// The caller must have checked the roles. The methods check the grants.
#[derive(Clone, Copy, Debug)]
pub struct Administration<'a> {
    pub service: &'a SqsService,
    pub permissions: &'a Permissions,
    /// Stored with the redrive policies and move tasks of this caller.
    pub author: Option<&'a Author>,
}

#[derive(derive_more::Debug)]
#[debug("QueueOverview({id})")]
pub struct QueueOverview {
    pub id: String,
    pub name: String,
    pub dead_letter_queue: Option<String>,
    /// `None` if a group of the queue does not answer, or if the caller may not read the queue.
    pub depth: Option<Depth>,
}

impl Administration<'_> {
    /// Checks the name and the grant, but not whether the queue exists.
    pub(crate) async fn queue(&self, name: &str, action: Action) -> Result<QueueName> {
        if !is_queue_name(name) {
            return Err(Error::no_queue());
        }
        self.permissions.check(action, Resource::named(ResourceKind::Queue, name.as_bytes()))?;
        self.service.calls.queue(name).await
    }

    /// The mode for a rare write, which has a session of its own.
    fn write_mode(&self) -> Mode {
        Mode::Write(RequestNumber { session: self.service.port.random.bytes16(), sequence: 1, payer: None })
    }

    /// Returns the next queues in the order of their names. An empty page is the last one.
    pub async fn list(&self, prefix: String, after: String) -> Result<Vec<QueueOverview>> {
        let permissions = self.permissions.clone();
        let request = ListQueues { permissions, prefix, sources_of: None, after, limit: PAGE_QUEUES };
        let queues = self.service.calls.run(request, Mode::Read).await?;
        let overviews = stream::iter(queues).map(|queue| async move {
            let QueueName { id, name } = queue.name;
            let depth = self.depth(&name).await.ok();
            QueueOverview { id: id.to_string(), name, dead_letter_queue: queue.dead_letter_queue, depth }
        });
        Ok(overviews.buffered(CONCURRENT_QUEUES).collect().await)
    }

    /// `None` if the caller may not read the queue of this row.
    pub async fn name_of(&self, row: &[u8]) -> Option<EntryName> {
        let queue = self.service.calls.run(GetQueue(QueueId::of_row(row)?), Mode::Read).await.ok()?;
        let container = self.queue(&queue.name.name, Action::Read).await.ok()?.name;
        Some(EntryName { container, name: None })
    }

    pub async fn depth(&self, name: &str) -> Result<Depth> {
        let queue = self.queue(name, Action::Read).await?;
        self.service.calls.measure(queue.id).await
    }

    /// Returns up to ten of the oldest messages, without receiving them.
    pub async fn peek(&self, name: &str, limit: usize) -> Result<Vec<StoredMessage>> {
        let queue = self.queue(name, Action::Read).await?.id;
        let calls = &self.service.calls;
        let limit = NonZeroUsize::new(limit.min(MAX_PEEKED_MESSAGES)).unwrap_or(NonZeroUsize::MIN);
        let peek = |shards| calls.run(PeekMessages { queue, shards, limit }, Mode::Read);
        let parts = try_join_all(calls.shards_by_group(queue, SHARDS).into_iter().map(peek)).await?;
        let mut messages = Vec::from_iter(parts.into_iter().flatten());
        messages.sort_by_key(|message| (message.sent_ms, message.sequence));
        messages.truncate(limit.get());
        Ok(messages)
    }

    /// With `is_limited`, a second purge within a minute is refused.
    pub async fn purge(&self, name: &str, is_limited: bool) -> Result<()> {
        let queue = self.queue(name, Action::Drop).await?.id;
        let purge = QueueChange::Purge { generation: self.service.port.random.u64(), is_limited };
        self.service.calls.run(ChangeQueue(queue, purge), self.write_mode()).await
    }

    pub async fn delete(&self, name: &str) -> Result<()> {
        let queue = self.queue(name, Action::Drop).await?.id;
        self.service.calls.run(ChangeQueue(queue, QueueChange::Delete), self.write_mode()).await
    }

    /// Starts to move the messages of a dead-letter queue, at most `rate` per second. Without a destination, each
    /// message returns to the queue that it came from.
    pub async fn start_move(
        &self,
        source: &str,
        destination: Option<&str>,
        rate: Option<i64>,
    ) -> Result<MoveTask> {
        let task = self.plan_move(source, destination, rate).await?;
        self.service.calls.run(StartMove(task.clone()), self.write_mode()).await?;
        Ok(task)
    }

    /// Fails unless the queue exists, and the caller may do this with it.
    pub async fn check_queue(&self, name: &str, action: Action) -> Result<()> {
        self.service.calls.measure(self.queue(name, action).await?.id).await.map(drop)
    }

    /// The preview of [`Self::start_move`].
    pub async fn check_move(&self, source: &str, destination: Option<&str>, rate: Option<i64>) -> Result<()> {
        let task = self.plan_move(source, destination, rate).await?;
        let mut is_missing = false;
        if let Some(name) = destination {
            match self.check_queue(name, Action::Write).await {
                Err(error) if error.code == Code::QueueDoesNotExist => is_missing = true,
                checked => checked?,
            }
        }
        check_start(&self.service.calls.run(ListMoves(task.source.id), Mode::Read).await?, is_missing)
    }

    async fn plan_move(
        &self,
        source: &str,
        destination: Option<&str>,
        rate: Option<i64>,
    ) -> Result<MoveTask> {
        let calls = &self.service.calls;
        let source = self.queue(source, Action::Write).await?;
        if let Some(rate) = rate.filter(|rate| !(1..=MAX_MOVE_RATE).contains(rate)) {
            return Err(Error::invalid("MaxNumberOfMessagesPerSecond", rate, "Must be between 1 and 500."));
        }
        let depth = calls.measure(source.id).await;
        let depth = depth.map_err(|error| match error.code {
            Code::QueueDoesNotExist => Error::no_resource("SourceArn"),
            _ => error,
        })?;
        let sources = ListQueues {
            sources_of: Some(source.name.clone()),
            limit: 1,
            permissions: UNRESTRICTED.clone(),
            ..ListQueues::default()
        };
        if calls.run(sources, Mode::Read).await?.is_empty() {
            return Err(
                Code::InvalidParameterValue.with("Source queue must be configured as a Dead Letter Queue.")
            );
        }
        if let Some(name) = destination {
            self.queue(name, Action::Write).await?;
            if name == source.name || is_fifo(name) != is_fifo(&source.name) {
                return Err(Code::InvalidParameterValue
                    .with("The destination must be another queue of the same type."));
            }
        }
        Ok(MoveTask {
            id: self.service.port.random.bytes16(),
            source,
            destination: destination.map(str::to_owned),
            rate: rate.and_then(|rate| rate.try_into().ok()),
            permissions: self.permissions.clone(),
            started_ms: 0,
            status: MoveStatus::Running,
            failure: None,
            moved: 0,
            to_move: depth.messages(),
            author: self.author.cloned(),
        })
    }

    /// Returns the latest tasks, newest first.
    pub async fn moves(&self, source: &str) -> Result<Vec<MoveTask>> {
        let source = self.queue(source, Action::Read).await?;
        self.service.calls.run(ListMoves(source.id), Mode::Read).await
    }

    /// Returns the number of messages that the task has moved.
    pub async fn cancel_move(&self, source: &str, task: [u8; 16]) -> Result<u64> {
        let source = self.queue(source, Action::Write).await?;
        self.service.calls.run(EndMove(source.id, task, MoveStatus::Cancelled), self.write_mode()).await
    }
}
