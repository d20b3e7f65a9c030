//! How the capacity of an encrypted cluster grows from three nodes to nine.
//!
//! All nodes share one machine, so the total throughput cannot grow. The measure is the number of requests per CPU
//! second of the busiest node, without its idle work. With a machine for each node, that node would limit the cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::{DynamoClient, simple_table};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::cpu_seconds;
use elastickv_tests::redis::{Connection, own_keys};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{ports, test_slots, workspace};
use futures_util::future::try_join_all;
use rand::seq::IndexedRandom;
use serde::Serialize;
use serde_json::json;

use crate::load::{Caller, run_clients};
use crate::medium::Medium;
use crate::report;

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 100;
const FILLING_CLIENTS: usize = 144;
/// The balancer splits the data into at least this many ranges.
const RANGES: u64 = 48;
const BALANCE_TIMEOUT: Duration = Duration::from_secs(300);
/// The workloads of each cluster. The first one writes the keys.
const CLUSTERS: [&[Workload]; 3] = [
    &[
        Workload::Set,
        Workload::ClusterSet,
        Workload::Get,
        Workload::ClusterGet,
        Workload::HotKey,
        Workload::MsetOfFour,
    ],
    &[Workload::PutItem],
    &[Workload::PutItemWithGlobalIndex],
];

#[derive(clap::Parser, Clone, Debug)]
pub struct ScaleOutOptions {
    /// Also measure this server binary
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Seconds for each measurement
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// The number of clients of each node
    #[arg(long, default_value_t = 48)]
    clients: usize,
    /// Measure only these workloads
    #[arg(long, value_delimiter = ',')]
    only: Vec<Workload>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, clap::ValueEnum)]
pub enum Workload {
    Set,
    ClusterSet,
    Get,
    ClusterGet,
    HotKey,
    MsetOfFour,
    PutItem,
    PutItemWithGlobalIndex,
}

