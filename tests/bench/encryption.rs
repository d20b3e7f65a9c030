//! Compares an encrypted cluster with a plaintext one.

use anyhow::Result;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::{test_slots, workspace};

use crate::load::{LoadGenerator, LoadOperation, LoadShape, VALUE_BYTES, key};
use crate::medium::Medium;
use crate::report::Row;
use crate::store::StoreKind;
use crate::turns::{self, Ratio, Turn};
use crate::{elastickv, machine, page};

const MEMORY: &str = "512MiB";
/// The larger store exceeds the whole memory of a node.
const STORES: [(&str, u64); 2] = [("20 MiB", 20 << 10), ("600 MiB", 600 << 10)];
const PAIRS: usize = 24;

pub async fn run() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let text = measure().await?;
    print!("{text}");
    page::update(&[("encryption", text)])
}

/// Returns the part of docs/performance.md.
pub async fn measure() -> Result<String> {
    let config = || anyhow::Ok(elastickv::cluster_config(Medium::Disk)?.setting("memory", MEMORY));
    let mut rows = Vec::new();
    for (size, keys) in STORES {
        let clusters = [config()?.encrypted().start().await?, config()?.start().await?];
        elastickv::enable_encryption(&clusters[0]).await?;
        for cluster in &clusters {
            elastickv::fill(cluster, keys, VALUE_BYTES, key).await?;
        }
        for operation in [LoadOperation::Get, LoadOperation::Put] {
            let shape = LoadShape { operation, keys, ..LoadShape::default() };
            let (encrypted, plaintext) =
                (turns_of(&clusters[0], shape).await?, turns_of(&clusters[1], shape).await?);
            rows.push(row(
                format!("{operation:?}, {size}"),
                &turns::alternate(encrypted, plaintext, PAIRS).await?,
            )?);
        }
        for cluster in clusters {
            cluster.finish().await?;
        }
    }
    let (commit, profile) = (machine::commit(), workspace::profile());
    Ok(format!("{}\nMeasured at commit {commit}, with the profile `{profile}`.\n", page::table(&rows)))
}

async fn turns_of(cluster: &Cluster, shape: LoadShape) -> Result<impl AsyncFn() -> Result<Turn>> {
    let leader = elastickv::leader(cluster).await?.address.to_string();
    let load = LoadGenerator::connect(StoreKind::Elastickv, &leader, shape).await?;
    let servers = Vec::from_iter(cluster.nodes().iter().filter_map(|node| node.process.id()));
    Ok(async move || {
        Turn::measure(load.clients(shape.clients), &servers).await?.finish_background_work(&servers).await
    })
}

fn row(workload: String, pairs: &[(Turn, Turn)]) -> Result<Row> {
    let ratio = |figure: fn(&Turn) -> f64| {
        let Ratio { median, low, high } =
            Ratio::of(pairs.iter().map(|(encrypted, plaintext)| figure(encrypted) / figure(plaintext)))?;
        anyhow::Ok(format!("{median:.2} ({low:.2} to {high:.2})"))
    };
    Ok(vec![
        ("workload", workload),
        ("throughput", ratio(|turn| turn.per_second)?),
        ("p99", ratio(|turn| turn.p99_us)?),
        ("CPU time of the servers", ratio(|turn| turn.servers_cpu_us)?),
    ])
}
