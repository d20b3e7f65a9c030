//! The work that everyday requests cause, as counts (`docs/performance.md`).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::{LinkState, NodeIndex};
use elastickv_tests::redis::{Connection, own_keys};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{partitions, ports, scale, test_slots};
use futures_util::future::try_join_all;
use rand::distr::{Alphanumeric, SampleString};
use rustix::process::{Pid, setpriority_process};

const PIPELINE: usize = 16;
const KEYS: u32 = 1_000_000;
const DATA_GROUP: u64 = 2;

#[derive(Clone, Copy, Debug)]
enum Counter {
    Calls,
    /// An entry counts once, not once for each replica.
    Entries,
    TwoPhaseCommits,
    /// System calls that write, except `send`.
    Writes,
}

impl Counter {
    async fn read(self, cluster: &Cluster) -> Result<u64> {
        match self {
            Self::Calls => cluster.sum_of_metric("elastickv_sent_calls").await,
            Self::Entries => Ok(cluster.sum_of_metric("elastickv_raft_applied_index").await? / 3),
            Self::TwoPhaseCommits => cluster.sum_of_metric("elastickv_cross_group_commits").await,
            Self::Writes => io_count(cluster, "syscw: "),
        }
    }
}

fn io_count(cluster: &Cluster, label: &str) -> Result<u64> {
    let of_process = |id| {
        let text = std::fs::read_to_string(format!("/proc/{id}/io"))?;
        Ok(text.lines().find_map(|line| line.strip_prefix(label)).context("no count")?.parse::<u64>()?)
    };
    cluster.nodes().iter().filter_map(|node| node.process.id()).map(of_process).sum()
}

/// Prints all counts before it fails, so that it can measure an older build too.
struct Counts<'a> {
    cluster: &'a Cluster,
    missed: Vec<&'static str>,
}

impl<'a> Counts<'a> {
    fn of(cluster: &'a Cluster) -> Self {
        Self { cluster, missed: Vec::new() }
    }

    /// `work` returns the number of its units.
    async fn check(
        &mut self,
        counter: Counter,
        unit: &'static str,
        limit: f64,
        work: impl Future<Output = Result<usize>>,
    ) -> Result<()> {
        let before = counter.read(self.cluster).await?;
        let began = Instant::now();
        let units = work.await.context(unit)?;
        let count = (counter.read(self.cluster).await? - before) as f64 / units as f64;
        println!("{counter:?} per {unit}: {count:.3}, limit {limit} ({units} in {:.1?})", began.elapsed());
        self.missed.extend((count > limit).then_some(unit));
        Ok(())
    }

    fn finish(self) -> Result<()> {
        ensure!(self.missed.is_empty(), "too much work per {:?}", self.missed);
        Ok(())
    }
}

fn text(bytes: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), bytes)
}

fn pair(keys: u32) -> String {
    format!("{} {}", rand::random_range(0..keys), text(100))
}

/// Each client sends `rounds` pipelines. Returns the number of commands.
async fn send(
    clients: &[SocketAddr],
    rounds: usize,
    pipeline: usize,
    line: impl Fn(usize) -> String,
) -> Result<usize> {
    let client = async |(number, address): (usize, &SocketAddr)| {
        let mut connection = Connection::open(*address).await?;
        for _ in 0..rounds {
            let lines = Vec::from_iter((0..pipeline).map(|_| line(number)));
            let commands = Vec::from_iter(lines.iter().map(|line| Vec::from_iter(line.split(' '))));
            for reply in connection.pipeline(&commands).await? {
                reply.success()?;
            }
        }
        anyhow::Ok(rounds * pipeline)
    };
    Ok(try_join_all(clients.iter().enumerate().map(client)).await?.iter().sum())
}

async fn upload(cluster: &Cluster, clients: usize, names: Vec<String>, bytes: usize) -> Result<usize> {
    let body = text(bytes);
    let client = async |first| {
        let mut s3 = cluster.nodes()[0].s3();
        for name in names.iter().skip(first).step_by(clients) {
            s3.run(&format!("PUT /files/{name}"), &body).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..clients).map(client)).await.map(|_| names.len())
}

fn in_folders(folders: usize, objects: usize) -> Vec<String> {
    (0..folders * objects).map(|number| format!("{}/{number}", number % folders)).collect()
}

async fn list_folders(cluster: &Cluster, folders: usize) -> Result<usize> {
    let page = cluster.nodes()[1].s3().run("GET /files?list-type=2&delimiter=%2F", "").await?;
    let found = page.all("CommonPrefixes").len();
    ensure!(found == folders && page.first("IsTruncated")? == "false", "the page has {found} folders");
    Ok(1)
}

