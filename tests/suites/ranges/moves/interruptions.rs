//! Clients write and watch while a range moves and leaders are killed.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::future::try_join_all;
use tokio::time::timeout;

use super::{idempotent_commit, mutation, replica_sets, split_in_three};

const FROZEN: &str = "range-frozen";
const WRITERS: usize = 3;
/// Each commit writes one key with each of these prefixes. Some commits span two or three groups.
const PREFIXES: [&[&str]; 6] = [&["b"], &["a"], &["b", "c"], &["b"], &["c"], &["a", "b", "c"]];

/// A commit timestamp, a key, and a value unless the key was deleted.
type Change = (u64, Bytes, Option<Bytes>);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_watch_sees_each_write_once_and_in_order_while_moves_succeed_and_are_interrupted() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("move-faults").election_timeout(Duration::from_secs(1));
    let cluster = config.with_fault_points().start_with_learners(4).await?;
    split_in_three(&cluster).await?;
    let began = cluster.nodes()[0].client().begin().await?;
    let (live, late) = (Watcher::after(began), Watcher::after(began));
    let (commits, is_done) = (Cell::new(0), Cell::new(false));
    let moves = async {
        let moved = move_range(&cluster, &live, &commits).await;
        is_done.set(true);
        moved
    };
    let write_and_move = async {
        let writers = try_join_all((0..WRITERS).map(|writer| write(&cluster, writer, &commits, &is_done)));
        let mut written: Vec<_> = tokio::try_join!(writers, moves)?.0.into_iter().flatten().collect();
        written.sort();
        live.check(&written).await.map(|()| written)
    };
    let written =
        tokio::select! { written = write_and_move => written?, ended = live.run(&cluster) => return ended };
    // This watch finds the changes in the stores of their final groups.
    tokio::select! { checked = late.check(&written) => checked?, ended = late.run(&cluster) => return ended }
    println!(
        "{} changes in {} commits; the watch was resumed {} times",
        written.len(),
        commits.get(),
        live.resumed.get()
    );
    cluster.check_group_digests().await?;
    cluster.finish().await
}

async fn move_range(cluster: &Cluster, watcher: &Watcher, commits: &Cell<usize>) -> Result<()> {
    let more_commits = || {
        let wanted = commits.get() + 4 * PREFIXES.len();
        wait::until_true("more commits", TIMEOUT, move || async move { commits.get() >= wanted })
    };
    let ([first, second], ranges) = (replica_sets(cluster), cluster.ranges());
    let mut groups = Vec::new();
    for (key, nodes) in [("c", &first), ("b", &second), ("b", &first), ("b", &second)] {
        more_commits().await?;
        groups.push(ranges.move_key(key, nodes).await?);
    }
    ensure!(watcher.resumed.get() == 0, "a move has ended the watch");
    let (mut target, mut source) = (groups[0], groups[1]);
    for round in 0..scale::pick(3, 30) {
        more_commits().await?;
        interrupt_move(cluster, target, [source, target, CONTROL_GROUP][round % 3]).await?;
        (source, target) = (target, source);
    }
    more_commits().await
}

/// Kills the leader of the group `victim` while the range is frozen. The operator repeats the move until it succeeds.
async fn interrupt_move(cluster: &Cluster, target: u64, victim: u64) -> Result<()> {
    let pauses =
        || cluster.nodes().iter().map(|node| node.fault_points.count(FROZEN, "held")).sum::<Result<usize>>();
    let (ranges, earlier_pauses) = (cluster.ranges(), pauses()?);
    let range = ranges.range_of("b").await?.range_id;
    cluster.nodes().iter().try_for_each(|node| node.fault_points.pause_at(FROZEN, 1))?;
    let interrupt = async {
        wait::until("the range to be frozen", TIMEOUT, || async {
            ensure!(pauses()? > earlier_pauses, "not yet");
            Ok(())
        })
        .await?;
        let leader = cluster.group_leader(victim).await?;
        ensure!(cluster.kill(&[leader])? == 1);
        cluster.nodes().iter().try_for_each(|node| node.fault_points.release(FROZEN).map(drop))?;
        cluster.group_leader_among(victim, &cluster.others(leader)).await?;
        cluster.start(leader)?;
        cluster.wait_for_answer(leader, TIMEOUT).await
    };
    tokio::try_join!(ranges.move_to_group(range, target), interrupt).map(drop)
}

