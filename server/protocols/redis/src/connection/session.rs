//! The state of a connection that commands can change.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{ErrorKind, RequestNumber, Store, StoreError};
use elastickv_sys::safety_rules::SafetyRule;
use tokio::time::Instant;

use super::access::Access;
use super::clients::Client;
use super::handler::SessionHandler;
use super::service::RedisService;
use super::transaction::{QueuedCommands, Watches};
use crate::args::Args;
use crate::context::Command;
use crate::error::{CommandError, Result};
use crate::executor::{Request, RequestKind};
use crate::pubsub::{Scope, SubscriptionKind, Subscriptions};
use crate::reply::{Protocol, Reply};

/// Which replies the client has turned off with `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyMode {
    On,
    Off,
    /// Omits this many replies.
    Skip(u8),
}

#[derive(derive_more::Debug)]
#[debug("Session({client:?})")]
pub struct Session {
    pub(super) service: Arc<RedisService>,
    pub(super) client: Arc<Client>,
    pub(super) access: Access,
    pub(super) protocol: Protocol,
    pub database: u8,
    pub(super) reply_mode: ReplyMode,
    /// Set between `MULTI` and `EXEC`.
    pub(super) transaction: Option<QueuedCommands>,
    pub(super) watches: Watches,
    pub(super) subscriptions: Subscriptions,
    pub(super) last_command: Option<&'static str>,
    sequence: u64,
}

/// The node cannot tell whether a request was executed. Redis has no error for this case, so the node closes the
/// connection without a reply. Clients know that the outcome of a request is then unknown.
#[derive(Debug)]
pub struct UnknownOutcome;

impl Session {
    pub(super) fn new(service: Arc<RedisService>, client: Arc<Client>) -> Self {
        let subscribers = service.executor.shared.pubsub.subscribers.clone();
        Self {
            access: Access::new(service.store.clone(), client.clone()),
            protocol: Protocol::Resp2,
            database: 0,
            reply_mode: ReplyMode::On,
            transaction: None,
            watches: Watches::default(),
            subscriptions: Subscriptions::new(subscribers, client.id, client.mailbox.clone()),
            last_command: None,
            sequence: 0,
            service,
            client,
        }
    }

    /// The ordinary port is one server, whichever node a client has reached.
    pub fn scope(&self) -> Scope {
        let is_single_node = self.client.origin.is_cluster_port || SafetyRule::OneRedisServer.is_disabled();
        if is_single_node { Scope::ThisNode } else { Scope::AllNodes }
    }

    pub fn store(&self) -> &Store {
        &self.service.store
    }

    pub fn now_ms(&self) -> u64 {
        self.service.settings.clock.unix_ms()
    }

    /// In RESP2, a subscriber can use only a few commands, because replies look like messages.
    pub fn is_in_subscribed_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && !self.subscriptions.is_empty()
    }

    pub(super) fn encode(&self, reply: impl Into<Reply>) -> Bytes {
        reply.into().to_bytes(self.protocol)
    }

    pub(super) fn memory(&self) -> usize {
        let queued = self.transaction.as_ref().map_or(0, QueuedCommands::memory);
        queued + self.watches.memory() + self.subscriptions.memory()
    }

    /// Whether the next reply is sent. Call this method once for each command.
    pub(super) fn wants_reply(&mut self) -> bool {
        let mode = self.reply_mode;
        if let ReplyMode::Skip(count) = mode {
            self.reply_mode = if count > 1 { ReplyMode::Skip(count - 1) } else { ReplyMode::On };
        }
        mode == ReplyMode::On
    }

    /// Starts a request without commands.
    pub(super) fn new_request(&mut self, kind: RequestKind) -> Request {
        self.sequence += 1;
        Request {
            kind,
            resp3: self.protocol == Protocol::Resp3,
            number: RequestNumber { session: self.client.session_id, sequence: self.sequence, payer: None },
            permissions: self.access.use_permissions(),
            ..Request::default()
        }
    }

    /// Runs a command on this node, and returns its encoded reply.
    pub(super) async fn run_locally(
        &mut self,
        (command, handler): (&'static Command, SessionHandler),
        words: &[Bytes],
        args: Args<'_>,
    ) -> Result<Bytes, UnknownOutcome> {
        let began = Instant::now();
        let reply = match handler.run(self, args).await {
            Ok(reply) => reply,
            Err(CommandError::Store(error)) => self.encode_store_error(&error)?,
            Err(error) => self.encode(error.into_reply()),
        };
        self.record_call(command, words, began.elapsed(), &reply);
        Ok(reply)
    }

    pub(super) fn encode_store_error(&self, error: &StoreError) -> Result<Bytes, UnknownOutcome> {
        match error.kind() {
            ErrorKind::OutcomeUnknown => Err(UnknownOutcome),
            _ => Ok(self.encode(Reply::from_store_error(error))),
        }
    }

    pub(super) fn record_call(
        &self,
        command: &Command,
        words: &[Bytes],
        took: Duration,
        encoded_reply: &[u8],
    ) {
        self.service.settings.statistics.record_call(command, took, encoded_reply);
        if self.service.parameters.slow_log_threshold().is_some_and(|threshold| took >= threshold) {
            let max_entries = self.service.parameters.slow_log_entries();
            self.service.slow_log.add(&self.client, command, words, took, self.now_ms(), max_entries);
        }
    }

    /// Makes the current state visible to `CLIENT LIST`.
    pub(super) fn update_activity(&self) {
        let kinds = [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::ShardChannel];
        let mut activity = self.client.activity.lock();
        activity.last_command = self.last_command;
        activity.database = self.database;
        activity.protocol = self.protocol;
        activity.queued_commands = self.transaction.as_ref().map(QueuedCommands::len);
        activity.subscriptions = kinds.map(|kind| self.subscriptions.names(kind).len());
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.service.clients.remove(&self.client);
    }
}
