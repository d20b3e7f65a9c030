//! Commands that publish messages and manage subscriptions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_access::{Action, Permissions, Role};
use elastickv_sys::task;
use tokio::task::coop::consume_budget;

use super::help_command;
use crate::args::Args;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::context::Context;
use crate::error::{CommandError, Result};
use crate::pubsub::SubscriptionKind::{self, Channel, Pattern, ShardChannel};
use crate::pubsub::{MAX_CHANNEL_BYTES, PubSub, PublishedMessage, Subscribers, Topic, wildcard_bytes};
use crate::reply::Reply;
use crate::{glob, grants};

const READ: &[Role] = &[Role::Read];
const MAX_WILDCARD_BYTES_PER_NODE: usize = 16 << 10;
const MAX_WILDCARD_BYTES_PER_CLIENT: usize = 1 << 10;
const MAX_PATTERNS_PER_CLIENT: usize = 1000;
const MAX_PATTERN_BYTES_PER_CLIENT: usize = 32 << 10;

pub const COMMANDS: &[SessionCommand] = &[
    publisher("publish", "Send a message to the subscribers of a channel, on all nodes"),
    publisher("spublish", "Send a message to the subscribers of a shard channel, on all nodes").keys(1, 1, 1),
    SessionCommand::new(
        "subscribe",
        -2,
        SessionHandler::pushing(|session, args| Box::pin(subscribe(session, args, Channel))).needs(READ),
        "Receive the messages of channels",
    ),
    SessionCommand::new(
        "psubscribe",
        -2,
        SessionHandler::pushing(|session, args| Box::pin(subscribe(session, args, Pattern))).needs(READ),
        "Receive the messages of the channels that match patterns",
    ),
    SessionCommand::new(
        "ssubscribe",
        -2,
        SessionHandler::pushing(|session, args| Box::pin(subscribe(session, args, ShardChannel))).needs(READ),
        "Receive the messages of shard channels",
    )
    .keys(1, -1, 1),
    SessionCommand::new(
        "unsubscribe",
        -1,
        SessionHandler::pushing(|session, args| Box::pin(unsubscribe(session, args, Channel))),
        "End subscriptions to channels",
    ),
    SessionCommand::new(
        "punsubscribe",
        -1,
        SessionHandler::pushing(|session, args| Box::pin(unsubscribe(session, args, Pattern))),
        "End subscriptions to patterns",
    ),
    SessionCommand::new(
        "sunsubscribe",
        -1,
        SessionHandler::pushing(|session, args| Box::pin(unsubscribe(session, args, ShardChannel))),
        "End subscriptions to shard channels",
    )
    .keys(1, -1, 1),
    SessionCommand::new(
        "pubsub|channels",
        -2,
        SessionHandler::asynchronous(|session, args| Box::pin(channels(session, args, Channel))).needs(READ),
        "List the channels that have subscribers",
    ),
    SessionCommand::new(
        "pubsub|shardchannels",
        -2,
        SessionHandler::asynchronous(|session, args| Box::pin(channels(session, args, ShardChannel)))
            .needs(READ),
        "List the shard channels that have subscribers",
    ),
    SessionCommand::new(
        "pubsub|numsub",
        -2,
        SessionHandler::asynchronous(|session, args| Box::pin(count_subscribers(session, args, Channel)))
            .needs(READ),
        "Count the subscribers of channels",
    ),
    SessionCommand::new(
        "pubsub|shardnumsub",
        -2,
        SessionHandler::asynchronous(|session, args| {
            Box::pin(count_subscribers(session, args, ShardChannel))
        })
        .needs(READ),
        "Count the subscribers of shard channels",
    ),
    SessionCommand::new(
        "pubsub|numpat",
        2,
        SessionHandler::asynchronous(|session, _| Box::pin(count_patterns(session))).needs(READ),
        "Count the patterns that have subscribers",
    ),
    help_command("pubsub|help"),
];

