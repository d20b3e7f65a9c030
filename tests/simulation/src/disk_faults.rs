//! Disk faults on all nodes, while clients put and delete keys.
//!
//! Each round leaves an intact copy of all data. So the cluster must heal without an operator, and must keep every
//! acknowledged write. The stores are tiny, so that they flush and compact all the time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1::Role;
use elastickv_tests::client::Consistency;
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Node, VOTERS};
use crate::disk::Damage;
use crate::healing::wait_until_healthy;
use crate::keys;
use crate::network::Link;
use crate::report::Report;
use crate::scenario::check_replicas;

/// The flags of the nodes in the runs that damage files.
pub const SETTINGS: [&str; 3] = ["--testing-tiny-stores", "--scrub-interval=4s", "--scrub-rate=1GiB"];
const ROUNDS: usize = 3;
/// The keys with the second prefix are in a data group, if the run has one.
pub const PREFIXES: [&str; 2] = ["a", "m"];
const CALL_TIME: Duration = Duration::from_millis(500);
const WRITE_INTERVAL: Duration = Duration::from_millis(40);
/// Long enough for a pass of the scrub, and for the repair after it.
const SCRUB_TIME: Duration = Duration::from_secs(7);
const DAMAGES: [Damage; 5] =
    [Damage::FlippedBit, Damage::ZeroedPage, Damage::UnreadablePage, Damage::CutEnd, Damage::Deletion];

#[derive(Clone, Copy, Debug)]
enum DiskFault {
    /// All disks return errors from some operation on, and then lose their power. This must cause no damage.
    Failure,
    /// One node has no free byte, and restarts.
    NoSpace,
    /// Any file of any node is damaged while it runs.
    RunningDamage,
    /// Any file of one node is damaged after a crash. The start that repairs it may crash too.
    StoppedDamage,
    /// All nodes crash, and each has a flipped bit in another part of its logs.
    BitsInAllLogs,
    /// A node loses a part of its logs while the only other copy of the last entries is down.
    LastCopyDown,
    /// Like `LastCopyDown`, but the node was idle before its crash, and its logs lose their last page.
    ZeroedEnds,
}

/// The value of each key whose last write was acknowledged. `None` after a deletion.
pub type Model = Mutex<BTreeMap<Bytes, Option<Bytes>>>;

pub async fn exercise(cluster: Arc<Cluster>, mut random: StdRng) -> Result<Report> {
    cluster.form().await?;
    keys::encrypt(&cluster).await?;
    if random.random() {
        cluster.ranges().pause().await?;
        cluster.ranges().split(&["m"]).await?;
        cluster.ranges().move_key("m", &["n1", "n2", "n3"]).await?;
    }
    let mut report = Report::default();
    let model = Model::default();
    let writers =
        PREFIXES.map(|prefix| keep_writing(&cluster, prefix, &model, StdRng::from_rng(&mut random)));
    let rounds = async {
        for _ in 0..ROUNDS {
            sleep(Duration::from_secs(2)).await;
            Round { cluster: &cluster, random: &mut random, report: &mut report }.run().await?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        biased;
        result = rounds => result?,
        result = try_join_all(writers) => drop(result?),
    }
    let model = model.into_inner();
    report.work.add("operations acknowledged", model.len() as u64);
    check_values(&cluster, &model).await?;
    check_replicas(&cluster).await?;
    Ok(report)
}

/// Writes each key once, and deletes some keys once. So a late write with an unknown outcome overwrites nothing.
pub async fn keep_writing(cluster: &Cluster, prefix: &str, model: &Model, mut random: StdRng) -> Result<()> {
    for number in 0_u64.. {
        let client = cluster.clients().choose(&mut random).context("no nodes")?.with_deadline(CALL_TIME);
        let key = Bytes::from(format!("{prefix}/{:03}/{number}", random.random_range(0..1000)));
        let value = Bytes::from(vec![number as u8; random.random_range(1..=24_usize).pow(2)]);
        if client.put(key.clone(), value.clone(), Bytes::new()).await.is_ok() {
            model.lock().insert(key, Some(value));
        }
        let existing = model
            .lock()
            .iter()
            .filter(|(_, value)| value.is_some())
            .map(|(key, _)| key.clone())
            .choose(&mut random);
        if let Some(key) = existing.filter(|_| random.random_ratio(1, 4)) {
            model.lock().remove(&key);
            if client.delete(key.clone(), Bytes::new()).await.is_ok() {
                model.lock().insert(key, None);
            }
        }
        sleep(WRITE_INTERVAL).await;
    }
    Ok(())
}

pub async fn check_values(cluster: &Cluster, model: &BTreeMap<Bytes, Option<Bytes>>) -> Result<()> {
    let scan = |client: elastickv_tests::client::NodeClient| async move {
        client.scan_all(Consistency::Linearizable).await
    };
    let found = BTreeMap::from_iter(cluster.call_leader("all keys", scan).await?);
    for (key, expected) in model {
        ensure!(found.get(key) == expected.as_ref(), "lost write of {key:?}");
    }
    Ok(())
}

struct Round<'a> {
    cluster: &'a Cluster,
    random: &'a mut StdRng,
    report: &'a mut Report,
}

