//! The commands that a connection executes itself. They concern only the node of the connection.
//!
//! This module also joins them with the commands of the leader in one table.

mod acl;
mod auth;
mod client;
mod cluster;
mod config;
mod info;
mod introspection;
mod pubsub;
mod sentinel;
mod slow_log;
mod transaction;
mod utility;

use crate::context::{Command, CommandTable};
use crate::{commands, scripting};
use std::sync::LazyLock;

use rustc_hash::FxHashMap;

use super::{SessionCommand, SessionHandler};
use crate::reply::Reply;

/// The names are the groups of `COMMAND DOCS`.
const FAMILIES: &[(&str, &[SessionCommand])] = &[
    ("connection", utility::COMMANDS),
    ("connection", auth::COMMANDS),
    ("connection", client::COMMANDS),
    ("transactions", transaction::COMMANDS),
    ("pubsub", pubsub::COMMANDS),
    ("server", acl::COMMANDS),
    ("server", config::COMMANDS),
    ("server", info::COMMANDS),
    ("server", introspection::COMMANDS),
    ("server", slow_log::COMMANDS),
    ("cluster", cluster::COMMANDS),
    ("sentinel", sentinel::COMMANDS),
];

pub static COMMAND_TABLE: LazyLock<CommandTable> =
    LazyLock::new(|| CommandTable::new(all_commands().map(|(_, command)| command).collect()));

static HANDLERS: LazyLock<FxHashMap<&str, SessionHandler>> = LazyLock::new(|| {
    FAMILIES
        .iter()
        .flat_map(|(_, commands)| *commands)
        .map(|local| (local.command.name, local.handler))
        .collect()
});

/// Each command of the server, with the name of its family.
pub fn all_commands() -> impl Iterator<Item = (&'static str, &'static Command)> {
    let families = commands::FAMILIES.iter().copied().chain([("scripting", scripting::COMMANDS)]);
    let on_leader =
        families.flat_map(|(family, commands)| commands.iter().map(move |command| (family, command)));
    let local = FAMILIES
        .iter()
        .flat_map(|(family, commands)| commands.iter().map(move |local| (*family, &local.command)));
    on_leader.chain(local)
}

/// `None` if the command runs only on the leader. These frequent commands need no lookup.
pub fn session_handler(command: &Command) -> Option<SessionHandler> {
    if command.is_local { HANDLERS.get(command.name).copied() } else { None }
}

/// The handler of a command that has no effect on this server.
const ACCEPT: SessionHandler = SessionHandler::new(|_, _| Ok(Reply::OK));

const fn help_command(name: &'static str) -> SessionCommand {
    SessionCommand::new(
        name,
        2,
        SessionHandler::new(|_, args| Ok(COMMAND_TABLE.help_reply(args.name))),
        "List the subcommands",
    )
}

fn plain_text(text: String) -> Reply {
    Reply::Verbatim(*b"txt", text.into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::context::DataAccess;

    #[test]
    fn names_are_unique_and_in_lower_case() {
        let mut names = BTreeSet::new();
        for (_, command) in all_commands() {
            assert!(names.insert(command.name), "{} is listed twice", command.name);
            assert!(command.name == command.name.to_lowercase());
        }
    }

    #[test]
    fn the_table_finds_each_command_and_its_handler() {
        for (_, command) in all_commands() {
            let mut words = Vec::from_iter(command.name.split('|').map(bytes::Bytes::from));
            words.resize(command.arity.unsigned_abs().into(), "0".into());
            let (found, _) = COMMAND_TABLE.find(&words).unwrap();
            assert_eq!(found.name, command.name);
            assert!(
                found.data.is_some() || session_handler(found).is_some(),
                "{} has no handler",
                found.name
            );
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
        for parts in Vec::from_iter(all_commands()).chunk_by(|a, b| a.0 == b.0) {
            page += &format!("\n## {}\n\n| command | access | summary |\n|---|---|---|\n", parts[0].0);
            let mut commands: Vec<_> = parts.iter().map(|(_, command)| *command).collect();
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
