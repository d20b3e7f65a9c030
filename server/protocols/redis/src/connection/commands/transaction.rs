//! `MULTI`, `EXEC` and `WATCH`. The connection queues the commands, and sends them to the leader as one request.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use elastickv_access::{Action, Role};
use elastickv_store::{CallKind, ErrorKind, StoreError};
use futures_util::FutureExt;
use tokio::time::Instant;

use super::utility::parse_database;
use super::{COMMAND_TABLE, session_handler};
use crate::args::Args;
use crate::connection::access::finish_audit;
use crate::connection::codec::{MAX_REQUEST_BYTES, memory_of};
use crate::connection::requests::call_kind;
use crate::connection::transaction::{QueuedCommands, Watches};
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::context::Command;
use crate::error::{CommandError, Result};
use crate::executor::{Invocation, Outcome, Request, RequestKind, Response, WatchedKey};
use crate::grants;
use crate::reply::{Reply, put_line};

const MAX_WATCHED_BYTES: usize = 4 << 20;

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new(
        "multi",
        1,
        SessionHandler::new(multi).never_queued(),
        "Begin to queue a transaction",
    ),
    SessionCommand::new(
        "exec",
        1,
        SessionHandler::asynchronous(|session, _| Box::pin(exec(session))).never_queued(),
        "Execute the queued commands atomically",
    ),
    SessionCommand::new(
        "discard",
        1,
        SessionHandler::new(discard).never_queued(),
        "Drop the queued commands",
    ),
    SessionCommand::new(
        "watch",
        -2,
        SessionHandler::asynchronous(|session, args| Box::pin(watch(session, args)))
            .never_queued()
            .needs(&[Role::Read]),
        "Make the next transaction fail if one of these keys changes",
    )
    .keys(1, -1, 1),
    SessionCommand::new("unwatch", 1, SessionHandler::new(unwatch), "Forget all watched keys"),
];

fn multi(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    if session.transaction.is_some() {
        return Err(CommandError::fixed("ERR MULTI calls can not be nested"));
    }
    session.transaction = Some(QueuedCommands::default());
    Ok(Reply::OK)
}

fn discard(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    session.transaction.take().ok_or(CommandError::fixed("ERR DISCARD without MULTI"))?;
    unwatch(session, args)
}

fn unwatch(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    session.watches = Watches::default();
    Ok(Reply::OK)
}

async fn watch(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    if session.transaction.is_some() {
        return Err(CommandError::fixed("ERR WATCH inside MULTI is not allowed"));
    }
    let result = add_watches(session, args.rest()).await;
    session.watches.is_incomplete |= result.is_err();
    result.map(|()| session.encode(Reply::OK))
}

async fn add_watches(session: &mut Session, keys: &[Bytes]) -> Result<()> {
    if session.watches.memory() + memory_of(keys) > MAX_WATCHED_BYTES {
        return Err(CommandError::fixed("ERR the watched keys are larger than 4 MiB"));
    }
    let permissions = session.access.permissions();
    keys.iter().try_for_each(|key| permissions.check(Action::Read, grants::key(session.database, key)))?;
    let database = session.database.into();
    let watched = keys.iter().map(|key| WatchedKey { database, key: key.clone(), ..WatchedKey::default() });
    let request = Request { watched: watched.collect(), ..session.new_request(RequestKind::Watch) };
    let response = session.service.call_leader(request, CallKind::LongRead).await?;
    // The key is copied, so that it does not keep the buffer of the response alive.
    let copy = |watched: WatchedKey| WatchedKey { key: Bytes::copy_from_slice(&watched.key), ..watched };
    response.watched.into_iter().for_each(|watched| session.watches.add(copy(watched)));
    Ok(())
}

