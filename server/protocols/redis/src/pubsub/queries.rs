//! Questions about the subscribers of all nodes (ADR 112). A node that does not answer has no subscribers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use elastickv_access::Permissions;
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_sys::task;
use serde::{Deserialize, Serialize};

use super::{PubSub, PublishedMessage, Subscribers, SubscriptionKind};
use crate::error::{CommandError, Result};
use crate::{glob, grants};

/// The limit for the names that one node sends to another.
const MAX_LISTED_BYTES: usize = 16 << 20;
/// The approximate memory of a listed name, without its bytes.
const NAME_OVERHEAD_BYTES: usize = 32;

/// The nodes that a command describes. Cluster clients ask every node themselves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    ThisNode,
    AllNodes,
}

/// A channel to which a message can be published.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Debug)]
#[debug("Topic")]
pub struct Topic {
    pub channel: Bytes,
    pub is_sharded: bool,
}

/// For each topic, the number of receivers on the other nodes.
pub type RemoteReceivers = BTreeMap<Topic, u64>;

#[derive(Serialize, Deserialize, derive_more::Debug)]
#[debug("NameFilter")]
pub(super) struct NameFilter {
    kind: SubscriptionKind,
    /// The caller matches the rest of its pattern. That can be slow, and a member that answers late counts as failed.
    prefix: Bytes,
    permissions: Option<Permissions>,
}

#[derive(Debug)]
pub(super) struct ListNames(pub Arc<Subscribers>);

#[derive(Serialize, Deserialize)]
pub(super) enum SubscriberQuery {
    /// The subscribers of exactly these names.
    Subscribers(SubscriptionKind, Vec<Bytes>),
    /// The deliveries that a message would cause, also through patterns.
    Receivers(Vec<Topic>),
}

#[derive(Debug)]
pub(super) struct CountSubscribers(pub Arc<Subscribers>);

impl PubSub {
    /// The channels or patterns that have a subscriber. `permissions` is `None` if the client does not get to see them.
    pub async fn names(
        &self,
        scope: Scope,
        kind: SubscriptionKind,
        pattern: Option<Bytes>,
        permissions: Option<Permissions>,
    ) -> Result<BTreeSet<Bytes>> {
        let matcher = pattern.map(glob::Matcher::new).transpose()?;
        let prefix = matcher.as_ref().map_or_default(glob::Matcher::prefix);
        let filter = NameFilter { kind, prefix, permissions };
        let _turn = self.listing.lock().await;
        let mut names = filter.select(&self.subscribers);
        if scope == Scope::AllNodes {
            for (_, more) in self.store.call_members::<ListNames>(&filter).await {
                let text = "ERR another node has more than 16 MiB of such subscriptions";
                names.extend(more.ok_or(CommandError::fixed(text))?);
            }
        }
        task::in_place_if_many(names.len(), || match matcher {
            Some(matcher) => Ok(matcher.filter(names, Bytes::clone)?.into_iter().collect()),
            None => Ok(names.into_iter().collect()),
        })
    }

    pub async fn count_subscribers(&self, scope: Scope, kind: SubscriptionKind, names: &[Bytes]) -> Vec<u64> {
        let query = SubscriberQuery::Subscribers(kind, names.to_vec());
        let mut counts = query.count(&self.subscribers);
        if scope == Scope::AllNodes {
            self.add_remote_counts(&query, &mut counts).await;
        }
        counts
    }

    pub async fn count_remote_receivers(&self, topics: BTreeSet<Topic>) -> RemoteReceivers {
        let mut counts = vec![0; topics.len()];
        let query = SubscriberQuery::Receivers(topics.iter().cloned().collect());
        self.add_remote_counts(&query, &mut counts).await;
        topics.into_iter().zip(counts).collect()
    }

    async fn add_remote_counts(&self, query: &SubscriberQuery, sums: &mut [u64]) {
        for (_, counts) in self.store.call_members::<CountSubscribers>(query).await {
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
        }
    }
}

impl NameFilter {
    fn select(&self, subscribers: &Subscribers) -> Vec<Bytes> {
        let is_visible = |name: &Bytes| {
            self.permissions
                .as_ref()
                .is_none_or(|permissions| grants::check_subscription(permissions, name).is_ok())
        };
        task::in_place_if_many(subscribers.count_names(self.kind), || {
            let mut names = subscribers.names(self.kind);
            names.retain(|name| name.starts_with(&self.prefix) && is_visible(name));
            names
        })
    }
}

impl Procedure for ListNames {
    const NAME: &'static str = "redis.list-subscriptions";
    type Request = NameFilter;
    /// `None` if the listing is too large.
    type Response = Option<Vec<Bytes>>;

    async fn execute(&self, _: Call<'_>, filter: &NameFilter) -> Result<Self::Response, StoreError> {
        let bytes =
            |names: &[Bytes]| names.iter().map(|name| name.len() + NAME_OVERHEAD_BYTES).sum::<usize>();
        Ok(Some(filter.select(&self.0)).filter(|names| bytes(names) <= MAX_LISTED_BYTES))
    }
}

impl SubscriberQuery {
    fn count(&self, subscribers: &Subscribers) -> Vec<u64> {
        match self {
            Self::Subscribers(kind, names) => task::in_place_if_many(names.len(), || {
                names.iter().map(|name| subscribers.count_subscribers(*kind, name) as u64).collect()
            }),
            Self::Receivers(topics) => {
                let count = |Topic { channel, is_sharded }: &Topic| {
                    let message = PublishedMessage {
                        channel: channel.clone(),
                        payload: Bytes::new(),
                        is_sharded: *is_sharded,
                    };
                    subscribers.count_receivers(&message) as u64
                };
                let count_all = || topics.iter().map(count).collect();
                if topics.len() <= super::QUICK_MESSAGES { count_all() } else { task::in_place(count_all) }
            }
        }
    }
}

impl Procedure for CountSubscribers {
    const NAME: &'static str = "redis.count-subscribers";
    type Request = SubscriberQuery;
    type Response = Vec<u64>;

    async fn execute(&self, _: Call<'_>, query: &SubscriberQuery) -> Result<Vec<u64>, StoreError> {
        Ok(query.count(&self.0))
    }
}
