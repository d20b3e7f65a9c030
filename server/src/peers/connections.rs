//! Connections to other nodes.
//!
//! A connection can die without any error, for example if a firewall drops it. TCP and HTTP/2 need more than an
//! election timeout to notice this. So this module replaces a connection that gets no response for one election
//! timeout. Calls on the old connection can still finish. Connections are also replaced when the certificate changes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_proto::v1::peer_client::PeerClient;
use elastickv_tls::{NodeDialer, ReloadingCertificates};
use elastickv_types::{NodeName, PeerAddress};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::calls::CallConnections;
use super::request_stream::RequestStream;
use crate::environment::Machine;
use crate::net::{self, Channel};

pub type AppendStream = RequestStream<v1::AppendRequest, v1::AppendResponse>;

pub fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(net::LARGEST_MESSAGE)
        .max_encoding_message_size(net::LARGEST_MESSAGE)
}

/// Opens new connections to one node.
#[derive(Clone, Debug)]
pub struct Connector {
    pub machine: Arc<dyn Machine>,
    pub address: PeerAddress,
    pub dialer: Option<NodeDialer>,
}

impl Connector {
    pub fn connect(&self) -> Result<Channel, String> {
        self.machine.connect(&self.address, self.dialer.clone())
    }
}

/// The connections by address. Bulk transfers have separate connections, so that they do not delay heartbeats.
#[derive(Debug)]
pub struct PeerConnections {
    by_address: Mutex<HashMap<PeerAddress, PeerConnection>>,
    machine: Arc<dyn Machine>,
    timeout: Duration,
    /// The certificates, if connections are encrypted.
    certificates: Option<Arc<ReloadingCertificates>>,
}

#[derive(Debug)]
struct PeerConnection {
    /// The node at the other end, and the generation (version number) of the certificate files.
    target: (NodeName, u64),
    connector: Connector,
    channel: Channel,
    bulk: Channel,
    calls: Arc<CallConnections>,
    /// Idle streams on `channel`.
    idle_streams: Vec<AppendStream>,
    /// When the first of the unanswered calls was made.
    unanswered_since: Option<Instant>,
}

impl PeerConnections {
    /// Connections without an answer for `timeout` are replaced.
    pub fn new(
        machine: Arc<dyn Machine>,
        timeout: Duration,
        certificates: Option<Arc<ReloadingCertificates>>,
    ) -> Self {
        Self { by_address: Mutex::default(), machine, timeout, certificates }
    }

    pub fn to(&self, node: &NodeName, address: &PeerAddress) -> Result<Channel, String> {
        self.connection(node, address, |connection| connection.channel.clone())
    }

    /// A connection for one call. When the response arrives, the caller must call [`Self::answered`].
    pub fn for_request(&self, node: &NodeName, address: &PeerAddress) -> Result<Channel, String> {
        self.connection(node, address, |connection| {
            connection.unanswered_since.get_or_insert_with(Instant::now);
            connection.channel.clone()
        })
    }

    /// Takes an idle stream for an append.
    pub fn take_stream(&self, address: &PeerAddress) -> Option<AppendStream> {
        self.by_address.lock().get_mut(address)?.idle_streams.pop()
    }

    /// Keeps a stream for the next append.
    pub fn keep_stream(&self, address: &PeerAddress, stream: AppendStream) {
        if let Some(connection) = self.by_address.lock().get_mut(address) {
            connection.idle_streams.push(stream);
        }
    }

    pub fn bulk(&self, node: &NodeName, address: &PeerAddress) -> Result<Channel, String> {
        self.connection(node, address, |connection| connection.bulk.clone())
    }

    pub fn for_calls(&self, node: &NodeName, address: &PeerAddress) -> Result<Arc<CallConnections>, String> {
        self.connection(node, address, |connection| connection.calls.clone())
    }

