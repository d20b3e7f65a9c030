//! Commands that begin, reset and end a connection.

use std::time::Duration;

use bytes::Bytes;

use super::client;
use crate::args::Args;
use crate::connection::access::NO_AUTH;
use crate::connection::session::ReplyMode;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::error::{CommandError, Result, SYNTAX, quote};
use crate::number::parse_integer;
use crate::reply::{Protocol, REDIS_VERSION, Reply};

/// Slows down a client that guesses tokens.
const FAILURE_DELAY: Duration = Duration::from_millis(250);

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new(
        "auth",
        -2,
        SessionHandler::asynchronous(|session, args| Box::pin(auth(session, args))).before_authentication(),
        "Authenticate with a token",
    ),
    SessionCommand::new(
        "hello",
        -1,
        SessionHandler::asynchronous(|session, args| Box::pin(hello(session, args))).before_authentication(),
        "Choose the protocol version, and describe the server",
    ),
    SessionCommand::new(
        "reset",
        1,
        SessionHandler::new(reset).before_authentication().never_queued().while_subscribed(),
        "Return the connection to its initial state",
    ),
    SessionCommand::new(
        "quit",
        -1,
        SessionHandler::new(quit).before_authentication().never_queued().while_subscribed(),
        "Close the connection",
    ),
];

async fn auth(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    match args.rest() {
        [_] if !session.store().access().requires_authentication() => Err(CommandError::fixed(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?",
        )),
        [token] => log_in(session, b"default", token).await,
        [user, token] => log_in(session, user, token).await,
        _ => Err(SYNTAX),
    }?;
    Ok(session.encode(Reply::OK))
}

async fn log_in(session: &mut Session, user: &[u8], token: &[u8]) -> Result<()> {
    // A transaction continues after its connection is killed. It must not try more tokens.
    if session.client.is_killed() {
        return Err(NO_AUTH);
    }
    session.store().access().wait_for_key(&String::from_utf8_lossy(token)).await;
    if session.access.log_in(user, token)? {
        return Ok(());
    }
    tokio::time::sleep(FAILURE_DELAY).await;
    Err(CommandError::fixed("WRONGPASS invalid username-password pair or user is disabled."))
}

async fn hello(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    let protocol = match args.optional().map(|version| parse_integer(version)) {
        None => session.protocol,
        Some(Some(2)) => Protocol::Resp2,
        Some(Some(3)) => Protocol::Resp3,
        Some(Some(_)) => return Err(CommandError::fixed("NOPROTO unsupported protocol version")),
        Some(None) => {
            return Err(CommandError::fixed("ERR Protocol version is not an integer or out of range"));
        }
    };
    let mut credentials = None;
    let mut name = None;
    while let Some(option) = args.peek() {
        if args.len() > 2 && args.keyword("AUTH") {
            credentials = Some((args.bytes()?, args.bytes()?));
        } else if args.len() > 1 && args.keyword("SETNAME") {
            name = Some(client::parse_name(&mut args)?);
        } else {
            return Err(CommandError::new(format!("ERR Syntax error in HELLO option '{}'", quote(option))));
        }
    }
    if let Some((user, token)) = credentials {
        log_in(session, user, token).await?;
    }
    session.access.check(&[], "hello")?;
    if let Some(name) = name {
        session.client.labels.lock().name = name;
    }
    session.protocol = protocol;
    Ok(session.encode(Reply::map([
        ("server", Reply::from("redis")),
        ("version", REDIS_VERSION.into()),
        ("proto", Reply::Integer(protocol.version().into())),
        ("id", session.client.id.into()),
        ("mode", if session.client.origin.is_cluster_port { "cluster" } else { "standalone" }.into()),
        ("role", "master".into()),
        ("modules", Reply::Array(Vec::new())),
    ])))
}

fn reset(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    session.subscriptions.clear();
    session.client.mailbox.take();
    session.client.labels.lock().name.clear();
    session.access.reset();
    session.transaction = None;
    session.watches = Default::default();
    session.reply_mode = ReplyMode::On;
    session.protocol = Protocol::Resp2;
    session.database = 0;
    Ok(Reply::status("RESET"))
}

fn quit(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    // After the reply, `PUBLISH` must not count this client any more.
    session.subscriptions.clear();
    session.client.kill();
    Ok(Reply::OK)
}
