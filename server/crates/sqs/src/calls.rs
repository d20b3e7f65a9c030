//! Runs the commands of `storage` on the leaders of their homes.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use elastickv_store::{
    Call, CallKind, ErrorKind, Executor, Freshness, Home, Procedure, ReadPace, RequestNumber, Store,
    StoreError, Transaction, Work, serialized,
};
use elastickv_types::GroupId;
use elastickv_types::key_spaces::SQS_DIRECTORY;
use futures_util::future::try_join_all;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::error::{Code, Error, Result};
use crate::storage::{
    self, Command, Depth, LoadMessages, QueueId, QueueName, Receive, Received, SHARDS, StoredMessage, Tidy,
};

const MAX_CACHED_QUEUES: usize = 100_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Mode {
    /// Recent writes may be missing, but an idle group stays idle.
    StaleRead,
    Read,
    /// For a command that may run twice.
    IdempotentWrite,
    Write(RequestNumber),
}

#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("EncodedCommand({name})")]
pub struct EncodedCommand {
    name: String,
    command: Bytes,
    home: Bytes,
    mode: Mode,
}

/// Every node has this procedure, because every node can become a leader.
#[derive(derive_more::Debug)]
#[debug("Calls")]
pub struct Calls {
    pub store: Store,
    executor: Executor,
    /// Changes after each request that has written to the directory on this node.
    pub directory_changes: watch::Sender<()>,
    /// The queues that use only their first shard. This cache affects only speed.
    single_shard: RwLock<HashSet<QueueId>>,
}

/// Claims messages, and then reads their bodies outside of the writer's lane.
struct ReceiveAndLoad(Arc<Calls>);

impl EncodedCommand {
    fn new<C: Command>(command: &C, mode: Mode) -> Self {
        Self { name: C::NAME.to_owned(), command: serialized::encode(command), home: command.home(), mode }
    }
}

impl Calls {
    pub fn start(store: Store) -> Arc<Self> {
        let executor = Executor::new(store.clone(), "sqs-writer");
        let (directory_changes, single_shard) = (watch::Sender::new(()), RwLock::default());
        let calls = Arc::new(Self { store, executor, directory_changes, single_shard });
        calls.store.register(calls.clone());
        calls.store.register(Arc::new(ReceiveAndLoad(calls.clone())));
        calls
    }

    pub async fn queue(&self, name: &str) -> Result<QueueName> {
        let hasher = self.store.name_hasher().await?;
        Ok(QueueName::new(|name| hasher.hash(name), name))
    }

    pub async fn run<C: Command>(&self, command: C, mode: Mode) -> Result<C::Output> {
        let encoded = EncodedCommand::new(&command, mode);
        drop(command);
        storage::decode(&self.send(encoded).await?)
    }

    async fn send(&self, encoded: EncodedCommand) -> Result<Bytes> {
        let is_read = matches!(encoded.mode, Mode::StaleRead | Mode::Read);
        let kind = if is_read { CallKind::LongRead } else { CallKind::RepeatableWrite };
        self.store.call_home(self, &encoded.home, &encoded, kind).await?
    }

    pub async fn receive(
        self: &Arc<Self>,
        receive: Receive,
        number: RequestNumber,
    ) -> Result<(Received, Vec<StoredMessage>)> {
        let (procedure, home) = (ReceiveAndLoad(self.clone()), receive.home());
        self.store.call_home(&procedure, &home, &(receive, number), CallKind::RepeatableWrite).await?
    }

    /// How many shards a queue probably uses.
    pub fn shard_count(&self, queue: QueueId) -> u8 {
        if self.single_shard.read().contains(&queue) { 1 } else { SHARDS }
    }

    pub fn learn_shard_count(&self, queue: QueueId, count: u8) {
        if self.shard_count(queue) == count {
            return;
        }
        let mut known = self.single_shard.write();
        if known.len() >= MAX_CACHED_QUEUES {
            known.clear();
        }
        if count == 1 {
            known.insert(queue)
        } else {
            known.remove(&queue)
        };
    }

    pub fn group_of(&self, queue: QueueId, shard: u8) -> GroupId {
        self.store.groups().catalog().range_of(&queue.shard(shard)).group
    }

    /// The first `count` shards, with one list for each group. If the catalog is outdated, a command is only slower.
    pub fn shards_by_group(&self, queue: QueueId, count: u8) -> Vec<Vec<u8>> {
        let (catalog, mut by_group) = (self.store.groups().catalog(), BTreeMap::<_, Vec<u8>>::new());
        (0..count).for_each(|shard| {
            by_group.entry(catalog.range_of(&queue.shard(shard)).group).or_default().push(shard)
        });
        by_group.into_values().collect()
    }

    pub async fn measure(&self, queue: QueueId) -> Result<Depth> {
        let parts = self
            .shards_by_group(queue, SHARDS)
            .into_iter()
            .map(|shards| self.run(Tidy { queue, shards }, Mode::Read));
        Ok(try_join_all(parts).await?.into_iter().fold(Depth::default(), Depth::plus))
    }
}

fn lost_response() -> Error {
    Code::InternalError.with("The response to this request was lost; its outcome is unknown.")
}

impl Procedure for Calls {
    const NAME: &'static str = "sqs.execute";
    type Request = EncodedCommand;
    type Response = Result<Bytes>;

    async fn execute(&self, call: Call<'_>, encoded: &EncodedCommand) -> Result<Result<Bytes>, StoreError> {
        let (home, time_limit) =
            (Home { group: call.group, partition: &encoded.home }, self.store.request_timeout());
        let (name, command) = (encoded.name.clone(), encoded.command.clone());
        let run = move |rows: &Transaction| storage::run(&name, &command, rows);
        // An error is sent after the commit too, because it may depend on an earlier write of the batch.
        let job = || {
            let run = run.clone();
            Work { work: move |rows: &Transaction| Ok(run(rows)), time_limit }
        };
        let output = match encoded.mode {
            Mode::StaleRead => {
                Some(self.executor.read(home, Freshness::Stale, ReadPace::Unlimited, run).await?)
            }
            Mode::Read => Some(
                self.executor.read(home, Freshness::Acknowledged, ReadPace::Sliced(time_limit), run).await?,
            ),
            Mode::IdempotentWrite => self.executor.write(home, job()).await?,
            Mode::Write(number) => {
                let output = self.executor.write_once(home, call.origin, number, job()).await;
                if encoded.home == SQS_DIRECTORY {
                    self.directory_changes.send_replace(());
                }
                output?
            }
        };
        Ok(output.unwrap_or_else(|| Err(lost_response())))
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
        let claim = async |receive: &Receive| {
            self.0.execute(call, &EncodedCommand::new(receive, Mode::Write(*number))).await
        };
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
        let received = match claimed.and_then(|output: Bytes| storage::decode::<Received>(&output)) {
            Ok(received) if !received.claims.is_empty() => received,
            other => return Ok(other.map(|received| (received, Vec::new()))),
        };
        // The range may have moved since the commit. So this read is routed again, and never repeats the claim.
        let load = LoadMessages {
            queue: receive.queue.id,
            claims: received.claims.clone(),
            is_exclusive: received.is_exclusive,
        };
        Ok(self.0.run(load, Mode::Read).await.map(|messages| (received, messages)))
    }
}
