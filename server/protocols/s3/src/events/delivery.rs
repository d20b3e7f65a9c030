//! Moves events from their outboxes to their queues.
//!
//! A delivery reads a page of events, sends it, and removes it. The queue skips what it already has, so any node may
//! deliver at any time. The node of the client does so after each change. The sweep finds the events that remain.
//!
//! Each step has a higher timestamp than the step before it. A backup therefore never lacks an event in both places.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_aws::{Commands, Mode};
use elastickv_sqs::{self as sqs, SqsService};
use elastickv_sys::task;
use elastickv_types::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use super::message::bucket_of;
use crate::error::{Code, Error, Result};
use crate::storage::{BacklogId, BucketCommands, EventPage, ReadEvents};

const MAX_RUNNING: usize = 100_000;
/// A hash of its name gives each queue one of these limits. A queue that is down then delays only few others.
const PAGE_LIMITS: usize = 64;
const CONCURRENT_PAGES: usize = 4;
/// The changes within this time share the next page.
const PAGE_PAUSE: Duration = Duration::from_millis(20);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

#[derive(derive_more::Debug)]
#[debug("Deliveries")]
pub struct Deliveries {
    commands: Arc<Commands<BucketCommands>>,
    queues: Arc<SqsService>,
    /// The backlogs that have a task on this node, and whether the task must read again before it ends.
    running: Mutex<HashMap<BacklogId, bool>>,
    page_limits: [Semaphore; PAGE_LIMITS],
}

/// Whether only the owner of the queue can end the failure.
fn is_refusal(error: &sqs::Error) -> bool {
    matches!(error.code, sqs::Code::QueueDoesNotExist | sqs::Code::OverLimit | sqs::Code::AccessDenied)
}

impl Deliveries {
    pub fn new(commands: Arc<Commands<BucketCommands>>, queues: Arc<SqsService>) -> Arc<Self> {
        Arc::new(Self {
            commands,
            queues,
            running: Mutex::default(),
            page_limits: std::array::from_fn(|_| Semaphore::new(CONCURRENT_PAGES)),
        })
    }

    /// Empties a backlog in the background. After a failure, the next call retries.
    pub fn start(self: &Arc<Self>, backlog: &BacklogId) {
        let mut running = self.running.lock();
        if running.len() < MAX_RUNNING && running.insert(backlog.clone(), true).is_none() {
            task::spawn(self.clone().run(backlog.clone()));
        }
    }

    async fn run(self: Arc<Self>, backlog: BacklogId) {
        while self.take_request(&backlog) {
            if let Err(error) = self.empty(&backlog).await {
                tracing::debug!(?backlog, %error, "cannot deliver the events of a bucket");
                sleep(FAILURE_PAUSE).await;
            }
        }
    }

    /// Returns false if the task must end.
    fn take_request(&self, backlog: &BacklogId) -> bool {
        let mut running = self.running.lock();
        let is_requested = running.get_mut(backlog).is_some_and(std::mem::take);
        if !is_requested {
            running.remove(backlog);
        }
        is_requested
    }

    async fn empty(&self, backlog: &BacklogId) -> Result<()> {
        while Box::pin(self.deliver_page(backlog)).await? {
            sleep(PAGE_PAUSE).await;
        }
        Ok(())
    }

    /// Returns false if the backlog was empty.
    async fn deliver_page(&self, backlog: &BacklogId) -> Result<bool> {
        let limit = self.page_limits.get(xxh3_64(backlog.queue.as_bytes()) as usize % PAGE_LIMITS);
        let _permit = limit.expect("the position is below the length").acquire().await;
        let (page, read_at) =
            self.commands.run_after(Timestamp::ZERO, ReadEvents(backlog.clone()), Mode::Read).await?;
        let Some(EventPage { messages, is_wanted, removal }) = page else { return Ok(false) };
        let send = async {
            if messages.is_empty() {
                return Ok(read_at);
            }
            if let Some(bucket) = messages.first().and_then(|(_, message)| bucket_of(message)) {
                self.queues.check_sender(&backlog.queue, &bucket).await?;
            }
            self.queues.relay(&backlog.queue, Some(backlog.shard.partition()), messages, read_at).await
        };
        let sent_at = match send.await {
            Ok(sent_at) => sent_at,
            Err(error) if is_refusal(&error) && !is_wanted => read_at,
            Err(error) => return Err(Code::ServiceUnavailable.with(error.message)),
        };
        self.commands.run_after(sent_at, removal, Mode::IdempotentWrite).await?;
        Ok(true)
    }

    /// Checks that a queue accepts the messages of a bucket, and sends one if it is given.
    pub async fn test_queue(&self, queue: &str, bucket: &str, message: Option<String>) -> Result<()> {
        let messages = Vec::from_iter(message.map(|message| (0, message)));
        let send = async {
            self.queues.check_sender(queue, bucket).await?;
            self.queues.relay(queue, None, messages, Timestamp::ZERO).await
        };
        match send.await {
            Ok(_) => Ok(()),
            Err(error) if is_refusal(&error) => Err(Error::argument(
                queue,
                error.message,
                "Unable to validate the following destination configurations",
            )),
            Err(error) => Err(Code::ServiceUnavailable.with(error.message)),
        }
    }
}
