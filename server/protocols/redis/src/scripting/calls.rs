//! Executes the commands that a script calls.

use bytes::Bytes;
use mlua::{Lua, Table, Value};

use super::convert::to_lua;
use super::watchdog::{self, Meter};
use crate::context::{Command, CommandTable, Context, DataAccess, Scheduling};
use crate::error::{CommandError, Result};
use crate::number::format_float;
use crate::reply::{Protocol, Reply};

const NOT_ALLOWED: CommandError = CommandError::fixed("ERR This Redis command is not allowed from script");
const INVALID_ARGUMENT: CommandError =
    CommandError::fixed("ERR Lua redis lib command arguments must be strings or integers");

pub fn protocol(is_resp3: bool) -> Protocol {
    if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 }
}

/// Returns the reply of the command, and whether the reply is an error.
///
/// The arguments are in a table. On the Lua stack, a long list of arguments would leave no room for the reply.
pub fn execute(
    lua: &Lua,
    context: &Context<'_>,
    is_read_only: bool,
    (arguments, count, is_resp3): (Table, usize, bool),
) -> mlua::Result<(Value, bool)> {
    watchdog::check(lua)?;
    context.protocol.set(protocol(is_resp3));
    let words = words(lua, &arguments, count)?.ok_or(INVALID_ARGUMENT);
    let reply = match words.and_then(|words| run(context, &words, is_read_only)) {
        Ok(reply) => reply,
        Err(CommandError::Reply(text)) => Reply::Error(text),
        // The command has a time limit too. If both limits have passed, the script must count as timed out.
        Err(error) => return watchdog::check(lua).and_then(|()| Err(watchdog::abort(lua, error))),
    };
    Ok((to_lua(lua, &reply, protocol(is_resp3))?, matches!(reply, Reply::Error(_))))
}

/// Whether a script may call a command. Returns `None` if the command is invalid.
pub fn is_allowed(
    lua: &Lua,
    commands: &CommandTable,
    (arguments, count, is_read_only): (Table, usize, bool),
) -> mlua::Result<Option<bool>> {
    let words = words(lua, &arguments, count)?.unwrap_or_default();
    Ok(commands.find(&words).ok().map(|(command, _)| authorize(command, is_read_only).is_ok()))
}

/// Returns `None` if an argument is neither a string nor a number.
fn words(lua: &Lua, arguments: &Table, count: usize) -> mlua::Result<Option<Vec<Bytes>>> {
    let mut meter = Meter::new(lua);
    let word = |index| {
        Ok(match arguments.raw_get(index)? {
            Value::String(string) => Some(meter.copy(&string.as_bytes())?.into()),
            Value::Integer(number) => Some(number.to_string().into()),
            Value::Number(number) => Some(format_float(number).into()),
            _ => None,
        })
    };
    (1..=count).map(word).collect()
}

fn run(context: &Context<'_>, words: &[Bytes], is_read_only: bool) -> Result<Reply> {
    let (command, _) = context.shared.commands.find(words).map_err(|error| {
        CommandError::fixed(match error {
            _ if words.is_empty() => "ERR Please specify at least one argument for this redis lib call",
            CommandError::Reply(text) if text.starts_with("ERR wrong number") => {
                "ERR Wrong number of args calling Redis command from script"
            }
            _ => "ERR Unknown Redis command called from script",
        })
    })?;
    authorize(command, is_read_only)?;
    let reply = context.run_nested(words)?;
    if let Some(subject) = command.audit_subject(context.database.get(), words)
        && !matches!(reply, Reply::Error(_))
    {
        context.audited.borrow_mut().insert((command.name.to_owned(), subject));
    }
    Ok(reply)
}

/// This is a security boundary: a client needs only the read role for a read-only script. Publishing is a write.
fn authorize(command: &Command, is_read_only: bool) -> Result<()> {
    match command.scheduling {
        _ if command.data.is_none() => Err(NOT_ALLOWED),
        Scheduling::Scripting => Err(NOT_ALLOWED),
        _ if is_read_only && command.access == DataAccess::Write => {
            Err(CommandError::fixed("ERR Write commands are not allowed from read-only scripts."))
        }
        _ => Ok(()),
    }
}
