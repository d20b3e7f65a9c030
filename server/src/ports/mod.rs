//! The ports for Redis, DynamoDB, SQS, S3 and monitoring.

mod aws;
pub mod http;
pub mod locked;
mod redis;

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;

use elastickv_sys::task::{self, JoinHandle};
use elastickv_tls::ReloadingCertificates;
use futures_util::StreamExt;
use tokio::net::TcpListener;

use crate::config::{ClientProtocol, Config, PortConfig};
use crate::exit::StopReason;
use crate::listener::{Authorizer, ClientStream, ConnectionInfo, ConnectionLimit, Listener};
use crate::net;
use crate::node::Node;
pub use aws::AwsServer;
pub use redis::RedisServer;

/// Binds the port, if there is one, and writes the actual address into the configuration.
pub(crate) fn bind(port: &mut Option<PortConfig>) -> Result<Option<Arc<TcpListener>>, StopReason> {
    let Some(port) = port else { return Ok(None) };
    let socket = match net::listen(port.listen) {
        Err(_) if port.may_change_port => net::listen(SocketAddr::new(port.listen.ip(), 0)),
        result => result,
    }?;
    port.listen = socket.local_addr().unwrap_or(port.listen);
    Ok(Some(socket))
}

/// Each port has its own connection limit, so its clients cannot lock out members. The ports share at most half of the
/// open files. Returns the limit of one port, and the open files that remain for the rest of the node.
pub fn share_files(config: &Config, open_files: Option<u64>) -> (usize, Option<u64>) {
    let ports = [&config.redis, &config.redis_cluster, &config.dynamodb, &config.sqs, &config.s3]
        .into_iter()
        .flatten()
        .count() as u64;
    let files = open_files.and_then(|files| usize::try_from((files / 2).checked_div(ports)?).ok());
    let max_clients = config.max_connections.min(files.unwrap_or(usize::MAX));
    (max_clients, open_files.map(|files| files.saturating_sub(ports.saturating_mul(max_clients as u64))))
}

fn client_listener(
    authorizer: &Authorizer,
    socket: Arc<TcpListener>,
    protocol: ClientProtocol,
    max_connections: usize,
) -> Listener {
    let tls = authorizer.authentication().filter(|settings| !settings.behind_proxy.contains(&protocol));
    Listener {
        socket,
        certificates: tls.map(|settings| settings.certificates.clone()),
        tls_config: if protocol == ClientProtocol::Redis {
            ReloadingCertificates::redis_config
        } else {
            ReloadingCertificates::aws_config
        },
        limit: Arc::new(ConnectionLimit::new(max_connections, None, authorizer.clock.clone(), None)),
    }
}

/// Runs `serve` in a new task for each connection. Aborting the returned task closes the port.
pub fn accept<F: Future<Output = ()> + Send + 'static>(
    node: &Node,
    socket: Arc<TcpListener>,
    protocol: ClientProtocol,
    max_connections: usize,
    serve: impl Fn(Pin<Box<dyn ClientStream>>, ConnectionInfo) -> F + Send + 'static,
) -> JoinHandle<()> {
    let listener = client_listener(&node.authorizer, socket, protocol, max_connections);
    let store = node.store.clone();
    task::spawn(async move {
        store.users().wait_until_loaded().await;
        let mut connections = pin!(listener.connections());
        while let Some(Ok(connection)) = connections.next().await {
            let (stream, info, permit) = connection.into_parts();
            let served = serve(stream, info);
            task::spawn(async move {
                served.await;
                drop(permit);
            });
        }
    })
}
