//! The example `bank` of the library, as real processes.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{scale, test_slots};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};

const TELLERS: usize = 3;
const TRANSFERS: usize = 40;

#[test]
fn the_example_is_short() {
    assert!(include_str!("../../../cli/client/examples/bank.rs").lines().count() < 60);
}

/// The tellers know only the node that is killed. Half of the accounts are in a data group.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_total_stays_and_each_transfer_happens_once_while_leaders_are_killed() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::for_ranges("client-bank").encrypted().start().await?;
    cluster.encrypt().await?;
    cluster.divide_at(&["bank/account/5".into(), "bank/transfers".into()]).await?;
    let data_group = cluster.ranges().range_of("bank/account/5").await?.group_id;
    ensure!(data_group != CONTROL_GROUP);
    let rounds = scale::pick(2, 20);
    for group in [CONTROL_GROUP, data_group].into_iter().cycle().take(rounds) {
        let leader = cluster.group_leader(group).await?;
        let mut tellers = Tellers::start(cluster.node(leader)).await?;
        ensure!(cluster.kill(&[leader])? == 1);
        ensure!(tellers.are_working()?, "the kill came too late");
        ensure!(tellers.wrong_totals().await? == 0, "the total has changed");
        cluster.start(leader)?;
        cluster.settle(TIMEOUT).await?;
    }
    let transfers = counted_transfers(&cluster).await?;
    println!("{transfers} transfers, while {rounds} leaders were killed; the total was always 0");
    ensure!(transfers == rounds * TELLERS * TRANSFERS);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_read_validation_the_total_changes() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("client-bank-control").nodes(1);
    let cluster = config.setting("testing-without", "read-validation").start().await?;
    // A round almost always has two concurrent transfers with a common account.
    for _ in 0..20 {
        if Tellers::start(&cluster.nodes()[0]).await?.wrong_totals().await? > 0 {
            return cluster.finish().await;
        }
    }
    anyhow::bail!("the total has not changed")
}

async fn counted_transfers(cluster: &Cluster) -> Result<usize> {
    let entry = cluster.client()?.get("bank/transfers").await?.context("no transfer")?;
    Ok(str::from_utf8(&entry.value)?.parse()?)
}

struct Tellers(Vec<(Child, BufReader<ChildStdout>)>);

impl Tellers {
    /// Returns when each teller has begun to print its first transfer.
    async fn start(node: &Node) -> Result<Self> {
        let mut tellers = Vec::new();
        for _ in 0..TELLERS {
            let mut command = Command::new(env!("CARGO_BIN_EXE_elastickv_bank_example"));
            command.args([node.address.to_string(), TRANSFERS.to_string()]);
            let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
            let output = BufReader::new(child.stdout.take().context("no output")?);
            tellers.push((child, output));
        }
        for (_, output) in &mut tellers {
            output.fill_buf().await?;
        }
        Ok(Self(tellers))
    }

    fn are_working(&mut self) -> Result<bool> {
        let ended: Vec<_> = self.0.iter_mut().map(|(child, _)| child.try_wait()).collect::<Result<_, _>>()?;
        Ok(ended.contains(&None))
    }

    /// Waits for the tellers, which must succeed.
    async fn wrong_totals(self) -> Result<usize> {
        let mut printed = String::new();
        for (mut child, mut output) in self.0 {
            output.read_to_string(&mut printed).await?;
            ensure!(child.wait().await?.success(), "a teller has failed");
        }
        ensure!(printed.lines().count() == TELLERS * TRANSFERS);
        Ok(printed.lines().filter(|line| !line.ends_with("the total is 0")).count())
    }
}