/// Retries each commit until it is acknowledged. A commit that took effect twice would show in the watch.
async fn write(
    cluster: &Cluster,
    writer: usize,
    commits: &Cell<usize>,
    is_done: &Cell<bool>,
) -> Result<Vec<Change>> {
    let (mut written, mut nodes) = (Vec::new(), cluster.nodes().iter().cycle());
    for number in (0..).take_while(|_| !is_done.get()) {
        let value = (number % 7 > 0).then(|| Bytes::from(format!("{number}")));
        let keys = PREFIXES[number % PREFIXES.len()]
            .iter()
            .map(|prefix| format!("{prefix}/{writer}/{}", number % 5));
        let request = idempotent_commit(keys.map(|key| mutation(key, value.clone())).collect());
        let commit = || {
            let (client, request) = (nodes.next().map(|node| node.client()), request.clone());
            async move { Ok(client.context("no node")?.commit(request).await?.commit_ts) }
        };
        let commit_ts = wait::until("a commit", TIMEOUT, commit).await?;
        written
            .extend(request.mutations.into_iter().map(|mutation| (commit_ts, mutation.key, value.clone())));
        commits.set(commits.get() + 1);
    }
    Ok(written)
}

/// Watches all keys. If its stream breaks, it resumes on the next node.
struct Watcher {
    changes: RefCell<Vec<Change>>,
    resolved: Cell<u64>,
    resumed: Cell<usize>,
}

impl Watcher {
    fn after(resolved: u64) -> Self {
        Self { changes: RefCell::default(), resolved: Cell::new(resolved), resumed: Cell::new(0) }
    }

    /// Returns only after an error.
    async fn run(&self, cluster: &Cluster) -> Result<()> {
        let mut nodes = (0..cluster.nodes().len()).rev().map(NodeIndex).cycle();
        loop {
            let request = v1::WatchRequest { range: None, after_ts: self.resolved.get() };
            let start = || {
                let (client, request) =
                    (nodes.next().map(|node| cluster.node(node).client()), request.clone());
                async move { Ok(client.context("no node")?.watch(request).await?) }
            };
            let mut stream = wait::until("a watch", TIMEOUT, start).await?;
            while let Ok(Some(response)) = timeout(TIMEOUT, stream.message()).await? {
                self.add(response)?;
            }
            self.resumed.set(self.resumed.get() + 1);
        }
    }

    fn add(&self, response: v1::WatchResponse) -> Result<()> {
        let previous = self.resolved.replace(response.resolved_ts);
        ensure!(previous <= response.resolved_ts, "the resolved timestamp has decreased");
        for change in response.changes {
            let v1::Version { commit_ts, deleted, value, .. } = change.version.context("no version")?;
            ensure!(
                commit_ts > previous,
                "a change at {commit_ts} came after the resolved timestamp {previous}"
            );
            ensure!(commit_ts <= response.resolved_ts, "a small transaction was split");
            self.changes.borrow_mut().push((commit_ts, change.key, (!deleted).then_some(value)));
        }
        Ok(())
    }

    async fn check(&self, written: &[Change]) -> Result<()> {
        let last = written.last().context("nothing was written")?.0;
        wait::until_true("the watch to catch up", TIMEOUT, || async { self.resolved.get() > last }).await?;
        let changes = self.changes.borrow();
        let differing = changes.iter().zip(written).find(|(seen, written)| seen != written);
        ensure!(differing.is_none(), "seen and written: {differing:?}");
        ensure!(changes.len() == written.len(), "{} of {} changes", changes.len(), written.len());
        Ok(())
    }
}
