//! Three etcd servers with default settings, and the few API messages that the load needs.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use elastickv_tests::links::{Links, NodeIndex};
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{debian, http, ports};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::grpc::GrpcConnection;
use crate::load::{VALUE_BYTES, key, random_value};
use crate::medium::Medium;
use crate::metrics::{self, Timings};

const NODES: usize = 3;
const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// etcd's storage engine syncs twice per commit: the data pages, then the meta page.
const SYNCS_PER_COMMIT: f64 = 2.0;

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<EtcdKeyValue>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct EtcdKeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

pub async fn put(connection: &mut GrpcConnection, key: Bytes, value: Bytes) -> Result<()> {
    let response: PutResponse = connection.call(PUT, PutRequest { key, value }).await?;
    response.header.map(|_| ()).context("etcd answered without a header")
}

/// Write the rows `0..rows` in transactions.
pub async fn fill(leader: &str, rows: u64) -> Result<()> {
    const BATCH_ROWS: u64 = 128;
    let (mut connection, mut random) = (GrpcConnection::open(leader).await?, StdRng::seed_from_u64(rows));
    for first in (0..rows).step_by(BATCH_ROWS as usize) {
        let put = |row| PutRequest { key: key(row), value: random_value(VALUE_BYTES, &mut random) };
        let success = (first..rows.min(first + BATCH_ROWS)).map(put).map(|put| RequestOp { put: Some(put) });
        connection.call::<()>(TXN, TxnRequest { success: success.collect() }).await?;
    }
    Ok(())
}

pub async fn get(connection: &mut GrpcConnection, key: Bytes) -> Result<bool> {
    let response: RangeResponse = connection.call(RANGE, RangeRequest { key }).await?;
    Ok(response.kvs.first().is_some_and(|found| !found.value.is_empty()))
}

#[derive(Debug)]
struct EtcdNode {
    address: String,
    process: Process,
}

#[derive(Debug)]
pub struct Etcd {
    nodes: Vec<EtcdNode>,
    _scratch: Scratch,
}

pub fn program() -> Result<PathBuf> {
    debian::require("etcd", "etcd-server")?;
    Ok("etcd".into())
}

impl Etcd {
    /// `prepare` can change the command of each node.
    pub async fn start(medium: Medium, prepare: impl Fn(&mut ProcessConfig)) -> Result<Self> {
        Self::start_with_links(medium, None, prepare).await
    }

    /// With `links`, the members reach each other through relays.
    pub async fn start_with_links(
        medium: Medium,
        links: Option<&Links>,
        prepare: impl Fn(&mut ProcessConfig),
    ) -> Result<Self> {
        let scratch = Scratch::under(&medium.dir()?, "etcd")?;
        let peers = (1..=NODES).map(|number| Ok((format!("e{number}"), ports::free()?)));
        let peers = peers.collect::<Result<Vec<_>>>()?;
        let members: Vec<_> = peers.iter().map(|(name, peer)| format!("{name}=http://{peer}")).collect();
        let mut nodes = Vec::new();
        for (index, (name, peer)) in peers.into_iter().enumerate() {
            let client = ports::free()?;
            let mut listener = peer;
            if let Some(links) = links {
                listener = ports::free()?;
                links.start_relay(NodeIndex(index), peer, listener).await?;
            }
            let arguments = [
                format!("--name={name}"),
                format!("--data-dir={}", scratch.path().join(&name).display()),
                format!("--listen-client-urls=http://{client}"),
                format!("--advertise-client-urls=http://{client}"),
                format!("--listen-peer-urls=http://{listener}"),
                format!("--initial-advertise-peer-urls=http://{peer}"),
                format!("--initial-cluster={}", members.join(",")),
                "--initial-cluster-token=bench".to_owned(),
                "--initial-cluster-state=new".to_owned(),
            ];
            let process = Process::new(ProcessConfig {
                log: scratch.path().join(format!("{name}.log")),
                name,
                binary: program()?,
                arguments: arguments.map(Into::into).into(),
                environment: Vec::new(),
            });
            process.change(&prepare);
            process.start()?;
            links.inspect(|links| links.set_process(NodeIndex(index), process.id()));
            nodes.push(EtcdNode { address: client.to_string(), process });
        }
        let etcd = Self { nodes, _scratch: scratch };
        etcd.leader().await?;
        Ok(etcd)
    }

    pub async fn leader(&self) -> Result<String> {
        wait::until("etcd to elect a leader", TIMEOUT, || async {
            for node in &self.nodes {
                if let Some(status) = node.process.ended() {
                    let message = format!("etcd ended with {status}\n{}", node.process.log_tail());
                    return Err(wait::PermanentError(message).into());
                }
                let mut connection = GrpcConnection::open(&node.address).await?;
                let status: StatusResponse =
                    tokio::time::timeout(STATUS_TIMEOUT, connection.call(STATUS, ())).await??;
                let member_id = status.header.context("no header")?.member_id;
                if status.leader != 0 && status.leader == member_id {
                    return Ok(node.address.clone());
                }
            }
            Err(anyhow!("no leader"))
        })
        .await
    }

    pub fn processes(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| node.process.id()).collect()
    }

    pub async fn syncs(&self) -> Result<u64> {
        let mut syncs = 0.0;
        for node in &self.nodes {
            let page = http::get(&node.address, "/metrics").await?;
            let count =
                |name: &str| metrics::value(&page.body, name).with_context(|| format!("etcd has no {name}"));
            syncs += count("etcd_disk_wal_fsync_duration_seconds_count")?;
            syncs += SYNCS_PER_COMMIT * count("etcd_disk_backend_commit_duration_seconds_count")?;
        }
        Ok(syncs as u64)
    }

    pub async fn timings(&self) -> Result<Timings> {
        let page = http::get(&self.leader().await?, "/metrics").await?;
        Ok(metrics::timings(&page.body, "etcd_disk_"))
    }

    pub async fn end(self) -> Result<()> {
        for node in &self.nodes {
            // etcd is ended by the signal, so it has no exit code to check.
            node.process.terminate(TIMEOUT).await?;
        }
        Ok(())
    }
}
