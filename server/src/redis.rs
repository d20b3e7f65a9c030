//! The listener for Redis clients.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use elastickv_redis::{ClientOrigin, RedisService, RedisSettings};
use elastickv_sys::task::{self, JoinHandle};
use elastickv_tls::ReloadingCertificates;
use elastickv_types::PeerAddress;
use futures_util::StreamExt;
use tokio::net::TcpListener;

use crate::config::Config;
use crate::exit::StopReason;
use crate::listener::{ConnectionLimit, Listener};
use crate::net;
use crate::node::Node;

/// The listener accepts this many connections above the limit, so that their clients get an error message.
const SPARE_CONNECTIONS: usize = 32;
/// How long a shutdown waits for the running requests of Redis clients.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct RedisServer {
    service: Arc<RedisService>,
    acceptor: Option<JoinHandle<()>>,
}

/// Binds the Redis port, if there is one, and writes the actual address into the configuration.
pub async fn bind(config: &mut Config) -> Result<Option<Arc<TcpListener>>, StopReason> {
    let Some(redis) = &mut config.redis else { return Ok(None) };
    let socket = match net::listen(redis.listen).await {
        Err(_) if redis.may_change_port => net::listen(SocketAddr::new(redis.listen.ip(), 0)).await,
        result => result,
    }?;
    redis.listen = socket.local_addr().unwrap_or(redis.listen);
    Ok(Some(socket))
}

/// Redis clients may use at most half of the open files. They have their own limit, so they cannot lock out members.
pub fn max_clients(config: &Config, open_files: Option<u64>) -> usize {
    let files = open_files.and_then(|files| usize::try_from(files / 2).ok()).unwrap_or(usize::MAX);
    if config.redis.is_some() { config.max_connections.min(files) } else { 0 }
}

fn advertised_address(config: &Config) -> Option<PeerAddress> {
    let redis = config.redis.as_ref()?;
    let (host, _) = config.advertise.as_str().rsplit_once(':')?;
    redis.advertise.clone().or_else(|| format!("{host}:{}", redis.listen.port()).parse().ok())
}

impl RedisServer {
    /// The service also runs without a socket, because this node may have to execute commands for other nodes.
    pub fn start(
        node: &Node,
        socket: Option<Arc<TcpListener>>,
        max_clients: usize,
    ) -> Result<Self, StopReason> {
        let metrics = node.metrics.clone();
        let settings = RedisSettings {
            advertise: advertised_address(&node.config),
            max_clients,
            clock: node.clock.clone(),
            random: node.random.clone(),
            statistics: metrics.redis.clone(),
            record_latency: Box::new(move |took| metrics.record_redis_request(took)),
        };
        let service = RedisService::start(node.store.clone(), settings)
            .map_err(|error| StopReason::refused("NoRuntime", error, "raise the limit for threads"))?;
        let acceptor = socket.zip(node.config.redis.as_ref()).map(|(socket, config)| {
            let limit = ConnectionLimit::new(max_clients + SPARE_CONNECTIONS, None, node.clock.clone(), None);
            let (certificates, tls_config) =
                (node.authorizer.certificates(), ReloadingCertificates::redis_config);
            let listener = Listener { socket, certificates, tls_config, limit: Arc::new(limit) };
            task::spawn(accept(listener, config.listen, service.clone()))
        });
        Ok(Self { service, acceptor })
    }

    /// Closes the port, and then each connection after its running request.
    pub async fn stop(self) {
        self.acceptor.iter().for_each(JoinHandle::abort);
        drop(tokio::time::timeout(CLOSE_TIMEOUT, self.service.close_connections()).await);
    }
}

async fn accept(listener: Listener, local_address: SocketAddr, service: Arc<RedisService>) {
    let mut connections = pin!(listener.connections());
    while let Some(Ok(connection)) = connections.next().await {
        let ((stream, info, permit), service) = (connection.into_parts(), service.clone());
        let origin = ClientOrigin { address: info.address, local_address, certificate: info.certificate };
        task::spawn(async move {
            service.serve(stream, origin).await;
            drop(permit);
        });
    }
}
