//! The connected clients of a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use elastickv_access::Identity;
use elastickv_store::{MemoryAccount, MemoryCharge};
use elastickv_tls::PresentedCertificate;
use elastickv_types::ShortNodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::statistics::Statistics;
use crate::pubsub::Mailbox;
use crate::reply::Protocol;

/// What the listener knows about a client.
#[derive(Clone, Debug)]
pub struct ClientOrigin {
    pub address: SocketAddr,
    pub local_address: SocketAddr,
    /// On this port, a node redirects the keys that it does not lead.
    pub is_cluster_port: bool,
    pub certificate: Option<Arc<PresentedCertificate>>,
}

/// The part of a connection that other connections can see.
#[derive(derive_more::Debug)]
#[debug("Client({id})")]
pub struct Client {
    /// Unique among the connections of all nodes, because it ends with the id of the node.
    pub id: u64,
    /// Identifies the connection in the whole cluster.
    pub session_id: [u8; 16],
    pub origin: ClientOrigin,
    pub connected_at: Instant,
    pub mailbox: Arc<Mailbox>,
    pub labels: Mutex<ClientLabels>,
    pub activity: Mutex<ClientActivity>,
    /// Incomplete requests, queued commands, subscriptions and unsent replies. Only the connection changes it.
    pub memory: MemoryCharge,
    is_killed: AtomicBool,
}

#[derive(Clone, Default)]
pub struct ClientLabels {
    pub name: String,
    pub user: String,
    pub library_name: String,
    pub library_version: String,
}

/// A copy of the state of a session, for `CLIENT LIST`.
#[derive(Clone, Copy, Default)]
pub struct ClientActivity {
    pub last_activity: Option<Instant>,
    pub last_command: Option<&'static str>,
    pub database: u8,
    pub protocol: Protocol,
    pub is_blocked: bool,
    pub queued_commands: Option<usize>,
    /// The numbers of channels, patterns and shard channels.
    pub subscriptions: [usize; 3],
    pub input_bytes: usize,
    pub output_bytes: usize,
}

impl ClientActivity {
    pub fn is_subscriber(&self) -> bool {
        self.subscriptions != [0; 3]
    }
}

/// The name of an identity for Redis clients.
pub fn user_name(identity: Option<&Identity>) -> &str {
    identity.and_then(Identity::name).unwrap_or("default")
}

impl Client {
    pub fn is_on(id: u64, node: ShortNodeId) -> bool {
        id as u16 == node.get()
    }

    /// Makes the connection close after its current request.
    pub fn kill(&self) {
        self.is_killed.store(true, Relaxed);
        self.mailbox.signal.notify_one();
    }

    pub fn is_killed(&self) -> bool {
        self.is_killed.load(Relaxed)
    }
}

#[derive(derive_more::Debug)]
#[debug("Clients")]
pub struct Clients {
    node: ShortNodeId,
    registry: Mutex<Registry>,
    statistics: Arc<Statistics>,
    client_removed: Notify,
}

struct Registry {
    by_id: BTreeMap<u64, Arc<Client>>,
    accepted: u64,
    limit: usize,
}

impl Clients {
    pub fn new(node: ShortNodeId, limit: usize, statistics: Arc<Statistics>) -> Self {
        let registry = Mutex::new(Registry { by_id: BTreeMap::new(), accepted: 0, limit });
        Self { node, registry, statistics, client_removed: Notify::new() }
    }

    /// Returns `None` if there are too many clients.
    pub fn add(
        &self,
        origin: ClientOrigin,
        session_id: [u8; 16],
        account: &MemoryAccount,
    ) -> Option<Arc<Client>> {
        let mut registry = self.registry.lock();
        if registry.by_id.len() >= registry.limit {
            self.statistics.rejected_connections.fetch_add(1, Relaxed);
            return None;
        }
        registry.accepted += 1;
        let client = Arc::new(Client {
            id: registry.accepted << u16::BITS | u64::from(self.node.get()),
            session_id,
            origin,
            connected_at: Instant::now(),
            mailbox: Arc::default(),
            labels: Mutex::default(),
            activity: Mutex::default(),
            memory: account.new_charge(),
            is_killed: AtomicBool::new(false),
        });
        registry.by_id.insert(client.id, client.clone());
        self.statistics.accepted_connections.fetch_add(1, Relaxed);
        self.statistics.connected_clients.fetch_add(1, Relaxed);
        Some(client)
    }

    pub fn remove(&self, client: &Client) {
        client.memory.record(0);
        self.registry.lock().by_id.remove(&client.id);
        self.statistics.connected_clients.fetch_sub(1, Relaxed);
        self.client_removed.notify_one();
    }

    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.registry.lock().by_id.get(&id).cloned()
    }

    /// The clients that are not closing, oldest first.
    pub fn list(&self) -> Vec<Arc<Client>> {
        self.registry.lock().by_id.values().filter(|client| !client.is_killed()).cloned().collect()
    }

    pub fn memory(&self) -> usize {
        self.registry.lock().by_id.values().map(|client| client.memory.bytes()).sum()
    }

    pub fn record_eviction(&self, client: &Client) {
        self.statistics.evicted_clients.fetch_add(1, Relaxed);
        let address = client.origin.address;
        let bytes = client.memory.bytes();
        tracing::debug!(%address, bytes, "a Redis client is disconnected, because it uses too much memory");
    }

    pub async fn close_all(&self) {
        self.registry.lock().limit = 0;
        self.list().iter().for_each(|client| client.kill());
        while self.statistics.connected_clients.load(Relaxed) > 0 {
            self.client_removed.notified().await;
        }
    }
}
