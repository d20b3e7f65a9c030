//! The interface of this crate to the server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use elastickv_store::Store;
use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::random::SharedRandom;
use elastickv_tls::PresentedCertificate;
use elastickv_types::PeerAddress;
use tokio::io::{AsyncRead, AsyncWrite};

use super::commands::COMMAND_TABLE;
use super::commands::config::Parameters;
use super::commands::slow_log::SlowLog;
use super::key_counts::KeyCounter;
use super::slot_map::SlotDirectory;
use super::statistics::Statistics;
use super::{Clients, Directory};
use crate::executor::RunRequest;

#[derive(derive_more::Debug)]
pub struct RedisSettings {
    /// The address at which clients reach this node. `None` if the node has no Redis listener.
    pub advertise: Option<PeerAddress>,
    /// The same for the port of Redis Cluster clients.
    pub advertise_cluster: Option<PeerAddress>,
    pub max_clients: usize,
    /// If false, this node never runs or compiles Lua code.
    pub allows_scripts: bool,
    pub clock: SharedClock,
    pub random: SharedRandom,
    pub statistics: Arc<Statistics>,
    /// Receives the duration of each request to the leader, except for commands that can wait or that are always slow.
    #[debug(skip)]
    pub record_latency: Box<dyn Fn(Duration) + Send + Sync>,
}

/// What the listener knows about a client.
#[derive(Clone, Debug)]
pub struct ClientOrigin {
    pub address: SocketAddr,
    pub local_address: SocketAddr,
    /// On this port, a node redirects the keys that it does not lead.
    pub is_cluster_port: bool,
    pub certificate: Option<Arc<PresentedCertificate>>,
}

/// The state that the Redis connections of a node share.
#[derive(derive_more::Debug)]
#[debug("RedisService({settings:?})")]
pub struct RedisService {
    pub(crate) store: Store,
    pub(crate) settings: RedisSettings,
    pub(crate) executor: Arc<RunRequest>,
    pub(crate) clients: Clients,
    pub(crate) directory: Arc<Directory>,
    pub(crate) slots: Arc<SlotDirectory>,
    pub(crate) key_counter: Arc<KeyCounter>,
    pub(crate) parameters: Parameters,
    pub(crate) slow_log: SlowLog,
    pub(crate) started: MonotonicTime,
}

impl RedisService {
    /// Every node must start this service, even without a Redis listener, because a leader executes the commands of
    /// all nodes.
    pub fn start(store: Store, settings: RedisSettings) -> Arc<Self> {
        let executor = RunRequest::start(&store, &COMMAND_TABLE, settings.allows_scripts);
        let directory = Arc::new(Directory::new(settings.advertise.clone()));
        store.register(directory.clone());
        Arc::new(Self {
            slots: SlotDirectory::start(&store, settings.advertise_cluster.clone()),
            key_counter: KeyCounter::start(&store, executor.executor.clone()),
            store,
            executor,
            clients: Clients::new(settings.max_clients, settings.statistics.clone()),
            directory,
            parameters: Parameters::default(),
            slow_log: SlowLog::default(),
            started: settings.clock.now(),
            settings,
        })
    }

    /// Serves one client until its connection ends.
    pub async fn serve(
        self: Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send,
        origin: ClientOrigin,
    ) {
        super::serve(self, stream, origin).await;
    }

    /// Closes each connection after its current request, and waits for that. New connections are refused.
    pub async fn close_connections(&self) {
        self.clients.close_all().await;
    }
}
