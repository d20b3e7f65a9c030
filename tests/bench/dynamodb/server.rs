//! The servers that speak the DynamoDB protocol.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::dynamodb::{DynamoClient, Dynoxide};
use elastickv_tests::node_js::NodeJs;
use elastickv_tests::ports;
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;

use crate::elastickv;
use crate::medium::Medium;

/// Dropping this value kills the processes.
#[derive(Debug)]
pub struct DynamoServer {
    pub name: &'static str,
    /// What happens to a write before the server acknowledges it.
    pub durability: &'static str,
    pub address: SocketAddr,
    processes: Processes,
}

#[derive(Debug)]
enum Processes {
    Elastickv(Box<Cluster>),
    Dynoxide(Box<Dynoxide>),
    Dynalite { process: Box<Process>, _data: Scratch },
}

impl DynamoServer {
    pub async fn one_node(medium: Medium) -> Result<Self> {
        Self::elastickv("elastickv, 1 node", "encrypted, synced to the Raft log", 1, medium).await
    }

    pub async fn three_nodes(medium: Medium) -> Result<Self> {
        Self::elastickv("elastickv, 3 nodes", "encrypted, synced to the Raft logs of two nodes", 3, medium)
            .await
    }

    /// Items are in a data group, and the definitions of tables are in the control group.
    pub async fn two_groups(medium: Medium) -> Result<Self> {
        let server = Self { name: "elastickv, 3 nodes, 2 groups", ..Self::three_nodes(medium).await? };
        if let Processes::Elastickv(cluster) = &server.processes {
            let (admin, item_rows) = (cluster.ranges(), [b"\xff\xffi", b"\xff\xffj"]);
            admin.pause().await?;
            admin.split(&item_rows).await?;
            admin.move_key(item_rows[0], &["n1", "n2", "n3"]).await?;
        }
        Ok(server)
    }

    async fn elastickv(
        name: &'static str,
        durability: &'static str,
        nodes: usize,
        medium: Medium,
    ) -> Result<Self> {
        let cluster =
            elastickv::cluster_config(medium)?.nodes(nodes).encrypted().with_dynamodb().start().await?;
        cluster.encrypt().await?;
        let address = elastickv::leader(&cluster).await?.dynamodb_address;
        Ok(Self { name, durability, address, processes: Processes::Elastickv(Box::new(cluster)) })
    }

    pub async fn dynoxide(medium: Medium) -> Result<Self> {
        let data = Scratch::under(&medium.dir()?, "dynoxide")?;
        let server = Dynoxide::start_with_file(data).await?;
        Ok(Self {
            name: "dynoxide",
            durability: "plaintext, synced to the write-ahead log of SQLite",
            address: server.address,
            processes: Processes::Dynoxide(Box::new(server)),
        })
    }

    pub async fn dynalite(medium: Medium) -> Result<Self> {
        let (node, address) = (NodeJs::install("node/dynalite")?, ports::free()?);
        let data = Scratch::under(&medium.dir()?, "dynalite")?;
        let process = Process::new(ProcessConfig {
            name: "dynalite".to_owned(),
            arguments: vec![
                node.modules.join("dynalite/cli.js").into(),
                format!("--host={}", address.ip()).into(),
                format!("--port={}", address.port()).into(),
                format!("--path={}", data.path().join("leveldb").display()).into(),
            ],
            binary: node.program,
            environment: Vec::new(),
            log: data.path().join("dynalite.log"),
        });
        process.start()?;
        let probe = || async { DynamoClient::new(address).run("ListTables", json!({})).await };
        wait::until("dynalite to answer", TIMEOUT, probe).await.with_context(|| process.log_tail())?;
        Ok(Self {
            name: "dynalite",
            durability: "plaintext, written to the log of LevelDB but not synced; a power failure loses writes",
            address,
            processes: Processes::Dynalite { process: Box::new(process), _data: data },
        })
    }

    pub fn process_ids(&self) -> Vec<u32> {
        match &self.processes {
            Processes::Elastickv(cluster) => {
                cluster.nodes().iter().filter_map(|node| node.process.id()).collect()
            }
            Processes::Dynoxide(server) => Vec::from_iter(server.process.id()),
            Processes::Dynalite { process, .. } => Vec::from_iter(process.id()),
        }
    }

    /// Fails if an elastickv node has crashed.
    pub async fn end(self) -> Result<()> {
        if let Processes::Elastickv(cluster) = self.processes { cluster.finish().await } else { Ok(()) }
    }
}
