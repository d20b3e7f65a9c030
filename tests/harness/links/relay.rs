//! A TCP relay that applies the state of the links.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};

use super::owner::{self, ConnectionOwner};
use super::{LinkMatrix, LinkState, Links, NodeIndex};
use crate::process::locked;

const CHUNK_BYTES: usize = 64 * 1024;

struct RelayDirection {
    matrix: Arc<LinkMatrix>,
    from: Option<NodeIndex>,
    to: Option<NodeIndex>,
}

impl Links {
    /// Forward the connections to `advertised` to the node at `index`, which listens on `upstream`.
    pub async fn start_relay(
        &self,
        index: NodeIndex,
        advertised: SocketAddr,
        upstream: SocketAddr,
    ) -> Result<()> {
        let listener = TcpListener::bind(advertised).await;
        let listener = listener.with_context(|| format!("the relay cannot listen on {advertised}"))?;
        let matrix = Arc::clone(&self.matrix);
        spawn_until_closed(&self.matrix, async move {
            loop {
                if let Ok((client, _)) = listener.accept().await {
                    spawn_until_closed(&matrix, forward(Arc::clone(&matrix), index, client, upstream));
                }
            }
        });
        Ok(())
    }
}

fn spawn_until_closed(matrix: &LinkMatrix, task: impl Future<Output = ()> + Send + 'static) {
    let mut closed = matrix.closed.subscribe();
    tokio::spawn(async move {
        tokio::select! {
            () = task => {}
            _ = closed.wait_for(|&closed| closed) => {}
        }
    });
}

async fn forward(matrix: Arc<LinkMatrix>, index: NodeIndex, client: TcpStream, upstream: SocketAddr) {
    let (Ok(client_address), Ok(accepted_at)) = (client.peer_addr(), client.local_addr()) else { return };
    let from = match owner::find(client_address, accepted_at, || locked(&matrix.processes).clone()).await {
        ConnectionOwner::Node(from) => Some(from),
        ConnectionOwner::OtherProcess => None,
        ConnectionOwner::Unknown => return,
    };
    let inbound = RelayDirection { matrix: Arc::clone(&matrix), from, to: Some(index) };
    let outbound = RelayDirection { matrix, from: Some(index), to: from };
    // Opening a connection needs packets in both directions.
    if !inbound.wait_until_open().await || !outbound.wait_until_open().await {
        return;
    }
    let Ok(server) = TcpStream::connect(upstream).await else { return };
    if client.set_nodelay(true).is_err() || server.set_nodelay(true).is_err() {
        return;
    }
    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    // A reset or an error in either direction closes the connection. If one direction ends normally, the other
    // direction stays open.
    let pump_both =
        async { tokio::join!(inbound.pump(from_client, to_server), outbound.pump(from_server, to_client)) };
    tokio::select! {
        _ = pump_both => {}
        () = inbound.until_reset() => {}
        () = outbound.until_reset() => {}
    }
}

impl RelayDirection {
    /// Returns the state of the link. For a process that is not a node, the link is always open.
    fn link(&self) -> LinkState {
        let Some(pair) = self.from.zip(self.to) else { return LinkState::Open };
        self.matrix.links.borrow().get(&pair).copied().unwrap_or_default()
    }

    /// Wait until the state of the link fulfils a condition, and return this state.
    async fn wait_for(&self, condition: fn(LinkState) -> bool) -> LinkState {
        let mut changes = self.matrix.links.subscribe();
        loop {
            let link = self.link();
            if condition(link) || changes.changed().await.is_err() {
                return link;
            }
        }
    }

    /// Wait while the link is silent. Returns whether it is open afterwards.
    async fn wait_until_open(&self) -> bool {
        if self.link() == LinkState::Silent {
            locked(&self.matrix.stats).held += 1;
        }
        let is_reset = self.wait_for(|link| link != LinkState::Silent).await == LinkState::Reset;
        locked(&self.matrix.stats).reset += u64::from(is_reset);
        !is_reset
    }

