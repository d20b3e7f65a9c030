//! A run with scheduled backups, restores, removed nodes and lost nodes, during faults, moves and key replacements.
//!
//! Every time that was once listed as restorable, and is within the retention, must restore exactly the writes that were
//! acknowledged before it.

pub mod cost;
mod model;
pub mod operator;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1::restore_request::Scope;
use elastickv_proto::{RaftAdminRemoveServerRequest, v1};
use elastickv_repository::{Backup, Moment};
use elastickv_tests::client::{CallError, Consistency, NodeClient, request_id};
use elastickv_types::{Span, SpanSet, Timestamp};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::cluster::{Cluster, Node};
use crate::faults::Fault;
use crate::report::{Counts, Report};
use crate::scenario::{Plan, SPREAD_PREFIXES, check_replicas};
use crate::{adapters, process};
use model::{History, ListedTime, Loss, Observation, RESTORED_PREFIX, Restore, Write};

const ROUNDS: usize = 2;
const WRITERS: usize = 4;
const KEEP_MS: u64 = 20_000;
/// The timestamps of a cluster are at most this far ahead of the true time.
const MAX_LEAD_MS: u64 = 1000;
const REMOVAL_REFUSALS: [&str; 3] = ["LastVoter", "QuorumLoss", "DataQuorumLoss"];
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

struct Run {
    cluster: Arc<Cluster>,
    random: Mutex<StdRng>,
    history: Mutex<History>,
    work: Mutex<Counts>,
    is_stopped: AtomicBool,
    is_recovering: AtomicBool,
}

fn now() -> u64 {
    Timestamp::from_unix_ms(process::unix_ms()).get()
}

fn above_now() -> u64 {
    Timestamp::from_unix_ms(process::unix_ms() + MAX_LEAD_MS).get()
}

fn is_retained(time: &ListedTime) -> bool {
    Timestamp::from_u64(time.at).unix_ms() + KEEP_MS > process::unix_ms() + MAX_LEAD_MS
}

pub async fn exercise(cluster: Arc<Cluster>, mut plan: Plan, mut random: StdRng) -> Result<Report> {
    plan.starts_encrypted = true;
    // After a loss of nodes, the majority of the clocks could be wrong.
    plan.faults
        .iter_mut()
        .filter(|fault| **fault == Fault::WrongClock)
        .for_each(|fault| *fault = Fault::Crash);
    adapters::form(&cluster, &plan).await?;
    adapters::spread(&cluster, &plan, &["c", "m/5", "t"].map(Bytes::from)).await?;
    let full_every_ms = random.random_range(4000..=40_000);
    let schedule = v1::BackupSchedule {
        every_ms: 1000,
        full_every_ms,
        keep_ms: KEEP_MS,
        max_hold_ms: 600_000,
        ..Default::default()
    };
    operator::schedule(&cluster, schedule).await.context("before the faults")?;
    cluster.target.state().fault_share = random.random_range(0.0..0.03);

    let run = Run {
        cluster,
        random: Mutex::new(random),
        history: Mutex::default(),
        work: Mutex::default(),
        is_stopped: false.into(),
        is_recovering: false.into(),
    };
    let writers = try_join_all((0..WRITERS).map(|_| run.write()));
    let (mut report, ..) =
        tokio::try_join!(run.disturb(&plan), writers, run.audit(), run.restore(), run.lose_nodes())?;
    let finished = run.finish().await;
    match run.history.lock().check() {
        Ok(keys) => report.work.add("keys checked in backups", keys),
        Err(problem) => report.problems.push(problem),
    }
    report.problems.extend(finished.err().map(|error| format!("{error:#}")));
    report.work.add_all(&run.work.lock());
    report.faults.add_all(&run.cluster.target.state().faults);
    Ok(report)
}

impl Run {
    fn count(&self, what: &str) {
        self.work.lock().add(what, 1);
    }

    fn one_in(&self, cases: u32) -> bool {
        self.random.lock().random_ratio(1, cases)
    }

