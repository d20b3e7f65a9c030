//! A run in which any subset of the system clocks jumps by any amount, with and without restarts (ADR 102).
//!
//! At first, one voter always keeps running, and no value may expire earlier than the small corrections allow. Then all
//! clocks jump, and the cluster follows: all nodes restart, or an operator accepts the step. A backup from before that
//! jump must stay restorable for as long as the schedule has promised, and new backups must continue. Each wall time that
//! a restore accepts must give the state of that time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_repository::{Backup, BackupError, ErrorKind, Moment};
use elastickv_tests::client::{Consistency, NodeClient};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::{SpanSet, Timestamp};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use crate::backups::operator;
use crate::cluster::{Cluster, Node, VOTERS};
use crate::report::Report;
use crate::scenario::{Plan, SPREAD_PREFIXES, check_replicas};
use crate::{adapters, process};

const ROUNDS: usize = 6;
const DAY_MS: i64 = 86_400_000;
const SMALL_STEPS_MS: [i64; 3] = [300, 2_000, 4_500];
const LARGE_STEPS_MS: [i64; 4] = [8_000, 3_600_000, 8 * DAY_MS, 365 * DAY_MS];
/// The small corrections of a few minutes, and the usual tolerance for early expiry.
const TOLERANCE: Duration = Duration::from_millis(5_300 + 500);
const TTL: Duration = Duration::from_secs(20);
const KEEP: Duration = Duration::from_secs(30);
/// All nodes measure the time within this period.
const MEASUREMENT_TIME: Duration = Duration::from_millis(3_500);
/// The cluster can follow this without an operator.
const SMALL_JUMP_MS: i64 = 4_000;
const TIMED_PREFIX: &str = "c/at/";
const WRITE_INTERVAL: Duration = Duration::from_millis(400);
/// A restore may include a write whose timestamp was ahead, and the clocks are compared only to half a second.
const TIME_TOLERANCE_MS: u64 = 1_000;

#[derive(Debug)]
struct TimedWrite {
    key: Bytes,
    unix_ms: u64,
    is_after_jump: bool,
}

struct Run {
    cluster: Arc<Cluster>,
    random: StdRng,
    offsets_ms: Vec<i64>,
    /// The keys with a time to live, and when each was first sent.
    expiring: Vec<(Bytes, Instant)>,
    report: Report,
}

pub async fn exercise(cluster: Arc<Cluster>, mut plan: Plan, random: StdRng) -> Result<Report> {
    plan.starts_encrypted = true;
    adapters::form(&cluster, &plan).await?;
    adapters::spread(&cluster, &plan, &["c", "t"].map(Bytes::from)).await?;
    let schedule = v1::BackupSchedule {
        every_ms: 1000,
        full_every_ms: 5000,
        keep_ms: KEEP.as_secs() * 1000,
        max_hold_ms: 600_000,
        ..Default::default()
    };
    operator::schedule(&cluster, schedule).await?;
    let offsets_ms = vec![0; cluster.nodes.len()];
    let mut run = Run { cluster, random, offsets_ms, expiring: Vec::new(), report: Report::default() };
    // In these runs, many small steps add up.
    let creeps = run.random.random_ratio(1, 4);
    for _ in 0..ROUNDS {
        run.write_expiring_values().await?;
        run.move_some_clocks(creeps);
        run.restart_some_nodes().await?;
        sleep(MEASUREMENT_TIME).await;
        run.check_expiring_values().await?;
    }
    run.follow_a_jump().await?;
    check_replicas(&run.cluster).await?;
    Ok(run.report)
}

impl Run {
    fn step_of(&mut self, sizes_ms: &[i64]) -> i64 {
        let size_ms = sizes_ms.choose(&mut self.random).copied().unwrap_or_default();
        if self.random.random_ratio(2, 3) { size_ms } else { -size_ms }
    }

    fn move_some_clocks(&mut self, creeps: bool) {
        let step_ms =
            if creeps { 2_000 } else { self.step_of(&[&SMALL_STEPS_MS[..], &LARGE_STEPS_MS].concat()) };
        let moves_all = creeps || self.random.random();
        let begins_at_zero = !creeps && self.random.random();
        for (node, offset_ms) in self.cluster.nodes.iter().zip(&mut self.offsets_ms) {
            if moves_all || self.random.random() {
                *offset_ms = step_ms + if begins_at_zero { 0 } else { *offset_ms };
                node.set_wall_offset(*offset_ms);
            }
        }
        tracing::info!("the clocks are wrong by {:?} ms", self.offsets_ms);
        self.report.faults.add("steps of clocks", 1);
    }

