//! Measures requests in round trips between the nodes (`docs/performance.md`). The benchmark and the simulation share it.

use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use rand::distr::{Alphanumeric, SampleString};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::client::{NodeClient, RangeAdmin, request_id};
use crate::dynamodb::{DynamoClient, simple_table};
use crate::endpoint::Endpoint;
use crate::partitions;
use crate::redis::Connection;
use crate::s3::S3Client;

pub const ROUND_TRIP: Duration = Duration::from_millis(40);
/// A leader needs this long to notice that its links have become long.
pub const DETECTION_TIME: Duration = Duration::from_secs(7);
/// Requests across groups use this many nodes and data groups.
pub const NODES: usize = 6;
const KEYS: u32 = 1_000_000;
const VALUE_BYTES: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Workload {
    Put,
    Set,
    Incr,
    PutItem,
    SmallObject,
    LargeObject,
    Mget,
    Mset,
    Pipeline,
    IndexedItem,
    ContendedMset,
    ContendedIncrements,
}

/// A number of clients, and the target for the median of their requests.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub clients: usize,
    pub target: f64,
}

impl Workload {
    /// These run on the leader of the only group.
    pub const IN_ONE_GROUP: [Self; 6] =
        [Self::Put, Self::Set, Self::Incr, Self::PutItem, Self::SmallObject, Self::LargeObject];
    /// These run on all nodes. The contended ones come last, because their referrals outlast them.
    pub const ACROSS_GROUPS: [Self; 6] = [
        Self::Mget,
        Self::Mset,
        Self::Pipeline,
        Self::IndexedItem,
        Self::ContendedMset,
        Self::ContendedIncrements,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Self::Put => "gRPC PUT",
            Self::Set => "`SET`",
            Self::Incr => "`INCR` of one key",
            Self::PutItem => "`PutItem`",
            Self::SmallObject => "S3 PUT of 100 bytes",
            Self::LargeObject => "S3 PUT of 16 MiB",
            Self::Mget => "`MGET` of four keys",
            Self::Mset => "`MSET` of four keys",
            Self::Pipeline => "16 pipelined `SET`s",
            Self::IndexedItem => "`PutItem` with a global index",
            Self::ContendedMset => "`MSET` of four among 100 keys",
            Self::ContendedIncrements => "`MULTI` with four `INCR`s among 100 keys",
        }
    }

    pub fn loads(self) -> Vec<Load> {
        let loads: &[(usize, f64)] = match self {
            Self::Put | Self::Set | Self::Incr | Self::PutItem | Self::SmallObject => {
                &[(1, 1.25), (48, 1.25)]
            }
            Self::LargeObject => &[(1, 15.0)],
            Self::Mget => &[(1, 2.25), (48, 2.25)],
            Self::Mset | Self::Pipeline | Self::IndexedItem => &[(1, 4.25), (48, 5.5)],
            Self::ContendedMset | Self::ContendedIncrements => &[(144, 15.0)],
        };
        loads.iter().map(|&(clients, target)| Load { clients, target }).collect()
    }

    pub fn is_contended(self) -> bool {
        matches!(self, Self::ContendedMset | Self::ContendedIncrements)
    }
}

/// The ports of one node.
#[derive(Clone, Debug)]
pub struct NodePorts {
    pub grpc: NodeClient,
    pub redis: Endpoint,
    pub dynamodb: Endpoint,
    pub s3: Endpoint,
}

/// Latencies in round trips.
#[derive(Clone, Copy, Debug)]
pub struct Latencies {
    pub median: f64,
    pub p99: f64,
    /// The requests of the slowest client, divided by those of the fastest.
    pub fairness: f64,
}

