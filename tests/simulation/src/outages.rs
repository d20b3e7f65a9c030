//! File calls fail for a while, but no stored byte changes (ADR 127).
//!
//! When the faults have ended, the cluster must return without an operator, and must have every acknowledged write. A
//! node may end after a failed call. As a service manager would, the run then starts it again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use elastickv_proto::v1::ConfigurePlacementRequest;
use elastickv_test_support::failing_files::{EACCES, EIO, EMFILE, ENOENT, Failure, FailureRule, FileCall};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::cluster::{Cluster, Node};
use crate::disk_faults::{Model, PREFIXES, check_values, keep_writing};
use crate::healing::wait_until_healthy;
use crate::keys;
use crate::report::{Counts, Report};
use crate::scenario::check_replicas;

const ROUNDS: usize = 3;
const RESTART_DELAY: Duration = Duration::from_millis(500);
/// The parts of the paths that an outage can have. With a slash at both ends, they name directories.
const PLACES: [&str; 14] = [
    "/",
    "/groups/",
    "/groups/1/",
    "/groups/2/",
    "/log/",
    "/log",
    "/state/",
    "/state",
    "/tables/",
    "/keyspaces/",
    "/snapshots/",
    "/encryption/",
    "/load-marks/",
    ".json",
];

/// Shared storage that returns late: all nodes start while they cannot read one kind of files.
const LATE_FILES: [[&str; 2]; 2] = [["/log/0", "/log.aside/0"], ["/state/keyspaces/", ".snap"]];

#[derive(Clone, Copy, Debug)]
enum OutageKind {
    ReadErrors,
    AllErrors,
    MissingDirectory,
    NoAccess,
    NoDescriptors,
    ShortReads,
    WrongBytes,
    /// A simulated call cannot block, so the whole process waits.
    Hang,
}

/// What happens to one node in a round.
#[derive(Clone, Debug)]
struct Outage {
    kind: OutageKind,
    rules: Vec<FailureRule>,
    delay: Duration,
    /// The node restarts at the beginning of the outage, and again after this time.
    restarts: (bool, Option<Duration>),
    length: Duration,
}

impl Outage {
    fn draw(random: &mut StdRng) -> Result<Self> {
        use OutageKind::*;
        let kinds = [
            ReadErrors,
            ReadErrors,
            ReadErrors,
            AllErrors,
            MissingDirectory,
            NoAccess,
            NoDescriptors,
            ShortReads,
            WrongBytes,
            Hang,
        ];
        let kind = *kinds.choose(random).context("no kinds")?;
        let (call, failure) = match kind {
            ReadErrors => (Some(FileCall::Read), Failure::Error(EIO)),
            AllErrors => (None, Failure::Error(EIO)),
            MissingDirectory => (None, Failure::Error(ENOENT)),
            NoAccess => (Some(FileCall::Open), Failure::Error(EACCES)),
            NoDescriptors => (Some(FileCall::Open), Failure::Error(EMFILE)),
            ShortReads => (Some(FileCall::Read), Failure::ShortRead),
            WrongBytes => (Some(FileCall::Read), Failure::WrongBytes),
            Hang => (None, Failure::Hang),
        };
        let is_possible = |place: &&str| !matches!(kind, MissingDirectory) || place.ends_with('/');
        let places = Vec::from_iter(PLACES.into_iter().filter(is_possible));
        let count = if failure == Failure::Hang { 0 } else { random.random_range(1..=2) };
        let rule = |place: &str, random: &mut StdRng| FailureRule {
            call,
            path_contains: place.to_owned(),
            pass: if random.random() { 0 } else { random.random_range(0..15_u64).pow(2) },
            times: random.random_ratio(1, 5).then(|| random.random_range(1..=6)),
            offset: None,
            failure,
        };
        let chosen = Vec::from_iter(places.sample(random, count));
        Ok(Self {
            kind,
            rules: chosen.into_iter().map(|place| rule(place, random)).collect(),
            delay: Duration::ZERO,
            restarts: (
                random.random_ratio(2, 3),
                random.random_ratio(1, 4).then(|| time_up_to(4000, random)),
            ),
            length: time_up_to(if random.random_ratio(1, 4) { 13_000 } else { 4000 }, random),
        })
    }

    fn late_storage(random: &mut StdRng) -> Result<Self> {
        let places = LATE_FILES.choose(random).context("no files")?;
        Ok(Self {
            kind: OutageKind::ReadErrors,
            rules: places.map(|place| FailureRule::every(FileCall::Read, EIO).on(place)).into(),
            delay: Duration::ZERO,
            restarts: (true, random.random::<bool>().then(|| time_up_to(4000, random))),
            length: time_up_to(6000, random),
        })
    }

