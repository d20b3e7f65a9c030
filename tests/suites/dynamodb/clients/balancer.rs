//! A load balancer: one address in front of one node at a time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use anyhow::{Result, ensure};
use elastickv_tests::ports;
use elastickv_tests::wait::{self, TIMEOUT};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// An SDK can safely repeat these writes. It adds a `ClientRequestToken` to each transaction.
const REPEATABLE_WRITES: [&str; 3] = [".TransactWriteItems", ".TagResource", ".TagQueue"];
/// The head of a message fits into one read.
const BUFFER_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub struct LoadBalancer {
    pub address: SocketAddr,
    state: Arc<BalancerState>,
    _listener: JoinSet<()>,
}

#[derive(Debug)]
struct BalancerState {
    node: watch::Sender<SocketAddr>,
    drops_responses: AtomicBool,
    dropped_responses: AtomicUsize,
}

impl LoadBalancer {
    pub async fn start(node: SocketAddr) -> Result<Self> {
        let (address, (drops_responses, dropped_responses)) = (ports::free()?, Default::default());
        let state =
            Arc::new(BalancerState { node: watch::Sender::new(node), drops_responses, dropped_responses });
        let (listener, shared) = (TcpListener::bind(address).await?, Arc::clone(&state));
        let accept = async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(Arc::clone(&shared).relay(client));
            }
        };
        Ok(Self { address, state, _listener: JoinSet::from_iter([accept]) })
    }

    /// Drop the successful responses to repeatable writes, and return when this many clients wait for such a response.
    pub async fn interrupt_writes(&self, clients: usize) -> Result<()> {
        self.state.drops_responses.store(true, SeqCst);
        wait::until("each client to wait for a response", TIMEOUT, || async {
            let dropped = self.state.dropped_responses.load(SeqCst);
            ensure!(dropped >= clients, "{dropped} of {clients} clients wait");
            Ok(())
        })
        .await
    }

    /// Close all connections, and relay new ones to another node.
    pub fn fail_over(&self, node: SocketAddr) {
        self.state.drops_responses.store(false, SeqCst);
        self.state.node.send_replace(node);
    }
}

impl BalancerState {
    async fn relay(self: Arc<Self>, mut client: TcpStream) -> Result<()> {
        let mut failover = self.node.subscribe();
        let address = *failover.borrow_and_update();
        let mut node = TcpStream::connect(address).await?;
        client.set_nodelay(true).and(node.set_nodelay(true))?;
        let mut is_repeatable = false;
        loop {
            let [mut request, mut response] = [(); 2].map(|()| Vec::with_capacity(BUFFER_BYTES));
            tokio::select! {
                read = client.read_buf(&mut request) => {
                    ensure!(read? > 0, "the client has closed the connection");
                    let text = String::from_utf8_lossy(&request);
                    is_repeatable |= REPEATABLE_WRITES.iter().any(|target| text.contains(target));
                    node.write_all(&request).await?;
                }
                read = node.read_buf(&mut response) => {
                    ensure!(read? > 0, "the node has closed the connection");
                    let is_success = response.starts_with(b"HTTP/1.1 200");
                    if std::mem::take(&mut is_repeatable) && is_success && self.drops_responses.load(SeqCst) {
                        self.dropped_responses.fetch_add(1, SeqCst);
                        return Ok(failover.changed().await?);
                    }
                    client.write_all(&response).await?;
                }
                _ = failover.changed() => return Ok(()),
            }
        }
    }
}
