//! `CLIENT`: inspects and controls connections.

use std::collections::BTreeSet;

use bytes::Bytes;
use elastickv_access::Role;

use super::{help_command, plain_text};
use crate::args::Args;
use crate::connection::client_queries::{ClientAction, ClientFilter, ClientQuery, FoundClient, describe};
use crate::connection::session::ReplyMode;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::error::{CommandError, Result, SYNTAX, quote};
use crate::executor::Unblock;
use crate::reply::Reply;

const MAX_LABEL_BYTES: usize = 1024;
const MAX_FILTERS: usize = 100;

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new("client|id", 2, SessionHandler::new(id), "Return the id of this connection"),
    SessionCommand::new("client|setname", 3, SessionHandler::new(set_name), "Name this connection"),
    SessionCommand::new(
        "client|getname",
        2,
        SessionHandler::new(get_name),
        "Return the name of this connection",
    ),
    SessionCommand::new(
        "client|setinfo",
        4,
        SessionHandler::new(set_info),
        "Record the library of this client",
    ),
    SessionCommand::new("client|info", 2, SessionHandler::new(info), "Describe this connection"),
    SessionCommand::new(
        "client|list",
        -2,
        SessionHandler::asynchronous(|session, args| Box::pin(list(session, args))),
        "Describe the connections of this user, or all connections for an operator",
    ),
    SessionCommand::new(
        "client|kill",
        -3,
        SessionHandler::asynchronous(|session, args| Box::pin(kill(session, args))).for_operators(),
        "Close connections",
    ),
    SessionCommand::new(
        "client|unblock",
        -3,
        SessionHandler::asynchronous(|session, args| Box::pin(unblock(session, args))).for_operators(),
        "End the wait of a blocked client",
    ),
    SessionCommand::new("client|reply", 3, SessionHandler::new(reply), "Turn replies off or on"),
    SessionCommand::new("client|no-evict", 3, SessionHandler::new(ignore_switch), "Has no effect"),
    SessionCommand::new("client|no-touch", 3, SessionHandler::new(ignore_switch), "Has no effect"),
    help_command("client|help"),
];

fn id(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok(session.client.id.into())
}

pub fn parse_name(args: &mut Args<'_>) -> Result<String> {
    parse_label(args, "Client names")
}

fn parse_label(args: &mut Args<'_>, subject: &str) -> Result<String> {
    let problem = match args.bytes()? {
        label if label.len() > MAX_LABEL_BYTES => "cannot be longer than 1024 bytes.",
        label if !label.iter().all(u8::is_ascii_graphic) => {
            "cannot contain spaces, newlines or special characters."
        }
        label => return Ok(String::from_utf8_lossy(label).into_owned()),
    };
    Err(CommandError::new(format!("ERR {subject} {problem}")))
}

fn set_name(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    session.client.labels.lock().name = parse_name(args)?;
    Ok(Reply::OK)
}

fn get_name(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok(Some(session.client.labels.lock().name.clone()).filter(|name| !name.is_empty()).into())
}

fn set_info(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    if args.keyword("LIB-NAME") {
        session.client.labels.lock().library_name = parse_label(args, "lib-name")?;
    } else if args.keyword("LIB-VER") {
        session.client.labels.lock().library_version = parse_label(args, "lib-ver")?;
    } else {
        return Err(CommandError::new(format!("ERR Unrecognized option '{}'", quote(args.bytes()?))));
    }
    Ok(Reply::OK)
}

fn info(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    session.update_activity();
    Ok(plain_text(describe(&session.client)))
}

async fn query(session: &Session, filters: Vec<ClientFilter>, action: ClientAction) -> Vec<FoundClient> {
    session.service.clients.query(session.store(), session.scope(), &ClientQuery { filters, action }).await
}