async fn exec(session: &mut Session) -> Result<Bytes> {
    let queued = session.transaction.take().ok_or(CommandError::fixed("ERR EXEC without MULTI"))?;
    let watches = std::mem::take(&mut session.watches);
    if queued.has_failed {
        return Err(CommandError::fixed("EXECABORT Transaction discarded because of previous errors."));
    }
    if watches.is_incomplete {
        return Ok(session.encode(Reply::NullArray));
    }
    if let Err(error) = queued.commands.iter().try_for_each(|(command, _)| session.access.authorize(command))
    {
        return Err(aborted(&session.encode(error.into_reply())));
    }
    let began = Instant::now();
    let response = execute_on_leader(session, &queued, watches).await?;
    match (response.outcome, response.replies.first()) {
        (Outcome::WatchedKeyChanged, _) => Ok(session.encode(Reply::NullArray)),
        (Outcome::Aborted, Some(error)) => Err(aborted(error)),
        _ => collect_replies(session, queued, response.replies, began.elapsed()).await,
    }
}

fn aborted(encoded_error: &[u8]) -> CommandError {
    let reason = String::from_utf8_lossy(encoded_error);
    let reason = reason.trim_start_matches('-').trim_end();
    CommandError::new(format!("EXECABORT Transaction discarded because of: {reason}"))
}

async fn execute_on_leader(
    session: &mut Session,
    queued: &QueuedCommands,
    watches: Watches,
) -> Result<Response> {
    let mut request = session.new_request(RequestKind::Transaction);
    request.watched = watches.keys.into_values().collect();
    let mut database = session.database;
    let mut audits = Vec::new();
    for (command, words) in queued.data_commands() {
        request.commands.push(Invocation { database: database.into(), words: words.clone() });
        database = selected_database(command, words).unwrap_or(database);
        if let Some(audit) = session.access.begin_audit(command, database, words).await? {
            audits.push((request.commands.len() - 1, audit));
        }
    }
    if request.commands.is_empty() && request.watched.is_empty() {
        return Ok(Response::default());
    }
    let kind = call_kind(queued.data_commands().map(|(command, _)| *command));
    let began = Instant::now();
    let response = if queued.data_commands().any(|(command, _)| command.runs_code() && command.may_write()) {
        session.run_scripts(request, kind).boxed().await
    } else {
        session.service.call_leader(request, kind).await
    };
    for (position, audit) in audits {
        match &response {
            Ok(Response { outcome: Outcome::Executed, replies, .. }) => {
                if let Some(reply) = replies.get(position) {
                    finish_audit(audit, reply);
                }
            }
            Ok(Response { outcome: Outcome::WatchedKeyChanged | Outcome::Aborted, .. }) => {
                audit.failed("EXECABORT")
            }
            Err(error) if error.kind() != ErrorKind::OutcomeUnknown => audit.failed("EXECABORT"),
            _ => drop(audit),
        }
    }
    let response = response?;
    (session.service.settings.record_latency)("exec", began.elapsed());
    session.access.audit_scripts(&response.audited);
    Ok(response)
}

fn selected_database(command: &Command, words: &[Bytes]) -> Option<u8> {
    let arguments = words.get(1..).filter(|_| command.name == "select")?;
    parse_database(&mut Args::new(command.name, arguments)).ok()
}

/// Runs the commands that concern only this node, and puts their replies between the replies of the leader.
async fn collect_replies(
    session: &mut Session,
    queued: QueuedCommands,
    replies: Vec<Bytes>,
    took: Duration,
) -> Result<Bytes> {
    let share = took / u32::try_from(replies.len().max(1)).unwrap_or(u32::MAX);
    let mut replies = replies.into_iter();
    let mut out = BytesMut::new();
    put_line(&mut out, '*', queued.len());
    for (command, words) in queued.commands {
        let reply = match session_handler(command).filter(|_| command.data.is_none()) {
            // A short command can have a long reply. The writes are committed, so only this command can fail.
            Some(_) if out.len() > MAX_REQUEST_BYTES => {
                session.encode(Reply::error("ERR the reply is too large"))
            }
            Some(handler) => {
                let reply =
                    session.run_locally((command, handler), &words, COMMAND_TABLE.find(&words)?.1).await;
                reply.map_err(|_| StoreError::outcome_unknown())?
            }
            None => {
                let reply = replies.next().ok_or_else(StoreError::outcome_unknown)?;
                session.database = selected_database(command, &words).unwrap_or(session.database);
                session.record_call(command, &words, share, &reply);
                reply
            }
        };
        out.extend_from_slice(&reply);
    }
    Ok(out.freeze())
}
