//! The listener for Redis clients.

use std::sync::Arc;

use elastickv_redis::{ClientOrigin, RedisService, RedisSettings};
use elastickv_sys::task::JoinHandle;
use elastickv_tls::ReloadingCertificates;
use elastickv_types::PeerAddress;
use tokio::net::TcpListener;

use crate::config::Config;
use crate::exit::StopReason;
use crate::node::Node;
use crate::ports::{self, CLOSE_TIMEOUT};

/// The listener accepts this many connections above the limit, so that their clients get an error message.
const SPARE_CONNECTIONS: usize = 32;

#[derive(Debug)]
pub struct RedisServer {
    service: Arc<RedisService>,
    acceptor: Option<JoinHandle<()>>,
}

fn advertised_address(config: &Config) -> Option<PeerAddress> {
    let redis = config.redis.as_ref()?;
    let (host, _) = config.advertise.as_str().rsplit_once(':')?;
    config.redis_advertise.clone().or_else(|| format!("{host}:{}", redis.listen.port()).parse().ok())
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
            allows_scripts: node.config.redis_scripts,
            clock: node.clock.clone(),
            random: node.random.clone(),
            statistics: metrics.redis.clone(),
            record_latency: Box::new(move |took| metrics.record_redis_request(took)),
        };
        let service = RedisService::start(node.store.clone(), settings)
            .map_err(|error| StopReason::refused("NoRuntime", error, "raise the limit for threads"))?;
        let acceptor = socket.zip(node.config.redis.as_ref()).map(|(socket, config)| {
            let (service, local_address) = (service.clone(), config.listen);
            let limit = max_clients + SPARE_CONNECTIONS;
            ports::accept(node, socket, ReloadingCertificates::redis_config, limit, move |stream, info| {
                let origin =
                    ClientOrigin { address: info.address, local_address, certificate: info.certificate };
                service.clone().serve(stream, origin)
            })
        });
        Ok(Self { service, acceptor })
    }

    /// Closes the port, and then each connection after its running request.
    pub async fn stop(self) {
        self.acceptor.iter().for_each(JoinHandle::abort);
        drop(tokio::time::timeout(CLOSE_TIMEOUT, self.service.close_connections()).await);
    }
}
