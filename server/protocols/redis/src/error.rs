//! The reasons why a command ends without a normal reply.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::AccessRefusal;
use elastickv_store::StoreError;

use crate::key_type::KeyType;
use crate::reply::Reply;

pub type Result<T, E = CommandError> = std::result::Result<T, E>;

/// The writes of a command are undone if it returns one of these values.
#[derive(Clone, Debug)]
pub enum CommandError {
    /// An error reply, with its code. The other commands of a transaction or a script continue.
    Reply(Cow<'static, str>),
    /// An error reply that also undoes the surrounding transaction or script.
    Abort(Cow<'static, str>),
    /// Like `Abort`.
    Store(Box<StoreError>),
    /// A script has exceeded its time limit. Like `Abort`.
    TimedOut,
    /// The writer has refused a script that only reads. Another thread must run it.
    ReadOnlyScript,
    /// The command waits for a change of a key.
    Blocked(Box<BlockedCommand>),
}

pub const SYNTAX: CommandError = CommandError::fixed("ERR syntax error");
pub const NOT_AN_INTEGER: CommandError = CommandError::fixed("ERR value is not an integer or out of range");
pub const NOT_A_FLOAT: CommandError = CommandError::fixed("ERR value is not a valid float");
pub const NO_SUCH_KEY: CommandError = CommandError::fixed("ERR no such key");
pub const WRONG_TYPE: CommandError =
    CommandError::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");
pub const DAMAGED: CommandError =
    CommandError::Abort(Cow::Borrowed("ERR the stored value of this key is invalid; delete the key"));

/// What a blocked command waits for. The executor runs the command again when one of the keys changes.
#[derive(Clone, derive_more::Debug)]
#[debug("BlockedCommand({} keys, {timeout:?})", keys.len())]
pub struct BlockedCommand {
    pub keys: Vec<Bytes>,
    /// The command runs again only if the changed key has this type. `None` means after any change, even a deletion.
    pub key_type: Option<KeyType>,
    /// `None` means no limit.
    pub timeout: Option<Duration>,
    /// The reply after the timeout. It is also the reply in a transaction or a script, where commands cannot wait.
    pub timeout_reply: Reply,
    /// Replaces the command, including its name, when it runs again.
    pub repeat_as: Option<Vec<Bytes>>,
}

impl CommandError {
    /// `text` starts with an error code, such as `ERR`.
    pub const fn fixed(text: &'static str) -> Self {
        Self::Reply(Cow::Borrowed(text))
    }

    /// `text` starts with an error code, such as `ERR`.
    pub fn new(text: String) -> Self {
        Self::Reply(text.into())
    }

    pub fn wrong_arity(command: &str) -> Self {
        Self::new(format!("ERR wrong number of arguments for '{command}' command"))
    }

    /// Blocks until one of the keys has the given type.
    pub fn blocked(
        keys: &[Bytes],
        key_type: KeyType,
        timeout: Option<Duration>,
        timeout_reply: Reply,
    ) -> Self {
        let keys = keys.to_vec();
        let key_type = Some(key_type);
        Self::Blocked(Box::new(BlockedCommand { keys, key_type, timeout, timeout_reply, repeat_as: None }))
    }

    pub fn into_reply(self) -> Reply {
        match self {
            Self::Reply(text) | Self::Abort(text) => Reply::Error(text),
            Self::Store(error) => Reply::from_store_error(&error),
            Self::TimedOut => Reply::error("ERR the script exceeded its time limit; its writes were undone"),
            Self::ReadOnlyScript => Reply::error("ERR a read-only script cannot run on this thread"),
            Self::Blocked(blocked) => blocked.timeout_reply,
        }
    }
}

impl From<AccessRefusal> for CommandError {
    fn from(refusal: AccessRefusal) -> Self {
        StoreError::from(refusal).into()
    }
}

impl From<StoreError> for CommandError {
    fn from(error: StoreError) -> Self {
        Self::Store(Box::new(error))
    }
}

/// The beginning of an argument, for an error message.
pub fn quote(word: &[u8]) -> String {
    String::from_utf8_lossy(word.get(..128).unwrap_or(word)).into_owned()
}