    /// Returns false at the end of the faults.
    async fn pause(&self, ms: RangeInclusive<u64>) -> bool {
        let pause = Duration::from_millis(self.random.lock().random_range(ms));
        sleep(pause).await;
        !self.is_stopped.load(Ordering::Relaxed)
    }

    async fn disturb(&self, plan: &Plan) -> Result<Report> {
        let mut total = Report::default();
        for _ in 0..ROUNDS {
            let seed = self.random.lock().random();
            let splits = ["a/5", "c/5", "m", "m/3", "m/7", "t/5", "x"].map(Bytes::from).to_vec();
            let round =
                adapters::disturb(&self.cluster, plan, (StdRng::seed_from_u64(seed), seed), splits, async {
                    Ok(())
                })
                .await?;
            total.faults.add_all(&round.faults);
            total.work.add_all(&round.work);
            total.problems.extend(round.problems);
        }
        self.cluster.target.state().fault_share = 0.0;
        self.is_stopped.store(true, Ordering::Relaxed);
        Ok(total)
    }

    async fn write(&self) -> Result<()> {
        let mut written = Vec::new();
        while self.pause(10..=150).await {
            if self.one_in(4) && !written.is_empty() {
                let key: Bytes = written.swap_remove(self.random.lock().random_range(..written.len()));
                let write = self
                    .commit(std::slice::from_ref(&key), v1::mutation::Change::Delete(Default::default()))
                    .await?;
                self.history.lock().deletes.insert(key, write);
                continue;
            }
            let keys = self.new_keys();
            let write = self.commit(&keys, v1::mutation::Change::Put("value".into())).await?;
            written.extend(keys.iter().filter(|_| write.commit_ts.is_some()).cloned());
            self.history.lock().puts.extend(keys.into_iter().map(|key| (key, write)));
        }
        Ok(())
    }

    fn new_keys(&self) -> Vec<Bytes> {
        let random = &mut *self.random.lock();
        let name = random.random_range(0..10_u64.pow(12));
        let count = random.random_range(1..=2);
        SPREAD_PREFIXES.sample(random, count).map(|prefix| format!("{prefix}/{name:012}").into()).collect()
    }

    async fn commit(&self, keys: &[Bytes], change: v1::mutation::Change) -> Result<Write> {
        let client = self
            .cluster
            .clients()
            .choose(&mut self.random.lock())
            .context("no node")?
            .with_deadline(WRITE_TIMEOUT);
        let mutation = |key: &Bytes| v1::Mutation {
            key: key.clone(),
            change: Some(change.clone()),
            ..Default::default()
        };
        let request = v1::CommitRequest {
            mutations: keys.iter().map(mutation).collect(),
            request_id: request_id(),
            ..Default::default()
        };
        let begun = now();
        let commit_ts = client.commit(request).await.ok().map(|response| response.commit_ts);
        self.work.lock().add("operations acknowledged", commit_ts.is_some().into());
        self.count("operations");
        Ok(Write { begun, commit_ts, has_several_keys: keys.len() > 1 })
    }

    /// Collects restorable times. Reads one of them in each round, and each of them shortly before it expires.
    async fn audit(&self) -> Result<()> {
        while self.pause(200..=800).await {
            if let Ok(known) = tokio::time::timeout(WRITE_TIMEOUT, operator::list(&self.cluster)).await {
                self.record_listed(&known?.backups)?;
            }
            let soon = Timestamp::from_unix_ms(process::unix_ms() - KEEP_MS + 5 * MAX_LEAD_MS).get();
            let expiring = Vec::from_iter(self.history.lock().listed.extract_if(.., |time| time.at < soon));
            for time in expiring.into_iter().chain(self.listed_time()) {
                self.read_backup(time).await?;
            }
        }
        Ok(())
    }

