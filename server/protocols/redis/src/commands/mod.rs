//! The table of all commands. Each submodule implements one family of commands.

mod bitmaps;
pub mod dump;
mod geo;
mod hashes;
mod hyperloglog;
mod keys;
mod lists;
mod sampling;
mod scan;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;

use std::sync::LazyLock;

use bytes::Bytes;
use rustc_hash::FxHashMap;

use crate::args::Args;
use crate::connection::{SessionHandler, commands as session_commands};
use crate::context::Context;
use crate::error::{CommandError, Result, quote};
use crate::number::parse_integer;
use crate::reply::Reply;
use crate::scripting;

/// The longest name of a command, including a subcommand.
const MAX_NAME_BYTES: usize = 40;

/// The families of commands. The names are the groups of `COMMAND DOCS`.
pub const FAMILIES: &[(&str, &[Command])] = &[
    ("string", strings::COMMANDS),
    ("bitmap", bitmaps::COMMANDS),
    ("hyperloglog", hyperloglog::COMMANDS),
    ("generic", keys::COMMANDS),
    ("generic", dump::COMMANDS),
    ("generic", sort::COMMANDS),
    ("hash", hashes::COMMANDS),
    ("list", lists::COMMANDS),
    ("set", sets::COMMANDS),
    ("sorted-set", sorted_sets::COMMANDS),
    ("geo", geo::COMMANDS),
    ("stream", streams::COMMANDS),
    ("scripting", scripting::COMMANDS),
    ("connection", session_commands::utility::COMMANDS),
    ("connection", session_commands::auth::COMMANDS),
    ("connection", session_commands::client::COMMANDS),
    ("transactions", session_commands::transaction::COMMANDS),
    ("pubsub", session_commands::pubsub::COMMANDS),
    ("server", session_commands::acl::COMMANDS),
    ("server", session_commands::config::COMMANDS),
    ("server", session_commands::info::COMMANDS),
    ("server", session_commands::introspection::COMMANDS),
    ("server", session_commands::slow_log::COMMANDS),
    ("cluster", session_commands::cluster::COMMANDS),
    ("sentinel", session_commands::sentinel::COMMANDS),
];

pub type DataHandler = fn(&Context<'_>, &mut Args<'_>) -> Result<Reply>;

/// A command can have both handlers. The connection then uses `session`, and transactions and scripts use `data`.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// In lower case. A subcommand is named like `object|encoding`.
    pub name: &'static str,
    /// The number of arguments, including the name and the subcommand. A negative number is a minimum.
    pub arity: i8,
    pub summary: &'static str,
    pub access: DataAccess,
    pub scheduling: Scheduling,
    pub keys: KeyPositions,
    /// Runs on the leader, in a transaction.
    pub data: Option<DataHandler>,
    /// Runs on the node of the connection.
    pub session: Option<SessionHandler>,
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
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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
    /// Position 1, and the argument of the option `STORE`.
    Sort,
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
            Self::Sort => sort::keys(words.get(1..)?)?,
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
        let (access, scheduling) = (DataAccess::Read, Scheduling::Normal);
        let keys = KeyPositions::Range { first: 1, last: 1, step: 1 };
        Self { name, arity, summary, access, scheduling, keys, data: Some(handler), session: None }
    }

    /// A command that may write. By default, its first argument is its only key.
    pub const fn write(name: &'static str, arity: i8, handler: DataHandler, summary: &'static str) -> Self {
        Self { access: DataAccess::Write, ..Self::read(name, arity, handler, summary) }
    }

    /// A command that the connection executes itself.
    pub const fn session(
        name: &'static str,
        arity: i8,
        handler: SessionHandler,
        summary: &'static str,
    ) -> Self {
        let (access, scheduling, keys) = (DataAccess::None, Scheduling::Normal, KeyPositions::None);
        Self { name, arity, summary, access, scheduling, keys, data: None, session: Some(handler) }
    }

    /// Adds a handler for transactions and scripts to a session command.
    pub const fn with_data_handler(self, handler: DataHandler) -> Self {
        Self { data: Some(handler), ..self }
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

    pub fn may_wait(&self, words: &[Bytes]) -> bool {
        self.scheduling == Scheduling::Blocking
            && (self.keys != KeyPositions::Streams
                || words.iter().any(|word| word.eq_ignore_ascii_case(b"block")))
    }

    /// Whether the command runs a script or a function.
    pub fn runs_code(&self) -> bool {
        self.scheduling == Scheduling::Scripting && self.keys != KeyPositions::None
    }

    /// Whether the command deletes whole databases, or changes the code that other clients call.
    pub fn is_audited(&self) -> bool {
        matches!(
            self.name,
            "flushall"
                | "flushdb"
                | "function|delete"
                | "function|flush"
                | "function|load"
                | "function|restore"
        )
    }

    pub fn kills_script(&self) -> bool {
        matches!(self.name, "script|kill" | "function|kill")
    }

    /// Finds the command of a request, and checks the number of arguments.
    pub fn find(words: &[Bytes]) -> Result<(&'static Command, Args<'_>)> {
        let (name, rest) = words.split_first().ok_or_else(|| unknown_command(&[], &[]))?;
        let (command, rest) = match (TABLE.get(&lowercase(name)), rest.split_first()) {
            (None, _) => return Err(unknown_command(name, rest)),
            (Some(TableEntry { subcommands, .. }), Some((subcommand, rest))) if !subcommands.is_empty() => {
                let found = subcommands.get(&lowercase(subcommand));
                (*found.ok_or_else(|| unknown_subcommand(name, subcommand))?, rest)
            }
            (Some(TableEntry { command: Some(command), .. }), _) => (*command, rest),
            (Some(_), _) => return Err(CommandError::wrong_arity(&quote(name).to_lowercase())),
        };
        let expected = usize::from(command.arity.unsigned_abs());
        match words.len() == expected || (command.arity < 0 && words.len() > expected) {
            true => Ok((command, Args::new(command.name, rest))),
            false => Err(CommandError::wrong_arity(command.name)),
        }
    }
}

