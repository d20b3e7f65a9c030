//! One run: clients, range changes and key replacements during random faults. After the faults, everything must
//! finish, the history must be consistent, and all replicas must agree.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use elastickv_check::registers::RegisterAction;
use elastickv_check::{ClientCall, ElapsedNanos};
use elastickv_proto::v1;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_tests::client::NodeClient;
use elastickv_tests::histories::{HistoryClients, HistoryConfig, HistoryRecord};
use elastickv_tests::nemesis::{Churn, ChurnConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::RequestOutcome;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::{Cluster, VOTERS};
use crate::faults::{self, Fault};
use crate::network::Quality;
use crate::report::{Counts, Report};
use crate::{
    Clients, RunOptions, adapters, atomicity, backups, disk_faults, events, expiry, healing, keys, objects,
    process, queues,
};

pub const FAULT_PERIOD: Duration = Duration::from_secs(10);
/// A read lease is shorter than this.
const MAX_LEASE: Duration = Duration::from_secs(2);
/// The first ranges. Each of them, except for the one before the first key, moves to a data group.
const FIRST_SPLITS: [&str; 4] = ["bank/0008", "bank/0016", "list/00000016", "row/00000015/8"];
/// Keys with these prefixes are in different ranges.
pub const SPREAD_PREFIXES: [&str; 4] = ["a", "c", "m", "t"];
const PAIR_WRITERS: usize = 4;

/// The choices of a seed.
#[derive(Debug)]
pub struct Plan {
    nodes: usize,
    /// The nodes of each data group.
    pub groups: Vec<Vec<String>>,
    pub quality: Quality,
    pub faults: Vec<Fault>,
    clients: HistoryConfig,
    pub runs_balancer: bool,
    pub changes_ranges: bool,
    /// Otherwise, encryption is enabled during the faults.
    pub starts_encrypted: bool,
    /// The clients conflict so often that few commits would be parallel otherwise.
    forces_parallel_commits: bool,
    /// With a short log, members need snapshots to catch up.
    has_short_log: bool,
}

impl Plan {
    fn draw(seed: u64, random: &mut StdRng) -> Self {
        let nodes = random.random_range(3..=5);
        let names: Vec<_> = (1..=nodes).map(|number| format!("n{number}")).collect();
        let kinds = random.random_range(1..=4);
        let mut share = || if random.random() { random.random_range(0.0..0.002) } else { 0.0 };
        Self {
            quality: Quality {
                late_share: share(),
                lost_share: share(),
                delay_ms: 1..=random.random_range(4..=20),
            },
            nodes,
            groups: (0..random.random_range(2..=3))
                .map(|_| names.sample(random, 3).cloned().collect())
                .collect(),
            faults: Fault::value_variants().sample(random, kinds).copied().collect(),
            clients: HistoryConfig { clients: 6, seed, locking_clients: random.random_range(0..=2) },
            runs_balancer: random.random_ratio(1, 4),
            changes_ranges: random.random(),
            starts_encrypted: random.random_ratio(3, 4),
            forces_parallel_commits: random.random(),
            has_short_log: random.random(),
        }
    }

    fn settings(&self, options: &RunOptions) -> Vec<String> {
        let mut settings = vec!["--gc-retention=15s".to_owned(), "--memory=4GiB".to_owned()];
        if self.has_short_log {
            settings.extend(["--snapshot-entries=100", "--keep-log-entries=10"].map(String::from));
            // The stores of a simulation are small, but their snapshots should be those of large stores.
            settings.push("--snapshot-copy-limit=0".to_owned());
        }
        settings.extend(options.server_flags());
        settings
    }
}

pub fn run(seed: u64, options: &RunOptions) -> Result<Report> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut plan = Plan::draw(seed, &mut random);
    if !options.faults.is_empty() {
        plan.faults.clone_from(&options.faults);
    }
    tracing::info!("{plan:?}");
    if plan.forces_parallel_commits {
        SafetyRule::ContentionFallback.disable();
    }
    let quality = Quality::reliable(plan.quality.delay_ms.clone());
    let default = match seed % 16 {
        1 | 5 | 9 | 13 => Clients::Adapters,
        6 | 14 => Clients::Sqs,
        7 | 15 => Clients::Backups,
        10 => Clients::Events,
        11 => Clients::S3,
        12 => Clients::Healing,
        8 => Clients::Disks,
        _ => Clients::Grpc,
    };
    let clients = options.clients.unwrap_or(default);
    let mut settings = plan.settings(options);
    if matches!(clients, Clients::Disks | Clients::Outages | Clients::Healing | Clients::Verdicts) {
        settings.extend(disk_faults::SETTINGS.map(String::from));
    }
    let nodes = match clients {
        Clients::Outages if seed % 4 == 3 => 1,
        Clients::Disks | Clients::Outages => VOTERS,
        _ => plan.nodes,
    };
    let cluster = Cluster::new(random.random(), nodes, quality, settings)?;
    let result = match clients {
        Clients::Disks => cluster.run(disk_faults::exercise(cluster.clone(), random)),
        Clients::Outages => cluster.run(crate::outages::exercise(cluster.clone(), random)),
        Clients::Grpc => cluster.run(exercise(cluster.clone(), plan, random)),
        Clients::Adapters => cluster.run(adapters::exercise(cluster.clone(), plan, random, 1)),
        Clients::BusyAdapters => cluster.run(adapters::exercise(cluster.clone(), plan, random, 4)),
        Clients::Sqs => cluster.run(queues::exercise(cluster.clone(), plan, random)),
        Clients::Backups => cluster.run(backups::exercise(cluster.clone(), plan, random)),
        Clients::Healing => cluster.run(healing::exercise(cluster.clone(), plan, random)),
        Clients::Verdicts => cluster.run(crate::verdicts::exercise(cluster.clone(), plan, random)),
        Clients::Clocks => cluster.run(crate::clocks::exercise(cluster.clone(), plan, random)),
        Clients::Policy => cluster.run(crate::policy::exercise(cluster.clone(), plan, random)),
        Clients::Events => cluster.run(events::exercise(cluster.clone(), plan, random)),
        Clients::S3 => cluster.run(objects::exercise(cluster.clone(), plan, random)),
    };
    let mut report =
        result.unwrap_or_else(|error| Report { problems: vec![format!("{error:#}")], ..Report::default() });
    let packets = cluster.network.counts();
    report.trace = cluster.network.trace();
    report.faults.add("late packets", packets.late);
    report.faults.add("lost packets", packets.lost);
    report.work.add("packets", packets.sent);
    report.work.add("simulated seconds", process::now_ms() / 1000);
    cluster.abandon()?;
    Ok(report)
}

