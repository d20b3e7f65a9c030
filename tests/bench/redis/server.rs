//! A common interface to the servers that speak the Redis protocol. All of them sync each write before they answer.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::process::Process;
use elastickv_tests::redis::{Connection, ReferenceServer};
use elastickv_tests::scratch::Scratch;

use super::kvrocks::Kvrocks;
use crate::elastickv;
use crate::medium::Medium;

/// Dropping this value kills the processes.
#[derive(Debug)]
pub enum RedisServer {
    Elastickv { cluster: Box<Cluster>, leader: SocketAddr },
    Redis { server: Box<ReferenceServer>, _data: Scratch },
    Kvrocks(Kvrocks),
}

impl RedisServer {
    pub async fn elastickv(medium: Medium) -> Result<Self> {
        let cluster = elastickv::cluster_config(medium)?.encrypted().with_redis().start().await?;
        elastickv::enable_encryption(&cluster).await?;
        let leader = elastickv::leader(&cluster).await?.redis_address;
        Ok(Self::Elastickv { cluster: Box::new(cluster), leader })
    }

    /// One server without replicas.
    pub async fn redis(medium: Medium) -> Result<Self> {
        let data = Scratch::under(&medium.dir()?, "redis")?;
        let dir = data.path().display().to_string();
        let flags = ["--dir", &dir, "--appendonly", "yes", "--appendfsync", "always"];
        let server = ReferenceServer::start_with(&flags).await?.context("cannot install Redis")?;
        Ok(Self::Redis { server: Box::new(server), _data: data })
    }

    pub async fn kvrocks(medium: Medium) -> Result<Self> {
        Kvrocks::start(medium).await.map(Self::Kvrocks)
    }

    /// Fails if an elastickv node has crashed.
    pub async fn end(self) -> Result<()> {
        if let Self::Elastickv { cluster, .. } = self { cluster.finish().await } else { Ok(()) }
    }

    pub async fn connect(&self) -> Result<Connection> {
        let address = match self {
            Self::Elastickv { leader, .. } => *leader,
            Self::Redis { server, .. } => server.address,
            Self::Kvrocks(kvrocks) => kvrocks.primary,
        };
        Connection::open(address).await
    }

    /// Wait for asynchronous replicas, so that they do not slow down the next measurement.
    pub async fn finish_replication(&self) -> Result<()> {
        if let Self::Kvrocks(kvrocks) = self { kvrocks.wait_for_replicas().await } else { Ok(()) }
    }

    pub fn process_ids(&self) -> Vec<u32> {
        self.processes().into_iter().filter_map(Process::id).collect()
    }

    /// The resident memory of the largest process.
    pub fn resident_bytes(&self) -> Result<u64> {
        self.processes()
            .into_iter()
            .try_fold(0, |largest, process| Ok(process.resident_bytes()?.max(largest)))
    }

    fn processes(&self) -> Vec<&Process> {
        match self {
            Self::Elastickv { cluster, .. } => cluster.nodes().iter().map(|node| &node.process).collect(),
            Self::Redis { server, .. } => vec![&server.process],
            Self::Kvrocks(kvrocks) => kvrocks.processes.iter().collect(),
        }
    }
}
