//! The commands with which Redis Cluster clients find the leader.
//!
//! There is one shard with all slots. Every node accepts every command, so a client is never redirected.

use bytes::Bytes;

use super::{ACCEPT, help_command, plain_text};
use crate::args::Args;
use crate::commands::Command;
use crate::connection::directory::{Endpoint, Topology};
use crate::connection::{Session, SessionHandler};
use crate::error::Result;
use crate::reply::Reply;

const SLOTS: u16 = 16384;
const LAST_SLOT: i64 = SLOTS as i64 - 1;

pub const COMMANDS: &[Command] = &[
    Command::session(
        "cluster|slots",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(describe(session, slots))),
        "Return the nodes of the only range of slots",
    ),
    Command::session(
        "cluster|shards",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(describe(session, shards))),
        "Return the nodes of the only shard",
    ),
    Command::session(
        "cluster|nodes",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(describe(session, nodes))),
        "List the reachable nodes as text",
    ),
    Command::session(
        "cluster|info",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(info(session))),
        "Report whether the cluster has a leader",
    ),
    Command::session(
        "cluster|myid",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(describe(session, my_id))),
        "Return the id of this node",
    ),
    Command::session("cluster|keyslot", 3, SessionHandler::new(key_slot), "Return the hash slot of a key"),
    help_command("cluster|help"),
    Command::session("readonly", 1, ACCEPT, "Has no effect: reads are always linearizable"),
    Command::session("readwrite", 1, ACCEPT, "Has no effect"),
    Command::session("asking", 1, ACCEPT, "Has no effect"),
];

/// Returns an encoded reply about the current topology.
pub async fn describe(session: &Session, reply: impl FnOnce(&Topology) -> Reply) -> Result<Bytes> {
    let topology = session.service.directory.topology(session.store()).await?;
    Ok(session.encode(reply(&topology)))
}

fn slots(topology: &Topology) -> Reply {
    let nodes = topology.endpoints().map(|(Endpoint { id, host, port, .. }, _)| {
        Reply::Array(vec![
            host.clone().into(),
            i64::from(*port).into(),
            id.clone().into(),
            Reply::Map(Vec::new()),
        ])
    });
    Reply::array([Reply::array([0, LAST_SLOT].map(Reply::Integer).into_iter().chain(nodes))])
}

fn shards(topology: &Topology) -> Reply {
    let nodes = topology.endpoints().map(|(Endpoint { id, host, port, .. }, is_primary)| {
        Reply::map([
            ("id", Reply::from(id.clone())),
            ("port", i64::from(*port).into()),
            ("ip", host.clone().into()),
            ("endpoint", host.clone().into()),
            ("role", if is_primary { "master" } else { "replica" }.into()),
            ("replication-offset", Reply::Integer(0)),
            ("health", "online".into()),
        ])
    });
    Reply::array([Reply::map([("slots", Reply::array([0, LAST_SLOT])), ("nodes", Reply::array(nodes))])])
}

fn nodes(topology: &Topology) -> Reply {
    let lines = topology.endpoints().map(|(Endpoint { id, host, port, is_me }, is_primary)| {
        let node = format!("{id} {host}:{port}@0 {}", if *is_me { "myself," } else { "" });
        match is_primary {
            true => format!("{node}master - 0 0 0 connected 0-{LAST_SLOT}\n"),
            false => format!("{node}slave {} 0 0 0 connected\n", topology.primary.id),
        }
    });
    plain_text(lines.collect())
}

async fn info(session: &Session) -> Result<Bytes> {
    let has_leader = session.store().members().iter().any(|member| member.is_leader);
    let (state, working, failed) = if has_leader { ("ok", SLOTS, 0) } else { ("fail", 0, SLOTS) };
    describe(session, |topology| {
        plain_text(format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{working}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{}\r\ncluster_size:1\r\n",
            topology.endpoints().count()
        ))
    })
    .await
}

fn my_id(topology: &Topology) -> Reply {
    topology.endpoints().find(|(endpoint, _)| endpoint.is_me).map(|(endpoint, _)| endpoint.id.clone()).into()
}

fn key_slot(_: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::Integer(slot_of(args.bytes()?).into()))
}

fn slot_of(key: &[u8]) -> u16 {
    crc16(hash_tag(key).unwrap_or(key)) % SLOTS
}

/// The text between the first `{` and the next `}`, unless it is empty.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = key.get(key.iter().position(|byte| *byte == b'{')? + 1..)?;
    rest.get(..rest.iter().position(|byte| *byte == b'}')?).filter(|tag| !tag.is_empty())
}

/// CRC-16/XMODEM.
fn crc16(bytes: &[u8]) -> u16 {
    let shift = |crc: u16, _| if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
    bytes.iter().fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_the_specification() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        assert_eq!((slot_of(b"foo"), slot_of(b"a{foo}{b}")), (12182, 12182));
        assert_eq!(hash_tag(b"a{}{b}"), None);
    }
}