async fn exercise(cluster: Arc<Cluster>, plan: Plan, mut random: StdRng) -> Result<Report> {
    prepare(&cluster, &plan).await.context("before the faults")?;
    let (stop, stopped) = watch::channel(false);
    let origin = Instant::now();
    let clients = HistoryClients::start(cluster.clients(), plan.clients).await?;
    let replacing_keys = tokio::spawn(keys::replace_until_stopped(cluster.clone(), stopped.clone()));
    let churn =
        ChurnConfig { seed: random.random(), split_keys: split_keys(), destinations: plan.groups.clone() };
    let churn = plan.changes_ranges.then(|| Churn::start(cluster.ranges(), churn));
    let mut expiring = JoinSet::new();
    // A node with a slow clock does not know the time.
    for prefix in SPREAD_PREFIXES.into_iter().filter(|_| !plan.faults.contains(&Fault::SlowClock)) {
        expiring.spawn(expiry::watch_values(
            prefix,
            cluster.clients(),
            StdRng::from_rng(&mut random),
            stopped.clone(),
        ));
    }
    let write = |writer| {
        atomicity::write_pairs(writer, cluster.clients(), StdRng::from_rng(&mut random), stopped.clone())
    };
    let writing_pairs: JoinSet<_> = (0..PAIR_WRITERS).map(write).collect();

    cluster.network.set_quality(plan.quality.clone());
    let injected = faults::inject(&cluster, &plan.faults, FAULT_PERIOD, random).await?;
    cluster.network.set_quality(Quality::reliable(plan.quality.delay_ms));
    tracing::info!("the faults have ended");
    stop.send_replace(true);

    let mut report = Report { faults: Counts(injected.counts), ..Report::default() };
    let recovered = clients.progress().wait_for_acknowledged(20, TIMEOUT).await;
    clients.progress().stop();
    if let Some(churn) = churn {
        let counts = churn.finish().await;
        report.work.add("splits, merges and moves", (counts.splits + counts.merges + counts.moves) as u64);
    }
    let retired = replacing_keys.await?.map(|retired| report.work.add("retired DEKs", retired));
    let mut record = clients.finish().await;
    allow_stale_reads(&mut record, origin, &injected.slow_clocks);
    if !injected.slow_clocks.is_empty() {
        // For a leader with a slow clock, a transaction starts in the future. So it may refuse the commit.
        record.locking.out_of_turn = 0;
    }
    judge(&record, &mut report);
    report.problems.extend(expiring.join_all().await.iter().flatten().map(ToString::to_string));
    let pairs: Vec<_> = writing_pairs.join_all().await.into_iter().flatten().collect();
    report.work.add("operations", pairs.len() as u64);
    report
        .work
        .add("operations acknowledged", pairs.iter().filter(|write| write.is_acknowledged).count() as u64);
    let results =
        [recovered, retired, atomicity::check(&cluster, &pairs).await, check_replicas(&cluster).await];
    report.problems.extend(results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")));
    Ok(report)
}

pub async fn prepare(cluster: &Cluster, plan: &Plan) -> Result<()> {
    cluster.form().await?;
    if plan.starts_encrypted {
        keys::encrypt(cluster).await?;
    }
    let ranges = cluster.ranges();
    ranges.pause().await?;
    ranges.split(&FIRST_SPLITS).await?;
    for (key, nodes) in FIRST_SPLITS.iter().zip(plan.groups.iter().cycle()) {
        ranges.move_key(key, nodes).await?;
    }
    if plan.runs_balancer {
        ranges.resume().await?;
    }
    Ok(())
}

/// Keys between those that the clients use. A list of rows is split in the middle, so that one scan crosses two ranges.
fn split_keys() -> Vec<Bytes> {
    let accounts = (1..24).step_by(2).map(|account| format!("bank/{account:04}"));
    let registers = (1..8).step_by(2).map(|register| format!("register/{register:04}"));
    let lists = (1..32).step_by(6).flat_map(|list| [format!("list/{list:08}"), format!("row/{list:08}/8")]);
    accounts.chain(registers).chain(lists).map(Bytes::from).collect()
}

/// A leader with a slow clock can serve the data that it had when its clock became slow. So a read in this period
/// counts as if it had begun at the start of the period.
fn allow_stale_reads(record: &mut HistoryRecord, origin: Instant, slow_clocks: &[Range<Instant>]) {
    let elapsed = |time: Instant| ElapsedNanos(time.duration_since(origin).as_nanos() as u64);
    let periods: Vec<_> =
        slow_clocks.iter().map(|period| elapsed(period.start)..elapsed(period.end + MAX_LEASE)).collect();
    let extend = |call: &mut ClientCall| {
        while let Some(period) =
            periods.iter().find(|period| period.start < call.begun && call.begun < period.end)
        {
            call.begun = period.start;
        }
    };
    record.lists.iter_mut().for_each(|transaction| extend(&mut transaction.call));
    let reads =
        record.registers.iter_mut().filter(|operation| matches!(operation.action, RegisterAction::Get(_)));
    reads.for_each(|read| extend(&mut read.call));
}

fn judge(record: &HistoryRecord, report: &mut Report) {
    let acknowledged =
        record.entries.iter().filter(|call| call.outcome == RequestOutcome::Acknowledged).count();
    report.work.add("operations", record.entries.len() as u64);
    report.work.add("operations acknowledged", acknowledged as u64);
    let findings = record.check_across_groups();
    report.problems.extend((!findings.is_clean()).then(|| findings.to_string()));
    report.problems.extend(record.unread.iter().map(|error| format!("the final read has failed: {error}")));
    if record.locking.out_of_turn > 0 {
        let reasons = record.entries.iter().filter_map(|call| match &call.outcome {
            RequestOutcome::Refused(reason) => Some(reason),
            _ => None,
        });
        let reasons: BTreeSet<_> = reasons.collect();
        report
            .problems
            .push(format!("a commit was refused although it held all locks; refusals: {reasons:?}"));
    }
}

/// Checks that all replicas of each group have the same data.
pub async fn check_replicas(cluster: &Cluster) -> Result<()> {
    cluster.ranges().pause().await?;
    for group in cluster.ranges().wait_until_idle(TIMEOUT).await?.groups {
        let nodes = group.replicas.iter().filter_map(|replica| cluster.named(&replica.node));
        let replicas: Vec<_> = nodes.map(|node| cluster.client(node.host)).collect();
        let what = format!("the digests of group {}", group.group_id);
        let digests = wait::until(&what, TIMEOUT, || digests(group.group_id, &replicas)).await?;
        ensure!(digests.iter().all(|digest| Some(digest) == digests.first()), "{what} differ");
    }
    Ok(())
}

/// The first replica chooses the log index.
async fn digests(group_id: u64, replicas: &[NodeClient]) -> Result<Vec<Bytes>> {
    let mut request = v1::DigestRequest { group_id, ..Default::default() };
    let mut digests = Vec::new();
    for replica in replicas {
        let response = replica.group_digest(request).await?;
        request = v1::DigestRequest {
            group_id,
            at_index: response.index,
            at_ts: response.ts,
            at_oldest: Some(response.oldest),
            position_only: false,
        };
        digests.push(response.digest);
    }
    Ok(digests)
}
