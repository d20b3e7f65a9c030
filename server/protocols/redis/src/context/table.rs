//! Finds a command by its name.

use bytes::Bytes;
use rustc_hash::FxHashMap;

use super::command::Command;
use crate::args::Args;
use crate::error::{CommandError, Result, quote};
use crate::reply::Reply;

/// The longest name of a command, including a subcommand.
const MAX_NAME_BYTES: usize = 40;

/// A name in lower case, padded with zeroes, and its length.
type TableKey = ([u8; MAX_NAME_BYTES], usize);

#[derive(Default)]
struct TableEntry {
    command: Option<&'static Command>,
    subcommands: FxHashMap<TableKey, &'static Command>,
}

#[derive(derive_more::Debug)]
#[debug("CommandTable")]
pub struct CommandTable {
    all: Vec<&'static Command>,
    by_name: FxHashMap<TableKey, TableEntry>,
}

impl CommandTable {
    pub fn new(all: Vec<&'static Command>) -> Self {
        let mut by_name = FxHashMap::<_, TableEntry>::default();
        for &command in &all {
            assert!(command.name.len() <= MAX_NAME_BYTES, "the name {} is too long", command.name);
            let (name, subcommand) = command.name.split_once('|').unwrap_or((command.name, ""));
            let entry = by_name.entry(lowercase(name.as_bytes())).or_default();
            if subcommand.is_empty() {
                entry.command = Some(command);
            } else {
                entry.subcommands.insert(lowercase(subcommand.as_bytes()), command);
            }
        }
        Self { all, by_name }
    }

    /// Finds the command of a request, and checks the number of arguments.
    pub fn find<'a>(&self, words: &'a [Bytes]) -> Result<(&'static Command, Args<'a>)> {
        let (name, rest) = words.split_first().ok_or_else(|| unknown_command(&[], &[]))?;
        let (command, rest) = match (self.by_name.get(&lowercase(name)), rest.split_first()) {
            (None, _) => return Err(unknown_command(name, rest)),
            (Some(TableEntry { subcommands, .. }), Some((subcommand, rest))) if !subcommands.is_empty() => {
                let found = subcommands.get(&lowercase(subcommand));
                (*found.ok_or_else(|| unknown_subcommand(name, subcommand))?, rest)
            }
            (Some(TableEntry { command: Some(command), .. }), _) => (*command, rest),
            (Some(_), _) => return Err(CommandError::wrong_arity(&quote(name).to_lowercase())),
        };
        let expected = usize::from(command.arity.unsigned_abs());
        if words.len() == expected || (command.arity < 0 && words.len() > expected) {
            Ok((command, Args::new(command.name, rest)))
        } else {
            Err(CommandError::wrong_arity(command.name))
        }
    }

    /// `name` is the name of a `HELP` subcommand, such as `client|help`.
    pub fn help_reply(&self, name: &str) -> Reply {
        let container = name.trim_end_matches("help");
        let mut lines =
            vec![format!("{} <subcommand> [<argument> ...]", container.trim_end_matches('|').to_uppercase())];
        for command in &self.all {
            if let Some(subcommand) = command.name.strip_prefix(container) {
                lines.extend([subcommand.to_uppercase(), format!("    {}", command.summary)]);
            }
        }
        Reply::array(lines.into_iter().map(Reply::status))
    }
}

fn lowercase(name: &[u8]) -> TableKey {
    let mut key = [0; MAX_NAME_BYTES];
    key.iter_mut().zip(name).for_each(|(target, byte)| *target = byte.to_ascii_lowercase());
    (key, name.len())
}

fn unknown_command(name: &[u8], rest: &[Bytes]) -> CommandError {
    let first_args: String = rest.iter().take(4).map(|word| format!("'{}' ", quote(word))).collect();
    CommandError::new(format!(
        "ERR unknown command '{}', with args beginning with: {first_args}",
        quote(name)
    ))
}

fn unknown_subcommand(name: &[u8], subcommand: &[u8]) -> CommandError {
    let name = quote(name).to_uppercase();
    let subcommand = quote(subcommand);
    CommandError::new(format!("ERR unknown subcommand '{subcommand}'. Try {name} HELP."))
}
