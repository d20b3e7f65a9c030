//! The balancer spreads a data set over nodes with small disks, and repairs the cluster, while clients write.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use elastickv_proto::v1;
use elastickv_sys::dir_tree;
use elastickv_tests::client::{CONTROL_GROUP, Consistency, KeyValue, NodeClient, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::large_data::LargeData;
use elastickv_tests::links::NodeIndex;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::verify::verify;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadWriters, WriterConfig};
use elastickv_tests::{scale, test_slots};
use futures_util::{StreamExt, TryStreamExt, stream};

const MIB: u64 = 1 << 20;
const REPLICAS: usize = 3;
const SEGMENTS_PER_DISK: u64 = 256;
const MAX_SPREAD: f64 = 1.3;
const BALANCE_TIMEOUT: Duration = Duration::from_secs(300);

struct Scale {
    nodes: usize,
    data_mib: u64,
    disk_mib: u64,
    ranges: u64,
}

/// In the full version, each node stores a third of the data set. Its disk is smaller than the data set, and smaller
/// than a third of all replicas together. Logs, snapshots and compactions need the rest of the disk.
fn scale() -> Scale {
    scale::pick(
        Scale { nodes: 4, data_mib: 4, disk_mib: 96, ranges: 32 },
        Scale { nodes: 9, data_mib: 900, disk_mib: 850, ranges: 256 },
    )
}

struct SmallDisks {
    cluster: Cluster,
    disks: Vec<Tmpfs>,
    data: LargeData,
    started: Instant,
}

impl SmallDisks {
    async fn start() -> Result<Self> {
        let config = ClusterConfig::for_ranges("capacity")
            .election_timeout(Duration::from_millis(scale::pick(1250, 2000)))
            .setting("snapshot-log-size", "8MiB")
            .setting("keep-log-entries", 100)
            .setting("gc-retention", "60s");
        let (cluster, data) = (config.prepare().await?, LargeData::of_mib(scale().data_mib));
        let mut this = Self { cluster, disks: Vec::new(), data, started: Instant::now() };
        this.cluster.node_indexes().into_iter().try_for_each(|index| this.start_node(index))?;
        while this.disks.len() < scale().nodes {
            this.join().await?;
        }
        Ok(this)
    }

    fn start_node(&mut self, index: NodeIndex) -> Result<()> {
        let disk = Tmpfs::mount("capacity", scale().disk_mib * MIB)?;
        symlink(disk.dir(), &self.cluster.node(index).data_dir)?;
        self.disks.push(disk);
        self.cluster.start(index)
    }

    async fn join(&mut self) -> Result<()> {
        let members = self.cluster.node_indexes();
        let index = self.cluster.add_joining_node().await?;
        self.start_node(index)?;
        self.cluster.add_learner(&members, index).await?;
        self.cluster.settle(TIMEOUT).await.map(drop)
    }

    fn clients(&self) -> Vec<NodeClient> {
        self.cluster.nodes().iter().filter(|node| node.is_running()).map(|node| node.client()).collect()
    }

    async fn write(&self, pairs: impl Iterator<Item = KeyValue>) -> Result<()> {
        let put = |((key, value), client): (KeyValue, NodeClient)| async move {
            let id = request_id();
            let attempt = || async { Ok(client.put(key.clone(), value.clone(), id.clone()).await?) };
            wait::until("a write", TIMEOUT, attempt).await.map(drop)
        };
        stream::iter(pairs.zip(self.clients().into_iter().cycle()))
            .map(put)
            .buffer_unordered(16)
            .try_collect()
            .await
    }

    /// Wait until the balancer knows of at least `bytes`, and has nothing left to do.
    async fn balanced(&self, bytes: u64) -> Result<v1::PlacementStatus> {
        let running = self.clients().len();
        let is_done = |status: &v1::PlacementStatus| {
            let known: u64 =
                status.groups.iter().filter_map(|group| group.usage).map(|usage| usage.bytes).sum();
            let live = status.nodes.iter().filter(|node| node.state() == v1::NodeState::Live).count();
            status.balanced && known >= bytes / 10 * 9 && live == running
        };
        self.cluster.ranges().wait_for("the cluster to be balanced", BALANCE_TIMEOUT, is_done).await
    }

    /// The bytes of the data set that each running node stores. They are counted here, because the sizes that the
    /// servers report are estimates.
    async fn shares(&self, status: &v1::PlacementStatus) -> Result<BTreeMap<NodeIndex, u64>> {
        let ranges = self.cluster.ranges().list().await?;
        let running = self.cluster.nodes().iter().filter(|node| node.is_running());
        let mut shares: BTreeMap<_, _> = running.map(|node| (node.index, 0)).collect();
        for (key, bytes) in self.data.sizes() {
            let id = ranges.iter().rfind(|range| range.start <= key).context("no range")?.group_id;
            let group = status.groups.iter().find(|group| group.group_id == id).context("no group")?;
            ensure!(
                id != CONTROL_GROUP && group.replicas.len() == REPLICAS,
                "group {id} has the wrong replicas"
            );
            for replica in &group.replicas {
                let share = shares.get_mut(&self.cluster.named(&replica.node)?.index);
                *share.with_context(|| format!("group {id} still has a replica on {}", replica.node))? +=
                    bytes;
            }
        }
        Ok(shares)
    }