    fn record_listed(&self, backups: &[v1::KnownBackup]) -> Result<()> {
        for backup in backups {
            ensure!(!backup.damaged, "a backup counts as damaged: {}", backup.failure);
        }
        for &v1::KnownBackup { from, until, .. } in
            backups.iter().rev().take(2).filter(|backup| !backup.deleting)
        {
            let listed = &mut self.history.lock().listed;
            if listed.insert(ListedTime { at: until, from }) {
                listed.insert(ListedTime { at: self.random.lock().random_range(from..=until), from });
            }
        }
        Ok(())
    }

    fn listed_time(&self) -> Option<ListedTime> {
        self.history.lock().listed.iter().copied().filter(is_retained).choose(&mut self.random.lock())
    }

    /// Reads the target as a new cluster would.
    async fn read_backup(&self, time: ListedTime) -> Result<()> {
        if !is_retained(&time) {
            return Ok(());
        }
        let repository = self.cluster.target.reliable().repository();
        let moment = Moment::Timestamp(Timestamp::from_u64(time.at));
        let values = async {
            let description = repository.choose(None, moment).await?;
            let backup = Backup::open(repository, description, Some(&self.cluster.kek()?)).await?;
            anyhow::Ok(backup.values(&backup.contents(moment).await?, &SpanSet::all()).await?)
        };
        let keys = values
            .await
            .with_context(|| format!("wrong restore: {time:?} cannot be read"))?
            .into_keys()
            .collect();
        self.history.lock().observations.push(Observation { time, prefix: "", keys });
        self.count("restorable times read");
        Ok(())
    }

    async fn restore(&self) -> Result<()> {
        while self.pause(500..=5000).await {
            if let Some(source) = self.listed_time() {
                self.restore_once(source, self.one_in(2).then(|| format!("x{}/", now()).into())).await?;
            }
        }
        Ok(())
    }

    async fn restore_once(&self, source: ListedTime, new_name: Option<Bytes>) -> Result<()> {
        let request = operator::restore_request(Scope::Prefix(RESTORED_PREFIX.into()), source.at);
        // With a low rate, increments and faults happen during the restore.
        let rate = if self.one_in(2) { 500 } else { 0 };
        let begun = now();
        let restore = operator::restore(
            &self.cluster,
            v1::RestoreRequest { new_name: new_name.clone(), rate, ..request },
        );
        let (result, ()) = tokio::try_join!(restore, self.sometimes_cancel())?;
        tracing::info!(
            "restore of {source:?} as {new_name:?}: {:?}",
            result.as_ref().map(|restored| restored.commit_ts)
        );
        if let Err(error) = &result {
            let is_excused = ["TargetUnavailable", "GroupUnavailable", "BackupCancelled", "RestoreRefused"]
                .iter()
                .any(|it| error.is(it));
            ensure!(is_excused || !is_retained(&source), "wrong restore: {source:?} fails: {error}");
        }
        self.count(if result.is_ok() { "restores" } else { "restores refused or undone" });
        let copy = match &new_name {
            Some(name) => Some(self.keys(name, RESTORED_PREFIX).await?),
            None => None,
        };
        let history = &mut *self.history.lock();
        let has_met_loss = self.is_recovering.load(Ordering::Relaxed)
            || history.losses.iter().any(|loss| loss.recovered > begun);
        match (copy, result) {
            (Some(_), _) if has_met_loss => {}
            (Some(keys), Ok(_)) => {
                history.observations.push(Observation { time: source, prefix: RESTORED_PREFIX, keys })
            }
            (Some(keys), Err(error)) => ensure!(keys.is_empty(), "a failed restore has left keys: {error}"),
            (None, Err(_)) if !has_met_loss => {}
            (None, result) => {
                let commit_ts = result.ok().filter(|_| !has_met_loss).map(|restored| restored.commit_ts);
                history.restores.push(Restore { source, begun, commit_ts, ended: above_now() });
            }
        }
        Ok(())
    }