    /// A bulk transfer got no response. The next transfer uses a new connection. The connection for heartbeats is kept,
    /// because it may still work.
    pub fn bulk_unanswered(&self, address: &PeerAddress) {
        let mut by_address = self.by_address.lock();
        if let Some(connection) = by_address.get_mut(address)
            && let Ok(bulk) = connection.connector.connect()
        {
            connection.bulk = bulk;
        }
    }

    /// Call this when a node at this address has responded.
    pub fn answered(&self, address: &PeerAddress) {
        if let Some(connection) = self.by_address.lock().get_mut(address) {
            connection.unanswered_since = None;
        }
    }

    fn connection<T>(
        &self,
        node: &NodeName,
        address: &PeerAddress,
        select: impl FnOnce(&mut PeerConnection) -> T,
    ) -> Result<T, String> {
        let target =
            (node.clone(), self.certificates.as_ref().map_or(0, |certificates| certificates.generation()));
        let mut by_address = self.by_address.lock();
        let is_usable = |connection: &PeerConnection| {
            connection.target == target
                && connection.unanswered_since.is_none_or(|since| since.elapsed() <= self.timeout)
        };
        by_address.retain(|other, connection| other != address || is_usable(connection));
        if let Some(connection) = by_address.get_mut(address) {
            return Ok(select(connection));
        }
        let dialer =
            self.certificates.clone().map(|certificates| NodeDialer { certificates, expected: node.clone() });
        let connector = Connector { machine: self.machine.clone(), address: address.clone(), dialer };
        let (channel, bulk) = (connector.connect()?, connector.connect()?);
        let calls = Arc::new(CallConnections::new(connector.clone()));
        let connection = PeerConnection {
            target,
            connector,
            channel,
            bulk,
            calls,
            idle_streams: Vec::new(),
            unanswered_since: None,
        };
        Ok(select(by_address.entry(address.clone()).or_insert(connection)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests are their own executor")]

    use elastickv_proto::v1;
    use tokio::net::TcpListener;

    use super::*;
    use crate::peers::client;

    const TIMEOUT: Duration = Duration::from_millis(50);

    /// Accepts connections, but never responds.
    async fn silent_server() -> (PeerAddress, Arc<Mutex<Vec<tokio::net::TcpStream>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let accepted = Arc::new(Mutex::new(Vec::new()));
        let streams = accepted.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                streams.lock().push(stream);
            }
        });
        (address, accepted)
    }

    fn node() -> NodeName {
        "n2".parse().unwrap()
    }

    async fn call(connections: &PeerConnections, address: &PeerAddress) {
        call_on(connections.for_request(&node(), address).unwrap()).await;
    }

    async fn call_on(connection: Channel) {
        let mut peer = client(connection);
        let response = tokio::time::timeout(TIMEOUT * 2, peer.identify(v1::IdentifyRequest {}));
        assert!(!matches!(response.await, Ok(Ok(_))), "the silent server must not respond");
    }

    #[tokio::test]
    async fn a_connection_without_responses_is_replaced() {
        let (address, accepted) = silent_server().await;
        let connections = PeerConnections::new(Arc::new(crate::environment::RealMachine), TIMEOUT, None);
        call(&connections, &address).await;
        connections.answered(&address);
        call(&connections, &address).await;
        assert_eq!(accepted.lock().len(), 1, "there was a response");
        call(&connections, &address).await;
        assert_eq!(accepted.lock().len(), 2, "there was no response");
    }

    #[tokio::test]
    async fn a_silent_bulk_connection_is_replaced_and_the_request_connection_is_kept() {
        let (address, accepted) = silent_server().await;
        let connections =
            PeerConnections::new(Arc::new(crate::environment::RealMachine), Duration::MAX, None);
        call(&connections, &address).await;
        call_on(connections.bulk(&node(), &address).unwrap()).await;
        connections.bulk_unanswered(&address);
        call_on(connections.bulk(&node(), &address).unwrap()).await;
        assert_eq!(accepted.lock().len(), 3, "one for requests, two for bulk transfers");
        call(&connections, &address).await;
        assert_eq!(accepted.lock().len(), 3, "the connection for requests is kept");
    }
}
