//! Compares two builds of the server on encrypted clusters: throughput, idle CPU time and failover.

mod layout;
mod throughput;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::process::cpu_seconds;
use elastickv_tests::{test_slots, workspace};
use serde_json::json;

use self::layout::Layout;
use self::throughput::{Entry, ThroughputCell};
use crate::load::LoadOperation;
use crate::medium::Medium;
use crate::{elastickv, failover, report};

const ONE_GROUP: Layout = Layout { ranges: 1, is_distributed: false };
const DISTRIBUTED: Layout = Layout { ranges: 64, is_distributed: true };
const KEYS: u64 = 20_000;
const IDLE_TIME: Duration = Duration::from_secs(20);

#[derive(clap::Args, Clone, Debug)]
pub struct BuildsOptions {
    /// Server binary to compare with
    #[arg(long, value_name = "FILE")]
    baseline: PathBuf,
    /// Pairs of turns for each comparison
    #[arg(long, default_value_t = 16)]
    pairs: usize,
    /// Kills of the leader for each build
    #[arg(long, default_value_t = 10)]
    kills: usize,
}

pub async fn run(options: BuildsOptions, file: &Path) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let servers = [workspace::plain_server()?, options.baseline];
    let (mut cells, mut figures) = (Vec::new(), Vec::new());
    for (layout, entries) in
        [(ONE_GROUP, &[Entry::Leader, Entry::Followers][..]), (DISTRIBUTED, &[Entry::AllNodes])]
    {
        eprintln!("measuring {}", layout.name());
        let (new, old) = (start(&servers[0], layout).await?, start(&servers[1], layout).await?);
        figures
            .push((format!("% of a core per idle node, {}", layout.name()), idle_cpu([&new, &old]).await?));
        layout::fill(&new, KEYS).await?;
        layout::fill(&old, KEYS).await?;
        for &entry in entries {
            for workload in [LoadOperation::Get, LoadOperation::Put] {
                cells.push(
                    ThroughputCell::measure([&new, &old], layout, entry, workload, KEYS, options.pairs)
                        .await?,
                );
            }
        }
        new.finish().await?;
        old.finish().await?;
    }
    let mut failovers = [0.0; 2];
    for (median, server) in failovers.iter_mut().zip(servers) {
        *median = report::median(failover::measure(server, options.kills).await?);
    }
    figures.push(("median failover, in election timeouts".to_owned(), failovers));

    report::print_table(cells.iter().map(ThroughputCell::columns));
    println!();
    report::print_table(figures.iter().map(|(name, [new, old])| {
        vec![("FIGURE", name.clone()), ("THIS BUILD", format!("{new:.2}")), ("BASELINE", format!("{old:.2}"))]
    }));
    report::save(file, json!({ "throughput": cells, "figures": figures }))
}

async fn start(server: &Path, layout: Layout) -> Result<Cluster> {
    let config = ClusterConfig::with_server_defaults("bench", server.to_owned());
    let cluster = config.below(Medium::Tmpfs.dir()?).encrypted().start().await?;
    elastickv::enable_encryption(&cluster).await?;
    layout.apply(&cluster, KEYS).await?;
    Ok(cluster)
}

/// The mean of the nodes of each cluster, in percent of a core.
async fn idle_cpu(clusters: [&Cluster; 2]) -> Result<[f64; 2]> {
    let per_node = |cluster: &Cluster| {
        anyhow::Ok(cpu_seconds(&layout::processes(cluster))? / cluster.nodes().len() as f64)
    };
    // The nodes first finish the work of their start.
    tokio::time::sleep(IDLE_TIME / 4).await;
    let before = [per_node(clusters[0])?, per_node(clusters[1])?];
    tokio::time::sleep(IDLE_TIME).await;
    let used = [per_node(clusters[0])? - before[0], per_node(clusters[1])? - before[1]];
    Ok(used.map(|seconds| 100.0 * seconds / IDLE_TIME.as_secs_f64()))
}
