//! How many round trips a request needs, if relays delay all traffic between the nodes.
//!
//! The time for computing counts too, so a busy cluster needs enough cores. The simulation checks the pure counts in the gate.

use anyhow::{Context, Result};
use bytes::Bytes;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::links::{LinkState, Links, NodeIndex};
use elastickv_tests::round_trips::{self, DETECTION_TIME, Latencies, NODES, NodePorts, ROUND_TRIP, Workload};
use elastickv_tests::{test_slots, workspace};
use tokio::time::sleep;

use crate::etcd::{self, Etcd};
use crate::grpc::GrpcConnection;
use crate::medium::Medium;
use crate::report::Row;
use crate::{elastickv, machine, page};

/// The length of each measurement.
const ROUND_TRIPS: u32 = 150;
const DELAY: LinkState = LinkState::Delayed(ROUND_TRIP.checked_div(2).unwrap());

pub async fn run() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let table = measure().await?;
    print!("{table}");
    page::update(&[("round-trips", table)])
}

/// Returns the table of `docs/performance.md`.
pub async fn measure() -> Result<String> {
    let mut rows = vec![measure_etcd().await?];
    for (nodes, workloads) in [(3, Workload::IN_ONE_GROUP), (NODES, Workload::ACROSS_GROUPS)] {
        let (cluster, ports) = start(nodes).await?;
        for workload in workloads {
            let mut cells = Vec::new();
            for load in workload.loads() {
                let measured = round_trips::measure(workload, &ports, load.clients, ROUND_TRIPS).await;
                let latencies = measured.context(workload.title())?;
                eprintln!("{}, {load:?}: {latencies:.2?}", workload.title());
                cells.push((load.clients, latencies));
            }
            rows.push(row(workload.title(), nodes, &cells));
        }
        cluster.finish().await?;
    }
    let (commit, profile) = (machine::commit(), workspace::profile());
    Ok(format!("{}\nMeasured at commit {commit}, with the profile `{profile}`.\n", page::table(&rows)))
}

fn row(title: &str, nodes: usize, cells: &[(usize, Latencies)]) -> Row {
    let cell = |is_busy: bool| {
        let found = cells.iter().find(|(clients, _)| (*clients > 1) == is_busy);
        found.map_or("–".to_owned(), |(_, it)| format!("{:.2} ({:.1})", it.median, it.p99))
    };
    vec![
        ("request", title.to_owned()),
        ("nodes", nodes.to_string()),
        ("1 client", cell(false)),
        ("busy", cell(true)),
    ]
}

fn ports_of(node: &Node) -> NodePorts {
    NodePorts {
        grpc: node.client(),
        redis: node.redis_address.into(),
        dynamodb: node.dynamodb_address.into(),
        s3: node.s3_address.into(),
    }
}

/// Also returns the nodes that get the requests.
async fn start(nodes: usize) -> Result<(Cluster, Vec<NodePorts>)> {
    // Only the testing server shows the keys of a table, at which it must be split.
    let config = ClusterConfig::with_server_defaults("bench", workspace::testing_server()?);
    let config = config.below(Medium::Tmpfs.dir()?).encrypted().with_links();
    let cluster = config.with_redis().with_dynamodb().with_s3().start_with_learners(nodes).await?;
    cluster.encrypt().await?;
    let leader = ports_of(elastickv::leader(&cluster).await?);
    round_trips::create_resources(&leader).await?;
    let ports = if nodes == NODES {
        round_trips::spread(&cluster.ranges(), &leader.grpc).await?;
        cluster.nodes().iter().map(ports_of).collect()
    } else {
        vec![leader]
    };
    let all = cluster.node_indexes();
    cluster.links()?.set_between(&all, &all, DELAY);
    sleep(DETECTION_TIME).await;
    Ok((cluster, ports))
}

async fn measure_etcd() -> Result<Row> {
    let links = Links::default();
    let cluster = Etcd::start_with_links(Medium::Tmpfs, Some(&links), |_| {}).await?;
    let all = [0, 1, 2].map(NodeIndex);
    links.set_between(&all, &all, DELAY);
    let connection = GrpcConnection::open(&cluster.leader().await?).await?;
    let put = async |mut connection: GrpcConnection| {
        let key = rand::random::<u32>().to_string().into();
        etcd::put(&mut connection, key, Bytes::from_static(&[b'x'; 100])).await.map(|()| connection)
    };
    let mut cells = Vec::new();
    for load in Workload::Put.loads() {
        let clients = vec![connection.clone(); load.clients];
        cells.push((load.clients, round_trips::measure_calls(clients, ROUND_TRIPS, put).await?));
    }
    cluster.end().await?;
    Ok(row("etcd PUT", all.len(), &cells))
}