    async fn check_spread(&self, stage: &str) -> Result<()> {
        let status = self.balanced(self.data.bytes()).await?;
        let shares = self.shares(&status).await?;
        let spread = *shares.values().max().context("no nodes")? as f64
            / *shares.values().min().context("no nodes")? as f64;
        let (ranges, groups, seconds) =
            (status.ranges, status.groups.len() - 1, self.started.elapsed().as_secs());
        println!("{stage}, after {seconds} s: {ranges} ranges in {groups} data groups, max/min {spread:.2}");
        for (index, bytes) in shares {
            let used = scale().disk_mib - self.disks[index.0].free()? / MIB;
            let (name, mib) = (&self.cluster.node(index).name, bytes as f64 / MIB as f64);
            println!("  {name} holds {mib:.1} MiB of the data set, and uses {used} MiB of its disk");
        }
        ensure!(spread <= MAX_SPREAD, "{stage}: the data is spread unevenly");
        Ok(())
    }

    /// Log segments must shrink with the disk. But an entry is never divided, and that of a move can exceed 1 MiB.
    async fn check_segment_sizes(&self) -> Result<()> {
        let limit = (scale().disk_mib * MIB / SEGMENTS_PER_DISK).max(MIB + MIB / 2);
        for disk in &self.disks {
            // The listing fails if the node deletes a directory meanwhile.
            let list = || async { dir_tree::list(disk.dir()).map_err(|error| anyhow!("{error:?}")) };
            let files = wait::until("a list of the files", TIMEOUT, list).await?;
            let segments =
                files.iter().filter(|file| file.path.extension().is_some_and(|name| name == "log"));
            let largest = segments.max_by_key(|file| file.len).context("no log segments")?;
            ensure!(largest.len <= limit, "a log segment has more than {limit} bytes: {largest:?}");
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn data_spreads_over_small_disks_and_follows_nodes_that_join_and_die() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (Scale { nodes, data_mib, disk_mib, ranges }, mut test) = (scale(), SmallDisks::start().await?);
    println!(
        "{nodes} nodes with disks of {disk_mib} MiB, and a data set of {data_mib} MiB with {REPLICAS} replicas"
    );
    let (data, range_bytes) = (test.data, Some(test.data.bytes() / ranges));
    let settings =
        v1::ConfigurePlacementRequest { range_bytes, dead_after_ms: Some(4000), ..Default::default() };
    test.cluster.ranges().configure(settings).await?;
    let writers = WriterConfig { writers: 2, value_bytes: 16, ..WriterConfig::default() };
    let writers = WorkloadWriters::start(&test.clients(), writers);

    // A client can fill the first group faster than the balancer can empty it. So the data arrives in portions.
    let mut written = 0;
    for fraction in scale::pick(&[1][..], &[32, 8, 1]) {
        let pairs = data.sizes().count() / fraction;
        test.write(data.scattered().take(pairs).skip(written)).await?;
        test.balanced(data.bytes() / *fraction as u64).await?;
        written = pairs;
    }
    test.check_spread("loaded").await?;
    test.check_segment_sizes().await?;

    test.join().await?;
    test.check_spread("a node has joined").await?;

    // The balancer runs on this node, so its successor must notice the death.
    let victim = test.cluster.leader(TIMEOUT).await?;
    test.cluster.kill(&[victim])?;
    test.check_spread("the leader of the control group was killed").await?;

    writers.progress().wait_for_acknowledged(10, TIMEOUT).await?;
    let history = writers.finish().await;
    test.cluster.ranges().pause().await?;
    let digests = test.cluster.check_group_digests().await?;
    let content = test.clients()[0].scan_all(Consistency::Linearizable).await?;
    data.check(&content)?;
    let findings = verify(&history, &content);
    println!(
        "{} writes acknowledged meanwhile; {findings}; {} groups have equal digests",
        history.acknowledged(),
        digests.len()
    );
    ensure!(findings.is_clean(), "{findings}");
    // Digests also count deleted keys.
    let digested = digests.values().map(|digest| digest.keys as usize).sum::<usize>();
    ensure!(
        (content.len()..=data.sizes().count() + findings.keys).contains(&digested),
        "{digested} keys in all groups"
    );
    test.cluster.finish().await
}
