//! Runs the commands of `storage` on the leaders of their homes.
//!
//! The shards of a queue can be in different groups. An operation on the whole queue sends one command to each group,
//! which avoids a transaction across groups. The routes can be outdated. That makes a command slower, but never wrong.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

pub use elastickv_aws::Mode;
use elastickv_aws::{Commands, LeaderCommand};
use elastickv_store::{Call, CallKind, ErrorKind, Procedure, RequestNumber, Store, StoreError};
use elastickv_types::GroupId;
use futures_util::future::try_join_all;
use parking_lot::RwLock;

use crate::error::{Error, Result};
use crate::storage::{
    Depth, LoadMessages, QueueCommands, QueueId, QueueName, Receive, Received, SHARDS, StoredMessage, Tidy,
};

const MAX_CACHED_QUEUES: usize = 100_000;

#[derive(derive_more::Debug)]
#[debug("Calls")]
pub struct Calls {
    pub store: Store,
    pub commands: Arc<Commands<QueueCommands>>,
    /// The queues that use only their first shard. This cache affects only speed.
    single_shard: RwLock<HashSet<QueueId>>,
}

/// Claims messages, and then reads their bodies outside of the writer's lane.
struct ReceiveAndLoad(Arc<Calls>);

impl Calls {
    pub fn start(store: Store) -> Arc<Self> {
        let commands = Commands::start(QueueCommands, &store);
        let calls = Arc::new(Self { store, commands, single_shard: RwLock::default() });
        calls.store.register(Arc::new(ReceiveAndLoad(calls.clone())));
        calls
    }

    /// Computes the id for a name. The queue need not exist.
    pub(crate) async fn queue(&self, name: &str) -> Result<QueueName> {
        let hasher = self.store.names().hasher().await?;
        Ok(QueueName::new(|name| hasher.hash(name), name))
    }

    pub(crate) async fn run<C: LeaderCommand<Error>>(&self, command: C, mode: Mode) -> Result<C::Output> {
        self.commands.run(command, mode).await
    }

    /// Claims and reads messages in one call. There are fewer messages than claims if a claim ends before the read.
    pub(crate) async fn receive(
        self: &Arc<Self>,
        receive: Receive,
        number: RequestNumber,
    ) -> Result<(Received, Vec<StoredMessage>)> {
        let procedure = ReceiveAndLoad(self.clone());
        let home = receive.home();
        self.store.call_home(&procedure, &home, &(receive, number), CallKind::RepeatableWrite).await?
    }

    /// How many shards a queue probably uses.
    pub fn shard_count(&self, queue: QueueId) -> u8 {
        if self.single_shard.read().contains(&queue) { 1 } else { SHARDS }
    }

    /// Caches the count that a leader has reported.
    pub fn learn_shard_count(&self, queue: QueueId, count: u8) {
        if self.shard_count(queue) == count {
            return;
        }
        let mut known = self.single_shard.write();
        if known.len() >= MAX_CACHED_QUEUES {
            known.clear();
        }
        if count == 1 {
            known.insert(queue);
        } else {
            known.remove(&queue);
        }
    }

    pub fn group_of(&self, queue: QueueId, shard: u8) -> GroupId {
        self.store.groups().catalog().range_of(&queue.shard(shard)).group
    }

    /// The first `count` shards, with one list for each group. If the catalog is outdated, a command is only slower.
    pub fn shards_by_group(&self, queue: QueueId, count: u8) -> Vec<Vec<u8>> {
        let catalog = self.store.groups().catalog();
        let mut by_group = BTreeMap::<_, Vec<u8>>::new();
        for shard in 0..count {
            let group = catalog.range_of(&queue.shard(shard)).group;
            by_group.entry(group).or_default().push(shard);
        }
        by_group.into_values().collect()
    }

    /// `shards` are in one group.
    pub fn seems_available(&self, queue: QueueId, shards: &[u8]) -> bool {
        shards.first().is_some_and(|shard| !self.store.seems_unavailable(&queue.shard(*shard)))
    }

    /// Counts the messages of a queue. Each group counts at its own time, so the sum is approximate.
    pub(crate) async fn measure(&self, queue: QueueId) -> Result<Depth> {
        let parts = self
            .shards_by_group(queue, SHARDS)
            .into_iter()
            .map(|shards| self.run(Tidy { queue, shards }, Mode::Read));
        Ok(try_join_all(parts).await?.into_iter().fold(Depth::default(), Depth::plus))
    }
}

impl Procedure for ReceiveAndLoad {
    const NAME: &'static str = "sqs.receive";
    type Request = (Receive, RequestNumber);
    type Response = Result<(Received, Vec<StoredMessage>)>;

    async fn execute(
        &self,
        call: Call<'_>,
        (receive, number): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let claim =
            async |receive: &Receive| self.0.commands.run_here(call, receive, Mode::Write(*number)).await;
        let claimed = match claim(receive).await {
            // Nothing was written. A dead letter that cannot be moved must not block the messages behind it.
            Err(error)
                if matches!(error, StoreError::DataGroupUnavailable)
                    || error.kind() == ErrorKind::StorageFull =>
            {
                claim(&Receive { postpones_dead_letters: true, ..receive.clone() }).await?
            }
            result => result?,
        };
        let received = match claimed {
            Ok(received) => received,
            Err(error) => return Ok(Err(error)),
        };
        if received.claims.is_empty() {
            return Ok(Ok((received, Vec::new())));
        }
        // The range may have moved since the commit. So this read is routed again, and never repeats the claim.
        let load = LoadMessages {
            queue: receive.queue.id,
            claims: received.claims.clone(),
            is_exclusive: received.is_exclusive,
        };
        Ok(self.0.run(load, Mode::Read).await.map(|messages| (received, messages)))
    }
}
