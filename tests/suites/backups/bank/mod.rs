//! A bank on all protocols is backed up to object storage, while ranges move, leaders are killed and DEKs are replaced.
//! A new cluster then restores random instants.

mod ledgers;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::object_stores::ObjectStore;
use elastickv_tests::operator::{admin_on_cluster, admin_with};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{partitions, python, scale, test_slots};
use futures_util::future::join_all;
use jiff::Timestamp;

use super::{YES, items, run_on, wait_until_covered};
use ledgers::{ACCOUNTS, Protocol, TABLE, account_key};

const INSTANTS: usize = 20;
const MAX_AGE_MS: i64 = 60_000;
/// A restore may also contain the transfers that began this long after its instant, while a clock was ahead.
const CLOCK_LEAD_MS: i64 = 1500;
/// Limits the load, and the retries while a node is down.
const PAUSE: Duration = Duration::from_millis(20);
const GROUPS: [[&str; 3]; 2] = [["n1", "n2", "n4"], ["n2", "n3", "n4"]];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs SeaweedFS"]
async fn every_instant_of_a_bank_is_restored_from_seaweedfs() -> Result<()> {
    let store = ObjectStore::seaweedfs().await?;
    let target = store.create_target().await?;
    let mut wrong = ObjectStore::credentials();
    wrong.push(("AWS_SECRET_ACCESS_KEY".to_owned(), "wrong".into()));
    admin_with(&format!("backup list {target}"), &wrong).await?.expect_error(6, "TargetDenied")?;
    back_up_and_restore(&target).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Python"]
async fn every_instant_of_a_bank_is_restored_from_moto() -> Result<()> {
    let store = ObjectStore::moto(tokio::task::spawn_blocking(python::environment).await??).await?;
    back_up_and_restore(&store.create_target().await?).await
}

fn now_ms() -> i64 {
    Timestamp::now().as_millisecond()
}

struct Transfer {
    protocol: Protocol,
    number: u64,
    begun_ms: i64,
    acknowledged_ms: Option<i64>,
}

struct Bank<'a> {
    cluster: &'a Cluster,
    target: &'a str,
    /// The first keys of the ranges that move.
    starts: Vec<Bytes>,
    transfers: RefCell<Vec<Transfer>>,
    is_open: Cell<bool>,
    moves: Cell<usize>,
    greatest_age_ms: Cell<i64>,
}

fn config(label: &str) -> ClusterConfig {
    ClusterConfig::for_ranges(label).with_redis().with_dynamodb().environment(ObjectStore::credentials())
}

async fn back_up_and_restore(target: &str) -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("bank-source").encrypted().start_with_learners(4).await?;
    let bank = Bank::open(&cluster, target).await?;
    let no_bucket = format!("backup schedule {}", target.replacen("backups", "missing", 1));
    admin_on_cluster(&cluster, &no_bucket).await?.expect_error(2, "TargetMissing")?;
    let intervals = scale::pick("--every 3s --full-every 12s", "--full-every 1m");
    run_on(&cluster, &format!("backup schedule {target} {intervals} --keep 30m")).await?;
    wait_until_covered(&cluster).await?;
    let begun_ms = now_ms();
    let tellers = join_all(Protocol::ALL.map(|protocol| bank.transfer(protocol)));
    tokio::try_join!(bank.cause_faults(), bank.watch_age(), async { Ok(tellers.await) })?;
    let ended_ms = now_ms();
    wait_until_covered(&cluster).await?;
    let list = run_on(&cluster, "backup list").await?;
    ensure!(items(&list["windows"]).len() == 1, "the backups have a gap: {list}");
    for index in cluster.node_indexes() {
        cluster.terminate(index).await?;
    }

    let restored = config("bank-restored").nodes(1).with_kek_of(&cluster).start().await?;
    for _ in 0..INSTANTS {
        let instant_ms = rand::random_range(begun_ms..ended_ms);
        let instant = Timestamp::from_millisecond(instant_ms)?;
        run_on(&restored, &format!("backup restore {target} --at {instant} {YES}")).await?;
        bank.check(&restored, instant_ms).await.with_context(|| format!("at {instant}"))?;
    }
    println!(
        "{INSTANTS} instants of {} s were restored: {} transfers, {} moves, {} backups; the greatest age was {} ms",
        (ended_ms - begun_ms) / 1000,
        bank.acknowledged(None),
        bank.moves.get(),
        items(&list["backups"]).len(),
        bank.greatest_age_ms.get()
    );
    restored.finish().await?;
    cluster.finish().await
}

