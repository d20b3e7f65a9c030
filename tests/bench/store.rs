//! A common interface to elastickv and etcd.

use std::process::Command;

use anyhow::Result;
use bytes::Bytes;
use clap::ValueEnum;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::process::ProcessConfig;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workspace;
use serde::Serialize;

use crate::elastickv;
use crate::etcd::{self, Etcd};
use crate::grpc::GrpcConnection;
use crate::medium::Medium;
use crate::metrics::{self, Timings};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreKind {
    /// elastickv without encryption
    #[serde(rename = "ours")]
    #[value(name = "ours")]
    Elastickv,
    /// elastickv with encryption
    Encrypted,
    Etcd,
}

impl StoreKind {
    /// The first line of the server's `--version`.
    pub fn version(self) -> Result<String> {
        let program = if self == StoreKind::Etcd { etcd::program()? } else { workspace::plain_server()? };
        let output = Command::new(program).arg("--version").output()?;
        Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned())
    }

    pub async fn put(self, connection: &mut GrpcConnection, key: Bytes, value: Bytes) -> Result<()> {
        match self {
            StoreKind::Elastickv | StoreKind::Encrypted => elastickv::put(connection, key, value).await,
            StoreKind::Etcd => etcd::put(connection, key, value).await,
        }
    }

    /// Returns whether the key exists.
    pub async fn get(self, connection: &mut GrpcConnection, key: Bytes) -> Result<bool> {
        match self {
            StoreKind::Elastickv | StoreKind::Encrypted => elastickv::get(connection, key).await,
            StoreKind::Etcd => etcd::get(connection, key).await,
        }
    }
}

#[derive(Debug)]
pub enum StoreCluster {
    Elastickv(Box<Cluster>),
    Etcd(Etcd),
}

impl StoreCluster {
    /// `prepare` can change the command of each node.
    pub async fn start(
        kind: StoreKind,
        medium: Medium,
        prepare: impl Fn(&mut ProcessConfig),
    ) -> Result<Self> {
        let config = match kind {
            StoreKind::Elastickv => elastickv::cluster_config(medium)?,
            StoreKind::Encrypted => elastickv::cluster_config(medium)?.encrypted(),
            StoreKind::Etcd => return Ok(Self::Etcd(Etcd::start(medium, prepare).await?)),
        };
        let cluster = config.prepare().await?;
        cluster.nodes().iter().for_each(|node| node.process.change(&prepare));
        cluster.start_all()?;
        cluster.settle(TIMEOUT).await?;
        if kind == StoreKind::Encrypted {
            elastickv::enable_encryption(&cluster).await?;
        }
        Ok(Self::Elastickv(Box::new(cluster)))
    }

    pub async fn leader(&self) -> Result<String> {
        match self {
            Self::Elastickv(cluster) => Ok(elastickv::leader(cluster).await?.address.to_string()),
            Self::Etcd(etcd) => etcd.leader().await,
        }
    }

    pub fn processes(&self) -> Vec<u32> {
        match self {
            Self::Elastickv(cluster) => cluster.nodes().iter().filter_map(|node| node.process.id()).collect(),
            Self::Etcd(etcd) => etcd.processes(),
        }
    }

    /// The number of disk syncs of all nodes, from their metrics.
    pub async fn syncs(&self) -> Result<u64> {
        match self {
            Self::Elastickv(cluster) => elastickv::syncs(cluster).await,
            Self::Etcd(etcd) => etcd.syncs().await,
        }
    }

    /// The leader's time per step, from its metrics.
    pub async fn timings(&self) -> Result<Timings> {
        match self {
            Self::Elastickv(cluster) => {
                let page = elastickv::leader(cluster).await?.http("/metrics").await?;
                Ok(metrics::timings(&page.body, "elastickv_"))
            }
            Self::Etcd(etcd) => etcd.timings().await,
        }
    }

    pub async fn end(self) -> Result<()> {
        match self {
            Self::Elastickv(cluster) => cluster.finish().await,
            Self::Etcd(etcd) => etcd.end().await,
        }
    }
}