/// Publishing counts as a write. So it needs the role for writing, and a read-only script cannot publish.
const fn publisher(name: &'static str, summary: &'static str) -> SessionCommand {
    let handler = SessionHandler::asynchronous(|session, args| Box::pin(publish(session, args)));
    SessionCommand::new(name, 3, handler, summary).with_data_handler(publish_nested).writing()
}

fn pubsub(session: &Session) -> &PubSub {
    &session.service.executor.shared.pubsub
}

fn parse_message(permissions: &Permissions, args: &mut Args<'_>) -> Result<PublishedMessage> {
    let channel = args.bytes()?.clone();
    let payload = args.bytes()?.clone();
    if channel.len() > MAX_CHANNEL_BYTES {
        return Err(CommandError::fixed("ERR the channel name is longer than 1 KiB"));
    }
    permissions.check(Action::Write, grants::channel(&channel))?;
    Ok(PublishedMessage { channel, payload, is_sharded: args.name == "spublish" })
}

async fn publish(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    let message = parse_message(session.access.permissions(), &mut args)?;
    let receivers = pubsub(session).publish(message).await;
    Ok(session.encode(receivers))
}

/// The message is sent after the commit. A script cannot wait for other nodes. If it lacks their count, its job
/// gets that count and runs again.
fn publish_nested(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let message = parse_message(context.storage.permissions, args)?;
    context.storage.check_time()?;
    let bytes = size_of_val(&message) + message.channel.len() + message.payload.len();
    context.storage.rows.meter().charge_result(bytes)?;
    let local = context.shared.pubsub.subscribers.count_receivers(&message) as u64;
    let topic = Topic { channel: message.channel.clone(), is_sharded: message.is_sharded };
    let remote = context.remote_receivers.get(&topic).copied().unwrap_or_else(|| {
        context.uncounted_topics.borrow_mut().insert(topic);
        0
    });
    context.messages.borrow_mut().push(message);
    Ok(local.saturating_add(remote).into())
}

/// A command can have a million names. The loops yield, because their thread also sends the heartbeats of Raft.
async fn subscribe(session: &mut Session, mut args: Args<'_>, kind: SubscriptionKind) -> Result<()> {
    let names = args.rest();
    if kind == Pattern {
        let subscribed = session.subscriptions.names(kind);
        task::in_place_if_many(names.len(), || {
            check_patterns(subscribed, names)?;
            check_wildcards(&pubsub(session).subscribers, subscribed, names)
        })?;
    } else {
        for name in names {
            grants::check_subscription(session.access.permissions(), name)?;
            consume_budget().await;
        }
    }
    session.access.use_permissions();
    for name in names {
        // The confirmation must be in the mailbox before the first message.
        let added = usize::from(!session.subscriptions.names(kind).contains(name));
        confirm(session, args.name, Some(name), count_subscriptions(session, kind) + added);
        session.subscriptions.add(kind, name);
        consume_budget().await;
    }
    Ok(())
}

fn check_patterns(subscribed: &BTreeSet<Bytes>, requested: &[Bytes]) -> Result<()> {
    let mut added = BTreeSet::new();
    let mut bytes = subscribed.iter().map(Bytes::len).sum::<usize>();
    for pattern in requested {
        glob::check_length(pattern.len())?;
        if !subscribed.contains(pattern) && added.insert(pattern) {
            bytes += pattern.len();
        }
        if subscribed.len() + added.len() > MAX_PATTERNS_PER_CLIENT || bytes > MAX_PATTERN_BYTES_PER_CLIENT {
            return Err(CommandError::fixed(
                "ERR a client can subscribe to at most 1000 patterns, with a total size of 32 KiB",
            ));
        }
    }
    Ok(())
}

