//! A common interface to the servers that speak the Redis protocol. All of them sync each write before they answer.

use std::net::SocketAddr;

use anyhow::Result;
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
    Redis { primary: Box<ReferenceServer>, replicas: Vec<ReferenceServer>, _data: Scratch },
    Kvrocks(Kvrocks),
}

impl RedisServer {
    pub async fn elastickv(medium: Medium) -> Result<Self> {
        let cluster = elastickv::cluster_config(medium)?.encrypted().with_redis().start().await?;
        elastickv::enable_encryption(&cluster).await?;
        let leader = elastickv::leader(&cluster).await?.redis_address;
        Ok(Self::Elastickv { cluster: Box::new(cluster), leader })
    }

    pub async fn redis(medium: Medium, replica_count: usize) -> Result<Self> {
        let data = Scratch::under(&medium.dir()?, "redis")?;
        let start = async |name: String, role: &[&str]| {
            let dir = data.path().join(name).display().to_string();
            std::fs::create_dir(&dir)?;
            let flags = ["--dir", &dir, "--appendonly", "yes", "--appendfsync", "always"];
            ReferenceServer::start_with(&[&flags, role].concat()).await
        };
        let primary = Box::new(start("primary".to_owned(), &["--repl-diskless-sync-delay", "0"]).await?);
        let (port, mut replicas) = (primary.address.port().to_string(), Vec::new());
        for number in 0..replica_count {
            replicas.push(start(format!("replica-{number}"), &["--replicaof", "127.0.0.1", &port]).await?);
        }
        let server = Self::Redis { primary, replicas, _data: data };
        server.finish_replication().await.map(|()| server)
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
            Self::Redis { primary, .. } => primary.address,
            Self::Kvrocks(kvrocks) => kvrocks.primary,
        };
        Connection::open(address).await
    }

    /// Wait for asynchronous replicas, so that they do not slow down the next measurement.
    pub async fn finish_replication(&self) -> Result<()> {
        match self {
            Self::Elastickv { .. } => Ok(()),
            Self::Redis { primary, replicas, .. } => {
                // `WAIT` covers only the writes up to the last write of its own connection.
                let mut connection = primary.connect().await?;
                connection.run("INCR turns").await?.success()?;
                connection.run(&format!("WAIT {} 0", replicas.len())).await?.success().map(drop)
            }
            Self::Kvrocks(kvrocks) => kvrocks.wait_for_replicas().await,
        }
    }

    /// Whether a client must send `WAIT` after its writes, so that a majority of the servers has them.
    pub fn needs_wait(&self) -> bool {
        matches!(self, Self::Redis { replicas, .. } if !replicas.is_empty())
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
            Self::Redis { primary, replicas, .. } => {
                replicas.iter().chain([&**primary]).map(|server| &server.process).collect()
            }
            Self::Kvrocks(kvrocks) => kvrocks.processes.iter().collect(),
        }
    }
}
