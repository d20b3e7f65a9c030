//! Commands that use no keys, and that work in a connection, in a transaction and in a script.

use elastickv_store::Store;

use crate::args::Args;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::context::Context;
use crate::error::{CommandError, Result};
use crate::reply::Reply;
use crate::storage::DATABASES;

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new(
        "ping",
        -1,
        SessionHandler::new(ping).while_subscribed(),
        "Check that the server answers",
    )
    .with_data_handler(|_, args| pong(args)),
    SessionCommand::new("echo", 2, SessionHandler::new(|_, args| echo(args)), "Return the argument")
        .with_data_handler(|_, args| echo(args)),
    SessionCommand::new("time", 1, SessionHandler::new(time), "Return the time of the server")
        .with_data_handler(|context, _| Ok(time_reply(context.now_ms()))),
    SessionCommand::new(
        "select",
        2,
        SessionHandler::new(select),
        "Choose the database for the next commands",
    )
    .with_data_handler(select_nested),
    SessionCommand::new(
        "wait",
        3,
        SessionHandler::new(wait),
        "Return how many replicas have all acknowledged writes",
    )
    .with_data_handler(|context, args| count_replicas(&context.shared.store, args)),
    SessionCommand::new(
        "waitaof",
        4,
        SessionHandler::new(|session, args| count_disks(session.store(), args)),
        "Return how many disks have all acknowledged writes",
    )
    .with_data_handler(|context, args| count_disks(&context.shared.store, args)),
];

fn ping(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    match pong(args)? {
        Reply::Status(_) if session.is_in_subscribed_mode() => Ok(Reply::array(["pong", ""])),
        message if session.is_in_subscribed_mode() => Ok(Reply::Array(vec!["pong".into(), message])),
        reply => Ok(reply),
    }
}

fn pong(args: &mut Args<'_>) -> Result<Reply> {
    match args.rest() {
        [] => Ok(Reply::status("PONG")),
        [message] => Ok(message.clone().into()),
        _ => Err(CommandError::wrong_arity(args.name)),
    }
}

fn echo(args: &mut Args<'_>) -> Result<Reply> {
    Ok(args.bytes()?.clone().into())
}

fn time(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok(time_reply(session.now_ms()))
}

fn time_reply(unix_ms: u64) -> Reply {
    Reply::array([unix_ms / 1000, unix_ms % 1000 * 1000].map(|part| part.to_string()))
}

fn select(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    session.database = parse_database(args)?;
    Ok(Reply::OK)
}

fn select_nested(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    context.database.set(parse_database(args)?);
    Ok(Reply::OK)
}

pub fn parse_database(args: &mut Args<'_>) -> Result<u8> {
    let index = u8::try_from(args.integer()?).ok().filter(|index| *index < DATABASES);
    index.ok_or(CommandError::fixed("ERR DB index is out of range"))
}

fn wait(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    count_replicas(session.store(), args)
}

/// A write is acknowledged only when a majority has it on disk. So there is nothing to wait for.
fn count_replicas(store: &Store, args: &mut Args<'_>) -> Result<Reply> {
    args.integer()?;
    match args.integer()? {
        ..0 => Err(CommandError::fixed("ERR timeout is negative")),
        _ => {
            let catalog = store.groups().catalog();
            let replicas =
                catalog.placement.filter(|_| catalog.is_distributed()).map(|it| usize::from(it.replicas));
            Ok((replicas.unwrap_or_else(|| store.members().iter().filter(|member| member.is_voter).count())
                / 2)
            .into())
        }
    }
}

fn count_disks(store: &Store, args: &mut Args<'_>) -> Result<Reply> {
    if !(0..=1).contains(&args.integer()?) {
        return Err(CommandError::fixed("ERR value is out of range, value must between 0 and 1"));
    }
    Ok(Reply::Array(vec![Reply::Integer(1), count_replicas(store, args)?]))
}
