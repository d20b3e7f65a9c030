//! The listener for DynamoDB clients.

use std::sync::Arc;

use elastickv_dynamodb::{DynamodbService, DynamodbSettings};
use elastickv_sys::task::JoinHandle;
use elastickv_tls::ReloadingCertificates;
use tokio::net::TcpListener;

use crate::node::Node;
use crate::ports::{self, CLOSE_TIMEOUT};

#[derive(Debug)]
pub struct DynamodbServer {
    pub service: Arc<DynamodbService>,
    acceptor: Option<JoinHandle<()>>,
}

impl DynamodbServer {
    /// The service also runs without a socket, because this node may have to execute operations for other nodes.
    pub fn start(node: &Node, socket: Option<Arc<TcpListener>>, max_clients: usize) -> Self {
        let settings = DynamodbSettings {
            clock: node.clock.clone(),
            random: node.random.clone(),
            gc_retention: node.config.gc_retention,
            statistics: node.metrics.clone(),
        };
        let service = DynamodbService::start(node.store.clone(), settings);
        let acceptor = socket.map(|socket| {
            let (service, tls_config) = (service.clone(), ReloadingCertificates::http_config);
            ports::accept(node, socket, tls_config, max_clients, move |stream, info| {
                service.clone().serve(Box::new(stream), info.address)
            })
        });
        Self { service, acceptor }
    }

    /// Closes the port, and then each connection after its running request.
    pub async fn stop(self) {
        self.acceptor.iter().for_each(JoinHandle::abort);
        drop(tokio::time::timeout(CLOSE_TIMEOUT, self.service.close_connections()).await);
    }
}
