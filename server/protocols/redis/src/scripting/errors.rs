//! Converts the errors of `mlua` to the messages that scripts and clients expect.

use mlua::{Error, Lua, Value};

use super::watchdog::{self, OUT_OF_MEMORY};
use crate::error::CommandError;

/// The chunk name of our own Lua code.
pub const SANDBOX_CHUNK: &str = "=sandbox";
/// Our own code never uses more stack levels than this.
const SANDBOX_LEVELS: usize = 8;

/// The innermost line of the script that is running, such as `user_script:3`. A tail call may have erased it.
pub fn script_location(lua: &Lua) -> Option<String> {
    (1..=SANDBOX_LEVELS).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            let source = frame.source();
            let line = frame.current_line()?;
            (source.source? != SANDBOX_CHUNK).then_some(format!("{}:{line}", source.short_src?))
        })?
    })
}

/// Prefixes the error of a library function with the line of its caller, as Lua's own functions do.
pub fn with_location(lua: &Lua, error: Error) -> Error {
    match (error, script_location(lua)) {
        (Error::RuntimeError(text), Some(location)) => Error::runtime(format!("{location}: {text}")),
        (error, _) => error,
    }
}

/// Prepares a caught error for a script. Fails if the script must end instead.
pub fn caught(lua: &Lua, error: Value) -> mlua::Result<Value> {
    let error = match error {
        Value::Error(error) => Value::String(lua.create_string(message(&error))?),
        other => other,
    };
    if error.as_string().is_some_and(|text| text.as_bytes().ends_with(b"not enough memory")) {
        return Err(watchdog::abort(lua, OUT_OF_MEMORY));
    }
    watchdog::check(lua).map(|()| error)
}

/// The text of the error reply for an error that a script has not caught.
pub fn uncaught(lua: &Lua, error: Value) -> mlua::Result<String> {
    Ok(match caught(lua, error)? {
        Value::Table(table) => match table.raw_get("err")? {
            Value::String(text) => text.to_string_lossy(),
            _ => "ERR unknown error".to_owned(),
        },
        Value::String(text) => format!("ERR {}", text.display()),
        other => format!("ERR {}", other.to_string()?),
    })
}

/// The text of an error, without the stack trace that `mlua` adds.
fn message(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => message(cause),
        Error::BadArgument { pos, cause, .. } => format!("bad argument #{pos} ({})", message(cause)),
        Error::FromLuaConversionError { from, to, .. } => {
            format!("{} expected, got {from}", if to == "f64" { "number" } else { to })
        }
        Error::RuntimeError(text) | Error::MemoryError(text) => {
            text.split("\nstack traceback:").next().unwrap_or_default().to_owned()
        }
        other => other.to_string(),
    }
}

/// Converts only failures of the interpreter. The errors that a script raises are returned as Lua values.
impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        match error {
            Error::MemoryError(_) => OUT_OF_MEMORY,
            other => Self::Abort(format!("ERR the Lua interpreter failed: {}", message(&other)).into()),
        }
    }
}
