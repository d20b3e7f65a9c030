//! The cost of many ranges on three nodes, compared with a server that has no ranges.
//!
//! Both clusters run at the same time, and the load alternates between them ([`turns`]). A missed target does not
//! change the exit code.

pub mod builds;
mod layout;
mod transactions;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use elastickv_tests::client::Client;
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::{test_slots, workspace};
use serde::Serialize;
use serde_json::json;

use self::layout::Layout;
use self::transactions::TransactionClient;
use crate::load::{LoadGenerator, LoadOperation, LoadShape, key};
use crate::medium::Medium;
use crate::resource_usage::{cpu_seconds, mib};
use crate::store::StoreKind;
use crate::turns::{self, Ratio, Turn};
use crate::verdict::Limit::{AtLeast, AtMost};
use crate::verdict::Verdict;
use crate::{elastickv, report};

const DISTRIBUTED: Layout = Layout { ranges: 64, is_distributed: true };
const IDLE: Layout = Layout { ranges: 1000, is_distributed: false };

#[derive(clap::Args, Clone, Debug, Serialize)]
pub struct RangesOptions {
    /// Server binary to compare with: a release build of a version without ranges
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    baseline: PathBuf,
    /// Run only these parts
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Numbers of ranges in the part `one-group`
    #[arg(long, value_delimiter = ',', default_value = "1,8,64,512")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=IDLE.ranges))]
    ranges: Vec<u64>,
    /// Workloads in the parts `one-group` and `three-groups`
    #[arg(long, value_enum, value_delimiter = ',', default_value = "get,put,transaction")]
    workloads: Vec<Workload>,
    /// Pairs of turns for each comparison
    #[arg(long, default_value_t = 10, default_value_if("quick", "true", "1"))]
    pairs: usize,
    /// Number of keys
    #[arg(long, default_value_t = 50_000, default_value_if("quick", "true", "2000"))]
    #[arg(value_parser = clap::value_parser!(u64).range(IDLE.ranges..))]
    keys: u64,
    /// Seconds to measure the idle cluster
    #[arg(long, default_value_t = 10, default_value_if("quick", "true", "2"))]
    idle_seconds: u64,
    /// Medium for the data directories
    #[arg(long, value_enum, default_value_t = Medium::Tmpfs)]
    medium: Medium,
    /// Make a short trial run
    #[arg(long)]
    quick: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Serialize)]
enum Part {
    OneGroup,
    ThreeGroups,
    Latency,
    Idle,
}

/// The nodes that the clients connect to.
#[derive(Clone, Copy, Debug, Serialize)]
enum Entry {
    /// The leader of the control group. It forwards the requests for the groups that it does not lead.
    Leader,
    /// The other members of the control group. They forward all requests for that group.
    Followers,
    AllNodes,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, Serialize)]
enum Workload {
    Put,
    Get,
    /// `Begin` and `Commit`, for two keys of one range.
    Transaction,
}

#[derive(Debug, Serialize)]
struct ThroughputCell {
    layout: Layout,
    entry: Entry,
    workload: Workload,
    per_second: f64,
    baseline_per_second: f64,
    throughput: Ratio,
    /// CPU time per operation, for all turns together. A median would ignore the few turns with a large compaction.
    servers_cpu: f64,
}

#[derive(Debug, Default, Serialize)]
struct Results {
    throughput: Vec<ThroughputCell>,
    verdicts: Vec<Verdict>,
}

pub async fn run(options: RangesOptions, file: &Path) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let mut results = Results::default();
    let measured = Box::pin(results.measure(&options)).await;
    report::print_table(results.throughput.iter().map(ThroughputCell::columns));
    println!();
    report::print_table(results.verdicts.iter().map(Verdict::columns));
    measured?;
    report::save(file, json!({ "settings": options, "results": results }))
}