impl Workload {
    pub fn title(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::ClusterSet => "SET, Cluster clients",
            Self::Get => "GET",
            Self::ClusterGet => "GET, Cluster clients",
            Self::HotKey => "INCR of one hot key",
            Self::MsetOfFour => "MSET of four keys",
            Self::PutItem => "PutItem",
            Self::PutItemWithGlobalIndex => "PutItem with a global index",
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Row {
    build: &'static str,
    pub workload: Workload,
    /// Requests per CPU second of the busiest node.
    pub three_nodes: f64,
    pub nine_nodes: f64,
}

pub async fn measure_all(options: &ScaleOutOptions) -> Result<Vec<Row>> {
    let builds = [("this build", Some(workspace::plain_server()?)), ("baseline", options.baseline.clone())];
    let mut rows = Vec::new();
    for all in CLUSTERS {
        let is_chosen = |workload: &Workload| options.only.is_empty() || options.only.contains(workload);
        let workloads: Vec<_> = all.iter().copied().filter(is_chosen).collect();
        let Some(&filling) = all.first().filter(|_| !workloads.is_empty()) else { continue };
        for (build, server) in builds.iter().filter_map(|(build, server)| Some((*build, server.as_ref()?))) {
            eprintln!("measuring {workloads:?} with {build}");
            let three = measure(server, 3, filling, &workloads, options).await?;
            let nine = measure(server, 9, filling, &workloads, options).await?;
            let row =
                |(&workload, (three_nodes, nine_nodes))| Row { build, workload, three_nodes, nine_nodes };
            rows.extend(workloads.iter().zip(three.into_iter().zip(nine)).map(row));
        }
    }
    Ok(rows)
}

pub async fn run(options: ScaleOutOptions, file: &Path) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let rows = measure_all(&options).await?;
    report::print_table(rows.iter().map(|Row { build, workload, three_nodes, nine_nodes }| {
        vec![
            ("BUILD", (*build).to_owned()),
            ("WORKLOAD", workload.title().to_owned()),
            ("3 NODES", format!("{three_nodes:.0}")),
            ("9 NODES", format!("{nine_nodes:.0}")),
            ("RATIO", format!("{:.2}", nine_nodes / three_nodes)),
        ]
    }));
    report::save(file, json!({ "requests_per_cpu_second": rows }))
}

async fn measure(
    server: &Path,
    nodes: usize,
    filling: Workload,
    workloads: &[Workload],
    options: &ScaleOutOptions,
) -> Result<Vec<f64>> {
    let time = Duration::from_secs(options.seconds);
    let config = ClusterConfig::with_server_defaults("bench", server.to_owned()).below(Medium::Tmpfs.dir()?);
    let config = config.setting("election-timeout", "3s").setting("request-timeout", "30s");
    let cluster_ports = (0..nodes).map(|_| ports::free()).collect::<Result<Vec<_>, _>>()?;
    let flags = |index: NodeIndex| {
        Vec::from_iter(cluster_ports.get(index.0).map(|port| format!("--redis-cluster-listen={port}")))
    };
    let cluster = config.encrypted().with_redis().with_dynamodb().start_with_arguments(nodes, flags).await?;
    cluster.encrypt().await?;
    fill(&cluster, filling).await?;
    if nodes > 3 {
        distribute(&cluster).await?;
    }
    let processes = || cluster.nodes().iter().filter_map(|node| node.process.id());
    let cpu = async || processes().map(|id| cpu_seconds(&[id])).collect::<Result<Vec<_>>>();
    let (_, before, after) = run_clients(Vec::<Client>::new(), time, time, cpu).await?;
    let idle = report::median(after.iter().zip(before).map(|(after, before)| after - before));
    let mut results = Vec::new();
    for &workload in workloads {
        let entries = cluster.nodes().iter().cycle().take(nodes * options.clients);
        let mut clients = try_join_all(entries.map(|node| Client::connect(node, workload))).await?;
        if matches!(workload, Workload::ClusterSet | Workload::ClusterGet) {
            connect_to_owners(&mut clients, &cluster_ports).await?;
        }
        let (load, before, after) = run_clients(clients, time / 4, time, cpu).await?;
        if let Some(error) = &load.first_error {
            eprintln!(
                "{workload:?} on {nodes} nodes: {} requests have failed, first with: {error}",
                load.errors
            );
        }
        let busiest = after.iter().zip(before).map(|(after, before)| after - before).fold(0.0, f64::max);
        results.push(load.operations as f64 / (busiest - idle));
    }
    cluster.finish().await?;
    Ok(results)
}

async fn fill(cluster: &Cluster, workload: Workload) -> Result<()> {
    let (leader, mut table) = (crate::elastickv::leader(cluster).await?, simple_table("bench"));
    if workload == Workload::PutItemWithGlobalIndex {
        table = json!({
            "TableName": "bench",
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
            "AttributeDefinitions": (["pk", "text"].map(|name| json!({"AttributeName": name, "AttributeType": "S"}))),
            "GlobalSecondaryIndexes": [{
                "IndexName": "by-text",
                "KeySchema": [{"AttributeName": "text", "KeyType": "HASH"}],
                "Projection": {"ProjectionType": "KEYS_ONLY"},
            }],
        });
    }
    if workload != Workload::Set {
        leader.dynamodb().create_table(table).await?;
    }
    let write = async |first: u64| {
        let mut client = Client::connect(leader, workload).await?;
        for key in (first..KEYS).step_by(FILLING_CLIENTS) {
            client.use_key(key).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..FILLING_CLIENTS as u64).map(write)).await.map(drop)
}

async fn distribute(cluster: &Cluster) -> Result<()> {
    let admin = cluster.ranges();
    admin.pause().await?;
    let status = admin
        .wait_for("the size of the data", BALANCE_TIMEOUT, |status| status.unmeasured_ranges == 0)
        .await?;
    let bytes = status.nodes.iter().map(|node| node.bytes).max().unwrap_or(0).max(KEYS * VALUE_BYTES as u64);
    let (range_bytes, paused) = (Some(bytes / RANGES), Some(false));
    admin.configure(v1::ConfigurePlacementRequest { range_bytes, paused, ..Default::default() }).await?;
    let status = admin.wait_until_balanced(BALANCE_TIMEOUT).await?;
    ensure!(status.groups.len() >= 9, "there are only {} groups", status.groups.len());
    admin.pause().await
}

/// Each client uses the keys of one node. A node gets clients in proportion to its keys.
async fn connect_to_owners(clients: &mut [Client], ports: &[SocketAddr]) -> Result<()> {
    let own = wait::until("the slots", TIMEOUT, || own_keys(ports, KEYS)).await?;
    let owners = ports.iter().zip(&own).flat_map(|owner| std::iter::repeat_n(owner, owner.1.len()));
    for ((port, keys), client) in owners.step_by((KEYS as usize / clients.len()).max(1)).zip(clients) {
        (client.redis, client.keys) = (Connection::open(*port).await?, keys.clone());
    }
    Ok(())
}

struct Client {
    workload: Workload,
    keys: Vec<u64>,
    redis: Connection,
    dynamodb: DynamoClient,
}

impl Client {
    async fn connect(node: &Node, workload: Workload) -> Result<Self> {
        Ok(Self {
            workload,
            keys: (0..KEYS).collect(),
            redis: node.redis().await?,
            dynamodb: node.dynamodb(),
        })
    }

    async fn use_key(&mut self, key: u64) -> Result<()> {
        let value = hex::encode([(); VALUE_BYTES / 2].map(|()| rand::random::<u8>()));
        let line = match self.workload {
            Workload::Set | Workload::ClusterSet => format!("SET {key} {value}"),
            Workload::Get | Workload::ClusterGet => format!("GET {key}"),
            Workload::HotKey => "INCR counter".to_owned(),
            Workload::MsetOfFour => {
                (0..4).fold("MSET".to_owned(), |line, n| format!("{line} {} {value}", (key + n * 997) % KEYS))
            }
            Workload::PutItem | Workload::PutItemWithGlobalIndex => {
                let item = json!({"pk": {"S": key.to_string()}, "text": {"S": value}});
                return self
                    .dynamodb
                    .run("PutItem", json!({"TableName": "bench", "Item": item}))
                    .await
                    .map(drop);
            }
        };
        self.redis.run(&line).await?.success().map(drop)
    }
}

impl Caller for Client {
    async fn call(&mut self) -> Result<()> {
        let key = *self.keys.choose(&mut rand::rng()).context("no keys")?;
        self.use_key(key).await
    }
}
