//! The interface of this crate to the server. It gives the table of commands to the parts that need it.

use std::sync::Arc;

use elastickv_store::Store;
use tokio::io::{AsyncRead, AsyncWrite};

use super::client_queries::UnblockClient;
use super::clients::{ClientOrigin, Clients};
use super::commands::{COMMAND_TABLE, all_commands};
use super::directory::Directory;
use super::key_counts::KeyCounter;
use super::parameters::Parameters;
use super::service::{RedisService, RedisSettings};
use super::slot_map::SlotDirectory;
use super::slow_log::SlowLog;
use super::statistics::Statistics;
use crate::executor::RunRequest;

impl Default for Statistics {
    fn default() -> Self {
        Self::new(all_commands().map(|(_, command)| command.name))
    }
}

impl RedisService {
    /// Every node must start this service, even without a Redis listener, because a leader executes the commands of
    /// all nodes.
    pub fn start(store: Store, settings: RedisSettings) -> Arc<Self> {
        let executor = RunRequest::start(&store, &COMMAND_TABLE, settings.allows_scripts);
        let directory = Arc::new(Directory::new(settings.advertise.clone()));
        store.register(directory.clone());
        let clients =
            Arc::new(Clients::new(store.me().short(), settings.max_clients, settings.statistics.clone()));
        store.register(clients.clone());
        let unblock = Arc::new(UnblockClient { clients: clients.clone(), executor: executor.clone() });
        store.register(unblock.clone());
        Arc::new(Self {
            slots: SlotDirectory::start(&store, settings.advertise_cluster.clone()),
            key_counter: KeyCounter::start(&store),
            store,
            executor,
            clients,
            unblock,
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