impl Results {
    async fn measure(&mut self, options: &RangesOptions) -> Result<()> {
        let runs = |part| options.only.is_empty() || options.only.contains(&part);
        let one_group = options.ranges.iter().map(|&ranges| Layout { ranges, is_distributed: false });
        let one_group = one_group.filter(|_| runs(Part::OneGroup));
        for layout in one_group.chain(runs(Part::ThreeGroups).then_some(DISTRIBUTED)) {
            eprintln!("measuring {}", layout.name());
            // The baseline is new each time too, because a store gets slower as it collects old versions.
            let baseline = layout::start(options.baseline.clone(), options.medium).await?;
            let cluster = layout::start(workspace::plain_server()?, options.medium).await?;
            layout.apply(&cluster, options.keys).await?;
            layout::fill(&baseline, options.keys).await?;
            layout::fill(&cluster, options.keys).await?;
            self.compare([&cluster, &baseline], layout, Entry::Leader, options).await?;
            if layout.is_distributed {
                self.compare([&cluster, &baseline], layout, Entry::AllNodes, options).await?;
            }
            baseline.finish().await?;
            cluster.finish().await?;
        }
        if runs(Part::Latency) {
            eprintln!("measuring the latency of transactions");
            self.measure_latency(options).await?;
        }
        if runs(Part::Idle) {
            eprintln!("measuring {} idle ranges", IDLE.ranges);
            self.measure_idle(options).await?;
        }
        Ok(())
    }

    async fn compare(
        &mut self,
        clusters: [&Cluster; 2],
        layout: Layout,
        entry: Entry,
        options: &RangesOptions,
    ) -> Result<()> {
        for &workload in &options.workloads {
            let cell =
                ThroughputCell::measure(clusters, layout, entry, workload, options.keys, options.pairs)
                    .await?;
            if let Some((_, limit)) =
                [(1, 0.98), (64, 0.95)].into_iter().find(|(ranges, _)| *ranges == layout.ranges)
            {
                let target = format!("{workload:?} via {entry:?}, {} / baseline", layout.name());
                self.verdicts.push(AtLeast(limit).check_median(target, cell.throughput));
            }
            self.throughput.push(cell);
        }
        Ok(())
    }

    /// One client calls the leader of the first range. So no forwarding hides the cost of the second range.
    async fn measure_latency(&mut self, options: &RangesOptions) -> Result<()> {
        let cluster = layout::start(workspace::plain_server()?, options.medium).await?;
        DISTRIBUTED.apply(&cluster, options.keys).await?;
        layout::fill(&cluster, options.keys).await?;
        let group = cluster.ranges().range_of(key(0)).await?.group_id;
        let channel = cluster.node(cluster.group_leader(group).await?).client().channel();
        let first_key = |range| DISTRIBUTED.first_key(range, options.keys);
        let servers = layout::processes(&cluster);
        for (begins, calls) in [(false, "Commit"), (true, "Begin + Commit")] {
            let turn = async |range| {
                let client =
                    TransactionClient::new(channel.clone(), 0..first_key(1), first_key(range), begins);
                Turn::measure([client], &servers).await
            };
            for (range, place) in [(1, "one group"), (DISTRIBUTED.ranges / 2, "two groups")] {
                let pairs =
                    turns::alternate_with(async || turn(range).await, async || turn(0).await, options.pairs)
                        .await?;
                let ratio = Ratio::of(pairs.iter().map(|(two, one)| two.p50_us / one.p50_us))?;
                let single = report::median(pairs.iter().map(|(_, one)| one.p50_us));
                let target = format!("p50 of {calls}, two ranges in {place} / one range ({single:.0} µs)");
                self.verdicts.push(AtMost(2.2).check_median(target, ratio));
            }
        }
        cluster.finish().await
    }

    /// The balancer chooses the groups, and it keeps running. The CPU time is the total of the busiest node.
    async fn measure_idle(&mut self, options: &RangesOptions) -> Result<()> {
        let cluster = layout::start(workspace::plain_server()?, options.medium).await?;
        layout::fill(&cluster, IDLE.ranges).await?;
        let memory =
            || cluster.nodes().iter().map(|node| node.process.resident_bytes()).collect::<Result<Vec<_>>>();
        let memory_before = memory()?;
        IDLE.apply(&cluster, IDLE.ranges).await?;
        layout::distribute(&cluster).await?;
        // The nodes still remove the rows that have moved, and measure the new groups.
        let idle_time = Duration::from_secs(options.idle_seconds);
        tokio::time::sleep(idle_time / 2).await;

        let servers = layout::processes(&cluster);
        let cpu = || servers.iter().map(|id| cpu_seconds(&[*id])).collect::<Result<Vec<_>>>();
        let (cpu_before, begun) = (cpu()?, Instant::now());
        tokio::time::sleep(idle_time).await;
        let used =
            cpu()?.into_iter().zip(cpu_before).map(|(after, before)| after - before).fold(0.0, f64::max);
        let percent = 100.0 * used / begun.elapsed().as_secs_f64();
        let grown =
            memory()?.into_iter().zip(memory_before).map(|(after, before)| after.saturating_sub(before));
        let grown = mib(grown.max().context("the cluster has no nodes")?);

        let status = cluster.ranges().status().await?;
        let groups = status.groups.iter().filter(|group| group.ranges > 0).count();
        let name = format!("{} idle ranges in {groups} groups", status.ranges);
        self.verdicts.push(AtMost(3.0).check(format!("% of a core per node, {name}"), percent));
        self.verdicts.push(AtMost(100.0).check(format!("extra MiB per node, {name}"), grown));
        cluster.finish().await
    }
}

