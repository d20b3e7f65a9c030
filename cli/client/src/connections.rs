//! Keeps one connection for each node. A connection is created when it is first needed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_tls::{Dialer, HandshakeRejection, dial_plaintext};
use elastickv_types::{PeerAddress, duration_text};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tonic::transport::{Channel, Endpoint};

use crate::RpcFailure;

/// Interval and timeout of keep-alive pings. The pings detect a crashed or disconnected machine.
const KEEP_ALIVE: Duration = Duration::from_secs(30);
/// How many bytes a node may send ahead on each call.
const STREAM_WINDOW: u32 = 1 << 20;
/// The maximum of HTTP/2. With a smaller window, a few watches that are not polled would block all other calls.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

#[derive(Debug)]
pub struct NodeConnections {
    /// Creates TLS connections. `None` if connections are not encrypted.
    dialer: Option<Dialer>,
    nodes: Mutex<HashMap<PeerAddress, ConnectionSlot>>,
}

#[derive(Debug, Default)]
struct ConnectionSlot {
    /// Concurrent calls wait for this cell, so they do not each open a connection.
    connection: Arc<OnceCell<NodeConnection>>,
    /// The node has shown that it belongs to the expected cluster.
    is_verified: bool,
}

#[derive(Clone, Debug)]
pub struct NodeConnection {
    channel: Channel,
    rejection: HandshakeRejection,
}

impl NodeConnection {
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns an error if the node rejected the TLS handshake. In that case, the node has not read any request.
    pub fn refusal(&self, address: &PeerAddress) -> Option<RpcFailure> {
        untrusted(address, &self.rejection)
    }
}

impl NodeConnections {
    pub fn new(dialer: Option<Dialer>) -> Self {
        Self { dialer, nodes: Mutex::default() }
    }

    /// Returns a connection to a node. This method sends no request. If it fails, the caller can safely retry.
    pub(crate) async fn to(
        &self,
        address: &PeerAddress,
        time_limit: Duration,
    ) -> Result<NodeConnection, RpcFailure> {
        let cell = self.nodes.lock().entry(address.clone()).or_default().connection.clone();
        let Ok(result) =
            tokio::time::timeout(time_limit, cell.get_or_try_init(|| self.connect(address))).await
        else {
            let cause = format!("no connection within {}", duration_text(time_limit));
            return Err(RpcFailure::Unconnected { address: address.clone(), cause });
        };
        result.cloned()
    }

    async fn connect(&self, address: &PeerAddress) -> Result<NodeConnection, RpcFailure> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| RpcFailure::of_connecting(address, &error))?
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        let rejection = HandshakeRejection::default();
        let recorder = rejection.clone();
        let connected = match self.dialer.clone() {
            Some(dialer) => {
                let connector = tower::service_fn(move |uri| dialer.clone().dial(uri, recorder.clone()));
                endpoint.connect_with_connector(connector).await
            }
            None => {
                let connector = tower::service_fn(move |uri| dial_plaintext(uri, recorder.clone()));
                endpoint.connect_with_connector(connector).await
            }
        };
        let failure =
            |error| untrusted(address, &rejection).unwrap_or(RpcFailure::of_connecting(address, &error));
        Ok(NodeConnection { channel: connected.map_err(failure)?, rejection })
    }

    pub fn is_verified(&self, address: &PeerAddress) -> bool {
        self.nodes.lock().get(address).is_some_and(|slot| slot.is_verified)
    }

    pub fn verified(&self, address: &PeerAddress) {
        if let Some(slot) = self.nodes.lock().get_mut(address) {
            slot.is_verified = true;
        }
    }

    /// Drops a connection that failed, so that the next call creates a new one.
    pub fn forget(&self, address: &PeerAddress) {
        self.nodes.lock().remove(address);
    }
}

fn untrusted(address: &PeerAddress, rejection: &HandshakeRejection) -> Option<RpcFailure> {
    let cause = rejection.get()?.to_owned();
    Some(RpcFailure::Untrusted { address: address.clone(), cause })
}
