//! What a connection sends to the leader.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::commands::Command;
use crate::reply::{Protocol, Reply};

#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Request {
    pub kind: RequestKind,
    pub resp3: bool,
    pub commands: Vec<Invocation>,
    pub watched: Vec<WatchedKey>,
    /// A random id of the connection, with 16 bytes.
    pub session: Bytes,
    /// Increases with each request of the connection. A connection has at most one request in flight.
    pub sequence: u64,
    /// Where the first command continues, after [`Outcome::Unfinished`].
    pub resume_at: Option<Bytes>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum RequestKind {
    /// Independent commands. The leader may execute only the first ones, and the connection then sends the others
    /// again. A command that is `Blocking` or `Slow` must be the only command.
    #[default]
    Pipeline,
    /// The commands between `MULTI` and `EXEC`. They are executed only if no key in `watched` has changed.
    Transaction,
    /// Returns the current state of the keys in `watched`.
    Watch,
    /// Ends the wait of the blocked command of `session`, as if its timeout had passed.
    UnblockWithTimeout,
    /// Ends the wait of the blocked command of `session` with an error.
    UnblockWithError,
}

#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Invocation {
    pub database: u32,
    /// The name of the command and its arguments.
    pub words: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct WatchedKey {
    pub database: u32,
    pub key: Bytes,
    pub timestamp: u64,
    pub existed: bool,
}

#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Response {
    pub outcome: Outcome,
    /// One encoded reply for each executed command.
    pub replies: Vec<Bytes>,
    /// The answer to [`RequestKind::Watch`].
    pub watched: Vec<WatchedKey>,
    /// With [`Outcome::Unfinished`]: the value for [`Request::resume_at`].
    pub resume_at: Option<Bytes>,
    /// The names of the audited commands that scripts have called. Only the node of the client knows its identity.
    pub audited: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Outcome {
    #[default]
    Executed,
    /// The transaction was not executed, because a watched key has changed.
    WatchedKeyChanged,
    /// The transaction was undone. The only reply is the error.
    Aborted,
    /// The command after the last reply has done a part of its work. The connection must send it again.
    Unfinished,
    /// An earlier attempt of this request was executed, but its replies are no longer available.
    RepliesLost,
    /// Only from the writer to the executor: the first step has a slow script, and must pass a trial run.
    NeedsTrial,
    /// Only from the writer to the executor: the first command is a script or function that only reads.
    ReadOnlyScript,
}

impl Request {
    pub fn protocol(&self) -> Protocol {
        if self.resp3 { Protocol::Resp3 } else { Protocol::Resp2 }
    }

    /// Whether any known command of this request matches.
    pub fn has_command(&self, matches: impl Fn(&Command) -> bool) -> bool {
        self.commands.iter().any(|call| Command::find(&call.words).is_ok_and(|(command, _)| matches(command)))
    }

    /// The command and its words, if this request is a pipeline with one command.
    pub fn only_command(&self) -> Option<(&'static Command, &[Bytes])> {
        let (RequestKind::Pipeline, [call]) = (self.kind, self.commands.as_slice()) else { return None };
        Some((Command::find(&call.words).ok()?.0, &call.words))
    }

    /// A request with the first command of a pipeline, or with a whole transaction.
    pub fn first_step(&self) -> Self {
        let mut step = self.clone();
        if self.kind == RequestKind::Pipeline {
            step.commands.truncate(1);
        }
        step
    }

    /// The first command, as its `_RO` variant. So it cannot write, even if its function is replaced meanwhile.
    pub fn as_read_only_script(&self) -> Self {
        let mut step = self.first_step();
        if step.has_command(Command::may_write)
            && let Some(name) = step.commands.first_mut().and_then(|call| call.words.first_mut())
        {
            *name = [name.as_ref(), b"_ro"].concat().into();
        }
        step
    }

    /// The response that answers only the first step. For a transaction, the reply must be an error.
    pub fn single_reply(&self, reply: &Reply) -> Response {
        let outcome =
            if self.kind == RequestKind::Transaction { Outcome::Aborted } else { Outcome::Executed };
        Response::new(outcome, vec![reply.to_bytes(self.protocol())])
    }
}

impl Response {
    pub fn new(outcome: Outcome, replies: Vec<Bytes>) -> Self {
        Self { outcome, replies, ..Self::default() }
    }
}

// The debug output omits keys and values, because they are user data.
macro_rules! opaque_debug {
    ($($message:ident),+) => {
        $(impl std::fmt::Debug for $message {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($message))
            }
        })+
    };
}
opaque_debug!(Request, Invocation, WatchedKey, Response);
