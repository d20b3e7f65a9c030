//! The connection of one client.
//!
//! One task per connection reads commands, sends them to the leader, and writes the replies. The task parses all
//! buffered commands before it writes. So a pipeline needs only one request to the leader and one write to the socket.

mod access;
mod client_queries;
mod clients;
mod codec;
mod commands;
mod directory;
mod dispatch;
mod divided_pipeline;
mod handler;
mod key_counts;
mod parameters;
mod requests;
mod script_entries;
pub mod service;
mod session;
mod slot_map;
mod slow_log;
mod socket;
mod start;
pub mod statistics;
mod transaction;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use elastickv_access::Role;
use elastickv_store::MEMORY_UNIT_BYTES;
use futures_util::FutureExt;
use tokio::time::{Instant, sleep_until, timeout};

pub use clients::ClientOrigin;
#[cfg(feature = "testing")]
pub use codec::fuzz_requests;
pub use handler::{SessionCommand, SessionHandler};
pub use session::Session;

use crate::error::CommandError;
use crate::reply::{Protocol, Reply};
use codec::Decoder;
use dispatch::Pipeline;
use service::RedisService;
use session::UnknownOutcome;
use socket::{STALL_TIMEOUT, Socket, Transport};

/// Above this much unsent output, commands wait until the client reads.
const BACKPRESSURE_BYTES: usize = 1 << 20;
/// The limit for the unsent output of a client that sends commands without reading.
const MAX_OUTPUT_BYTES: usize = 128 << 20;
/// A subscriber is disconnected if a message arrives while it has this much unsent output.
const MAX_SUBSCRIBER_OUTPUT_BYTES: usize = 32 << 20;
const MAX_UNAUTHENTICATED_MEMORY_BYTES: usize = 192 << 10;
/// How often the credentials of subscribers and of blocked clients are checked, if the access file does not change.
const REAUTHORIZATION_INTERVAL: Duration = Duration::from_secs(1);

/// How a connection ends.
#[derive(Debug)]
enum Disconnect {
    /// The client still gets the pending replies.
    Graceful,
    /// The client gets the pending replies, and then this error.
    WithError(CommandError),
    Immediate,
}

impl From<UnknownOutcome> for Disconnect {
    fn from(_: UnknownOutcome) -> Self {
        Self::Graceful
    }
}

struct Connection<S> {
    socket: Socket<S>,
    decoder: Decoder,
    session: Session,
    pipeline: Pipeline,
    /// Whether a command waits for a key.
    is_blocked: bool,
    last_activity: Instant,
    next_authorization: Instant,
    /// When a running read checks next whether the client is still there.
    next_probe: Instant,
}

pub async fn serve(service: Arc<RedisService>, stream: impl Transport, origin: ClientOrigin) {
    let mut socket = Socket::new(stream);
    let session_id = service.settings.random.bytes16();
    let Some(client) = service.clients.add(origin, session_id, &service.store.memory().new_account()) else {
        Reply::error("ERR max number of clients reached").encode(Protocol::Resp2, &mut socket.output);
        return drop(socket.close().await);
    };
    let mut connection = Connection {
        socket,
        decoder: Decoder::default(),
        pipeline: Pipeline::default(),
        is_blocked: false,
        last_activity: client.connected_at,
        next_authorization: client.connected_at,
        next_probe: client.connected_at,
        session: Session::new(service, client),
    };
    let Err(disconnect) = connection.run().await;
    connection.close(disconnect).await;
}

impl<S: Transport> Connection<S> {
    async fn run(&mut self) -> Result<Infallible, Disconnect> {
        loop {
            self.execute_input().await?;
            if self.socket.is_input_closed {
                return Err(Disconnect::Graceful);
            }
            self.wait().await?;
        }
    }

    async fn close(self, disconnect: Disconnect) {
        let Self { mut socket, mut session, decoder, pipeline, .. } = self;
        drop((decoder, pipeline, session.transaction.take()));
        session.subscriptions.clear();
        let client = &session.client;
        client.kill();
        let account = client.memory.account();
        if account.is_evicted() {
            session.service.clients.record_eviction(client);
        }
        match disconnect {
            Disconnect::Graceful => {}
            Disconnect::WithError(error) => error.into_reply().encode(session.protocol, &mut socket.output),
            Disconnect::Immediate => return,
        }
        client.memory.record(socket.memory());
        let holds_memory = socket.memory() >= MEMORY_UNIT_BYTES;
        // The client may already be gone, so errors are expected.
        tokio::select! {
            _ = socket.close() => {}
            () = account.evicted(), if holds_memory => {}
        }
    }

