//! The commands that a connection executes itself. They concern only the node of the connection.

pub mod acl;
pub mod auth;
pub mod client;
pub mod cluster;
pub mod config;
pub mod info;
pub mod introspection;
pub mod pubsub;
pub mod sentinel;
pub mod slow_log;
pub mod transaction;
pub mod utility;

use super::SessionHandler;
use crate::commands::{Command, help_reply};
use crate::reply::Reply;

/// The handler of a command that has no effect on this server.
const ACCEPT: SessionHandler = SessionHandler::new(|_, _| Ok(Reply::OK));

const fn help_command(name: &'static str) -> Command {
    Command::session(
        name,
        2,
        SessionHandler::new(|_, args| Ok(help_reply(args.name))),
        "List the subcommands",
    )
}

fn plain_text(text: String) -> Reply {
    Reply::Verbatim(*b"txt", text.into())
}
