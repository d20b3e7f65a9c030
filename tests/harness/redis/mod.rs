//! A client for the Redis protocol, and a real Redis server to compare with.

mod connection;
pub mod histories;
mod reference;
mod reply;

pub use connection::Connection;
pub use reference::ReferenceServer;
pub use reply::Reply;

/// For each Cluster port, the keys among the numbers below `count` that it serves without a redirection.
pub async fn own_keys(ports: &[std::net::SocketAddr], count: u64) -> anyhow::Result<Vec<Vec<u64>>> {
    let reads = Vec::from_iter((0..count).map(|key| ["EXISTS".to_owned(), key.to_string()]));
    let mut own = Vec::new();
    for port in ports {
        let replies = (0..).zip(Connection::open(*port).await?.pipeline(&reads).await?);
        own.push(Vec::from_iter(replies.filter(|(_, reply)| !reply.is_error("MOVED")).map(|(key, _)| key)));
    }
    anyhow::ensure!(own.concat().len() == reads.len(), "the nodes disagree about the slots");
    Ok(own)
}