/// Also returns the ports for Cluster clients. The first node leads the only group.
async fn start(config: ClusterConfig, nodes: usize) -> Result<(Cluster, Vec<SocketAddr>)> {
    let addresses = (0..nodes).map(|_| ports::free()).collect::<Result<Vec<_>, _>>()?;
    let flags = |index: NodeIndex| vec![format!("--redis-cluster-listen={}", addresses[index.0])];
    let cluster = config.encrypted().with_redis().with_s3().start_with_arguments(nodes, flags).await?;
    cluster.encrypt().await?;
    cluster.transfer_leadership(NodeIndex(0), TIMEOUT).await?;
    cluster.nodes()[0].s3().run("PUT /files", "").await?;
    Ok((cluster, addresses))
}

/// Otherwise, the clients of many nodes wait for the CPU, and the batches are as small as those of far fewer clients.
fn prefer_clients(cluster: &Cluster) -> Result<()> {
    for id in cluster.nodes().iter().filter_map(|node| node.process.id()) {
        for thread in std::fs::read_dir(format!("/proc/{id}/task"))? {
            let thread = Pid::from_raw(thread?.file_name().to_string_lossy().parse()?);
            // The thread may have ended.
            let _ = setpriority_process(thread, 15);
        }
    }
    Ok(())
}

async fn divide(cluster: &Cluster) -> Result<()> {
    let buckets = partitions::buckets(&cluster.nodes()[0].client()).await?;
    cluster.divide_at(&[partitions::redis_parts(2), partitions::bucket_parts(&buckets, 2)].concat()).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_cluster_client_needs_no_commit_across_groups() -> Result<()> {
    let (cluster, ports) = start(ClusterConfig::for_ranges("divided"), 1).await?;
    divide(&cluster).await?;
    let mut counts = Counts::of(&cluster);
    let increments = Vec::from_iter((0..100).map(|number| ["INCR".to_owned(), (number % 10).to_string()]));
    let pipeline = async {
        for (number, reply) in (0..).zip(Connection::open(ports[0]).await?.pipeline(&increments).await?) {
            ensure!(reply.integer()? == number / 10 + 1, "reply {number} is {reply:?}");
        }
        Ok(1)
    };
    counts.check(Counter::TwoPhaseCommits, "pipeline", 0.0, pipeline).await?;
    counts.finish()?;
    ensure!(cluster.nodes()[0].redis().await?.run("DBSIZE").await?.integer()? == 10);
    cluster.finish().await
}

/// The long version has 1,000 folders of 100 objects, and five million keys.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn listings_and_counts_need_few_round_trips() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, _) = start(ClusterConfig::for_ranges("round-trips").with_links(), 3).await?;
    divide(&cluster).await?;
    let (folders, objects, rounds) = scale::pick((64, 8, 1), (1000, 100, 1250));
    upload(&cluster, 64, in_folders(folders, objects), 1).await?;
    let new_key = |client| format!("SET {{{client}}}{} 1", text(20));
    let keys = send(&[cluster.nodes()[0].redis_address; 4], rounds, 1000, new_key).await?;
    let other_node = cluster.others(cluster.group_leader(DATA_GROUP).await?)[0];
    cluster.transfer_leadership(other_node, TIMEOUT).await?;
    let all = cluster.node_indexes();
    cluster.links()?.set_between(&all, &all, LinkState::Delayed(Duration::from_millis(10)));

    let mut counts = Counts::of(&cluster);
    let count_keys = async {
        ensure!(cluster.nodes()[1].redis().await?.run("DBSIZE").await?.integer()? == keys as i64);
        Ok(1)
    };
    counts.check(Counter::Calls, "DBSIZE", 500.0, count_keys).await?;
    counts.check(Counter::Calls, "listing", 100.0, list_folders(&cluster, folders)).await?;
    counts.finish()?;
    cluster.finish().await
}

