use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use elastickv_client::{Client, Config};
use elastickv_test_support::failing_files::RuleFile;

use crate::canaries::CanarySearch;
use crate::client::NodeClient;
use crate::data_files::{FileKind, node_files};
use crate::dynamodb::DynamoClient;
use crate::fault_points::FaultPoints;
use crate::http;
use crate::links::NodeIndex;
use crate::process::Process;
use crate::redis::Connection;
use crate::s3::S3Client;
use crate::sqs::SqsClient;
use crate::wait::{self, TIMEOUT};

/// A node of a test cluster. Its process may be running or not.
#[derive(Debug)]
pub struct Node {
    pub index: NodeIndex,
    pub name: String,
    /// The address on which the node listens for clients and peers.
    pub address: SocketAddr,
    /// The address to which peers connect. If the node has a relay, this is the relay's address. Otherwise it equals
    /// `address`.
    pub advertised: SocketAddr,
    pub http_address: SocketAddr,
    /// The node listens here if the cluster has the option
    /// [`ClusterConfig::with_redis`](super::ClusterConfig::with_redis).
    pub redis_address: SocketAddr,
    /// The node listens here if the cluster has the option
    /// [`ClusterConfig::with_dynamodb`](super::ClusterConfig::with_dynamodb).
    pub dynamodb_address: SocketAddr,
    /// Open only with [`ClusterConfig::with_sqs`](super::ClusterConfig::with_sqs).
    pub sqs_address: SocketAddr,
    /// Open only with [`ClusterConfig::with_s3`](super::ClusterConfig::with_s3).
    pub s3_address: SocketAddr,
    pub data_dir: PathBuf,
    pub process: Process,
    /// Fault injection points. They require
    /// [`ClusterConfig::with_fault_points`](super::ClusterConfig::with_fault_points).
    pub fault_points: FaultPoints,
    /// These require [`ClusterConfig::with_failing_files`](super::ClusterConfig::with_failing_files).
    pub failures: RuleFile,
    pub(super) client: NodeClient,
}

impl Node {
    /// A client that connects directly to this node, not through a relay.
    pub fn client(&self) -> NodeClient {
        self.client.clone()
    }

    /// A client of the library that knows only this node, without TLS.
    pub fn retrying_client(&self) -> Result<Client> {
        Ok(Client::unconnected(Config { timeout: TIMEOUT, ..Config::new([self.address.to_string()])? }))
    }

    /// A client with a new connection.
    pub fn new_client(&self) -> Result<NodeClient> {
        NodeClient::new(&self.address.to_string())
    }

    /// A new Redis connection without TLS.
    pub async fn redis(&self) -> Result<Connection> {
        Connection::open(self.redis_address).await
    }

    /// A new S3 client without TLS.
    pub fn s3(&self) -> S3Client {
        S3Client::new(self.s3_address)
    }

    /// A new SQS client without TLS.
    pub fn sqs(&self) -> SqsClient {
        SqsClient::new(self.sqs_address)
    }

    /// A new DynamoDB client without TLS.
    pub fn dynamodb(&self) -> DynamoClient {
        DynamoClient::new(self.dynamodb_address)
    }

    pub async fn http(&self, path: &str) -> Result<http::HttpResponse> {
        http::get(&self.http_address.to_string(), path).await
    }

    /// The sum of a metric over its labels.
    pub async fn metric(&self, name: &str) -> Result<u64> {
        let page = self.http("/metrics").await?.body;
        let lines = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        let values = Vec::from_iter(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()));
        ensure!(!values.is_empty(), "{} has no metric {name}", self.name);
        Ok(values.iter().sum())
    }

    pub fn is_running(&self) -> bool {
        self.process.id().is_some() && self.process.ended().is_none()
    }

    /// Whether a file in the data directory contains the end of this text. The node must be stopped.
    pub fn disk_contains(&self, text: &str) -> Result<bool> {
        let canary = text.as_bytes().last_chunk().context("the text is too short")?;
        Ok(CanarySearch::of(&[*canary])?.below(&self.data_dir)?.canaries() > 0)
    }

    /// Wait until each small file equals its second copy. A node repairs them shortly after its start.
    pub async fn wait_for_copies(&self) -> Result<()> {
        use FileKind::*;
        wait::until(&format!("the copies of the small files of {}", self.name), TIMEOUT, || async {
            for file in node_files(&self.data_dir)? {
                let path = self.data_dir.join(&file.path);
                let twin = match file.kind {
                    Identity | Sidecar | KeyHints | LoadMark | Replica => path.with_added_extension("copy"),
                    IdentityCopy | SidecarCopy | KeyHintsCopy | LoadMarkCopy | ReplicaCopy => {
                        path.with_extension("")
                    }
                    _ => continue,
                };
                ensure!(fs::read(&path)? == fs::read(twin)?, "{} differs", path.display());
            }
            Ok(())
        })
        .await
    }

    /// Delete the second copies of the small files. Afterwards, the damage of such a file is beyond repair.
    pub fn remove_copies(&self) -> Result<()> {
        remove_copies(&self.data_dir)
    }

    /// Delete the stores of all groups, but keep their logs and snapshots. Returns the number of stores.
    pub fn remove_state(&self) -> Result<usize> {
        let groups = self.data_dir.join("groups");
        if !groups.exists() {
            return Ok(0);
        }
        let mut removed = 0;
        for group in fs::read_dir(&groups).with_context(|| format!("cannot list {}", groups.display()))? {
            let store = group?.path().join("state");
            if store.exists() {
                fs::remove_dir_all(&store).with_context(|| format!("cannot remove {}", store.display()))?;
                removed += 1;
            }
        }
        Ok(removed)
    }
}

/// Like [`Node::remove_copies`], for any data directory.
pub fn remove_copies(data_dir: &Path) -> Result<()> {
    let files = elastickv_sys::dir_tree::list(data_dir).map_err(|failed| failed.error)?;
    let mut copies = files.iter().filter(|file| file.path.extension().is_some_and(|it| it == "copy"));
    Ok(copies.try_for_each(|file| fs::remove_file(&file.path))?)
}
