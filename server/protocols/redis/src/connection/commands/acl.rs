//! The part of `ACL` that only reads. Users are managed with `elastickv-admin user`.

use std::collections::BTreeSet;

use elastickv_access::Role;

use super::introspection::categories;
use super::{all_commands, help_command};
use crate::args::Args;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::error::{CommandError, Result, quote};
use crate::reply::Reply;

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new("acl|whoami", 2, SessionHandler::new(who_am_i), "Return the user of this connection"),
    SessionCommand::new("acl|users", 2, SessionHandler::new(users), "List only the user of this connection"),
    SessionCommand::new(
        "acl|list",
        2,
        SessionHandler::new(list),
        "Show the roles of this connection as an ACL rule",
    ),
    SessionCommand::new(
        "acl|cat",
        -2,
        SessionHandler::new(cat),
        "List the categories, or the commands of one",
    ),
    help_command("acl|help"),
];

fn who_am_i(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok(session.client.labels.lock().user.clone().into())
}

fn users(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::array([who_am_i(session, args)?]))
}

fn list(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    let rules = [(Role::Read, " +@read"), (Role::Write, " +@write"), (Role::Operate, " +@admin")];
    let granted = rules.into_iter().filter(|(role, _)| session.access.has_role(*role));
    let granted: String = granted.map(|(_, rule)| rule).collect();
    // Grants have no exact equivalent among the rules of Redis.
    let patterns = if session.access.permissions().user().is_none() { " ~* &*" } else { "" };
    Ok(Reply::array([format!(
        "user {} on{patterns} +@connection{granted}",
        session.client.labels.lock().user
    )]))
}

fn cat(_: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    let wanted = args.optional();
    args.end()?;
    let Some(wanted) = wanted else {
        return Ok(Reply::array(all_commands().flat_map(categories).collect::<BTreeSet<_>>()));
    };
    let is_wanted = |category: &str| wanted.eq_ignore_ascii_case(category.as_bytes());
    let matches = all_commands().filter(|entry| categories(*entry).any(is_wanted));
    match matches.map(|(_, command)| command.name).collect::<Vec<_>>() {
        names if names.is_empty() => {
            Err(CommandError::new(format!("ERR Unknown category '{}'", quote(wanted))))
        }
        names => Ok(Reply::array(names)),
    }
}