fn cpu_per_operation(turns: &[Turn]) -> f64 {
    let cpu: f64 = turns.iter().map(|turn| turn.servers_cpu_us * turn.per_second).sum();
    cpu / turns.iter().map(|turn| turn.per_second).sum::<f64>()
}

impl Entry {
    async fn addresses(self, cluster: &Cluster) -> Result<Vec<String>> {
        let nodes: Vec<&Node> = match self {
            Self::Leader => vec![elastickv::leader(cluster).await?],
            Self::Followers => {
                let leader = elastickv::leader(cluster).await?.index;
                cluster.nodes().iter().filter(|node| node.index != leader).collect()
            }
            Self::AllNodes => cluster.nodes().iter().collect(),
        };
        Ok(nodes.iter().map(|node| node.address.to_string()).collect())
    }
}

impl Workload {
    /// Returns a function that measures one turn.
    async fn turns(
        self,
        cluster: &Cluster,
        entry: Entry,
        keys: u64,
    ) -> Result<impl AsyncFn() -> Result<Turn>> {
        let operation = if matches!(self, Self::Get) { LoadOperation::Get } else { LoadOperation::Put };
        // The number of connections is a multiple of three, so that all nodes get the same load.
        let shape = LoadShape { operation, keys, connections: 9, ..LoadShape::default() };
        let nodes = entry.addresses(cluster).await?;
        let load = LoadGenerator::connect_to_all(StoreKind::Elastickv, &nodes, shape).await?;
        let channels =
            nodes.iter().cycle().take(shape.connections).map(|node| Ok(Client::new(node)?.channel()));
        let channels = channels.collect::<Result<Vec<_>>>()?;
        let (servers, share) = (layout::processes(cluster), keys / shape.clients as u64);
        Ok(async move || {
            let turn = match self {
                Self::Put | Self::Get => Turn::measure(load.clients(shape.clients), &servers).await,
                Self::Transaction => {
                    let clients =
                        (0..).zip(channels.iter().cycle().take(shape.clients)).map(|(number, channel)| {
                            TransactionClient::new(
                                channel.clone(),
                                number * share..(number + 1) * share,
                                0,
                                true,
                            )
                        });
                    Turn::measure(clients, &servers).await
                }
            };
            turn?.finish_background_work(&servers).await
        })
    }
}

impl ThroughputCell {
    async fn measure(
        [cluster, baseline]: [&Cluster; 2],
        layout: Layout,
        entry: Entry,
        workload: Workload,
        keys: u64,
        pairs: usize,
    ) -> Result<Self> {
        let turn = workload.turns(cluster, entry, keys).await?;
        let baseline_turn = workload.turns(baseline, entry, keys).await?;
        let pairs = turns::alternate_with(turn, baseline_turn, pairs).await?;
        let throughput = Ratio::of(pairs.iter().map(|(new, old)| new.per_second / old.per_second))?;
        let (turns, baseline_turns): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
        Ok(Self {
            layout,
            entry,
            workload,
            per_second: report::median(turns.iter().map(|turn| turn.per_second)),
            baseline_per_second: report::median(baseline_turns.iter().map(|turn| turn.per_second)),
            throughput,
            servers_cpu: cpu_per_operation(&turns) / cpu_per_operation(&baseline_turns),
        })
    }

    fn columns(&self) -> report::Row {
        vec![
            ("LAYOUT", self.layout.name()),
            ("VIA", format!("{:?}", self.entry)),
            ("WORKLOAD", format!("{:?}", self.workload)),
            ("PER SECOND", format!("{:.0}", self.per_second)),
            ("BASELINE", format!("{:.0}", self.baseline_per_second)),
            ("THROUGHPUT", self.throughput.text()),
            ("SERVER CPU", format!("{:.2}", self.servers_cpu)),
        ]
    }
}
