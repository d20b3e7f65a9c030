//! What a connection sends to the leader of a group.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{Action, Permissions, Resource, ResourceKind};
use elastickv_store::{RequestNumber, Store, Transaction};
use elastickv_types::key_spaces::REDIS_CODE;
use elastickv_types::{FullNodeId, Span, Timestamp};
use serde::{Deserialize, Serialize};

use crate::context::{Command, CommandTable, Scheduling};
use crate::pubsub::Topic;
use crate::reply::{Protocol, Reply};
use crate::slots::{ALL_SLOTS, SLOTS, slot_of};
use crate::storage::{Cursor, DATABASES, partition, partition_at, root_key};

#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Request {
    pub kind: RequestKind,
    pub resp3: bool,
    pub commands: Vec<Invocation>,
    pub watched: Vec<WatchedKey>,
    pub number: RequestNumber,
    pub permissions: Permissions,
    /// The partition that decides the group.
    pub home: Bytes,
    /// For a command that may wait: the node of the client, and the Unix time in milliseconds at which it was sent.
    pub gateway: Option<FullNodeId>,
    pub sent_ms: u64,
    /// If set, `KEYS`, `SCAN` and `DBSIZE` see only these slots. They are sorted.
    pub listed_slots: Option<Vec<RangeInclusive<u16>>>,
    /// Where the first command continues, after [`Outcome::Unfinished`]. Empty for a read that has waited.
    pub resume_at: Option<Bytes>,
    /// If set, a script may run only these audited commands, because they have their entries in the journal.
    pub announced: Option<BTreeSet<(String, String)>>,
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
    /// The audited commands that scripts have run, with their subjects. Only the node of the client knows its identity.
    pub audited: Vec<(String, String)>,
    /// Set if a read has found nothing, and wants to wait. The only reply is that of a timeout.
    pub blocked: Option<Box<BlockedRead>>,
    /// With [`Outcome::NeedsReceivers`]: what the request has published to.
    #[serde(skip)]
    pub uncounted_topics: BTreeSet<Topic>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct BlockedRead {
    /// The rows that were unchanged at the timestamp. Empty if there are too many.
    pub rows: Vec<Bytes>,
    pub at: Timestamp,
    pub timeout: Option<Duration>,
    /// Replaces the command when it runs again.
    pub repeat_as: Option<Vec<Bytes>>,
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
    /// Only from a job to its caller: the first step has a slow script, and must pass a trial run.
    NeedsTrial,
    /// Only from a job to its caller: the first command is a script or function that only reads.
    ReadOnlyScript,
    /// Only from a job to its caller: the reply of a `PUBLISH` needs the numbers of receivers on the other nodes.
    NeedsReceivers,
    /// The first step was undone, because the commands in [`Response::audited`] are not [`Request::announced`].
    NeedsEntries,
}

impl Request {
    pub fn protocol(&self) -> Protocol {
        if self.resp3 { Protocol::Resp3 } else { Protocol::Resp2 }
    }

    /// Whether any known command of this request matches.
    pub fn has_command(&self, table: &CommandTable, matches: impl Fn(&Command) -> bool) -> bool {
        self.commands.iter().any(|call| table.find(&call.words).is_ok_and(|(command, _)| matches(command)))
    }

    pub fn may_write(&self, table: &CommandTable) -> bool {
        self.has_command(table, Command::may_write)
    }

    /// Only a command without keys, such as `SCAN`, reads rows that are not validated.
    pub fn names_all_keys(&self, table: &CommandTable) -> bool {
        self.commands.iter().all(|Invocation { words, .. }| {
            let keys = table.find(words).ok().and_then(|(command, _)| command.keys.select(words));
            keys.is_some_and(|keys| !keys.is_empty())
        })
    }