    async fn restart_some_nodes(&mut self) -> Result<()> {
        if self.random.random() {
            return Ok(());
        }
        let cluster = self.cluster.clone();
        let survivor = self.random.random_range(0..VOTERS);
        let others = cluster.nodes.iter().enumerate().filter(|(index, _)| *index != survivor);
        let victims = Vec::from_iter(others.map(|(_, node)| node).filter(|_| self.random.random_ratio(2, 3)));
        self.restart(&victims).await
    }

    async fn restart(&mut self, nodes: &[&Node]) -> Result<()> {
        tracing::info!("restart of {:?}", Vec::from_iter(nodes.iter().map(|node| node.host.to_string())));
        for node in nodes {
            self.cluster.crash(node)?;
            self.cluster.start(node)?;
            self.report.faults.add("crash", 1);
        }
        for client in self.cluster.clients() {
            let knows_time = async || client.describe().await.is_ok_and(|node| node.cluster_time_ms > 0);
            wait::until_true("the time after a restart", TIMEOUT, knows_time).await?;
        }
        Ok(())
    }

    async fn put(&self, key: &Bytes, ttl: Duration) -> Result<Timestamp> {
        let change = Some(v1::mutation::Change::Put("value".into()));
        let mutation = v1::Mutation { key: key.clone(), change, ttl_ms: ttl.as_secs() * 1000, expire_at: 0 };
        let request = &v1::CommitRequest { mutations: vec![mutation], ..Default::default() };
        let commit = |client: NodeClient| async move { client.commit(request.clone()).await };
        Ok(Timestamp::from_u64(self.cluster.call_leader("a write", commit).await?.commit_ts))
    }

    async fn write_expiring_values(&mut self) -> Result<()> {
        for prefix in SPREAD_PREFIXES {
            let key = Bytes::from(format!("{prefix}/{}", self.expiring.len()));
            let began = Instant::now();
            self.put(&key, TTL).await?;
            self.expiring.push((key, began));
        }
        Ok(())
    }

    async fn check_expiring_values(&mut self) -> Result<()> {
        for (key, began) in &self.expiring {
            let get =
                |client: NodeClient| async move { client.get(key.clone(), Consistency::Linearizable).await };
            let exists = self.cluster.call_leader("a read", get).await?.is_some();
            let age = began.elapsed();
            ensure!(
                exists || age + TOLERANCE >= TTL,
                "early expiry: {key:?} is missing after {age:?} of {TTL:?}"
            );
            self.report.work.add("expiring values checked", 1);
        }
        Ok(())
    }

    async fn follow_a_jump(&mut self) -> Result<()> {
        let offset_ms = self.correct_clocks().await?;
        let mut writes = self.write_for(3 * MEASUREMENT_TIME / 2, None).await?;
        let key = Bytes::from("t/in the backup");
        self.put(&key, 10 * KEEP).await?;
        let began = Instant::now();
        let before = operator::wait_until_covered(&self.cluster).await?.until;

        let is_small = self.random.random_ratio(1, 4);
        let small_ms = if self.random.random() { SMALL_JUMP_MS } else { -SMALL_JUMP_MS };
        let step_ms = if is_small { offset_ms + small_ms } else { self.step_of(&LARGE_STEPS_MS[1..]) };
        tracing::info!("all clocks are wrong by {step_ms} ms");
        self.cluster.nodes.iter().for_each(|node| node.set_wall_offset(step_ms));
        let cluster = self.cluster.clone();
        if !is_small && self.random.random() {
            self.restart(&Vec::from_iter(&cluster.nodes)).await?;
        } else {
            writes.extend(self.write_for(MEASUREMENT_TIME, Some(step_ms)).await?);
            self.accept_step().await?;
        }
        writes.extend(self.write_for(MEASUREMENT_TIME, Some(step_ms)).await?);
        operator::wait_until_covered(&self.cluster).await.context("after the jump")?;
        self.check_times(&writes, step_ms - offset_ms).await?;

        sleep((KEEP - TOLERANCE).saturating_sub(began.elapsed())).await;
        let keys = self.backup_at(Moment::Timestamp(Timestamp::from_u64(before))).await?;
        ensure!(
            keys.context("early deletion: the backup from before the jump cannot be read")?.contains(&key)
        );
        self.put(&"a/after the jump".into(), TTL).await?;
        operator::wait_until_covered(&self.cluster).await.context("after the jump").map(drop)
    }