    async fn sometimes_cancel(&self) -> Result<()> {
        if self.one_in(5) && self.pause(200..=2000).await {
            let cancel = |client: NodeClient| async move {
                Ok(client.backup().cancel_restore(v1::CancelRestoreRequest {}).await?)
            };
            self.cluster.call_leader("the cancellation of a restore", cancel).await?;
        }
        Ok(())
    }

    /// The keys of the cluster with a prefix, after replacing that prefix.
    async fn keys(&self, prefix: &[u8], replacement: &str) -> Result<BTreeSet<Bytes>> {
        let scan = |client: NodeClient| async move { client.scan_all(Consistency::Linearizable).await };
        let all = self.cluster.call_leader("a scan", scan).await?;
        Ok(all
            .iter()
            .filter_map(|(key, _)| Some([replacement.as_bytes(), key.strip_prefix(prefix)?].concat().into()))
            .collect())
    }

    async fn lose_nodes(&self) -> Result<()> {
        while self.pause(2000..=20_000).await {
            let nodes = self.cluster.remaining_nodes();
            let count = self.random.lock().random_range(0..nodes.len());
            let victims = Vec::from_iter(nodes.sample(&mut self.random.lock(), count.max(1)).copied());
            match victims[..] {
                _ if nodes.len() == 1 => break,
                [node] if count == 0 => self.remove(node).await?,
                _ => self.destroy(&victims).await?,
            }
        }
        Ok(())
    }

    /// The leader refuses a removal that would cost a group its majority.
    async fn remove(&self, node: &Node) -> Result<()> {
        let request = &RaftAdminRemoveServerRequest { id: node.host.to_string(), previous_index: 0 };
        let remove = |client: NodeClient| async move {
            match client.raft_admin().remove_server(request.clone()).await.map_err(CallError::from) {
                Ok(_) => Ok(true),
                Err(error) if REMOVAL_REFUSALS.iter().any(|reason| error.is(reason)) => Ok(false),
                Err(error) => Err(error),
            }
        };
        if self.cluster.call_leader("the removal of a node", remove).await? {
            tracing::info!("{} is removed", node.host);
            self.cluster.destroy(node)?;
            self.count("removed nodes");
        }
        Ok(())
    }

    async fn destroy(&self, victims: &[&Node]) -> Result<()> {
        let names = Vec::from_iter(victims.iter().map(|node| node.host.to_string()));
        tracing::info!("{names:?} are lost");
        let at = now();
        let listed_until = self.history.lock().listed.last().map_or(0, |time| time.at);
        self.is_recovering.store(true, Ordering::Relaxed);
        victims.iter().try_for_each(|node| self.cluster.destroy(node))?;
        let plan = operator::recover(&self.cluster, names).await?;
        let backup_until = plan.newest_backup.map_or(0, |backup| backup.until).max(listed_until);
        let from_backup = plan.ranges.iter().filter(|range| range.newest < backup_until).count();
        self.work.lock().add("ranges recovered from a backup", from_backup as u64);
        let ranges = plan
            .ranges
            .into_iter()
            .map(|it| (Span { start: it.start, end: it.end }, it.complete_up_to.unwrap_or(0)));
        self.history.lock().losses.push(Loss {
            at,
            recovered: above_now(),
            backup_until,
            ranges: ranges.collect(),
        });
        self.is_recovering.store(false, Ordering::Relaxed);
        self.count("recoveries");
        Ok(())
    }

    /// After the faults, the schedule must continue.
    async fn finish(&self) -> Result<()> {
        let newest = operator::wait_until_covered(&self.cluster).await?;
        let time = ListedTime { at: newest.until, from: newest.from };
        let listed = self.history.lock().listed.clone();
        for time in listed.into_iter().chain([time]) {
            self.read_backup(time).await?;
        }
        let keys = self.keys(b"", "").await?;
        self.history.lock().observations.push(Observation {
            time: ListedTime { at: u64::MAX, from: u64::MAX },
            prefix: "",
            keys,
        });
        check_replicas(&self.cluster).await
    }
}