/// The set has 100,000 members in the long version.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_new_member_of_a_large_set_logs_few_bytes() -> Result<()> {
    let (cluster, _) = start(ClusterConfig::for_ranges("large-set"), 1).await?;
    let clients = [cluster.nodes()[0].redis_address];
    let add = |members| {
        let pairs = (0..members).map(|_| format!(" {} {}", rand::random::<u32>(), text(16)));
        format!("ZADD set{}", String::from_iter(pairs))
    };
    send(&clients, scale::pick(10, 100), 1, |_| add(1000)).await?;
    let mut bytes = Vec::new();
    for _ in 0..51 {
        let before = io_count(&cluster, "wchar: ")?;
        send(&clients, 1, 1, |_| add(1)).await?;
        bytes.push(io_count(&cluster, "wchar: ")? - before);
    }
    // The median leaves out flushes.
    bytes.sort_unstable();
    println!("Log bytes per ZADD: {}", bytes[25]);
    ensure!(bytes[25] <= scale::pick(6000, 8000));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn one_group_needs_few_system_calls_and_round_trips() -> Result<()> {
    const ROUND_TRIP: Duration = Duration::from_millis(100);
    let _slots = test_slots::acquire_all().await?;
    let (cluster, _) = start(ClusterConfig::for_ranges("system-calls").with_links(), 3).await?;
    let follower = cluster.nodes()[1].redis_address;
    let mut counts = Counts::of(&cluster);
    counts
        .check(Counter::Writes, "forwarded GET", 0.4, send(&[follower; 48], 200, 1, |_| "GET key".into()))
        .await?;
    let large = async { upload(&cluster, 1, in_folders(1, 1), 12 << 20).await.map(|_| 12) };
    counts.check(Counter::Writes, "uploaded MiB", 100.0, large).await?;

    let all = cluster.node_indexes();
    cluster.links()?.set_between(&all, &all, LinkState::Delayed(ROUND_TRIP / 2));
    let began = Instant::now();
    let objects = upload(&cluster, 32, in_folders(1, 192), 70 << 10).await?;
    let rate = objects as f64 / began.elapsed().div_duration_f64(ROUND_TRIP);
    println!("Objects of 70 KiB per round trip: {rate:.1}");
    ensure!(rate >= 3.0);
    counts.finish()?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn the_clients_of_nine_nodes_share_their_commits() -> Result<()> {
    let _slots = test_slots::acquire_all().await?;
    // The nodes are overloaded on purpose. In the last steps, a request can lose its conflicts for a long time.
    let config = ClusterConfig::for_ranges("nine").election_timeout(Duration::from_secs(4));
    let (cluster, ports) = start(config.setting("request-timeout", "60s"), 9).await?;
    let admin = cluster.ranges();
    admin.pause().await?;
    admin.split(&partitions::redis_parts(36)[1..]).await?;
    admin.resume().await?;
    admin.wait_until_balanced(5 * TIMEOUT).await?;
    admin.pause().await?;
    prefer_clients(&cluster)?;
    let own = wait::until("the slots", TIMEOUT, || own_keys(&ports, 1000)).await?;
    ensure!(!own.contains(&Vec::new()), "a node has no slots");
    let set_own = |client: usize| {
        let keys = &own[client % own.len()];
        format!("SET {{{}}}{}", keys[rand::random_range(0..keys.len())], pair(KEYS))
    };
    let ordinary = Vec::from_iter(cluster.nodes().iter().map(|node| node.redis_address)).repeat(16);
    let mset = |keys| move |_| format!("MSET {}", [keys; 4].map(pair).join(" "));

    let mut counts = Counts::of(&cluster);
    counts
        .check(Counter::Entries, "SET, Cluster port", 0.06, send(&ports.repeat(48), 300, 1, set_own))
        .await?;
    counts
        .check(
            Counter::TwoPhaseCommits,
            "pipelined SET, Cluster port",
            0.0,
            send(&ports, 5, PIPELINE, set_own),
        )
        .await?;
    counts
        .check(
            Counter::Calls,
            "pipelined GET",
            1.0,
            send(&ordinary, 4, PIPELINE, |_| format!("GET {}", text(8))),
        )
        .await?;
    counts
        .check(
            Counter::Entries,
            "pipelined SET",
            0.5,
            send(&ordinary, 4, PIPELINE, |_| format!("SET {}", pair(KEYS))),
        )
        .await?;
    counts.check(Counter::Entries, "MSET", 3.0, send(&ordinary, 10, 1, mset(KEYS))).await?;
    let two_per_node = ordinary.get(..18).context("too few clients")?;
    let few_pipelines = send(two_per_node, 100, PIPELINE, |_| format!("SET {}", pair(100_000)));
    // The target of 0.3 is missed, because different homes share their commits only after a conflict (ADR 118).
    counts.check(Counter::Entries, "pipelined SET of 18 clients", 0.9, few_pipelines).await?;
    counts.check(Counter::Entries, "MSET among 1,000 keys", 3.0, send(&ordinary, 10, 1, mset(1000))).await?;
    counts.check(Counter::Entries, "MSET among 100 keys", 3.0, send(&ordinary, 10, 1, mset(100))).await?;
    counts.finish()?;
    cluster.finish().await
}
