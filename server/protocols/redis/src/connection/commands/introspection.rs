//! `COMMAND`: describes the command table to clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use bytes::Bytes;
use elastickv_access::Role;

use super::{COMMAND_TABLE, all_commands, help_command};
use crate::args::Args;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::context::{Command, DataAccess, KeyPositions, Scheduling};
use crate::error::{CommandError, Result, SYNTAX, quote};
use crate::glob;
use crate::reply::Reply;

/// Limits the size of a reply, because a client can repeat a name.
const MAX_NAMES: usize = 1000;

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new("command", -1, SessionHandler::new(info), "Describe all commands"),
    SessionCommand::new(
        "command|info",
        -2,
        SessionHandler::new(info),
        "Return the arity, flags and keys of commands",
    ),
    SessionCommand::new("command|docs", -2, SessionHandler::new(docs), "Return the summaries of commands"),
    SessionCommand::new("command|count", 2, SessionHandler::new(count), "Count the commands"),
    SessionCommand::new("command|list", -2, SessionHandler::new(list), "List the names of commands"),
    SessionCommand::new("command|getkeys", -3, SessionHandler::new(get_keys), "Return the keys of a command"),
    help_command("command|help"),
];

/// A command and the name of its family.
type TableRow = (&'static str, &'static Command);

/// A command, a subcommand, or a container of subcommands.
#[derive(Default)]
struct Description {
    family: &'static str,
    /// `None` for a container that needs a subcommand.
    command: Option<&'static Command>,
    subcommands: Vec<&'static str>,
}

static DESCRIPTIONS: LazyLock<BTreeMap<&str, Description>> = LazyLock::new(|| {
    let mut all = BTreeMap::<_, Description>::new();
    for (family, command) in all_commands() {
        let own = all.entry(command.name).or_default();
        (own.family, own.command) = (family, Some(command));
        if let Some((container, _)) = command.name.split_once('|') {
            let container = all.entry(container).or_default();
            container.family = family;
            container.subcommands.push(command.name);
        }
    }
    all
});

/// The ACL categories of a command.
pub fn categories((family, command): TableRow) -> impl Iterator<Item = &'static str> {
    let of_family = match family {
        "generic" => Some("keyspace"),
        "sorted-set" => Some("sortedset"),
        "transactions" => Some("transaction"),
        "server" | "cluster" | "sentinel" => None,
        same => Some(same),
    };
    let of_flags = flags(command).filter_map(|flag| match flag {
        "readonly" => Some("read"),
        "write" | "admin" | "blocking" => Some(flag),
        _ => None,
    });
    of_family.into_iter().chain(of_flags)
}

fn flags(command: &Command) -> impl Iterator<Item = &'static str> + use<> {
    let roles = command.required_roles();
    let all = [
        ("write", command.access == DataAccess::Write),
        ("readonly", command.access == DataAccess::Read),
        ("admin", roles.is_some_and(|roles| roles.contains(&Role::Operate))),
        ("noscript", command.data.is_none() || command.scheduling == Scheduling::Scripting),
        ("blocking", command.scheduling == Scheduling::Blocking),
        ("no_auth", roles.is_none()),
        (
            "movablekeys",
            matches!(
                command.keys,
                KeyPositions::Counted { .. } | KeyPositions::Streams | KeyPositions::Sort(_)
            ),
        ),
    ];
    all.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag))
}

fn top_level_names() -> impl Iterator<Item = &'static str> {
    DESCRIPTIONS.keys().copied().filter(|name| !name.contains('|'))
}

/// The names in the arguments, or all names if there are no arguments.
fn requested_names(args: &mut Args<'_>) -> Result<Vec<String>> {
    match args.rest() {
        [] => Ok(top_level_names().map(str::to_owned).collect()),
        names if names.len() > MAX_NAMES => Err(CommandError::wrong_arity(args.name)),
        names => Ok(names.iter().map(|name| quote(name).to_lowercase()).collect()),
    }
}

fn info(_: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::array(requested_names(args)?.iter().map(|name| info_of(name))))
}

fn info_of(name: &str) -> Option<Reply> {
    let (name, Description { family, command, subcommands }) = DESCRIPTIONS.get_key_value(name)?;
    let (first, last, step) = match command.map(|command| command.keys) {
        Some(KeyPositions::Range { first, last, step }) => (first, last, step),
        Some(KeyPositions::Counted { destination: true, .. } | KeyPositions::Sort(_)) => (1, 1, 1),
        _ => (0, 0, 0),
    };
    let categories = command.iter().flat_map(|command| categories((family, command)));
    let tips = Reply::Set(Vec::new());
    let key_specifications = Reply::Set(Vec::new());
    Some(Reply::Array(vec![
        (*name).into(),
        Reply::Integer(command.map_or(-2, |command| command.arity.into())),
        Reply::Set(command.iter().flat_map(|command| flags(command)).map(Reply::status).collect()),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
        Reply::Set(categories.map(|category| Reply::status(format!("@{category}"))).collect()),
        tips,
        key_specifications,
        Reply::array(subcommands.iter().map(|name| info_of(name))),
    ]))
}

fn docs(_: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::map(BTreeSet::from_iter(requested_names(args)?).iter().filter_map(|name| docs_of(name))))
}

fn docs_of(name: &str) -> Option<(&'static str, Reply)> {
    let (name, Description { family, command, subcommands }) = DESCRIPTIONS.get_key_value(name)?;
    let summary = command.map_or("A group of subcommands", |command| command.summary);
    let mut fields = vec![("summary", Reply::from(summary)), ("group", (*family).into())];
    if !subcommands.is_empty() {
        fields.push(("subcommands", Reply::map(subcommands.iter().filter_map(|name| docs_of(name)))));
    }
    Some((name, Reply::map(fields)))
}

fn count(_: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok(top_level_names().count().into())
}

fn list(_: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    let names = DESCRIPTIONS.keys().copied();
    let is = |word: &Bytes, keyword: &str| word.eq_ignore_ascii_case(keyword.as_bytes());
    match (args.keyword("FILTERBY"), args.rest()) {
        (false, []) => Ok(Reply::array(names)),
        (true, [filter, _]) if is(filter, "MODULE") => Ok(Reply::Array(Vec::new())),
        (true, [filter, pattern]) if is(filter, "PATTERN") => {
            glob::check_length(pattern.len())?;
            let pattern = pattern.to_ascii_lowercase();
            Ok(Reply::array(names.filter(|name| glob::matches(&pattern, name.as_bytes()))))
        }
        (true, [filter, wanted]) if is(filter, "ACLCAT") => {
            let matches = all_commands().filter(|row| categories(*row).any(|category| is(wanted, category)));
            Ok(Reply::array(matches.map(|(_, command)| command.name)))
        }
        _ => Err(SYNTAX),
    }
}

fn get_keys(_: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    let words = args.rest();
    let is_known =
        words.first().is_some_and(|name| DESCRIPTIONS.contains_key(quote(name).to_lowercase().as_str()));
    let error = match COMMAND_TABLE.find(words).map(|(command, _)| (command.keys, command.keys.select(words)))
    {
        Ok((KeyPositions::None, _)) => "ERR The command has no key arguments",
        Ok((_, Some(keys))) => return Ok(Reply::array(keys.into_iter().cloned())),
        Ok((_, None)) => "ERR Invalid arguments specified for command",
        Err(_) if is_known => "ERR Invalid number of arguments specified for command",
        Err(_) => "ERR Invalid command specified",
    };
    Err(CommandError::fixed(error))
}
