//! `SLOWLOG`.

use super::help_command;
use crate::args::Args;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::error::{CommandError, Result};
use crate::reply::Reply;

const DEFAULT_COUNT: usize = 10;

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new(
        "slowlog|get",
        -2,
        SessionHandler::new(get).for_operators(),
        "Return the latest slow commands",
    ),
    SessionCommand::new(
        "slowlog|len",
        2,
        SessionHandler::new(len).for_operators(),
        "Count the logged commands",
    ),
    SessionCommand::new("slowlog|reset", 2, SessionHandler::new(reset).for_operators(), "Clear the slow log"),
    help_command("slowlog|help"),
];

fn get(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    let count = match (!args.is_empty()).then(|| args.integer()).transpose()? {
        None => DEFAULT_COUNT,
        Some(..-1) => return Err(CommandError::fixed("ERR count should be greater than or equal to -1")),
        Some(count) => count.try_into().unwrap_or(usize::MAX),
    };
    args.end()?;
    Ok(Reply::array(session.service.slow_log.newest(count)))
}

fn len(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok(session.service.slow_log.count().into())
}

fn reset(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    session.service.slow_log.clear();
    Ok(Reply::OK)
}
