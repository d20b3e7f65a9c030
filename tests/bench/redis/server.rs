//! A common interface to the servers that speak the Redis protocol. All of them sync each write before they answer.

use std::net::SocketAddr;

use anyhow::Result;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::process::Process;
use elastickv_tests::redis::{Connection, ReferenceServer};
use elastickv_tests::scratch::Scratch;

use super::kvrocks::Kvrocks;
use crate::elastickv;
use crate::medium::Medium;

const VALKEY: &str = "valkey-server=9.1.0";

/// Dropping this value kills the processes.
#[derive(Debug)]
pub enum RedisServer {
    Elastickv { cluster: Box<Cluster>, leader: SocketAddr },
    Valkey { primary: Box<ReferenceServer>, replicas: Vec<ReferenceServer>, _data: Scratch },
    Kvrocks(Kvrocks),
}

impl RedisServer {
    pub async fn elastickv(medium: Medium) -> Result<Self> {
        Self::cluster(elastickv::cluster_config(medium)?.encrypted()).await
    }

    pub async fn cluster(config: ClusterConfig) -> Result<Self> {
        let cluster = config.with_redis().start().await?;
        if cluster.has_kek() {
            elastickv::enable_encryption(&cluster).await?;
        }
        Self::of(cluster).await
    }

    pub async fn of(cluster: Cluster) -> Result<Self> {
        let leader = elastickv::leader(&cluster).await?.redis_address;
        Ok(Self::Elastickv { cluster: Box::new(cluster), leader })
    }

    pub async fn valkey(medium: Medium, replica_count: usize) -> Result<Self> {
        let data = Scratch::under(&medium.dir()?, "redis")?;
        let start = async |name: String, role: &[&str]| {
            let dir = data.path().join(name).display().to_string();
            std::fs::create_dir(&dir)?;
            let flags = ["--dir", &dir, "--appendonly", "yes", "--appendfsync", "always"];
            ReferenceServer::start_package(VALKEY, &[&flags, role].concat()).await
        };
        let primary = Box::new(start("primary".to_owned(), &["--repl-diskless-sync-delay", "0"]).await?);
        let (port, mut replicas) = (primary.address.port().to_string(), Vec::new());
        for number in 0..replica_count {
            replicas.push(start(format!("replica-{number}"), &["--replicaof", "127.0.0.1", &port]).await?);
        }
        let server = Self::Valkey { primary, replicas, _data: data };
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
            Self::Valkey { primary, .. } => primary.address,
            Self::Kvrocks(kvrocks) => kvrocks.primary,
        };
        Connection::open(address).await
    }

    /// Wait for asynchronous replicas, so that they do not slow down the next measurement.
    pub async fn finish_replication(&self) -> Result<()> {
        match self {
            Self::Elastickv { .. } => Ok(()),
            Self::Valkey { primary, replicas, .. } => {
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
        matches!(self, Self::Valkey { replicas, .. } if !replicas.is_empty())
    }

    pub fn process_ids(&self) -> Vec<u32> {
        self.processes().into_iter().filter_map(Process::id).collect()
    }

    /// The highest resident memory of any process.
    pub fn peak_resident_bytes(&self) -> Result<u64> {
        self.processes()
            .into_iter()
            .try_fold(0, |largest, process| Ok(process.peak_resident_bytes()?.max(largest)))
    }

    fn processes(&self) -> Vec<&Process> {
        match self {
            Self::Elastickv { cluster, .. } => cluster.nodes().iter().map(|node| &node.process).collect(),
            Self::Valkey { primary, replicas, .. } => {
                replicas.iter().chain([&**primary]).map(|server| &server.process).collect()
            }
            Self::Kvrocks(kvrocks) => kvrocks.processes.iter().collect(),
        }
    }
}
