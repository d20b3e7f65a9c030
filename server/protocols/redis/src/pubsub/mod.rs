//! Delivers published messages to the subscribers on all nodes.
//!
//! Messages are never stored. A subscriber misses them while it is disconnected, or while its node is unreachable.

mod patterns;
mod queries;
mod subscribers;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use elastickv_store::{Call, Procedure, Store, StoreError};
use elastickv_sys::task;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};

pub use patterns::wildcard_bytes;
pub use queries::{RemoteReceivers, Scope, Topic};
pub use subscribers::{Mailbox, Subscribers, SubscriptionKind, Subscriptions};

use queries::{CountSubscribers, ListNames};

/// The time to find the receivers of a message grows with its channel name and with the [`wildcard_bytes`] on the node.
pub const MAX_CHANNEL_BYTES: usize = 1024;
/// The limit for messages that wait to be sent to the other members.
const QUEUE_BYTES: usize = 64 << 20;
/// The approximate memory of a queued message, without its data.
const MESSAGE_OVERHEAD_BYTES: usize = 128;
const BATCH_BYTES: usize = 1 << 20;
/// A batch of this size is delivered directly on a worker of the runtime.
const QUICK_MESSAGES: usize = 32;

#[derive(Clone, PartialEq, Default, Serialize, Deserialize, derive_more::Debug)]
#[debug("PublishedMessage")]
pub struct PublishedMessage {
    pub channel: Bytes,
    pub payload: Bytes,
    /// Whether the channel is a shard channel.
    pub is_sharded: bool,
}

impl PublishedMessage {
    pub fn memory(&self) -> usize {
        self.channel.len() + self.payload.len() + MESSAGE_OVERHEAD_BYTES
    }
}

type QueuedMessage = (PublishedMessage, OwnedSemaphorePermit);

#[derive(derive_more::Debug)]
#[debug("PubSub")]
pub struct PubSub {
    store: Store,
    pub subscribers: Arc<Subscribers>,
    /// A short command can list the names of all nodes, so only one such command runs at a time.
    listing: Mutex<()>,
    queue: mpsc::UnboundedSender<QueuedMessage>,
    free_queue_bytes: Arc<Semaphore>,
    dropped_messages: Arc<AtomicU64>,
}

impl PubSub {
    pub fn start(store: Store) -> Self {
        let subscribers = Arc::<Subscribers>::default();
        let dropped_messages = Arc::<AtomicU64>::default();
        let (queue, queued) = mpsc::unbounded_channel();
        store.register(subscribers.clone());
        store.register(Arc::new(ListNames(subscribers.clone())));
        store.register(Arc::new(CountSubscribers(subscribers.clone())));
        store
            .supervisor()
            .start("Redis messages", send_to_members(store.clone(), queued, dropped_messages.clone()));
        Self {
            store,
            subscribers,
            listing: Mutex::default(),
            queue,
            free_queue_bytes: Arc::new(Semaphore::new(QUEUE_BYTES)),
            dropped_messages,
        }
    }

    /// Returns the number of subscribers that received the message, on all nodes.
    pub async fn publish(&self, message: PublishedMessage) -> u64 {
        let local = self.subscribers.deliver(&message);
        let remote = self.store.call_members::<Subscribers>(&vec![message]).await;
        remote.into_iter().fold(local, |sum, (_, count)| sum.saturating_add(count))
    }

    /// Delivers the messages on this node at once. The other members receive them later, in the same order.
    pub fn publish_in_background(&self, messages: Vec<PublishedMessage>) {
        for message in messages {
            self.subscribers.deliver(&message);
            let bytes = u32::try_from(message.memory()).unwrap_or(u32::MAX);
            let permit = self.free_queue_bytes.clone().try_acquire_many_owned(bytes);
            if !permit.is_ok_and(|permit| self.queue.send((message, permit)).is_ok()) {
                self.dropped_messages.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

async fn send_to_members(
    store: Store,
    mut queued: mpsc::UnboundedReceiver<QueuedMessage>,
    dropped_messages: Arc<AtomicU64>,
) {
    while let Some((first, mut permit)) = queued.recv().await {
        let mut messages = vec![first];
        while permit.num_permits() < BATCH_BYTES
            && let Ok((message, its_permit)) = queued.try_recv()
        {
            messages.push(message);
            permit.merge(its_permit);
        }
        store.call_members::<Subscribers>(&messages).await;
        let dropped = dropped_messages.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::warn!(dropped, "published messages were not sent to other members: the queue is full");
        }
    }
}

impl Procedure for Subscribers {
    const NAME: &'static str = "redis.publish";
    type Request = Vec<PublishedMessage>;
    /// The number of deliveries.
    type Response = u64;

    async fn execute(&self, _: Call<'_>, messages: &Self::Request) -> Result<u64, StoreError> {
        let deliver = || messages.iter().map(|message| self.deliver(message)).sum();
        // Matching many messages against many patterns can take seconds.
        Ok(if messages.len() <= QUICK_MESSAGES { deliver() } else { task::in_place(deliver) })
    }
}
