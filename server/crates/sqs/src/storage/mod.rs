//! The rows of queues (`docs/formats/sqs.md`), and the commands that a leader runs on them.
//!
//! The *directory* is one partition with the definitions of all queues. The messages of a queue are in *shards*. Each
//! shard is a partition, so the shards of one queue can be in different groups.

mod layout;
mod messages;
mod queues;
mod redrive;
mod shard;
mod upkeep;

use bytes::Bytes;
use elastickv_store::{Transaction, serialized};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};
pub use layout::{QueueId, QueueName, SHARDS, is_bookkeeping, queue_spans};
pub use messages::{
    Claim, LoadMessages, NewMessage, PeekMessages, Receive, Received, Send, StoredMessage, UpdateMessages,
};
pub use queues::{ChangeQueue, CreateQueue, GetQueue, ListQueues, QueueChange};
pub use redrive::{EndMove, ListMoves, MoveStatus, MoveStep, MoveTask, StartMove};
pub use upkeep::{DeleteGarbage, Depth, FindWork, Garbage, Tidy};

/// Code that runs in one transaction on a leader. It may run several times.
pub trait Command: Serialize + DeserializeOwned {
    const NAME: &'static str;
    type Output: Serialize + DeserializeOwned;

    /// The partition whose leader runs the command.
    fn home(&self) -> Bytes;

    fn run(self, rows: &Transaction) -> Result<Self::Output>;
}

type EncodedCommand = fn(&[u8], &Transaction) -> Result<Bytes>;

const COMMANDS: [(&str, EncodedCommand); 16] = [
    entry::<Send>(),
    entry::<Receive>(),
    entry::<LoadMessages>(),
    entry::<UpdateMessages>(),
    entry::<PeekMessages>(),
    entry::<CreateQueue>(),
    entry::<GetQueue>(),
    entry::<ChangeQueue>(),
    entry::<ListQueues>(),
    entry::<StartMove>(),
    entry::<ListMoves>(),
    entry::<EndMove>(),
    entry::<MoveStep>(),
    entry::<Tidy>(),
    entry::<FindWork>(),
    entry::<DeleteGarbage>(),
];

const fn entry<C: Command>() -> (&'static str, EncodedCommand) {
    (C::NAME, |command, rows| Ok(serialized::encode(&decode::<C>(command)?.run(rows)?)))
}

/// Returns the encoded output. After an error, the command has written nothing.
pub fn run(name: &str, command: &[u8], rows: &Transaction) -> Result<Bytes> {
    let (_, run) = COMMANDS.iter().find(|(known, _)| *known == name).ok_or_else(Error::damaged)?;
    let output = rows.savepoint(|| run(command, rows));
    rows.meter().release();
    output
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serialized::decode(bytes).ok_or_else(Error::damaged)
}