async fn list(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    session.update_activity();
    let mut filters = Vec::new();
    if args.len() == 2 && args.keyword("TYPE") {
        filters.push(parse_type(&mut args)?);
    } else if args.len() > 1 && args.keyword("ID") {
        let ids = (0..args.len()).map(|_| args.at_least(1, "ERR Invalid client ID"));
        filters.push(ClientFilter::Ids(ids.collect::<Result<BTreeSet<_>>>()?));
    }
    args.end()?;
    if session.access.has_role(Role::Operate) {
        // This check writes the audit log.
        session.access.check(&[Role::Operate], args.name)?;
    } else {
        filters.push(ClientFilter::User(session.client.labels.lock().user.clone().into()));
    }
    let clients = query(session, filters, ClientAction::Describe).await;
    Ok(session.encode(plain_text(clients.into_iter().map(|client| client.description).collect())))
}

fn parse_type(args: &mut Args<'_>) -> Result<ClientFilter> {
    let types = [
        ("NORMAL", Some(false)),
        ("PUBSUB", Some(true)),
        ("MASTER", None),
        ("REPLICA", None),
        ("SLAVE", None),
    ];
    match args.one_of(&types) {
        Some(is_subscriber) => Ok(is_subscriber.map_or(ClientFilter::Nothing, ClientFilter::IsSubscriber)),
        None => Err(CommandError::new(format!("ERR Unknown client type '{}'", quote(args.bytes()?)))),
    }
}

fn parse_filter(args: &mut Args<'_>) -> Result<ClientFilter> {
    Ok(if args.keyword("ID") {
        ClientFilter::Ids([args.at_least(1, "ERR client-id should be greater than 0")?].into())
    } else if args.keyword("TYPE") {
        parse_type(args)?
    } else if args.keyword("ADDR") {
        ClientFilter::Address(args.bytes()?.clone())
    } else if args.keyword("LADDR") {
        ClientFilter::LocalAddress(args.bytes()?.clone())
    } else if args.keyword("USER") {
        ClientFilter::User(args.bytes()?.clone())
    } else if args.keyword("MAXAGE") {
        ClientFilter::MinAge { seconds: args.at_least(1, "ERR maxage should be greater than 0")? }
    } else {
        return Err(SYNTAX);
    })
}

async fn kill(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    if args.len() == 1 {
        let filters = vec![ClientFilter::Address(args.bytes()?.clone())];
        if query(session, filters, ClientAction::Kill).await.is_empty() {
            return Err(CommandError::fixed("ERR No such client"));
        }
        return Ok(session.encode(Reply::OK));
    }
    let mut filters = Vec::new();
    let mut skips_me = true;
    while !args.is_empty() {
        if filters.len() >= MAX_FILTERS {
            return Err(SYNTAX);
        } else if args.keyword("SKIPME") {
            skips_me = args.one_of(&[("YES", true), ("NO", false)]).ok_or(SYNTAX)?;
        } else {
            filters.push(parse_filter(&mut args)?);
        }
    }
    filters.extend(skips_me.then_some(ClientFilter::OtherThan(session.client.id)));
    let killed = query(session, filters, ClientAction::Kill).await;
    Ok(session.encode(killed.len()))
}

async fn unblock(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    let id = args.integer()?;
    let kinds = [("TIMEOUT", Unblock::WithTimeout), ("ERROR", Unblock::WithError)];
    let kind = args.one_of(&kinds).unwrap_or(Unblock::WithTimeout);
    args.end().map_err(|_| CommandError::fixed("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"))?;
    let Ok(id) = u64::try_from(id) else { return Ok(session.encode(false)) };
    Ok(session.encode(session.service.unblock.call(session.store(), session.scope(), id, kind).await?))
}

fn reply(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    // `SKIP` omits its own reply and the next one.
    let skip = if session.reply_mode == ReplyMode::Off { ReplyMode::Off } else { ReplyMode::Skip(2) };
    session.reply_mode =
        args.one_of(&[("ON", ReplyMode::On), ("OFF", ReplyMode::Off), ("SKIP", skip)]).ok_or(SYNTAX)?;
    Ok(Reply::OK)
}

fn ignore_switch(_: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    args.one_of(&[("ON", ()), ("OFF", ())]).map(|()| Reply::OK).ok_or(SYNTAX)
}
