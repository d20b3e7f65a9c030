//! The subscriptions of the clients of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use elastickv_access::{Action, Permissions};
use elastickv_sys::task;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::PublishedMessage;
use super::patterns::{PatternIndex, wildcard_bytes};
use crate::grants;
use crate::reply::Reply;

const MAX_MAILBOX_BYTES: usize = 64 << 20;
/// The approximate memory of a subscription, without its name.
const SUBSCRIPTION_OVERHEAD_BYTES: usize = 320;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SubscriptionKind {
    Channel,
    Pattern,
    ShardChannel,
}

#[derive(Default)]
struct ByKind<T> {
    channels: T,
    patterns: T,
    shard_channels: T,
}

impl<T> ByKind<T> {
    fn get(&self, kind: SubscriptionKind) -> &T {
        match kind {
            SubscriptionKind::Channel => &self.channels,
            SubscriptionKind::Pattern => &self.patterns,
            SubscriptionKind::ShardChannel => &self.shard_channels,
        }
    }

    fn get_mut(&mut self, kind: SubscriptionKind) -> &mut T {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::Pattern => &mut self.patterns,
            SubscriptionKind::ShardChannel => &mut self.shard_channels,
        }
    }
}

/// Push messages that wait for the task of a connection.
#[derive(Default, derive_more::Debug)]
#[debug("Mailbox")]
pub struct Mailbox {
    /// The messages and their total size. The size includes messages that did not fit.
    contents: Mutex<(Vec<Arc<Reply>>, usize)>,
    /// Wakes the task of the connection.
    pub signal: Notify,
    permissions: Mutex<Permissions>,
}

impl Mailbox {
    /// From now on, the client gets only the published messages that it may read.
    pub fn set_permissions(&self, permissions: Permissions) {
        *self.permissions.lock() = permissions;
    }

    fn accepts(&self, message: &PublishedMessage) -> bool {
        self.permissions.lock().allows(Action::Read, grants::of_message(&message.channel, &message.payload))
    }

    pub fn push(&self, message: Arc<Reply>) {
        let (messages, bytes) = &mut *self.contents.lock();
        *bytes = bytes.saturating_add(message.size());
        if *bytes <= MAX_MAILBOX_BYTES {
            messages.push(message);
        }
        self.signal.notify_one();
    }

    /// Returns `None` if messages were lost because the mailbox was full.
    pub fn take(&self) -> Option<Vec<Arc<Reply>>> {
        let (messages, bytes) = std::mem::take(&mut *self.contents.lock());
        (bytes <= MAX_MAILBOX_BYTES).then_some(messages)
    }
}

/// Mailboxes by client id.
type Mailboxes = BTreeMap<u64, Arc<Mailbox>>;

#[derive(Default)]
struct SubscriberTable {
    mailboxes: ByKind<BTreeMap<Bytes, Mailboxes>>,
    /// The keys of `mailboxes.patterns`.
    index: PatternIndex,
}

#[derive(Default, derive_more::Debug)]
#[debug("Subscribers")]
pub struct Subscribers {
    table: RwLock<SubscriberTable>,
}

impl Subscribers {
    /// Returns the number of deliveries.
    pub fn deliver(&self, message: &PublishedMessage) -> u64 {
        let mut count = 0;
        self.for_each_match(message, |pattern, mailboxes| {
            let header = match pattern {
                Some(pattern) => vec!["pmessage".into(), pattern.clone().into()],
                None => vec![if message.is_sharded { "smessage" } else { "message" }.into()],
            };
            let body = [message.channel.clone().into(), message.payload.clone().into()];
            let push = Arc::new(Reply::Push(header.into_iter().chain(body).collect()));
            for mailbox in mailboxes.values().filter(|mailbox| mailbox.accepts(message)) {
                mailbox.push(push.clone());
                count += 1;
            }
        });
        count
    }

    /// The number of deliveries that the message would cause.
    pub fn count_receivers(&self, message: &PublishedMessage) -> usize {
        let mut count = 0;
        self.for_each_match(message, |_, mailboxes| {
            count += mailboxes.values().filter(|mailbox| mailbox.accepts(message)).count();
        });
        count
    }

