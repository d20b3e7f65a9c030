//! The description of a command: its name, its keys, how it is scheduled, and its handler on the leader.

use bytes::Bytes;
use elastickv_access::{AccessRefusal, Action, Permissions, Resource, ResourceKind, Role};

use super::DataHandler;
use crate::grants::{check_flush, check_scripts};
use crate::number::parse_integer;

/// A local command can also have a handler for the leader, which transactions and scripts use.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// In lower case. A subcommand is named like `object|encoding`.
    pub name: &'static str,
    /// The number of arguments, including the name and the subcommand. A negative number is a minimum.
    pub arity: i8,
    pub summary: &'static str,
    pub access: DataAccess,
    /// See [`Self::required_roles`].
    roles: Option<&'static [Role]>,
    pub scheduling: Scheduling,
    pub keys: KeyPositions,
    /// Runs on the leader, in a transaction.
    pub data: Option<DataHandler>,
    /// Whether the node of the connection has a handler for the command.
    pub is_local: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataAccess {
    None,
    Read,
    Write,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scheduling {
    Normal,
    /// May wait for a key. It is never combined with other commands of a pipeline.
    Blocking,
    /// Visits a whole database. It is never combined with other commands of a pipeline.
    Slow,
    /// Needs the Lua interpreter. A script cannot call it.
    Scripting,
}

/// Which arguments are keys. The name of the command has position zero. This is only information for clients.
#[derive(Clone, Copy, Debug)]
pub enum KeyPositions {
    None,
    /// A negative `last` counts from the end.
    Range {
        first: i8,
        last: i8,
        step: i8,
    },
    /// The number of keys is at `count_at`, and the keys follow it. If `destination` is set, position 1 is also a key.
    Counted {
        count_at: i8,
        destination: bool,
    },
    /// The first half of the arguments after the keyword `STREAMS`.
    Streams,
    /// Position 1, and the argument of the option `STORE`. The function parses the arguments to find them.
    Sort(fn(&[Bytes]) -> Option<Vec<&Bytes>>),
}

impl KeyPositions {
    /// The keys in a command. Returns `None` if the arguments do not match these positions.
    pub fn select(self, words: &[Bytes]) -> Option<Vec<&Bytes>> {
        let position =
            |at: i8| if at < 0 { words.len().checked_add_signed(at.into()) } else { at.try_into().ok() };
        Some(match self {
            Self::None => Vec::new(),
            Self::Range { first, last, step } => words
                .get(position(first)?..=position(last)?)?
                .iter()
                .step_by(position(step)?.max(1))
                .collect(),
            Self::Counted { count_at, destination } => {
                let (count, rest) = words.get(position(count_at)?..)?.split_first()?;
                let counted = rest.get(..usize::try_from(parse_integer(count)?).ok()?)?;
                words.get(1).filter(|_| destination).into_iter().chain(counted).collect()
            }
            Self::Sort(find_keys) => find_keys(words.get(1..)?)?,
            Self::Streams => {
                let rest =
                    words.get(words.iter().position(|word| word.eq_ignore_ascii_case(b"streams"))? + 1..)?;
                rest.iter().take(rest.len() / 2).collect()
            }
        })
    }
}

impl Command {
    /// A command that only reads. By default, its first argument is its only key.
    pub const fn read(name: &'static str, arity: i8, handler: DataHandler, summary: &'static str) -> Self {
        let access = DataAccess::Read;
        let scheduling = Scheduling::Normal;
        let keys = KeyPositions::Range { first: 1, last: 1, step: 1 };
        Self {
            name,
            arity,
            summary,
            access,
            roles: Some(&[Role::Read]),
            scheduling,
            keys,
            data: Some(handler),
            is_local: false,
        }
    }

    /// A command that may write. By default, its first argument is its only key.
    pub const fn write(name: &'static str, arity: i8, handler: DataHandler, summary: &'static str) -> Self {
        Self { access: DataAccess::Write, ..Self::read(name, arity, handler, summary) }
    }

    /// A command that the connection executes itself.
    pub const fn local(
        name: &'static str,
        arity: i8,
        roles: Option<&'static [Role]>,
        summary: &'static str,
    ) -> Self {
        let access = DataAccess::None;
        let scheduling = Scheduling::Normal;
        let keys = KeyPositions::None;
        Self { name, arity, summary, access, roles, scheduling, keys, data: None, is_local: true }
    }

    pub const fn keys(self, first: i8, last: i8, step: i8) -> Self {
        self.key_positions(KeyPositions::Range { first, last, step })
    }

    pub const fn no_keys(self) -> Self {
        self.key_positions(KeyPositions::None)
    }

    pub const fn key_positions(self, keys: KeyPositions) -> Self {
        Self { keys, ..self }
    }

    pub const fn scheduled(self, scheduling: Scheduling) -> Self {
        Self { scheduling, ..self }
    }

    pub fn may_write(&self) -> bool {
        self.access == DataAccess::Write
    }

    /// Returns `None` if the command needs no authentication.
    pub fn required_roles(&self) -> Option<&'static [Role]> {
        if self.may_write() { Some(&[Role::Read, Role::Write]) } else { self.roles }
    }

    pub fn may_wait(&self, words: &[Bytes]) -> bool {
        self.scheduling == Scheduling::Blocking
            && (!matches!(self.keys, KeyPositions::Streams)
                || words.iter().any(|word| word.eq_ignore_ascii_case(b"block")))
    }

    /// Whether the command runs a script or a function.
    pub fn runs_code(&self) -> bool {
        self.scheduling == Scheduling::Scripting && !matches!(self.keys, KeyPositions::None)
    }

    /// What the audit log names, if the command replaces whole databases or changes the code that other clients call.
    pub fn audit_subject(&self, database: u8, words: &[Bytes]) -> Option<String> {
        let database_at =
            |position| words.get(position).and_then(|word: &Bytes| parse_integer(word)).unwrap_or(-1);
        Some(match self.name {
            "flushall" => "redis/*".to_owned(),
            "flushdb" => format!("redis/{database}"),
            "swapdb" => format!("redis/{} redis/{}", database_at(1), database_at(2)),
            "function|delete" | "function|flush" | "function|load" | "function|restore" => {
                "functions".to_owned()
            }
            "script|flush" => "scripts".to_owned(),
            _ => return None,
        })
    }

    /// Whether quotas apply to the command. Clients can always delete, and set expiry times.
    pub fn may_add_data(&self) -> bool {
        const FREEING: &str = "blmpop blpop brpop bzmpop bzpopmax bzpopmin del expire expireat flushall flushdb getdel \
            getex hdel hexpire hexpireat hgetdel hgetex hpexpire hpexpireat lmpop lpop lrem ltrim pexpire pexpireat \
            pfcount rpop spop srem unlink xack xdel xgroup|delconsumer xgroup|destroy xtrim zmpop zpopmax zpopmin zrem \
            zremrangebylex zremrangebyrank zremrangebyscore";
        if self.scheduling == Scheduling::Scripting {
            // The commands of a script are checked one by one.
            return self.uses_lua() && !self.runs_code();
        }
        self.may_write() && !FREEING.split(' ').any(|name| name == self.name)
    }

    /// Whether the command takes jobs from a list or a stream. It may create a key or a consumer for them.
    pub fn consumes_jobs(&self) -> bool {
        matches!(
            self.name,
            "blmove" | "brpoplpush" | "lmove" | "rpoplpush" | "xautoclaim" | "xclaim" | "xreadgroup"
        )
    }

    /// Whether the command passes code of the client to the interpreter.
    pub fn uses_lua(&self) -> bool {
        self.runs_code() || matches!(self.name, "script|load" | "function|load" | "function|restore")
    }

    /// Checks the commands that affect all clients of a database, or of the cluster.
    pub fn check_grants(&self, permissions: &Permissions, database: u8) -> Result<(), AccessRefusal> {
        let functions = Resource::all(ResourceKind::Functions);
        match self.name {
            "flushall" => check_flush(permissions, None),
            "flushdb" => check_flush(permissions, Some(database)),
            _ if self.scheduling != Scheduling::Scripting => Ok(()),
            _ if self.runs_code() => {
                check_scripts(permissions, if self.may_write() { Action::Write } else { Action::Read })
            }
            // The hash of a script identifies its code, so loading a script cannot affect other clients.
            "script|load" => check_scripts(permissions, Action::Read),
            "script|exists" | "script|help" | "function|help" => Ok(()),
            _ if self.may_write() => permissions.check(Action::Manage, functions),
            _ => permissions.check(Action::Read, functions),
        }
    }

    pub fn kills_script(&self) -> bool {
        matches!(self.name, "script|kill" | "function|kill")
    }
}