    async fn hit(self, cluster: &Cluster, node: &Node) -> Result<()> {
        sleep(self.delay).await;
        tracing::info!("{}: {self:?}", node.host);
        let restart = || cluster.crash(node).and_then(|_| cluster.start(node));
        let hangs = u32::from(matches!(self.kind, OutageKind::Hang));
        self.rules.into_iter().for_each(|rule| node.state().failures.add(rule));
        if self.restarts.0 {
            restart()?;
        }
        node.state().pauses += hangs;
        if let Some(time) = self.restarts.1 {
            sleep(time).await;
            restart()?;
        }
        sleep(self.length).await;
        tracing::info!("the outage of {} has ended", node.host);
        node.state().pauses -= hangs;
        node.state().failures.clear();
        Ok(())
    }
}

fn time_up_to(ms: u64, random: &mut StdRng) -> Duration {
    Duration::from_millis(random.random_range(0..=ms))
}

pub async fn exercise(cluster: Arc<Cluster>, mut random: StdRng) -> Result<Report> {
    cluster.form().await?;
    let is_encrypted = random.random_ratio(3, 4);
    if is_encrypted {
        keys::encrypt(&cluster).await?;
    }
    if random.random() {
        let replicas = Some(cluster.nodes.len() as u32);
        cluster
            .ranges()
            .configure(ConfigurePlacementRequest { replicas, paused: Some(true), ..Default::default() })
            .await?;
        cluster.ranges().split(&["m"]).await?;
        let names = Vec::from_iter(cluster.nodes.iter().map(|node| node.host.to_string()));
        cluster.ranges().move_key("m", &names).await?;
    }
    let (stop, stopped) = watch::channel(false);
    let replacing_keys = (is_encrypted && random.random_ratio(1, 4))
        .then(|| tokio::spawn(keys::replace_until_stopped(cluster.clone(), stopped)));
    let faults = Mutex::<Counts>::default();
    let model = Model::default();
    let writers =
        PREFIXES.map(|prefix| keep_writing(&cluster, prefix, &model, StdRng::from_rng(&mut random)));
    let checks = async {
        tokio::select! {
            biased;
            result = run_rounds(&cluster, &faults, random) => result?,
            result = try_join_all(writers) => drop(result?),
        }
        stop.send_replace(true);
        if let Some(replacing_keys) = replacing_keys {
            replacing_keys.await??;
        }
        let written = model.lock().clone();
        check_values(&cluster, &written).await?;
        check_replicas(&cluster).await
    };
    tokio::select! {
        biased;
        result = checks => result?,
        result = supervise(&cluster, &faults) => result?,
    }
    let mut report = Report { faults: faults.into_inner(), ..Report::default() };
    report.work.add("operations acknowledged", model.lock().len() as u64);
    Ok(report)
}

async fn run_rounds(cluster: &Cluster, faults: &Mutex<Counts>, mut random: StdRng) -> Result<()> {
    sleep(Duration::from_secs(3)).await;
    for round in 1..=ROUNDS {
        let is_late = random.random_ratio(1, 6);
        let count = if is_late || random.random() { cluster.nodes.len() } else { random.random_range(1..=2) };
        let common = if is_late { Outage::late_storage(&mut random)? } else { Outage::draw(&mut random)? };
        let mut outages = Vec::new();
        for node in Vec::from_iter(cluster.nodes.sample(&mut random, count)) {
            let mut outage = if is_late || random.random_ratio(3, 4) {
                common.clone()
            } else {
                Outage::draw(&mut random)?
            };
            if random.random() {
                outage.delay = time_up_to(1500, &mut random);
            }
            faults.lock().add(&format!("{:?}", outage.kind), 1);
            outages.push(outage.hit(cluster, node));
        }
        try_join_all(outages).await?;
        // Otherwise, the next outage may hit the repair.
        if round == ROUNDS || random.random() {
            wait_until_healthy(cluster).await.context("no return after the outage")?;
        }
        sleep(time_up_to(2000, &mut random)).await;
    }
    Ok(())
}

async fn supervise(cluster: &Cluster, faults: &Mutex<Counts>) -> Result<()> {
    loop {
        sleep(RESTART_DELAY).await;
        for (node, fault) in cluster.nodes.iter().filter_map(|node| Some((node, node.fault()?))) {
            tracing::info!("{} has ended, and starts again: {fault}", node.host);
            faults.lock().add("ended processes", 1);
            cluster.crash(node)?;
            cluster.start(node)?;
        }
    }
}
