//! The longest pause for clients during cutovers and key rotations.
//!
//! Encryption can be enabled only once, so each sample needs a new cluster. Under constant load, the cluster creates
//! its first DEKs, encrypts the store and the log, and rotates the DEKs. Before these steps, the benchmark measures a
//! period without any encryption operation. That period shows the pauses that the machine itself causes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use elastickv_proto::DekPurpose;
use elastickv_tests::client::Client;
use elastickv_tests::test_slots;
use serde::Serialize;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::load::{Caller, LoadGenerator, LoadShape};
use crate::medium::Medium;
use crate::store::StoreKind;
use crate::{elastickv, report};

const WARM_UP: Duration = Duration::from_secs(1);
/// How long to continue measuring after a step has completed.
const SETTLE_TIME: Duration = Duration::from_millis(250);

#[derive(clap::Args, Clone, Debug)]
pub struct PausesOptions {
    /// Number of clusters, one after the other
    #[arg(long, default_value_t = 50)]
    clusters: usize,
    #[arg(long, value_enum, default_value_t = Medium::Disk)]
    medium: Medium,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum MeasuredStep {
    Nothing,
    Bootstrap,
    StorageCutover,
    RaftCutover,
    RotateStorage,
    RotateRaft,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Window {
    /// The longest time in which no client got an acknowledgement of a write.
    longest_gap_ms: f64,
    acknowledged: u64,
    failed: u64,
    #[serde(skip)]
    gap_began: Instant,
}

impl Window {
    fn begin() -> Self {
        Self { longest_gap_ms: 0.0, acknowledged: 0, failed: 0, gap_began: Instant::now() }
    }

    fn count(&mut self, is_acknowledged: bool) {
        if is_acknowledged {
            self.end_gap();
            self.acknowledged += 1;
        } else {
            self.failed += 1;
        }
    }

    fn end_gap(&mut self) {
        self.longest_gap_ms = self.longest_gap_ms.max(self.gap_began.elapsed().as_secs_f64() * 1e3);
        self.gap_began = Instant::now();
    }
}

pub async fn run(options: PausesOptions, file: &Path) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let mut windows: BTreeMap<MeasuredStep, Vec<Window>> = BTreeMap::new();
    for number in 0..options.clusters {
        for (step, window) in one_cluster(options.medium).await? {
            eprintln!("cluster {number}: {step:?}: {:.1} ms", window.longest_gap_ms);
            windows.entry(step).or_default().push(window);
        }
    }
    println!("longest time without an acknowledged write");
    report::print_table(windows.iter().map(|(step, windows)| columns(*step, windows)));
    report::save(file, json!({ "medium": options.medium, "windows": windows }))
}

async fn one_cluster(medium: Medium) -> Result<Vec<(MeasuredStep, Window)>> {
    let cluster = elastickv::cluster_config(medium)?.encrypted().start().await?;
    let leader = elastickv::leader(&cluster).await?.address.to_string();
    let shape = LoadShape::default();
    let load = LoadGenerator::connect(StoreKind::Sealed, &leader, shape).await?;
    let (current, mut writers) = (Arc::new(Mutex::new(Window::begin())), JoinSet::<()>::new());
    for mut writer in load.clients(shape.clients) {
        let current = Arc::clone(&current);
        writers.spawn(async move {
            loop {
                let is_acknowledged = writer.call().await.is_ok();
                current.lock().await.count(is_acknowledged);
            }
        });
    }
    tokio::time::sleep(WARM_UP).await;
    let mut windows = Vec::new();
    for &step in MeasuredStep::value_variants() {
        let client = elastickv::leader(&cluster).await?.client();
        *current.lock().await = Window::begin();
        step.perform(&client).await.with_context(|| format!("{step:?}"))?;
        tokio::time::sleep(SETTLE_TIME).await;
        let mut window = *current.lock().await;
        window.end_gap();
        ensure!(window.acknowledged > 0, "nothing was acknowledged during {step:?}");
        windows.push((step, window));
    }
    writers.shutdown().await;
    cluster.finish().await?;
    Ok(windows)
}

impl MeasuredStep {
    async fn perform(self, client: &Client) -> Result<()> {
        match self {
            MeasuredStep::Nothing => tokio::time::sleep(SETTLE_TIME).await,
            MeasuredStep::Bootstrap => drop(client.bootstrap_encryption(Default::default()).await?),
            MeasuredStep::StorageCutover => drop(client.enable_storage().await?),
            MeasuredStep::RaftCutover => drop(client.enable_raft().await?),
            MeasuredStep::RotateStorage => drop(client.rotate(DekPurpose::Storage).await?),
            MeasuredStep::RotateRaft => drop(client.rotate(DekPurpose::Raft).await?),
        }
        Ok(())
    }

    /// Returns the limits for the median pause and for the longest pause, in milliseconds.
    fn limits(self) -> Option<(f64, f64)> {
        match self {
            MeasuredStep::Nothing | MeasuredStep::Bootstrap => None,
            MeasuredStep::StorageCutover | MeasuredStep::RaftCutover => Some((25.0, 150.0)),
            MeasuredStep::RotateStorage | MeasuredStep::RotateRaft => Some((100.0, 100.0)),
        }
    }
}

fn columns(step: MeasuredStep, windows: &[Window]) -> report::Row {
    let gaps = || windows.iter().map(|window| window.longest_gap_ms);
    let (median, max) = (report::median(gaps()), gaps().fold(0.0, f64::max));
    let failed: u64 = windows.iter().map(|window| window.failed).sum();
    let verdict = step.limits().map_or("no limit".to_owned(), |(median_limit, max_limit)| {
        let is_met = median <= median_limit && max <= max_limit && failed == 0;
        format!("{}: median {median_limit} ms, max {max_limit} ms", if is_met { "met" } else { "missed" })
    });
    vec![
        ("STEP", format!("{step:?}")),
        ("MEDIAN MS", format!("{median:.1}")),
        ("MAX MS", format!("{max:.1}")),
        ("ACKNOWLEDGED", windows.iter().map(|window| window.acknowledged).sum::<u64>().to_string()),
        ("FAILED", failed.to_string()),
        ("LIMITS", verdict),
    ]
}
