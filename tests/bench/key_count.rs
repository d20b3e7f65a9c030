//! The effect of the number of keys on latency. Two encrypted clusters on disk are measured in [`turns`].

use std::path::Path;
use std::time::Instant;
use std::{fs, io};

use anyhow::Result;
use elastickv_tests::wait::TIMEOUT;
use serde::Serialize;

use crate::load::{self, LoadOperation, LoadShape};
use crate::medium::Medium;
use crate::store::{StoreCluster, StoreKind};
use crate::turns::{self, Ratio, StoreUnderLoad, Turn};
use crate::{elastickv, probe};

pub const FEW_KEYS: u64 = 1_000_000;
pub const MANY_KEYS: u64 = 10_000_000;

#[derive(Clone, Debug, Serialize)]
pub struct KeyCountCell {
    pub operation: LoadOperation,
    /// Whether the files of both leaders were read into the page cache first. Otherwise, the kernel may have evicted
    /// them while the other cluster was filled.
    pub is_preloaded: bool,
    /// The latency with many keys, divided by the latency with few keys.
    pub p50: Ratio,
    /// Idle CPU time before the first turn, in percent. A low value means that background work was still running.
    idle: f64,
    /// Each pair has the turn with many keys first.
    pairs: Vec<(Turn, Turn)>,
}

/// The clusters are filled with values of `fill_bytes`. The measured PUTs write values of the usual size.
pub async fn measure(fill_bytes: usize, pair_count: usize) -> Result<Vec<KeyCountCell>> {
    let many_store = start(MANY_KEYS, fill_bytes).await?;
    let few_store = start(FEW_KEYS, fill_bytes).await?;
    let mut cells = Vec::new();
    // Measure GET first, because PUTs start new compactions.
    for (operation, is_preloaded) in
        [(LoadOperation::Get, false), (LoadOperation::Get, true), (LoadOperation::Put, false)]
    {
        if is_preloaded {
            preload(&many_store).await?;
            preload(&few_store).await?;
        }
        let idle = probe::wait_for_idle(TIMEOUT).await?;
        eprintln!("measuring {operation:?}; the machine is {idle:.0} % idle");
        let shape = |keys| LoadShape { operation, keys, ..LoadShape::default() };
        let many = StoreUnderLoad::connect(StoreKind::Encrypted, &many_store, shape(MANY_KEYS)).await?;
        let few = StoreUnderLoad::connect(StoreKind::Encrypted, &few_store, shape(FEW_KEYS)).await?;
        let pairs = turns::alternate(&many, &few, pair_count).await?;
        let p50 = Ratio::of(pairs.iter().map(|(many, few)| many.p50_us / few.p50_us))?;
        cells.push(KeyCountCell { operation, is_preloaded, p50, idle, pairs });
    }
    many_store.end().await?;
    few_store.end().await?;
    Ok(cells)
}

async fn preload(store: &StoreCluster) -> Result<()> {
    if let StoreCluster::Elastickv(cluster) = store {
        read_files(&elastickv::leader(cluster).await?.data_dir)?;
    }
    Ok(())
}

/// Skips files that the server removes meanwhile.
fn read_files(path: &Path) -> io::Result<()> {
    let result = match path.is_dir() {
        true => fs::read_dir(path)
            .and_then(|mut entries| entries.try_for_each(|entry| read_files(&entry?.path()))),
        false => fs::File::open(path).and_then(|mut file| io::copy(&mut file, &mut io::sink())).map(drop),
    };
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

async fn start(keys: u64, fill_bytes: usize) -> Result<StoreCluster> {
    let cluster = elastickv::cluster_config(Medium::Disk)?.encrypted().start().await?;
    elastickv::enable_encryption(&cluster).await?;
    let client = elastickv::leader(&cluster).await?.client();
    eprintln!("writing {keys} keys");
    let begun = Instant::now();
    elastickv::fill(&client, keys, fill_bytes, load::key).await?;
    cluster.settle(TIMEOUT).await?;
    eprintln!("wrote {keys} keys in {:.0?}", begun.elapsed());
    Ok(StoreCluster::Elastickv(Box::new(cluster)))
}
