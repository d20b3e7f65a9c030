//! How many bytes encryption adds to each value and log entry.
//!
//! The benchmark writes the same values with and without encryption. It writes one value at a time, so that each write
//! has its own log entry. The size of rows is measured in a snapshot, which has the same row format as the store. Log
//! segments are preallocated, so the benchmark measures only their written part.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::cluster::Node;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;
use serde_json::json;

use crate::load::{self, VALUE_BYTES};
use crate::medium::Medium;
use crate::{elastickv, report};

#[derive(clap::Args, Clone, Debug)]
pub struct OverheadOptions {
    /// Number of values
    #[arg(long, default_value_t = 2000)]
    values: u64,
}

/// Sizes on the disk of one node, in bytes.
#[derive(Clone, Copy, Debug, Serialize)]
struct Sizes {
    log: u64,
    snapshot: u64,
    sidecar: u64,
}

pub async fn run(OverheadOptions { values }: OverheadOptions, file: &Path) -> Result<()> {
    let (clear, sealed) = (measure(values, false).await?, measure(values, true).await?);
    let each = |sealed: u64, clear: u64| (sealed as f64 - clear as f64) / values as f64;
    let (per_value, per_entry) = (each(sealed.snapshot, clear.snapshot), each(sealed.log, clear.log));
    println!(
        "{values} values of {VALUE_BYTES} bytes: encryption adds {per_value:.1} bytes per value and \
         {per_entry:.1} per log entry; the sidecar with two keys has {} bytes",
        sealed.sidecar
    );
    let result = json!({
        "values": values, "clear": clear, "sealed": sealed, "per_value": per_value, "per_entry": per_entry
    });
    report::save(file, result)
}

async fn measure(values: u64, seal: bool) -> Result<Sizes> {
    let config = elastickv::cluster_config(Medium::Tmpfs)?.nodes(1);
    let cluster = if seal { config.encrypted().start().await? } else { config.start().await? };
    if seal {
        elastickv::enable_encryption(&cluster).await?;
    }
    let node = elastickv::leader(&cluster).await?;
    let empty = sizes(node).await?;
    let mut random = StdRng::seed_from_u64(7);
    for number in 0..values {
        let mut value = vec![0; VALUE_BYTES];
        random.fill_bytes(&mut value);
        node.client().put(load::key(number), value.into(), Bytes::new()).await?;
    }
    let full = sizes(node).await?;
    cluster.finish().await?;
    Ok(Sizes { log: full.log - empty.log, snapshot: full.snapshot - empty.snapshot, sidecar: full.sidecar })
}

/// Read the log first, because a snapshot may truncate it.
async fn sizes(node: &Node) -> Result<Sizes> {
    let group = node.data_dir.join("groups/1");
    let written =
        |segment: &Vec<u8>| segment.iter().rposition(|&byte| byte != 0).map_or(0, |at| at as u64 + 1);
    let log = read_files(&group.join("log"))?.iter().map(written).sum();
    node.client().snapshot(false).await?;
    let snapshot = read_files(&group.join("snapshots"))?.iter().map(Vec::len).max().unwrap_or(0) as u64;
    ensure!(snapshot > 0, "no snapshot below {}", group.display());
    let sidecar = fs::metadata(node.data_dir.join("encryption/keys.json")).map_or(0, |file| file.len());
    Ok(Sizes { log, snapshot, sidecar })
}

fn read_files(directory: &Path) -> Result<Vec<Vec<u8>>> {
    let listed = fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))?;
    let files = listed.flatten().map(|entry| entry.path()).filter(|path| path.is_file());
    files.map(|path| Ok(fs::read(path)?)).collect()
}
