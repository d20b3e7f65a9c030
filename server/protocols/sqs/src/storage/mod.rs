//! The rows of queues (`docs/internals/formats/sqs.md`), and the commands that a leader runs on them.
//!
//! The *directory* is one partition with the definitions of all queues. The messages of a queue are in *shards*. Each
//! shard is a partition, so the shards of one queue can be in different groups.
//!
//! A command is a struct with its arguments. The leader of its *home* partition runs it in one transaction. After a
//! conflict, the command runs again, so it must have no effect outside of the transaction. Other writes wait while a
//! command runs. Long work is therefore divided into commands with a limited number of steps.
//!
//! Modules: `layout` defines the keys, and `shard` keeps the indexes of messages consistent. The other modules define
//! the commands.

mod layout;
mod messages;
mod queues;
mod redrive;
mod relay;
pub mod restore;
mod shard;
mod upkeep;

use elastickv_aws::{CommandEntry, CommandSet, LeaderCommand};
use elastickv_types::key_spaces::SQS_DIRECTORY;

use crate::error::Error;
pub use layout::{QueueId, QueueName, SHARDS, is_bookkeeping};
pub use messages::{
    LoadMessages, MessageClaim, MessageUpdate, NewMessage, PeekMessages, Receive, Received, Send,
    SentMessage, StoredMessage, UpdateMessages,
};
pub use queues::{ChangeQueue, CreateQueue, GetQueue, ListQueues, QueueChange, QueueSummary};
pub use redrive::{EndMove, ListMoves, MoveStatus, MoveStep, MoveTask, StartMove, check_start};
pub use relay::Relay;
pub use upkeep::{DeleteGarbage, Depth, FindWork, Garbage, Tidy};

#[derive(Debug)]
pub struct QueueCommands;

impl CommandSet for QueueCommands {
    const PROCEDURE: &'static str = "sqs.execute";
    const WRITER: &'static str = "sqs-writer";
    const DIRECTORY: &'static [u8] = SQS_DIRECTORY;
    const COMMANDS: &'static [CommandEntry<Error>] = &[
        CommandEntry::of::<Send>(),
        CommandEntry::of::<Relay>(),
        CommandEntry::of::<Receive>(),
        CommandEntry::of::<LoadMessages>(),
        CommandEntry::of::<UpdateMessages>(),
        CommandEntry::of::<PeekMessages>(),
        CommandEntry::of::<CreateQueue>(),
        CommandEntry::of::<GetQueue>(),
        CommandEntry::of::<ChangeQueue>(),
        CommandEntry::of::<ListQueues>(),
        CommandEntry::of::<StartMove>(),
        CommandEntry::of::<ListMoves>(),
        CommandEntry::of::<EndMove>(),
        CommandEntry::of::<MoveStep>(),
        CommandEntry::of::<Tidy>(),
        CommandEntry::of::<FindWork>(),
        CommandEntry::of::<DeleteGarbage>(),
    ];
    type Error = Error;
}