/// The check and the subscription are not atomic. So concurrent clients can exceed the limit of the node by 1 KiB per
/// thread.
fn check_wildcards(node: &Subscribers, subscribed: &BTreeSet<Bytes>, requested: &[Bytes]) -> Result<()> {
    let is_added = |pattern: &&Bytes| wildcard_bytes(pattern) > 0 && !subscribed.contains(*pattern);
    let added: BTreeSet<_> = requested.iter().filter(is_added).collect();
    let of_client = subscribed.iter().chain(added.iter().copied()).map(|pattern| wildcard_bytes(pattern));
    let problem = if added.is_empty() {
        return Ok(());
    } else if of_client.sum::<usize>() > MAX_WILDCARD_BYTES_PER_CLIENT {
        "the patterns of a client can have at most 1 KiB"
    } else if node.wildcard_bytes_with(&added) > MAX_WILDCARD_BYTES_PER_NODE {
        "the patterns on a node can have at most 16 KiB"
    } else {
        return Ok(());
    };
    Err(CommandError::new(format!("ERR {problem} after their prefixes; use patterns of the form PREFIX*")))
}

async fn unsubscribe(session: &mut Session, mut args: Args<'_>, kind: SubscriptionKind) -> Result<()> {
    let names = match args.rest() {
        [] => session.subscriptions.names(kind).iter().cloned().collect(),
        names => names.to_vec(),
    };
    if names.is_empty() {
        confirm(session, args.name, None, count_subscriptions(session, kind));
    }
    for name in &names {
        session.subscriptions.remove(kind, name);
        confirm(session, args.name, Some(name), count_subscriptions(session, kind));
        consume_budget().await;
    }
    Ok(())
}

fn count_subscriptions(session: &Session, kind: SubscriptionKind) -> usize {
    let count = |kind| session.subscriptions.names(kind).len();
    if kind == ShardChannel { count(ShardChannel) } else { count(Channel) + count(Pattern) }
}

fn confirm(session: &Session, command: &'static str, name: Option<&Bytes>, count: usize) {
    session.client.mailbox.push(Arc::new(Reply::Push(vec![
        command.into(),
        name.cloned().into(),
        count.into(),
    ])));
}

async fn channels(session: &mut Session, mut args: Args<'_>, kind: SubscriptionKind) -> Result<Bytes> {
    let pattern = args.optional().cloned();
    args.end()?;
    let permissions = Some(session.access.permissions().clone());
    let names = pubsub(session).names(session.scope(), kind, pattern, permissions).await?;
    Ok(task::in_place_if_many(names.len(), || session.encode(Reply::array(names))))
}

async fn count_patterns(session: &mut Session) -> Result<Bytes> {
    Ok(session.encode(pubsub(session).names(session.scope(), Pattern, None, None).await?.len()))
}

async fn count_subscribers(
    session: &mut Session,
    mut args: Args<'_>,
    kind: SubscriptionKind,
) -> Result<Bytes> {
    let names = args.rest();
    task::in_place_if_many(names.len(), || {
        names.iter().try_for_each(|name| grants::check_subscription(session.access.permissions(), name))
    })?;
    let counts = pubsub(session).count_subscribers(session.scope(), kind, names).await;
    let entries =
        names.iter().zip(counts).flat_map(|(name, count)| [Reply::from(name.clone()), count.into()]);
    Ok(task::in_place_if_many(names.len(), || session.encode(Reply::array(entries))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patterns_of_a_client_are_limited_in_number_and_size() {
        let patterns =
            |count, width: usize| (0..count).map(move |index| Bytes::from(format!("{index:width$}")));
        let subscribed = patterns(MAX_PATTERNS_PER_CLIENT, 4).collect();
        assert!(check_patterns(&subscribed, &Vec::from_iter(patterns(10, 4))).is_ok());
        assert!(check_patterns(&subscribed, &["new".into()]).is_err());
        assert!(check_patterns(&BTreeSet::new(), &Vec::from_iter(patterns(32, 1024))).is_ok());
        assert!(check_patterns(&BTreeSet::new(), &Vec::from_iter(patterns(33, 1024))).is_err());
    }
}
