//! A run in which any subset of the system clocks jumps by any amount, with and without restarts (ADR 102).
//!
//! At first, one voter always keeps running, and no value may expire earlier than the small corrections allow. Then all
//! clocks jump, and the cluster follows: all nodes restart, or an operator accepts the step. A backup from before that
//! jump must stay restorable for as long as the schedule has promised, and new backups must continue.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_repository::{Backup, Moment};
use elastickv_tests::client::{Consistency, NodeClient};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::{SpanSet, Timestamp};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use crate::adapters;
use crate::backups::operator;
use crate::cluster::{Cluster, Node, VOTERS};
use crate::report::Report;
use crate::scenario::{Plan, SPREAD_PREFIXES, check_replicas};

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

    async fn put(&self, key: &Bytes, ttl: Duration) -> Result<()> {
        let change = Some(v1::mutation::Change::Put("value".into()));
        let mutation = v1::Mutation { key: key.clone(), change, ttl_ms: ttl.as_secs() * 1000, expire_at: 0 };
        let request = &v1::CommitRequest { mutations: vec![mutation], ..Default::default() };
        let commit = |client: NodeClient| async move { client.commit(request.clone()).await };
        self.cluster.call_leader("a write", commit).await.map(drop)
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
        let key = Bytes::from("t/in the backup");
        self.put(&key, 10 * KEEP).await?;
        let began = Instant::now();
        let before = operator::wait_until_covered(&self.cluster).await?.until;

        let step_ms = self.step_of(&LARGE_STEPS_MS[1..]);
        tracing::info!("all clocks are wrong by {step_ms} ms");
        self.cluster.nodes.iter().for_each(|node| node.set_wall_offset(step_ms));
        let cluster = self.cluster.clone();
        if self.random.random() {
            self.restart(&Vec::from_iter(&cluster.nodes)).await?;
        } else {
            sleep(MEASUREMENT_TIME).await;
            self.accept_step().await?;
        }

        sleep((KEEP - TOLERANCE).saturating_sub(began.elapsed())).await;
        let has_key = self.backup_has(&key, Timestamp::from_u64(before)).await;
        ensure!(has_key.context("early deletion: the backup from before the jump cannot be read")?);
        self.put(&"a/after the jump".into(), TTL).await?;
        operator::wait_until_covered(&self.cluster).await.context("after the jump").map(drop)
    }

    async fn accept_step(&mut self) -> Result<()> {
        let accept = |client: NodeClient| async move {
            let step_ms = client.describe().await?.refused_clock_step_ms;
            Ok(client.cluster().accept_clocks(v1::AcceptClocksRequest { step_ms }).await?)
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

    /// Reads the target as a new cluster would.
    async fn backup_has(&self, key: &Bytes, at: Timestamp) -> Result<bool> {
        let repository = self.cluster.target.reliable().repository();
        let description = repository.choose(None, Moment::Timestamp(at)).await?;
        let backup = Backup::open(repository, description, Some(&self.cluster.kek()?)).await?;
        let contents = backup.contents(Moment::Timestamp(at)).await?;
        Ok(backup.values(&contents, &SpanSet::all()).await?.contains_key(key))
    }
}
