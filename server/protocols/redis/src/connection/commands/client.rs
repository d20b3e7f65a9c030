//! `CLIENT`: inspects and controls the connections of this node.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{help_command, plain_text};
use crate::args::Args;
use crate::connection::clients::{Client, ClientActivity, ClientLabels};
use crate::connection::session::ReplyMode;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::error::{CommandError, Result, SYNTAX, quote};
use crate::executor::Unblock;
use crate::reply::Reply;

const MAX_LABEL_BYTES: usize = 1024;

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
        SessionHandler::new(list).for_operators(),
        "Describe this node's clients",
    ),
    SessionCommand::new(
        "client|kill",
        -3,
        SessionHandler::new(kill).for_operators(),
        "Close connections of this node",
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

type Filter<'a> = Box<dyn Fn(&Client) -> bool + 'a>;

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

fn list(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    session.update_activity();
    let mut clients = session.service.clients.list();
    if args.len() == 2 && args.keyword("TYPE") {
        let has_type = parse_type(args)?;
        clients.retain(|client| has_type(client));
    } else if args.len() > 1 && args.keyword("ID") {
        let ids = (0..args.len()).map(|_| args.at_least(1, "ERR Invalid client ID"));
        let ids = ids.collect::<Result<BTreeSet<_>>>()?;
        clients.retain(|client| ids.contains(&client.id));
    }
    args.end()?;
    Ok(plain_text(clients.iter().map(|client| describe(client)).collect()))
}

fn describe(client: &Client) -> String {
    let activity = *client.activity.lock();
    let ClientLabels { name, user, library_name, library_version } = client.labels.lock().clone();
    let ClientActivity { database, subscriptions: [sub, psub, ssub], input_bytes, output_bytes, .. } =
        activity;
    let states = [
        (activity.is_subscriber(), 'P'),
        (activity.queued_commands.is_some(), 'x'),
        (activity.is_blocked, 'b'),
    ];
    let flags: String = states.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
    format!(
        "id={id} addr={address} laddr={local_address} name={name} age={age} idle={idle} flags={flags} db={database} \
         sub={sub} psub={psub} ssub={ssub} multi={multi} qbuf={input_bytes} omem={output_bytes} cmd={command} \
         user={user} resp={resp} lib-name={library_name} lib-ver={library_version}\n",
        id = client.id,
        address = client.origin.address,
        local_address = client.origin.local_address,
        age = client.connected_at.elapsed().as_secs(),
        idle = activity.last_activity.unwrap_or(client.connected_at).elapsed().as_secs(),
        flags = if flags.is_empty() { "N" } else { &flags },
        multi = activity.queued_commands.map_or(-1, |count| count as i64),
        command = activity.last_command.unwrap_or("NULL"),
        resp = activity.protocol.version(),
    )
}

fn parse_type(args: &mut Args<'_>) -> Result<Filter<'static>> {
    let types = [
        ("NORMAL", Some(false)),
        ("PUBSUB", Some(true)),
        ("MASTER", None),
        ("REPLICA", None),
        ("SLAVE", None),
    ];
    match args.one_of(&types) {
        Some(is_subscriber) => {
            Ok(Box::new(move |client| Some(client.activity.lock().is_subscriber()) == is_subscriber))
        }
        None => Err(CommandError::new(format!("ERR Unknown client type '{}'", quote(args.bytes()?)))),
    }
}

fn parse_filter<'a>(args: &mut Args<'a>) -> Result<Filter<'a>> {
    Ok(if args.keyword("ID") {
        let id = args.at_least(1, "ERR client-id should be greater than 0")?;
        Box::new(move |client| client.id == id)
    } else if args.keyword("TYPE") {
        parse_type(args)?
    } else if args.keyword("ADDR") {
        has_address(args.bytes()?)
    } else if args.keyword("LADDR") {
        let address = args.bytes()?;
        Box::new(move |client| *address == client.origin.local_address.to_string())
    } else if args.keyword("USER") {
        let user = args.bytes()?;
        Box::new(move |client| *user == client.labels.lock().user)
    } else if args.keyword("MAXAGE") {
        let seconds = args.at_least(1, "ERR maxage should be greater than 0")?;
        Box::new(move |client| client.connected_at.elapsed().as_secs() >= seconds)
    } else {
        return Err(SYNTAX);
    })
}

fn has_address(address: &Bytes) -> Filter<'_> {
    Box::new(move |client| *address == client.origin.address.to_string())
}

fn kill(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    let mut clients = session.service.clients.list();
    if args.len() == 1 {
        let matches = has_address(args.bytes()?);
        clients
            .iter()
            .find(|client| matches(client))
            .ok_or(CommandError::fixed("ERR No such client"))?
            .kill();
        return Ok(Reply::OK);
    }
    let mut skips_me = true;
    while !args.is_empty() {
        if args.keyword("SKIPME") {
            skips_me = args.one_of(&[("YES", true), ("NO", false)]).ok_or(SYNTAX)?;
        } else {
            let matches = parse_filter(args)?;
            clients.retain(|client| matches(client));
        }
    }
    clients.retain(|client| !skips_me || client.id != session.client.id);
    clients.iter().for_each(|client| client.kill());
    Ok(clients.len().into())
}

async fn unblock(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    let id = args.integer()?;
    let kinds = [("TIMEOUT", Unblock::WithTimeout), ("ERROR", Unblock::WithError)];
    let kind = args.one_of(&kinds).unwrap_or(Unblock::WithTimeout);
    args.end().map_err(|_| CommandError::fixed("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"))?;
    let client = u64::try_from(id).ok().and_then(|id| session.service.clients.get(id));
    let Some(client) = client else { return Ok(session.encode(false)) };
    let executor = &session.service.executor;
    Ok(session.encode(executor.waits.unblock(&executor.shared, client.session_id, kind).await?))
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