    /// Whether a command names a key outside of the group of the home.
    pub fn names_other_groups(&self, table: &CommandTable, store: &Store) -> bool {
        let catalog = store.groups().catalog();
        let home = catalog.range_of(&self.home).group;
        self.commands.iter().any(|Invocation { database, words }| {
            let keys = table.find(words).ok().and_then(|(command, _)| command.keys.select(words));
            let group_of =
                |key: &Bytes| catalog.range_of(&partition(database_index(*database), slot_of(key))).group;
            keys.unwrap_or_default().iter().any(|key| group_of(key) != home)
        })
    }

    fn database(&self) -> u8 {
        database_index(self.commands.first().map_or(0, |call| call.database))
    }

    /// The root rows of some keys in the database of the first command.
    pub fn root_keys(&self, rows: &Transaction, names: &[Bytes]) -> impl Iterator<Item = Bytes> {
        names.iter().map(|name| root_key(rows, self.database(), name))
    }

    /// The partition of the first key, or the partition at which a command without keys begins its work.
    pub fn first_partition(&self, table: &CommandTable) -> Bytes {
        let of_command = |Invocation { database, words }: &Invocation| {
            let (command, _) = table.find(words).ok()?;
            let in_slot = |slot| Some(partition(database_index(*database), slot));
            if let Some(key) = command.keys.select(words).unwrap_or_default().first() {
                return in_slot(slot_of(key));
            }
            match (command.name, command.scheduling) {
                ("scan", _) => in_slot(Cursor(str::from_utf8(words.get(1)?).ok()?.parse().ok()?).slot()),
                ("flushall" | "flushdb", _) if self.resume_at.is_some() => {
                    self.resume_at.as_deref().map(partition_at)
                }
                ("flushall", _) => Some(partition(0, 0)),
                (_, Scheduling::Slow) => in_slot(0),
                (_, Scheduling::Scripting) if !command.runs_code() => Some(Bytes::from_static(REDIS_CODE)),
                _ => None,
            }
        };
        let of_watched = |key: &WatchedKey| partition(database_index(key.database), slot_of(&key.key));
        let [high, low, ..] = self.number.session;
        let found =
            self.commands.iter().find_map(of_command).or_else(|| self.watched.first().map(of_watched));
        found.unwrap_or_else(|| partition(self.database(), u16::from_be_bytes([high, low]) % SLOTS))
    }

    /// The command and its words, if this request is a pipeline with one command.
    pub fn only_command(&self, table: &CommandTable) -> Option<(&'static Command, &[Bytes])> {
        let (RequestKind::Pipeline, [call]) = (self.kind, self.commands.as_slice()) else { return None };
        Some((table.find(&call.words).ok()?.0, &call.words))
    }

    /// The rows of a `DBSIZE` that needs no names, because its client may read all keys.
    pub fn counted_spans(&self, table: &CommandTable) -> Option<Vec<Span>> {
        self.only_command(table).filter(|(command, _)| command.name == "dbsize")?;
        let database = self.database();
        let span = |slots: &RangeInclusive<u16>| Span {
            start: partition(database, *slots.start()),
            end: partition(database, slots.end() + 1),
        };
        let spans = self.listed_slots.as_deref().unwrap_or(ALL_SLOTS).iter().map(span).collect();
        self.permissions
            .allows(Action::Read, Resource::all(ResourceKind::Redis(Some(database))))
            .then_some(spans)
    }

    /// A request with the first command of a pipeline, or with a whole transaction. Its writes are never committed.
    pub fn first_step(&self) -> Self {
        let mut step = Self { announced: None, ..self.clone() };
        if self.kind == RequestKind::Pipeline {
            step.commands.truncate(1);
        }
        step
    }

    /// The first command, as its `_RO` variant. So it cannot write, even if its function is replaced meanwhile.
    pub fn as_read_only_script(&self, table: &CommandTable) -> Self {
        let mut step = self.first_step();
        if step.may_write(table)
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

/// The connection has already checked the number. It is clamped, so that a faulty member cannot access other rows.
pub fn database_index(number: u32) -> u8 {
    number.min(u32::from(DATABASES - 1)) as u8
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
opaque_debug!(Request, Invocation, WatchedKey, Response, BlockedRead);