pub async fn create_resources(node: &NodePorts) -> Result<()> {
    let mut indexed = simple_table("indexed");
    indexed["AttributeDefinitions"] =
        ["pk", "text"].map(|name| json!({"AttributeName": name, "AttributeType": "S"})).into();
    indexed["GlobalSecondaryIndexes"] = json!([{
        "IndexName": "by-text",
        "KeySchema": [{"AttributeName": "text", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "KEYS_ONLY"},
    }]);
    for table in [simple_table("plain"), indexed] {
        DynamoClient::new(node.dynamodb.clone()).create_table(table).await?;
    }
    S3Client::new(node.s3.clone()).run("PUT /files", "").await?;
    // An index has no rows before its first item.
    Client::connect(node).await?.send(Workload::IndexedItem).await
}

/// Gives each of the nodes `n1` to `n6` a group with an equal part of all keys. `leader` leads the only group.
pub async fn spread(admin: &RangeAdmin, leader: &NodeClient) -> Result<()> {
    let replicas = |first| [0, 1, 2].map(|offset| format!("n{}", (first + offset) % NODES + 1));
    let mut starts = partitions::redis_parts(NODES);
    for dataset in partitions::datasets(leader).await? {
        starts.extend(partitions::dataset_parts(&dataset, NODES));
    }
    admin.pause().await?;
    admin.spread(&starts, &Vec::from_iter((0..NODES).map(replicas))).await.map(drop)
}

/// Runs a workload on these nodes for a number of round trips. Any error of a request is an error.
pub async fn measure(
    workload: Workload,
    nodes: &[NodePorts],
    clients: usize,
    round_trips: u32,
) -> Result<Latencies> {
    let connecting = Vec::from_iter(nodes.iter().cycle().take(clients).map(Client::connect));
    let clients = try_join_all(connecting).await?;
    let call = move |mut client: Client| async move { client.send(workload).await.map(|()| client) };
    measure_calls(clients, round_trips, call).await
}

/// Each client repeats `call` without a pause. Its first call opens connections, and does not count.
pub async fn measure_calls<C, F: Future<Output = Result<C>>>(
    clients: Vec<C>,
    round_trips: u32,
    call: impl Fn(C) -> F,
) -> Result<Latencies> {
    let end = Instant::now() + ROUND_TRIP * round_trips;
    let call = &call;
    let run = |mut client: C| async move {
        // Clients that began together would always share one batch.
        sleep(ROUND_TRIP.mul_f64(rand::random())).await;
        client = call(client).await?;
        let mut latencies = Vec::new();
        while latencies.is_empty() || Instant::now() < end {
            let began = Instant::now();
            client = call(client).await?;
            latencies.push(began.elapsed().div_duration_f64(ROUND_TRIP));
        }
        anyhow::Ok(latencies)
    };
    let by_client = try_join_all(Vec::from_iter(clients.into_iter().map(run))).await?;
    let counts = || by_client.iter().map(Vec::len);
    let fairness = counts().min().unwrap_or(0) as f64 / counts().max().unwrap_or(1) as f64;
    let mut all = by_client.concat();
    all.sort_by(f64::total_cmp);
    let percentile = |percent| all.get(all.len() * percent / 100).copied().context("there is no client");
    Ok(Latencies { median: percentile(50)?, p99: percentile(99)?, fairness })
}

struct Client {
    grpc: NodeClient,
    redis: Connection,
    dynamodb: DynamoClient,
    s3: S3Client,
}

impl Client {
    async fn connect(node: &NodePorts) -> Result<Self> {
        Ok(Self {
            grpc: node.grpc.clone(),
            redis: Connection::open(node.redis.clone()).await?,
            dynamodb: DynamoClient::new(node.dynamodb.clone()),
            s3: S3Client::new(node.s3.clone()),
        })
    }

    async fn send(&mut self, workload: Workload) -> Result<()> {
        let key = |among: u32| rand::random_range(0..among).to_string();
        let value = || Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES);
        let set = || format!("SET {} {}", key(KEYS), value());
        let mset =
            |among| format!("MSET {}", [(); 4].map(|()| format!("{} {}", key(among), value())).join(" "));
        let lines = match workload {
            Workload::Put => {
                self.grpc.put(key(KEYS).into(), value().into(), request_id()).await?;
                return Ok(());
            }
            Workload::PutItem | Workload::IndexedItem => {
                let table = if workload == Workload::PutItem { "plain" } else { "indexed" };
                let item = json!({"pk": {"S": key(KEYS)}, "text": {"S": value()}});
                return self
                    .dynamodb
                    .run("PutItem", json!({"TableName": table, "Item": item}))
                    .await
                    .map(drop);
            }
            Workload::SmallObject | Workload::LargeObject => {
                let body =
                    if workload == Workload::SmallObject { value().into() } else { vec![b'x'; 16 << 20] };
                return self.s3.run(&format!("PUT /files/{}", key(KEYS)), body).await.map(drop);
            }
            Workload::Set => vec![set()],
            Workload::Incr => vec!["INCR counter".to_owned()],
            Workload::Mget => vec![format!("MGET {}", [KEYS; 4].map(key).join(" "))],
            Workload::Mset => vec![mset(KEYS)],
            Workload::ContendedMset => vec![mset(100)],
            Workload::Pipeline => (0..16).map(|_| set()).collect(),
            Workload::ContendedIncrements => {
                let increments = [(); 4].map(|()| format!("INCR counter-{}", key(100)));
                [&["MULTI".to_owned()][..], &increments, &["EXEC".to_owned()]].concat()
            }
        };
        let commands: Vec<Vec<&str>> =
            Vec::from_iter(lines.iter().map(|line| Vec::from_iter(line.split(' '))));
        self.redis.pipeline(&commands).await?.into_iter().try_for_each(|reply| reply.success().map(drop))
    }
}
