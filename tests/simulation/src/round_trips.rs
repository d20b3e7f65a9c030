//! Checks how many round trips the requests of `docs/performance.md` need, with 40 ms between the nodes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use elastickv::simulation::ClientConnection;
use elastickv_tests::round_trips::{
    self, DETECTION_TIME, Latencies, Load, NODES, NodePorts, ROUND_TRIP, Workload,
};
use tokio::time::sleep;

use crate::cluster::{Cluster, VOTERS};
use crate::network::{Link, Quality};
use crate::{RunOptions, keys};

#[derive(Clone, Debug, Args)]
pub struct RoundTripOptions {
    layout: Layout,
    /// Measure only the workloads whose titles contain this text.
    #[arg(long, default_value = "")]
    only: String,
    /// Chooses the leaders and the keys.
    #[arg(long, default_value_t = 0)]
    pub seed: u64,
    /// Print the logs of all nodes.
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    #[command(flatten)]
    run: RunOptions,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Layout {
    OneGroup,
    SixGroups,
}

pub fn run(options: &RoundTripOptions) -> Result<()> {
    let nodes = if options.layout == Layout::OneGroup { VOTERS } else { NODES };
    let settings = [vec!["--memory=4GiB".to_owned()], options.run.server_flags()].concat();
    let cluster = Cluster::new(options.seed, nodes, Quality::reliable(0..=0), settings)?;
    let result = cluster.run(exercise(cluster.clone(), options.clone()));
    cluster.abandon()?;
    result
}

async fn exercise(cluster: Arc<Cluster>, options: RoundTripOptions) -> Result<()> {
    let (mut workloads, nodes) = prepare(&cluster, options.layout).await?;
    let mut missed = Vec::new();
    workloads.retain(|workload| workload.title().contains(&options.only));
    for workload in workloads {
        for Load { clients, target } in workload.loads() {
            // The latencies of these requests vary more, so their median needs a larger sample.
            let varies = workload.is_contended() || workload == Workload::IndexedItem;
            let length = if varies { 100 } else { 8 * target.ceil() as u32 }.min(100);
            let measured = round_trips::measure(workload, &nodes, clients, length).await;
            let Latencies { median, p99, fairness } = measured.context(workload.title())?;
            let title = workload.title();
            println!(
                "{title}, {clients} clients: {median:.2}, p99 {p99:.2}, fairness {fairness:.2}, target {target}"
            );
            if median > target || fairness < 1.0 / 3.0 {
                missed.push(title);
            }
        }
    }
    ensure!(missed.is_empty(), "too many round trips: {missed:?}");
    Ok(())
}

async fn prepare(cluster: &Arc<Cluster>, layout: Layout) -> Result<(Vec<Workload>, Vec<NodePorts>)> {
    cluster.form().await?;
    keys::encrypt(cluster).await?;
    let name =
        cluster.call_leader("the leader", |client| async move { client.status().await }).await?.leader_id;
    let leader = cluster.named(&name).context("there is no leader")?.host;
    let [redis, dynamodb, s3] = [ClientConnection::Redis, ClientConnection::Dynamodb, ClientConnection::S3]
        .map(|it| cluster.endpoints(it));
    let ports = cluster.clients().into_iter().zip(redis).zip(dynamodb).zip(s3);
    let nodes =
        Vec::from_iter(ports.map(|(((grpc, redis), dynamodb), s3)| NodePorts { grpc, redis, dynamodb, s3 }));
    let of_leader = nodes.get(leader.0 - 1).context("the leader has no ports")?.clone();
    round_trips::create_resources(&of_leader).await?;
    if layout == Layout::SixGroups {
        round_trips::spread(&cluster.ranges(), &of_leader.grpc).await?;
    }
    for from in &cluster.nodes {
        // Otherwise, a few syncs stall for several round trips.
        from.state().disk.set_sync_time(Duration::from_millis(1));
        for to in &cluster.nodes {
            cluster
                .network
                .set_added_delay(Link { from: from.host, to: to.host }, ROUND_TRIP.as_millis() as u64 / 2);
        }
    }
    sleep(DETECTION_TIME).await;
    Ok(match layout {
        Layout::OneGroup => (Workload::IN_ONE_GROUP.into(), vec![of_leader]),
        Layout::SixGroups => (Workload::ACROSS_GROUPS.into(), nodes),
    })
}