impl Round<'_> {
    async fn run(mut self) -> Result<()> {
        use DiskFault::*;
        let faults = [
            Failure,
            Failure,
            NoSpace,
            RunningDamage,
            StoppedDamage,
            BitsInAllLogs,
            LastCopyDown,
            ZeroedEnds,
        ];
        let fault = *faults.choose(self.random).context("no faults")?;
        let cluster = self.cluster;
        let voters = cluster.nodes.get(..VOTERS).context("too few nodes")?;
        let node = voters.choose(self.random).context("no nodes")?;
        tracing::info!("{fault:?}, perhaps of {}", node.host);
        self.report.faults.add(&format!("{fault:?}"), 1);
        match fault {
            Failure => self.fail(voters).await?,
            NoSpace => self.fill(node).await?,
            RunningDamage => {
                for node in voters {
                    self.damage_some_file(node, |_| true, &DAMAGES);
                    sleep(Duration::from_millis(self.random.random_range(0..500))).await;
                }
                sleep(SCRUB_TIME).await;
            }
            StoppedDamage => {
                cluster.crash(node)?;
                self.damage_some_file(node, |_| true, &DAMAGES);
                self.start_with_failure(node).await?;
                sleep(SCRUB_TIME).await;
            }
            BitsInAllLogs => {
                voters.iter().try_for_each(|node| cluster.crash(node).map(drop))?;
                for node in voters {
                    self.damage_some_file(node, is_segment, &[Damage::FlippedBit]);
                    cluster.start(node)?;
                }
            }
            LastCopyDown | ZeroedEnds => self.damage_last_running_copy(voters, fault).await?,
        }
        wait_until_healthy(cluster).await.with_context(|| format!("after {fault:?}"))?;
        if matches!(fault, Failure) {
            self.check_no_damage(voters).await?;
        }
        Ok(())
    }

    async fn fail(&mut self, nodes: &[Node]) -> Result<()> {
        for node in nodes {
            node.state().disk.fail_after(self.random.random_range(0..300));
        }
        sleep(Duration::from_millis(1500)).await;
        for node in nodes {
            self.cluster.crash(node)?;
            self.start_with_failure(node).await?;
        }
        Ok(())
    }

    async fn start_with_failure(&mut self, node: &Node) -> Result<()> {
        if self.random.random() {
            node.state().disk.fail_after(self.random.random_range(0..150));
            self.cluster.start(node)?;
            sleep(Duration::from_millis(300)).await;
            self.cluster.crash(node)?;
        }
        self.cluster.start(node)
    }

    async fn check_no_damage(&self, nodes: &[Node]) -> Result<()> {
        for node in nodes {
            let aside =
                node.state().disk.files().into_iter().any(|path| path.to_string_lossy().contains(".aside-"));
            let groups = self.cluster.client(node.host).describe().await?.groups;
            let damage = groups
                .into_iter()
                .filter_map(|group| group.damage)
                .find(|damage| damage.files > 0)
                .map(|damage| damage.last_file);
            let is_expected = node.state().was_damaged;
            ensure!(
                is_expected || (!aside && damage.is_none()),
                "a crash has damaged {}: {damage:?}",
                node.host
            );
        }
        Ok(())
    }

    async fn fill(&mut self, node: &Node) -> Result<()> {
        let has_ballast = async || node.state().disk.files().iter().any(|path| path.ends_with("ballast"));
        drop(timeout(SCRUB_TIME, wait::until_true("the ballast", TIMEOUT, has_ballast)).await);
        node.state().disk.set_free_bytes(Some(0));
        sleep(Duration::from_millis(self.random.random_range(0..2000))).await;
        self.cluster.crash(node)?;
        node.state().disk.set_free_bytes(Some(0));
        self.cluster.start(node)?;
        let client = self.cluster.client(node.host).with_deadline(CALL_TIME);
        wait::until("a start without space", TIMEOUT, async || Ok(client.describe().await?)).await?;
        node.state().disk.set_free_bytes(None);
        Ok(())
    }

    async fn damage_last_running_copy(&mut self, voters: &[Node], fault: DiskFault) -> Result<()> {
        let mut voters = Vec::from_iter(voters);
        for at in 0..voters.len() {
            let host = voters.get(at).context("too few nodes")?.host;
            let groups = self.cluster.client(host).describe().await?.groups;
            if groups.first().is_some_and(|control| control.role() == Role::Leader) {
                voters.swap(0, at);
            }
        }
        let [leader, damaged, behind] = voters[..] else { anyhow::bail!("too few nodes") };
        let links = [leader, damaged].map(|node| Link { from: node.host, to: behind.host });
        links.iter().for_each(|link| self.cluster.network.cut(*link));
        sleep(Duration::from_secs(2)).await;
        self.cluster.crash(leader)?;
        if matches!(fault, DiskFault::ZeroedEnds) {
            sleep(Duration::from_secs(3)).await;
            self.cluster.crash(damaged)?;
            zero_ends_of_logs(damaged);
        } else {
            self.cluster.crash(damaged)?;
            self.damage_some_file(damaged, is_segment, &DAMAGES);
        }
        links.iter().for_each(|link| self.cluster.network.repair(*link, true));
        self.cluster.start(damaged)?;
        sleep(Duration::from_secs(4)).await;
        self.cluster.start(leader)
    }

    /// Each kind of file has the same chance, although most files are tables.
    fn damage_some_file(&mut self, node: &Node, is_wanted: fn(&Path) -> bool, damages: &[Damage]) {
        let mut state = node.state();
        let mut kinds = BTreeMap::<String, Vec<PathBuf>>::new();
        for path in state.disk.files().into_iter().filter(|path| is_wanted(path)) {
            kinds.entry(kind_of(&path)).or_default().push(path);
        }
        let Some((kind, paths)) = kinds.iter().choose(self.random) else { return };
        let (Some(path), Some(damage)) = (paths.choose(self.random), damages.choose(self.random)) else {
            return;
        };
        if state.disk.damage(path, *damage, self.random) {
            tracing::info!("{damage:?} in {} of {}", path.display(), node.host);
            self.report.faults.add(&format!("damaged {kind}"), 1);
            state.was_damaged = true;
        }
    }
}

fn zero_ends_of_logs(node: &Node) {
    let mut state = node.state();
    let segments = Vec::from_iter(state.disk.files().into_iter().filter(|path| is_segment(path)));
    for log in segments.chunk_by(|left, right| left.parent() == right.parent()) {
        let is_damaged = log.iter().rev().any(|segment| state.disk.zero_last_page(segment));
        state.was_damaged |= is_damaged;
    }
}

pub fn is_segment(path: &Path) -> bool {
    kind_of(path) == "log"
}

fn kind_of(path: &Path) -> String {
    let name = path.extension().or(path.file_name()).unwrap_or_default().to_string_lossy();
    let is_numbered = name.parse::<u64>().is_ok();
    let directory = path.parent().and_then(|dir| dir.file_name()).unwrap_or_default().to_string_lossy();
    if is_numbered { directory } else { name }.into_owned()
}
