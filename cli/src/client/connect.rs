//! Keeps one connection for each node. A connection is created when it is first needed.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use elastickv_tls::{Dialer, HandshakeRejection, dial_plaintext};
use elastickv_types::PeerAddress;
use tonic::transport::{Channel, Endpoint, Error};

use super::RpcFailure;
use crate::output::amounts::duration_text;

/// Interval and timeout of keep-alive pings. The pings detect a crashed or disconnected machine.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub struct NodeConnections {
    /// Creates TLS connections. `None` if connections are not encrypted.
    dialer: Option<Dialer>,
    connections: RefCell<HashMap<PeerAddress, NodeConnection>>,
}

#[derive(Debug)]
struct NodeConnection {
    channel: Channel,
    rejection: HandshakeRejection,
    /// The node has shown that it belongs to the expected cluster.
    verified: bool,
}

impl NodeConnections {
    pub fn new(dialer: Option<Dialer>) -> Self {
        Self { dialer, connections: RefCell::default() }
    }

    /// Returns a connection to a node. This method sends no request. If it fails, the caller can safely retry.
    pub(crate) async fn to(
        &self,
        address: &PeerAddress,
        time_limit: Duration,
    ) -> Result<Channel, RpcFailure> {
        if let Some(connection) = self.connections.borrow().get(address) {
            return Ok(connection.channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| RpcFailure::of_connecting(address, &error))?
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .initial_stream_window_size(1 << 20);
        let rejection = HandshakeRejection::default();
        let Ok(connected) = tokio::time::timeout(time_limit, self.connect(endpoint, &rejection)).await else {
            let cause = format!("no connection within {}", duration_text(time_limit));
            return Err(RpcFailure::Unconnected { address: address.clone(), cause });
        };
        let failure =
            |error| untrusted(address, &rejection).unwrap_or(RpcFailure::of_connecting(address, &error));
        let channel = connected.map_err(failure)?;
        let connection = NodeConnection { channel: channel.clone(), rejection, verified: false };
        self.connections.borrow_mut().insert(address.clone(), connection);
        Ok(channel)
    }

    async fn connect(&self, endpoint: Endpoint, rejection: &HandshakeRejection) -> Result<Channel, Error> {
        let rejection = rejection.clone();
        let Some(dialer) = self.dialer.clone() else {
            let connector = tower::service_fn(move |uri| dial_plaintext(uri, rejection.clone()));
            return endpoint.connect_with_connector(connector).await;
        };
        let connector = tower::service_fn(move |uri| dialer.clone().dial(uri, rejection.clone()));
        endpoint.connect_with_connector(connector).await
    }

    /// Returns an error if the node rejected the TLS handshake. In that case, the node has not read any request.
    pub fn refusal(&self, address: &PeerAddress) -> Option<RpcFailure> {
        untrusted(address, &self.connections.borrow().get(address)?.rejection)
    }

    pub fn is_verified(&self, address: &PeerAddress) -> bool {
        self.connections.borrow().get(address).is_some_and(|connection| connection.verified)
    }

    pub fn verified(&self, address: &PeerAddress) {
        if let Some(connection) = self.connections.borrow_mut().get_mut(address) {
            connection.verified = true;
        }
    }

    /// Drops a connection that failed, so that the next call creates a new one.
    pub fn forget(&self, address: &PeerAddress) {
        self.connections.borrow_mut().remove(address);
    }
}

fn untrusted(address: &PeerAddress, rejection: &HandshakeRejection) -> Option<RpcFailure> {
    let cause = rejection.get()?.to_owned();
    Some(RpcFailure::Untrusted { address: address.clone(), cause })
}