    /// Sets all clocks to the cluster's time, which ends any refused step. Returns their offset.
    async fn correct_clocks(&self) -> Result<i64> {
        let describe = |client: NodeClient| async move { client.describe().await };
        wait::until("the end of the step", TIMEOUT, async || {
            let cluster_ms = self.cluster.call_leader("the time", describe).await?.cluster_time_ms;
            let offset_ms = cluster_ms.checked_signed_diff(process::unix_ms()).context("no offset")?;
            self.cluster.nodes.iter().for_each(|node| node.set_wall_offset(offset_ms));
            sleep(MEASUREMENT_TIME).await;
            // The nodes may have been in the middle of a correction.
            ensure!(self.cluster.call_leader("the time", describe).await?.refused_clock_step_ms == 0);
            Ok(offset_ms)
        })
        .await
    }

    /// The time of a write is that of the system clocks, if they all have the given offset. Otherwise it is that of the
    /// cluster.
    async fn write_for(&self, length: Duration, offset_ms: Option<i64>) -> Result<Vec<TimedWrite>> {
        let mut writes = Vec::new();
        let began = Instant::now();
        while began.elapsed() < length {
            let key = Bytes::from(format!("{TIMED_PREFIX}{}", process::now_ms()));
            let commit_ts = self.put(&key, Duration::ZERO).await?;
            let unix_ms =
                offset_ms.map_or(commit_ts.unix_ms(), |ms| process::unix_ms().saturating_add_signed(ms));
            writes.push(TimedWrite { key, unix_ms, is_after_jump: offset_ms.is_some() });
            sleep(WRITE_INTERVAL).await;
        }
        Ok(writes)
    }

    /// A restore must refuse a time, or give the writes before it. After a step back, a time can occur twice.
    async fn check_times(&mut self, writes: &[TimedWrite], step_ms: i64) -> Result<()> {
        let first_ms = writes.first().context("no writes")?.unix_ms;
        let jump_ms = writes.iter().rfind(|write| !write.is_after_jump).context("no writes")?.unix_ms;
        let within_step =
            (1..=8).map(|seconds| jump_ms + seconds * 1000).chain([jump_ms + step_ms.unsigned_abs() / 2]);
        let mut times = Vec::from_iter(writes.iter().map(|write| (write.unix_ms, write.unix_ms == first_ms)));
        times.extend(within_step.map(|unix_ms| (unix_ms, false)));
        while let Some((unix_ms, must_work)) = times.pop() {
            let keys = match self.backup_at(Moment::Time(unix_ms)).await? {
                Ok(keys) => keys,
                Err(error) => {
                    ensure!(
                        error.kind == ErrorKind::OutsideWindow && !must_work,
                        "wrong refusal of {unix_ms}: {error}"
                    );
                    let named =
                        error.message.split_once("restored are ").map(|(_, times)| times.split(" and "));
                    for time in named.into_iter().flatten() {
                        let named_ms = time.parse::<jiff::Timestamp>()?.as_millisecond().try_into()?;
                        // After a step back, the later time has not come yet.
                        times.push((named_ms, step_ms > 0));
                    }
                    self.report.work.add("times refused", 1);
                    continue;
                }
            };
            for write in writes.iter().filter(|write| write.unix_ms.abs_diff(unix_ms) > TIME_TOLERANCE_MS) {
                let is_first_occurrence =
                    step_ms < 0 && write.is_after_jump && unix_ms <= jump_ms + TIME_TOLERANCE_MS;
                let must_exist = write.unix_ms < unix_ms && !is_first_occurrence;
                ensure!(
                    keys.contains(&write.key) == must_exist,
                    "wrong moment: {write:?} in the state of {unix_ms}"
                );
            }
            self.report.work.add("times restored", 1);
        }
        Ok(())
    }

    async fn accept_step(&mut self) -> Result<()> {
        let accept = |client: NodeClient| async move {
            let step_ms = client.describe().await?.refused_clock_step_ms;
            if step_ms != 0 {
                client.cluster().accept_clocks(v1::AcceptClocksRequest { step_ms }).await?;
            }
            Ok(())
        };
        self.cluster.call_leader("the acceptance of the step", accept).await?;
        self.report.faults.add("accepted steps", 1);
        for client in self.cluster.clients() {
            let has_followed =
                async || client.describe().await.is_ok_and(|node| node.refused_clock_step_ms == 0);
            wait::until_true("all nodes to follow the clocks", TIMEOUT, has_followed).await?;
        }
        Ok(())
    }

    /// Reads the target as a new cluster would. Returns the keys.
    async fn backup_at(&self, moment: Moment) -> Result<Result<BTreeSet<Bytes>, BackupError>> {
        let repository = self.cluster.target.reliable().repository();
        let kek = self.cluster.kek()?;
        let read = async {
            let description = repository.choose(None, moment).await?;
            let backup = Backup::open(repository, description, Some(&kek)).await?;
            let contents = backup.contents(moment).await?;
            Ok(backup.values(&contents, &SpanSet::all()).await?.into_keys().collect())
        };
        Ok(read.await)
    }
}