    /// The channels or patterns that have a subscriber.
    pub fn names(&self, kind: SubscriptionKind) -> Vec<Bytes> {
        self.table.read().mailboxes.get(kind).keys().cloned().collect()
    }

    pub fn count_names(&self, kind: SubscriptionKind) -> usize {
        self.table.read().mailboxes.get(kind).len()
    }

    pub fn count_subscribers(&self, kind: SubscriptionKind, name: &Bytes) -> usize {
        self.table.read().mailboxes.get(kind).get(name).map_or(0, Mailboxes::len)
    }

    /// The [`wildcard_bytes`] that all patterns on this node would have after a subscription to these patterns.
    pub fn wildcard_bytes_with(&self, patterns: &BTreeSet<&Bytes>) -> usize {
        let table = self.table.read();
        let new = patterns.iter().filter(|pattern| !table.mailboxes.patterns.contains_key(**pattern));
        table.index.wildcard_bytes() + new.map(|pattern| wildcard_bytes(pattern)).sum::<usize>()
    }

    fn for_each_match(&self, message: &PublishedMessage, mut visit: impl FnMut(Option<&Bytes>, &Mailboxes)) {
        let SubscriberTable { mailboxes: all, index } = &*self.table.read();
        let channels = if message.is_sharded { &all.shard_channels } else { &all.channels };
        if let Some(mailboxes) = channels.get(&message.channel) {
            visit(None, mailboxes);
        }
        if !message.is_sharded {
            let matches =
                index.matching(&message.channel).filter_map(|found| all.patterns.get_key_value(found));
            matches.for_each(|(pattern, mailboxes)| visit(Some(pattern), mailboxes));
        }
    }
}

/// The subscriptions of one client. They end when this value is dropped.
#[derive(derive_more::Debug)]
#[debug("Subscriptions({client_id})")]
pub struct Subscriptions {
    subscribers: Arc<Subscribers>,
    client_id: u64,
    mailbox: Arc<Mailbox>,
    names: ByKind<BTreeSet<Bytes>>,
    bytes: usize,
}

impl Subscriptions {
    pub fn new(subscribers: Arc<Subscribers>, client_id: u64, mailbox: Arc<Mailbox>) -> Self {
        Self { subscribers, client_id, mailbox, names: ByKind::default(), bytes: 0 }
    }

    pub fn names(&self, kind: SubscriptionKind) -> &BTreeSet<Bytes> {
        self.names.get(kind)
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub fn memory(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, kind: SubscriptionKind, name: &Bytes) {
        if self.names.get_mut(kind).insert(name.clone()) {
            self.bytes += name.len() + SUBSCRIPTION_OVERHEAD_BYTES;
            let SubscriberTable { mailboxes: all, index } = &mut *self.subscribers.table.write();
            all.get_mut(kind).entry(name.clone()).or_default().insert(self.client_id, self.mailbox.clone());
            if kind == SubscriptionKind::Pattern {
                index.insert(name);
            }
        }
    }

    pub fn remove(&mut self, kind: SubscriptionKind, name: &Bytes) {
        if self.names.get_mut(kind).remove(name) {
            self.bytes -= name.len() + SUBSCRIPTION_OVERHEAD_BYTES;
            let SubscriberTable { mailboxes: all, index } = &mut *self.subscribers.table.write();
            let by_name = all.get_mut(kind);
            if by_name
                .get_mut(name)
                .is_some_and(|found| found.remove(&self.client_id).is_some() && found.is_empty())
            {
                by_name.remove(name);
                if kind == SubscriptionKind::Pattern {
                    index.remove(name);
                }
            }
        }
    }

    pub fn clear(&mut self) {
        for kind in [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::ShardChannel] {
            task::in_place_if_many(self.names(kind).len(), || {
                self.names(kind).clone().iter().for_each(|name| self.remove(kind, name));
            });
        }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        self.clear();
    }
}