    /// Waits until the socket has made progress, or until something else needs attention. This method is cancel safe.
    async fn wait(&mut self) -> Result<(), Disconnect> {
        self.session.access.expire_identity();
        let deadline = self.check_deadlines()?;
        self.take_messages()?;
        self.check_memory()?;
        self.update_activity();
        let is_waiting = self.is_blocked || !self.session.subscriptions.is_empty();
        let holds_memory = self.session.client.memory.bytes() >= MEMORY_UNIT_BYTES;
        let timer = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.session.access.changed(), if is_waiting => self.next_authorization = Instant::now(),
            result = self.socket.transfer() => {
                result.map_err(|_| Disconnect::Immediate)?;
                self.last_activity = Instant::now();
            }
            () = self.session.client.mailbox.signal.notified() => {}
            () = self.session.client.memory.account().evicted(), if holds_memory => {}
            () = timer => {}
        }
        Ok(())
    }

    /// Pauses the execution of commands while the client is behind with reading.
    async fn apply_backpressure(&mut self) -> Result<(), Disconnect> {
        while self.socket.output.len() > BACKPRESSURE_BYTES {
            if !self.socket.is_input_full() {
                self.wait().await?;
            } else if self.socket.output.len() < MAX_OUTPUT_BYTES {
                // Many clients send a whole pipeline before they read. Waiting for such a client would be a deadlock.
                return self.wait().now_or_never().unwrap_or(Ok(()));
            } else {
                timeout(STALL_TIMEOUT, self.wait()).await.unwrap_or_else(|_| Err(self.evict()))?;
            }
        }
        Ok(())
    }

    fn take_messages(&mut self) -> Result<(), Disconnect> {
        let Some(messages) = self.session.client.mailbox.take() else { return Err(self.evict()) };
        elastickv_sys::task::in_place_if_many(messages.len(), || {
            for message in messages {
                if self.socket.output.len() > MAX_SUBSCRIBER_OUTPUT_BYTES {
                    return Err(self.evict());
                }
                message.encode(self.session.protocol, &mut self.socket.output);
            }
            Ok(())
        })
    }

    /// Reports the memory of this connection. Fails if the connection was evicted or killed.
    fn check_memory(&self) -> Result<(), Disconnect> {
        let Session { client, access, .. } = &self.session;
        let memory =
            self.socket.memory() + self.decoder.memory() + self.pipeline.memory() + self.session.memory();
        if memory > MAX_UNAUTHENTICATED_MEMORY_BYTES && !access.is_authenticated() {
            return Err(Disconnect::Immediate);
        }
        client.memory.record(memory);
        match (client.memory.account().is_evicted(), client.is_killed()) {
            // An error would be wrong for a blocked command, because the command may already have had its effect.
            (true, _) if self.is_blocked => Err(Disconnect::Immediate),
            (true, _) => Err(Disconnect::WithError(CommandError::fixed(
                "OOM the clients of this node use too much memory, and this connection uses the most",
            ))),
            (false, true) => Err(Disconnect::Graceful),
            (false, false) => Ok(()),
        }
    }

    fn evict(&self) -> Disconnect {
        self.session.service.clients.record_eviction(&self.session.client);
        Disconnect::Immediate
    }

    /// Returns the time of the next check.
    fn check_deadlines(&mut self) -> Result<Option<Instant>, Disconnect> {
        let Session { service, access, subscriptions, .. } = &mut self.session;
        if self.is_blocked || !subscriptions.is_empty() {
            if !service.store.access().requires_authentication() {
                return Ok(None);
            }
            if self.next_authorization <= Instant::now() {
                let allowed = match self.pipeline.first().filter(|_| self.is_blocked) {
                    Some(command) => access.authorize(command),
                    None => access.check(&[Role::Read], "wait for data"),
                };
                if allowed.is_err() || access.has_lost_grant() {
                    return Err(Disconnect::Immediate);
                }
                self.next_authorization = Instant::now() + REAUTHORIZATION_INTERVAL;
            }
            return Ok(Some(self.next_authorization));
        }
        match access.deadline.or_else(|| self.last_activity.checked_add(service.parameters.idle_timeout()?)) {
            Some(deadline) if deadline <= Instant::now() => Err(Disconnect::Graceful),
            deadline => Ok(deadline),
        }
    }

    fn update_activity(&self) {
        self.session.update_activity();
        let mut activity = self.session.client.activity.lock();
        activity.last_activity = Some(self.last_activity);
        activity.is_blocked = self.is_blocked;
        activity.input_bytes = self.socket.input.len() + self.decoder.memory();
        activity.output_bytes = self.socket.output.len();
    }
}
