//! The cost of rewrites and backups.
//!
//! [`single_node`] measures how fast a node encrypts plaintext rows, and how fast it re-encrypts rows after a key
//! rotation. It also measures the total time, the additional disk space, and the speed of row counts, backups and
//! restores. [`under_load`] measures how a rate-limited rewrite affects the clients of three nodes.

mod job;
pub mod single_node;
pub mod under_load;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use elastickv_tests::test_slots;
use serde_json::json;

use crate::medium::Medium;
use crate::report;
use single_node::SingleNodeRewrite;

/// How long to wait for background work to end before a rewrite starts.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(clap::Parser, Clone, Debug)]
pub struct RewriteOptions {
    /// Run with little data, as a trial
    #[arg(long)]
    quick: bool,
    /// Amount of data for the rewrite in memory
    #[arg(long, value_name = "MIB", default_value_t = 1024)]
    pub rows: u64,
    /// Amounts of data for rewrites on disk
    #[arg(long, value_name = "MIB", value_delimiter = ',', default_values_t = [1024, 2048, 4096])]
    erase: Vec<u64>,
    /// Pairs of turns for the client latency, with the rewrite running and paused
    #[arg(long, default_value_t = 32)]
    pairs: usize,
    /// Rounds, each with two measurements of the rate
    #[arg(long, default_value_t = 5)]
    rounds: u64,
    /// Seconds per measurement of the rate
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Seconds of load before each measurement of the rate
    #[arg(long, default_value_t = 3)]
    warm_up: u64,
}

pub async fn run(mut options: RewriteOptions, file: &Path) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    if options.quick {
        options = RewriteOptions {
            rows: 64,
            erase: vec![64, 128],
            pairs: 6,
            rounds: 1,
            seconds: 3,
            warm_up: 1,
            ..options
        };
    }
    let mut single_node = vec![single_node::measure(Medium::Tmpfs, options.rows).await?];
    for &mib in &options.erase {
        single_node.push(single_node::measure(Medium::Disk, mib).await?);
    }
    report::print_table(single_node.iter().flat_map(SingleNodeRewrite::rows));
    let under_load = under_load::measure(&options).await?;
    println!("{under_load}");
    report::save(
        file,
        json!({ "quick": options.quick, "single_node": single_node, "under_load": under_load }),
    )
}
