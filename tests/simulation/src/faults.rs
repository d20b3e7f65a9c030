//! Random faults that overlap.
//!
//! Each run uses only some kinds of faults. This makes the combinations of these kinds common.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Node, VOTERS};
use crate::network::{Host, Link};

const INTERVAL_MS: RangeInclusive<u64> = 100..=2000;
const DURATION_MS: RangeInclusive<u64> = 100..=5000;
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const WALL_OFFSETS_MS: [i64; 5] = [300, 2_000, 8_000, 3_600_000, 365 * 86_400_000];

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Fault {
    /// A node loses its power.
    Crash,
    CrashOfAll,
    /// A node runs no code, like a suspended process.
    Pause,
    CutLink,
    /// A node cannot send, cannot receive, or can do neither. Some links may survive.
    Isolation,
    SlowLink,
    /// The system clock of a node jumps. It is always the same node. `--clients clocks` moves several clocks.
    WrongClock,
    /// The monotonic clock of a leader nearly stops, while it is cut off from its followers. This breaks the
    /// assumption of read leases, so reads may be stale. Transactions must still be atomic.
    SlowClock,
    LeadershipTransfer,
}

impl Fault {
    pub fn name(self) -> String {
        self.to_possible_value().map_or_default(|value| value.get_name().to_owned())
    }
}

#[derive(Debug, Default)]
pub struct InjectedFaults {
    pub counts: BTreeMap<String, u64>,
    pub slow_clocks: Vec<Range<Instant>>,
}

/// Begins faults for `duration`, and returns when the last one has ended.
pub async fn inject(
    cluster: &Arc<Cluster>,
    kinds: &[Fault],
    duration: Duration,
    mut random: StdRng,
) -> Result<InjectedFaults> {
    let began = Instant::now();
    let unreliable_clock = random.random_range(0..cluster.nodes.len());
    let mut running = JoinSet::new();
    while began.elapsed() < duration {
        let fault = *kinds.choose(&mut random).context("no kinds of faults")?;
        let victim = if fault == Fault::WrongClock {
            unreliable_clock
        } else {
            random.random_range(0..cluster.nodes.len())
        };
        let injection =
            Injection { cluster: cluster.clone(), fault, victim, random: StdRng::from_rng(&mut random) };
        running.spawn(injection.run());
        sleep(Duration::from_millis(random.random_range(INTERVAL_MS))).await;
    }
    let mut injected = InjectedFaults::default();
    for result in running.join_all().await {
        let (fault, period) = result?;
        *injected.counts.entry(fault.name()).or_default() += 1;
        injected.slow_clocks.extend((fault == Fault::SlowClock).then_some(period));
    }
    cluster.nodes.iter().for_each(|node| node.set_wall_offset(0));
    Ok(injected)
}

struct Injection {
    cluster: Arc<Cluster>,
    fault: Fault,
    victim: usize,
    random: StdRng,
}

impl Injection {
    async fn run(mut self) -> Result<(Fault, Range<Instant>)> {
        let cluster = self.cluster.clone();
        let node = cluster.nodes.get(self.victim).context("no such node")?;
        let duration = Duration::from_millis(self.random.random_range(DURATION_MS));
        let began = Instant::now();
        tracing::info!("{:?} of {} for {duration:?}", self.fault, node.host);
        match self.fault {
            Fault::Crash => self.crash(std::slice::from_ref(node), duration).await?,
            Fault::CrashOfAll => self.crash(&cluster.nodes, duration / 10).await?,
            Fault::Pause => {
                node.state().pauses += 1;
                sleep(duration).await;
                node.state().pauses -= 1;
            }
            Fault::CutLink => {
                let link = self.some_link(node.host)?;
                self.cut(&[link], duration).await;
            }
            Fault::Isolation => {
                let links = self.isolating_links(node.host);
                self.cut(&links, duration).await;
            }
            Fault::SlowLink => {
                let link = self.some_link(node.host)?;
                cluster.network.set_added_delay(link, self.random.random_range(50..=1000));
                sleep(duration).await;
                cluster.network.set_added_delay(link, 0);
            }
            Fault::WrongClock => {
                let ms = *WALL_OFFSETS_MS.choose(&mut self.random).context("no offsets")?;
                let ms = if self.random.random() { ms } else { -ms };
                tracing::info!("the clock of {} is wrong by {ms} ms", node.host);
                node.set_wall_offset(ms);
                // A node that starts with a wrong clock has seen no jump.
                if self.random.random() {
                    self.crash(std::slice::from_ref(node), Duration::ZERO).await?;
                }
            }
            Fault::SlowClock => {
                let (leader, links) = self.leader_and_its_links(&cluster).await.unwrap_or((node, Vec::new()));
                tracing::info!("the clock of {} is slow", leader.host);
                leader.state().slowdown = self.random.random_range(20..=200);
                self.cut(&links, duration * 2).await;
                leader.state().slowdown = 1;
            }
            Fault::LeadershipTransfer => {
                let target = Host(1 + self.victim % VOTERS).to_string();
                for client in cluster.clients().iter().take(VOTERS) {
                    // Only the leader accepts the call.
                    drop(client.with_deadline(duration).transfer_leadership(&target).await);
                }
            }
        }
        Ok((self.fault, began..Instant::now()))
    }

    async fn crash(&self, nodes: &[Node], duration: Duration) -> Result<()> {
        let mut crashed = Vec::new();
        for node in nodes {
            if self.cluster.crash(node)? {
                crashed.push(node);
            }
        }
        sleep(duration).await;
        crashed.into_iter().try_for_each(|node| self.cluster.start(node))
    }

    async fn cut(&mut self, links: &[Link], duration: Duration) {
        let names: Vec<_> = links.iter().map(|link| format!("{} to {}", link.from, link.to)).collect();
        tracing::info!("cut: {}", names.join(", "));
        links.iter().for_each(|link| self.cluster.network.cut(*link));
        sleep(duration).await;
        links.iter().for_each(|link| self.cluster.network.repair(*link, self.random.random()));
    }

    /// The leader of some group, and its links to and from the other replicas.
    async fn leader_and_its_links<'a>(&mut self, cluster: &'a Cluster) -> Option<(&'a Node, Vec<Link>)> {
        let status = timeout(STATUS_TIMEOUT, cluster.ranges().status()).await.ok()?.ok()?;
        let group = status.groups.choose(&mut self.random)?;
        let leader = cluster.named(&group.leader)?;
        let followers = group.replicas.iter().filter_map(|replica| cluster.named(&replica.node));
        let links = followers.filter(|follower| follower.host != leader.host).flat_map(|follower| {
            [Link { from: leader.host, to: follower.host }, Link { from: follower.host, to: leader.host }]
        });
        Some((leader, links.collect()))
    }

    fn others(&self, host: Host) -> Vec<Host> {
        self.cluster.nodes.iter().map(|node| node.host).filter(|other| *other != host).collect()
    }

    fn some_link(&mut self, from: Host) -> Result<Link> {
        Ok(Link { from, to: *self.others(from).choose(&mut self.random).context("there is only one node")? })
    }

    fn isolating_links(&mut self, host: Host) -> Vec<Link> {
        let (outbound, inbound) = match self.random.random_range(0..4) {
            0 => (true, false),
            1 => (false, true),
            _ => (true, true),
        };
        let mut links = Vec::new();
        for other in self.others(host) {
            if self.random.random_ratio(3, 4) {
                links.extend(outbound.then_some(Link { from: host, to: other }));
                links.extend(inbound.then_some(Link { from: other, to: host }));
            }
        }
        links
    }
}