/// A name in lower case, padded with zeroes, and its length.
type TableKey = ([u8; MAX_NAME_BYTES], usize);

#[derive(Default)]
struct TableEntry {
    command: Option<&'static Command>,
    subcommands: FxHashMap<TableKey, &'static Command>,
}

static TABLE: LazyLock<FxHashMap<TableKey, TableEntry>> = LazyLock::new(|| {
    let mut table = FxHashMap::<_, TableEntry>::default();
    for command in FAMILIES.iter().flat_map(|(_, commands)| *commands) {
        let (name, subcommand) = command.name.split_once('|').unwrap_or((command.name, ""));
        let entry = table.entry(lowercase(name.as_bytes())).or_default();
        match subcommand {
            "" => entry.command = Some(command),
            _ => drop(entry.subcommands.insert(lowercase(subcommand.as_bytes()), command)),
        }
    }
    table
});

fn lowercase(name: &[u8]) -> TableKey {
    let mut key = [0; MAX_NAME_BYTES];
    key.iter_mut().zip(name).for_each(|(target, byte)| *target = byte.to_ascii_lowercase());
    (key, name.len())
}

/// The handler of a `HELP` subcommand. It lists the subcommands of the same container.
pub fn list_subcommands(_: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(help_reply(args.name))
}

/// `name` is the name of a `HELP` subcommand, such as `client|help`.
pub fn help_reply(name: &str) -> Reply {
    let container = name.trim_end_matches("help");
    let mut lines =
        vec![format!("{} <subcommand> [<argument> ...]", container.trim_end_matches('|').to_uppercase())];
    for command in FAMILIES.iter().flat_map(|(_, commands)| *commands) {
        if let Some(subcommand) = command.name.strip_prefix(container) {
            lines.extend([subcommand.to_uppercase(), format!("    {}", command.summary)]);
        }
    }
    Reply::array(lines.into_iter().map(Reply::status))
}

fn unknown_command(name: &[u8], rest: &[Bytes]) -> CommandError {
    let first_args: String = rest.iter().take(4).map(|word| format!("'{}' ", quote(word))).collect();
    CommandError::new(format!(
        "ERR unknown command '{}', with args beginning with: {first_args}",
        quote(name)
    ))
}

fn unknown_subcommand(name: &[u8], subcommand: &[u8]) -> CommandError {
    let (name, subcommand) = (quote(name).to_uppercase(), quote(subcommand));
    CommandError::new(format!("ERR unknown subcommand '{subcommand}'. Try {name} HELP."))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_in_lower_case() {
        let mut names = BTreeSet::new();
        for command in FAMILIES.iter().flat_map(|(_, commands)| *commands) {
            assert!(names.insert(command.name), "{} is listed twice", command.name);
            assert!(command.name.len() <= MAX_NAME_BYTES && command.name == command.name.to_lowercase());
        }
    }

    const REFERENCE_INTRODUCTION: &str = "\
# Redis commands

This page is generated from the command table of the server. Do not edit it. The [guide](redis.md) describes the limits
and the differences from Redis.

The column *access* shows whether a command only reads data, or may also write. The guide lists the required
[roles](redis.md#tls-and-authentication).
";

    fn command_reference() -> String {
        let mut page = REFERENCE_INTRODUCTION.to_owned();
        for parts in FAMILIES.chunk_by(|a, b| a.0 == b.0) {
            page += &format!("\n## {}\n\n| command | access | summary |\n|---|---|---|\n", parts[0].0);
            let mut commands: Vec<_> = parts.iter().flat_map(|(_, commands)| *commands).collect();
            commands.sort_by_key(|command| command.name);
            for Command { name, access, summary, .. } in commands {
                assert!(!summary.ends_with('.'), "the summary of {name} ends with a period");
                let access = match access {
                    DataAccess::None => "none",
                    DataAccess::Read => "read",
                    DataAccess::Write => "write",
                };
                page += &format!("| `{}` | {access} | {summary} |\n", name.replace('|', " ").to_uppercase());
            }
        }
        page
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test reads the files of the source tree")]
    fn the_command_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/redis-commands.md");
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(path, command_reference()).unwrap();
        }
        let found = std::fs::read_to_string(path).unwrap_or_default();
        assert!(found == command_reference(), "{path} is stale; run this test with UPDATE_GOLDEN=1");
    }
}