    async fn pump(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut delayed = VecDeque::<(Instant, Vec<u8>)>::new();
        loop {
            let read = match delayed.front() {
                Some((due, _)) => timeout_at(*due, from.read(&mut chunk)).await.ok(),
                None => Some(from.read(&mut chunk).await),
            };
            let Ok(read) = read.transpose() else { return };
            if let (LinkState::Delayed(delay), Some(read @ 1..)) = (self.link(), read) {
                delayed.extend(chunk.get(..read).map(|bytes| (Instant::now() + delay, bytes.to_vec())));
                continue;
            }
            // Undelayed data must not overtake the delayed data.
            while let Some((_, bytes)) =
                delayed.pop_front_if(|(due, _)| read.is_some() || *due <= Instant::now())
            {
                if to.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            let Some(read) = read else { continue };
            if !self.wait_until_open().await {
                return;
            }
            // On a real network, closing a stream needs a packet. So the relay forwards the close only over an open
            // link.
            if read == 0 {
                let _ = to.shutdown().await;
                return;
            }
            let Some(bytes) = chunk.get(..read) else { return };
            if let LinkState::Slow(rate) = self.link() {
                tokio::time::sleep(Duration::from_secs_f64(read as f64 / f64::from(rate))).await;
            }
            if to.write_all(bytes).await.is_err() {
                return;
            }
        }
    }

    async fn until_reset(&self) {
        self.wait_for(|link| link == LinkState::Reset).await;
        locked(&self.matrix.stats).reset += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ports, wait};

    /// Start a relay in front of an echo server. The relay treats this process as node 1.
    async fn echo() -> (Links, SocketAddr) {
        let (advertised, upstream) = (ports::free().expect("a port"), ports::free().expect("a port"));
        let listener = TcpListener::bind(upstream).await.expect("a listener");
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut read, mut write) = stream.into_split();
                    let _ = tokio::io::copy(&mut read, &mut write).await;
                });
            }
        });
        let links = Links::default();
        links.set_process(NodeIndex(1), Some(std::process::id()));
        links.start_relay(NodeIndex(0), advertised, upstream).await.expect("a relay");
        (links, advertised)
    }

    async fn round_trip(stream: &mut TcpStream, message: &[u8; 4]) -> std::io::Result<[u8; 4]> {
        stream.write_all(message).await?;
        let mut response = [0; 4];
        stream.read_exact(&mut response).await?;
        Ok(response)
    }

    #[tokio::test]
    async fn a_silent_link_holds_data_back_until_it_is_healed() {
        let (links, address) = echo().await;
        links.set_between(&[NodeIndex(0)], &[NodeIndex(2)], LinkState::Silent);
        let mut stream = TcpStream::connect(address).await.expect("connected");
        let response = tokio::time::timeout(wait::TIMEOUT, round_trip(&mut stream, b"open")).await;
        assert_eq!(&response.expect("in time").expect("a response"), b"open");

        for (from, to) in [(NodeIndex(1), NodeIndex(0)), (NodeIndex(0), NodeIndex(1))] {
            links.set(from, to, LinkState::Silent);
            let before = links.stats().held;
            let mut request = Box::pin(round_trip(&mut stream, b"held"));
            let held =
                wait::until_true("held bytes", wait::TIMEOUT, || async { links.stats().held > before });
            tokio::select! {
                response = &mut request => panic!("data passed a silent link: {response:?}"),
                held = held => held.expect("held"),
            }
            links.heal();
            assert_eq!(&request.await.expect("a response"), b"held");
        }
    }

    #[tokio::test]
    async fn a_reset_link_closes_existing_and_new_connections() {
        let (links, address) = echo().await;
        let mut stream = TcpStream::connect(address).await.expect("connected");
        assert_eq!(&round_trip(&mut stream, b"open").await.expect("a response"), b"open");
        links.set_between(&[NodeIndex(0)], &[NodeIndex(1)], LinkState::Reset);
        assert!(round_trip(&mut stream, b"gone").await.is_err());
        let mut second = TcpStream::connect(address).await.expect("the relay itself listens");
        assert!(round_trip(&mut second, b"none").await.is_err());
        assert!(links.stats().reset > 0);
        links.heal();
        let mut healed = TcpStream::connect(address).await.expect("connected");
        assert_eq!(&round_trip(&mut healed, b"back").await.expect("a response"), b"back");
    }
}
