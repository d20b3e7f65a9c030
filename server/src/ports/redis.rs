//! The listener for Redis clients.

use std::sync::Arc;
use std::time::Duration;

use elastickv_redis::{ClientOrigin, RedisService, RedisSettings};
use elastickv_sys::task::JoinHandle;
use elastickv_types::PeerAddress;
use tokio::net::TcpListener;

use crate::config::{ClientProtocol, Config, PortConfig};
use crate::node::Node;
use crate::ports;

/// The listener accepts this many connections above the limit, so that their clients get an error message.
const SPARE_CONNECTIONS: usize = 32;
/// How long a shutdown waits for running commands. A blocking command may never end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct RedisServer {
    pub service: Arc<RedisService>,
    acceptors: Vec<JoinHandle<()>>,
}

fn advertised_address(
    config: &Config,
    port: &Option<PortConfig>,
    given: &Option<PeerAddress>,
) -> Option<PeerAddress> {
    let (port, (host, _)) = (port.as_ref()?, config.advertise.as_str().rsplit_once(':')?);
    given.clone().or_else(|| format!("{host}:{}", port.listen.port()).parse().ok())
}

impl RedisServer {
    /// The service also runs without a socket, because this node may have to execute commands for other nodes. The
    /// second socket is for Redis Cluster clients.
    pub fn start(node: &Node, sockets: [Option<Arc<TcpListener>>; 2], max_clients: usize) -> Self {
        let (config, metrics) = (&node.config, node.metrics.clone());
        let settings = RedisSettings {
            advertise: advertised_address(config, &config.redis, &config.redis_advertise),
            advertise_cluster: advertised_address(
                config,
                &config.redis_cluster,
                &config.redis_cluster_advertise,
            ),
            max_clients,
            allows_scripts: node.config.redis_scripts,
            clock: node.clock.clone(),
            random: node.random.clone(),
            statistics: metrics.redis.clone(),
            record_latency: Box::new(move |command, took| metrics.record_redis_request(command, took)),
        };
        let service = RedisService::start(node.store.clone(), settings);
        let ports = sockets.into_iter().zip([(&config.redis, false), (&config.redis_cluster, true)]);
        let acceptors = ports.filter_map(|(socket, (port, is_cluster_port))| {
            let (service, local_address) = (service.clone(), port.as_ref()?.listen);
            let limit = max_clients + SPARE_CONNECTIONS;
            Some(ports::accept(node, socket?, ClientProtocol::Redis, limit, move |stream, info| {
                let (address, certificate) = (info.address, info.certificate);
                service
                    .clone()
                    .serve(stream, ClientOrigin { address, local_address, is_cluster_port, certificate })
            }))
        });
        Self { acceptors: acceptors.collect(), service }
    }

    /// Closes the port, and then each connection after its running request.
    pub(crate) async fn stop(self) {
        self.acceptors.iter().for_each(JoinHandle::abort);
        drop(tokio::time::timeout(CLOSE_TIMEOUT, self.service.close_connections()).await);
    }
}
