//! The commands with which Sentinel clients find the leader. Every node acts as a sentinel.

use bytes::Bytes;

use super::help_command;
use crate::args::Args;
use crate::connection::directory::{Endpoint, Topology};
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::error::{CommandError, Result};
use crate::reply::Reply;

/// The service name in most examples. It is accepted in addition to the name of the cluster.
const DEFAULT_NAME: &str = "mymaster";

const REPLICAS: SessionHandler =
    SessionHandler::asynchronous(|session, args| Box::pin(lookup(session, args, replicas)));

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new(
        "sentinel|get-master-addr-by-name",
        3,
        SessionHandler::asynchronous(|session, args| Box::pin(primary_address(session, args))),
        "Return the address of the leader",
    ),
    SessionCommand::new(
        "sentinel|masters",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(primaries(session))),
        "Describe the leader, once for each service name",
    ),
    SessionCommand::new(
        "sentinel|master",
        3,
        SessionHandler::asynchronous(|session, args| Box::pin(lookup(session, args, primary))),
        "Describe the leader",
    ),
    SessionCommand::new("sentinel|replicas", 3, REPLICAS, "Describe the followers"),
    SessionCommand::new("sentinel|slaves", 3, REPLICAS, "Describe the followers"),
    SessionCommand::new(
        "sentinel|sentinels",
        3,
        SessionHandler::asynchronous(|session, args| Box::pin(lookup(session, args, sentinels))),
        "Describe the other nodes",
    ),
    help_command("sentinel|help"),
];

fn service_names(session: &Session) -> Vec<String> {
    let cluster_name = session.store().cluster_name().filter(|name| name != DEFAULT_NAME);
    cluster_name.into_iter().chain([DEFAULT_NAME.to_owned()]).collect()
}

fn parse_name(session: &Session, args: &mut Args<'_>) -> Option<String> {
    let wanted = args.optional()?;
    service_names(session).into_iter().find(|name| wanted == name)
}

async fn lookup(session: &Session, mut args: Args<'_>, reply: fn(&Topology, &str) -> Reply) -> Result<Bytes> {
    let name =
        parse_name(session, &mut args).ok_or(CommandError::fixed("ERR No such master with that name"))?;
    describe(session, |topology| reply(topology, &name)).await
}

async fn primary_address(session: &Session, mut args: Args<'_>) -> Result<Bytes> {
    if parse_name(session, &mut args).is_none() {
        return Ok(session.encode(Reply::NullArray));
    }
    describe(session, |Topology { primary, .. }| {
        Reply::array([primary.host.clone(), primary.port.to_string()])
    })
    .await
}

async fn primaries(session: &Session) -> Result<Bytes> {
    let names = service_names(session);
    describe(session, |topology| Reply::array(names.iter().map(|name| primary(topology, name)))).await
}

fn primary(topology: &Topology, name: &str) -> Reply {
    let others = topology.replicas.len().to_string();
    let details = [("role-reported", "master"), ("num-slaves", &others), ("num-other-sentinels", &others)];
    instance(&topology.primary, name, "master", &details)
}

fn replicas(topology: &Topology, _: &str) -> Reply {
    let host = &topology.primary.host;
    let port = topology.primary.port.to_string();
    let details = [("master-link-status", "ok"), ("master-host", host), ("master-port", &port)];
    let describe =
        |node: &Endpoint| instance(node, &format!("{}:{}", node.host, node.port), "slave", &details);
    Reply::array(topology.replicas.iter().map(describe))
}

fn sentinels(topology: &Topology, _: &str) -> Reply {
    let others = topology.endpoints().filter(|(node, _)| !node.is_me);
    Reply::array(others.map(|(node, _)| instance(node, &node.id, "sentinel", &[])))
}

fn instance(node: &Endpoint, name: &str, flags: &str, details: &[(&'static str, &str)]) -> Reply {
    let port = node.port.to_string();
    let common = [("name", name), ("ip", &node.host), ("port", &port), ("runid", &node.id), ("flags", flags)];
    Reply::map(common.iter().chain(details).map(|(field, value)| (*field, (*value).to_owned())))
}

/// Returns an encoded reply about the current topology.
async fn describe(session: &Session, reply: impl FnOnce(&Topology) -> Reply) -> Result<Bytes> {
    let topology = session.service.directory.topology(session.store()).await?;
    Ok(session.encode(reply(&topology)))
}
