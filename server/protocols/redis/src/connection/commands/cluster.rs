//! The commands with which Redis Cluster clients find the leaders of their keys.
//!
//! They work only on the port for these clients. The nodes without slots appear as replicas of the first shard.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{ACCEPT, help_command, plain_text};
use crate::args::Args;
use crate::connection::directory::Endpoint;
use crate::connection::slot_map::SlotMap;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::error::{CommandError, Result};
use crate::reply::Reply;
use crate::slots::{SLOTS, slot_of};

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new(
        "cluster|slots",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(describe_slots(session, slots))),
        "List the ranges of slots with their nodes",
    ),
    SessionCommand::new(
        "cluster|shards",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(describe_slots(session, shards))),
        "List the nodes with their slots",
    ),
    SessionCommand::new(
        "cluster|nodes",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(describe_slots(session, nodes))),
        "List the reachable nodes as text",
    ),
    SessionCommand::new(
        "cluster|info",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(info(session))),
        "Report whether the cluster has a leader",
    ),
    SessionCommand::new(
        "cluster|myid",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(describe_slots(session, my_id))),
        "Return the id of this node",
    ),
    SessionCommand::new("cluster|keyslot", 3, SessionHandler::new(key_slot), "Return the hash slot of a key"),
    help_command("cluster|help"),
    SessionCommand::new("readonly", 1, ACCEPT, "Has no effect: reads are always linearizable"),
    SessionCommand::new("readwrite", 1, ACCEPT, "Has no effect"),
    SessionCommand::new("asking", 1, ACCEPT, "Has no effect"),
];

async fn describe_slots(session: &Session, reply: impl FnOnce(&SlotMap) -> Reply) -> Result<Bytes> {
    if !session.client.origin.is_cluster_port {
        // Some clients choose their mode by this error.
        return Err(CommandError::fixed("ERR This instance has cluster support disabled"));
    }
    let map = session.service.slots.current_or_new(&session.service.store).await;
    let map = map.ok_or(CommandError::fixed("CLUSTERDOWN this node is not in a cluster"))?;
    Ok(session.encode(reply(&map)))
}

/// The index of the primary of a node's shard.
fn primary_of(map: &SlotMap, node: usize) -> usize {
    if map.slots_of(node).next().is_some() { node } else { map.spans.first().map_or(0, |(_, first)| *first) }
}

/// The primary of a shard, and then its replicas.
fn members(map: &SlotMap, primary: usize) -> impl Iterator<Item = &Endpoint> {
    let replicas =
        (0..map.nodes.len()).filter(move |node| *node != primary && primary_of(map, *node) == primary);
    std::iter::once(primary).chain(replicas).filter_map(|node| map.nodes.get(node))
}

fn bounds(slots: &RangeInclusive<u16>) -> [Reply; 2] {
    [*slots.start(), *slots.end()].map(|slot| Reply::Integer(slot.into()))
}

fn slots(map: &SlotMap) -> Reply {
    let node = |Endpoint { id, host, port, .. }: &Endpoint| {
        Reply::Array(vec![
            host.clone().into(),
            i64::from(*port).into(),
            id.clone().into(),
            Reply::Map(Vec::new()),
        ])
    };
    let span = |(slots, primary): &_| {
        Reply::array(bounds(slots).into_iter().chain(members(map, *primary).map(node)))
    };
    Reply::array(map.spans.iter().map(span))
}

fn shards(map: &SlotMap) -> Reply {
    let node = |(position, Endpoint { id, host, port, .. }): (usize, &Endpoint)| {
        Reply::map([
            ("id", Reply::from(id.clone())),
            ("port", i64::from(*port).into()),
            ("ip", host.clone().into()),
            ("endpoint", host.clone().into()),
            ("role", if position == 0 { "master" } else { "replica" }.into()),
            ("replication-offset", Reply::Integer(0)),
            ("health", "online".into()),
        ])
    };
    Reply::array(primaries(map).map(|primary| {
        let slots = Reply::array(map.slots_of(primary).flat_map(|slots| bounds(&slots)));
        Reply::map([("slots", slots), ("nodes", Reply::array(members(map, primary).enumerate().map(node)))])
    }))
}

fn primaries(map: &SlotMap) -> impl Iterator<Item = usize> {
    (0..map.nodes.len()).filter(|node| primary_of(map, *node) == *node)
}

fn nodes(map: &SlotMap) -> Reply {
    let lines = map.nodes.iter().enumerate().map(|(index, Endpoint { id, host, port, is_me })| {
        let node = format!("{id} {host}:{port}@0 {}", if *is_me { "myself," } else { "" });
        let slots: String =
            map.slots_of(index).map(|slots| format!(" {}-{}", slots.start(), slots.end())).collect();
        match map.nodes.get(primary_of(map, index)).filter(|_| slots.is_empty()) {
            None => format!("{node}master - 0 0 0 connected{slots}\n"),
            Some(primary) => format!("{node}slave {} 0 0 0 connected\n", primary.id),
        }
    });
    plain_text(lines.collect())
}

async fn info(session: &Session) -> Result<Bytes> {
    let has_leader = session.store().members().iter().any(|member| member.is_leader);
    let (state, working, failed) = if has_leader { ("ok", SLOTS, 0) } else { ("fail", 0, SLOTS) };
    describe_slots(session, |map| {
        plain_text(format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{working}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\n",
            map.nodes.len(), primaries(map).count()
        ))
    })
    .await
}

fn my_id(map: &SlotMap) -> Reply {
    map.nodes.iter().find(|node| node.is_me).map(|node| node.id.clone()).into()
}

/// As in Valkey, this command also works on a standalone server.
fn key_slot(_: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::Integer(slot_of(args.bytes()?).into()))
}
