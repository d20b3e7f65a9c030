//! A load balancer in front of one node at a time.
//!
//! It can add TLS. Clients sign differently over HTTP and HTTPS, but only a node with TLS checks signatures.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Result, ensure};
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::S3Client;
use crate::ports;

const BUFFER_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub struct Proxy {
    pub address: SocketAddr,
    state: Arc<ProxyState>,
    _listener: JoinSet<()>,
}

#[derive(Debug)]
struct ProxyState {
    node: watch::Sender<SocketAddr>,
    tls: Option<Arc<ClientConfig>>,
    drops_responses: AtomicBool,
    has_dropped: AtomicBool,
}

impl Proxy {
    pub async fn start(node: SocketAddr, tls: Option<Arc<ClientConfig>>) -> Result<Self> {
        let address = ports::free()?;
        let node = watch::Sender::new(node);
        let state =
            Arc::new(ProxyState { node, tls, drops_responses: false.into(), has_dropped: false.into() });
        let (listener, shared) = (TcpListener::bind(address).await?, state.clone());
        let accept = async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(shared.clone().relay(client));
                while connections.try_join_next().is_some() {}
            }
        };
        Ok(Self { address, state, _listener: JoinSet::from_iter([accept]) })
    }

    /// Requests still reach the node, but the client gets no more bytes until [`Self::fail_over`].
    pub fn drop_responses(&self) {
        self.state.drops_responses.store(true, SeqCst);
    }

    pub fn has_dropped_a_response(&self) -> bool {
        self.state.has_dropped.load(SeqCst)
    }

    /// Closes all connections, and relays new ones to another node.
    pub fn fail_over(&self, node: SocketAddr) {
        self.state.drops_responses.store(false, SeqCst);
        self.state.node.send_replace(node);
    }
}

impl ProxyState {
    async fn relay(self: Arc<Self>, mut client: TcpStream) -> Result<()> {
        let mut failover = self.node.subscribe();
        let dialer = S3Client { tls: self.tls.clone(), ..S3Client::new(*failover.borrow_and_update()) };
        let (mut from_node, mut to_node) = tokio::io::split(dialer.connect().await?.0);
        client.set_nodelay(true)?;
        let (mut from_client, mut to_client) = client.split();
        let responses = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            loop {
                let count = from_node.read(&mut buffer).await?;
                ensure!(count > 0, "the node has closed the connection");
                if self.drops_responses.load(SeqCst) {
                    self.has_dropped.store(true, SeqCst);
                    return std::future::pending().await;
                }
                to_client.write_all(buffer.get(..count).unwrap_or_default()).await?;
            }
        };
        tokio::select! {
            result = responses => result,
            // After an error of the node, its response must still reach the client.
            Ok(_) = tokio::io::copy(&mut from_client, &mut to_node) => Ok(()),
            _ = failover.changed() => Ok(()),
        }
    }
}