impl<'a> Bank<'a> {
    /// Each protocol gets two ranges in different groups.
    async fn open(cluster: &'a Cluster, target: &'a str) -> Result<Self> {
        cluster.encrypt().await?;
        cluster.ranges().pause().await?;
        let leader = cluster.node(cluster.leader(TIMEOUT).await?);
        leader.dynamodb().create_table(simple_table(TABLE)).await?;
        Protocol::Dynamodb.transfer(leader, 0).await?;
        let table = partitions::datasets(&leader.client()).await?.pop_first().context("no table")?;
        let accounts = [0, ACCOUNTS / 2].map(|account| Bytes::from(account_key(account)));
        let starts =
            [accounts.to_vec(), partitions::dataset_parts(&table, 2), partitions::redis_parts(2)].concat();
        cluster.ranges().spread(&starts, &GROUPS).await?;
        let first =
            Transfer { protocol: Protocol::Dynamodb, number: 0, begun_ms: 0, acknowledged_ms: Some(0) };
        let (moves, greatest_age_ms) = Default::default();
        Ok(Self {
            cluster,
            target,
            starts,
            transfers: vec![first].into(),
            is_open: true.into(),
            moves,
            greatest_age_ms,
        })
    }

    async fn transfer(&self, protocol: Protocol) {
        for (number, node) in
            (1..).zip(self.cluster.nodes().iter().cycle()).take_while(|_| self.is_open.get())
        {
            let begun_ms = now_ms();
            let acknowledged_ms = protocol.transfer(node, number).await.ok().map(|()| now_ms());
            self.transfers.borrow_mut().push(Transfer { protocol, number, begun_ms, acknowledged_ms });
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn acknowledged(&self, protocol: Option<Protocol>) -> usize {
        let is_counted =
            |it: &&Transfer| it.acknowledged_ms.is_some() && protocol.is_none_or(|one| one == it.protocol);
        self.transfers.borrow().iter().filter(is_counted).count()
    }

    async fn move_ranges(&self) -> Result<()> {
        let counts = || Protocol::ALL.map(|protocol| self.acknowledged(Some(protocol)));
        let before = counts();
        for _ in 0..3 {
            let number = self.moves.replace(self.moves.get() + 1);
            let (round, range) = (number / self.starts.len(), number % self.starts.len());
            self.cluster.ranges().move_key(&self.starts[range], &GROUPS[(range + round + 1) % 2]).await?;
        }
        let has_progress =
            || async { counts().into_iter().zip(before).all(|(now, before)| now >= before + 20) };
        wait::until_true("transfers on all protocols", TIMEOUT, has_progress).await
    }

    async fn kill_leader(&self, group: u64) -> Result<()> {
        let leader = self.cluster.group_leader(group).await?;
        self.cluster.kill(&[leader])?;
        self.cluster.group_leader(group).await?;
        self.cluster.start(leader)?;
        self.cluster.settle(TIMEOUT).await.map(drop)
    }

    async fn cause_faults(&self) -> Result<()> {
        for _ in 0..scale::pick(1, 8) {
            let data_group = self.cluster.ranges().range_of(account_key(0)).await?.group_id;
            for group in [CONTROL_GROUP, data_group] {
                tokio::try_join!(self.move_ranges(), self.kill_leader(group))?;
            }
            let replace = format!("encryption replace-deks {YES}");
            tokio::try_join!(self.move_ranges(), run_on(self.cluster, &replace))?;
        }
        self.is_open.set(false);
        Ok(())
    }

    /// Reads the target as an operator would after the loss of the cluster.
    async fn watch_age(&self) -> Result<()> {
        while self.is_open.get() {
            let list =
                admin_with(&format!("backup list {}", self.target), &ObjectStore::credentials()).await?;
            let newest =
                items(&list.document["data"]["windows"]).last().with_context(|| list.document.to_string())?;
            let until: Timestamp = newest["until"].as_str().context("no time")?.parse()?;
            let age_ms = now_ms() - until.as_millisecond();
            ensure!(age_ms <= MAX_AGE_MS, "the newest restorable instant is {age_ms} ms old");
            self.greatest_age_ms.update(|greatest| greatest.max(age_ms));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    async fn check(&self, restored: &Cluster, instant_ms: i64) -> Result<()> {
        for protocol in Protocol::ALL {
            let journal = protocol.audit(&restored.nodes()[0]).await?;
            for transfer in self.transfers.borrow().iter().filter(|transfer| transfer.protocol == protocol) {
                let Transfer { number, begun_ms, acknowledged_ms, .. } = *transfer;
                if journal.contains(&number) {
                    ensure!(
                        begun_ms <= instant_ms + CLOCK_LEAD_MS,
                        "{protocol:?}: transfer {number} is from a later time"
                    );
                } else {
                    ensure!(
                        acknowledged_ms.is_none_or(|ms| ms >= instant_ms),
                        "{protocol:?}: transfer {number} is missing"
                    );
                }
            }
        }
        Ok(())
    }
}
