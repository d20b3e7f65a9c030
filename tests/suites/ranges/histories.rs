//! Transactions on keys of many ranges stay serializable while ranges split, merge and move, leaders are killed,
//! links are cut, and the DEKs are replaced.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::histories::{HistoryClients, HistoryConfig};
use elastickv_tests::nemesis::{self, Churn, ChurnConfig, FaultKind, FaultRounds, KeyReplacement};
use elastickv_tests::summary::{RequiredMinimums, RunSummary};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};

const NODES: usize = 4;
const GROUPS: [[&str; 3]; 3] = [["n1", "n2", "n4"], ["n2", "n3", "n4"], ["n1", "n3", "n4"]];

/// The first ranges. They are spread over the groups in turn, so that every kind of operation crosses groups.
const FIRST_SPLITS: [&str; 5] =
    ["bank/0008", "bank/0016", "list/00000016", "register/0004", "row/00000015/8"];

const FAULTS: [FaultKind; 4] = [
    FaultKind::KillLeader,
    FaultKind::DisconnectLeader,
    FaultKind::BlockMessagesToLeader,
    FaultKind::ResetLeaderConnections,
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn histories_are_serializable_while_ranges_change_and_leaders_fail() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (seed, operations, changes) = (nemesis::seed(), scale::pick(1_000, 50_000), scale::pick(2, 20));
    // The clients conflict so often that hardly any commit would be parallel otherwise. Retries still take two rounds.
    let config =
        ClusterConfig::for_ranges("range-histories").setting("testing-without", "contention-fallback");
    let cluster = config.encrypted().with_links().start_with_learners(NODES).await?;
    let keys = KeyReplacement::start(&cluster).await?;
    let groups = spread_ranges(&cluster).await?;

    let nodes = cluster.nodes().iter().map(|node| node.new_client()).collect::<Result<_>>()?;
    let clients =
        HistoryClients::start(nodes, HistoryConfig { clients: 16, seed, locking_clients: 3 }).await?;
    let destinations = GROUPS.map(|nodes| nodes.map(String::from).to_vec()).to_vec();
    let churn = Churn::start(cluster.ranges(), ChurnConfig { seed, split_keys: split_keys(), destinations });

    let (rounds, kinds) = scale::pick((2, &FAULTS[..2]), (40, &FAULTS[..]));
    let acknowledged_between = (operations / rounds) as u64;
    let faults = FaultRounds { rounds, seed, acknowledged_between, faults: kinds.to_vec() };
    let injected = faults.run_on_groups(&cluster, clients.progress(), &groups).await?;
    churn.wait_for(changes, TIMEOUT).await?;
    let counts = churn.finish().await;
    cluster.settle(TIMEOUT).await.context("after the faults")?;
    let record = clients.finish().await;
    keys.finish(&cluster).await?;

    let (summary, findings) = (RunSummary::of(&record.entries, &injected), record.check_across_groups());
    let across_groups = cluster.sum_of_metric("elastickv_cross_group_commits").await?;
    let parallel = cluster.sum_of_metric("elastickv_parallel_commits").await?;
    println!("{summary}\n{}\n{counts:?}\n{:?}", record.describe(), record.locking);
    println!(
        "{across_groups} commits across groups since the last restarts, {parallel} of them parallel\n{findings}"
    );
    ensure!(findings.is_clean(), "{findings}");
    ensure!(record.unread.is_none(), "the final read failed: {:?}", record.unread);
    summary.require(&RequiredMinimums {
        effective_failures: rounds,
        acknowledged: operations,
        acknowledged_share: 70.0,
        overlapping_share: 0.5,
    })?;
    ensure!(across_groups > 0, "no transaction wrote to several groups");
    ensure!(record.locking.committed > 0 && record.locking.out_of_turn == 0, "{:?}", record.locking);

    wait::until("all locks to be removed", TIMEOUT, || async {
        let locked = cluster.sum_of_metric("elastickv_locked_keys").await?;
        ensure!(locked == 0, "{locked} keys are locked");
        Ok(())
    })
    .await?;
    cluster.check_group_digests().await?;
    cluster.finish().await
}

/// Returns the ids of all groups. The control group is first.
async fn spread_ranges(cluster: &Cluster) -> Result<Vec<u64>> {
    let admin = cluster.ranges();
    admin.pause().await?;
    admin.split(&FIRST_SPLITS).await?;
    let mut groups = vec![CONTROL_GROUP];
    // The first range stays in the control group until the churn moves it.
    for (key, nodes) in FIRST_SPLITS.iter().zip(GROUPS.iter().cycle()) {
        groups.push(admin.move_key(key, nodes).await?);
    }
    groups.truncate(1 + GROUPS.len());
    Ok(groups)
}

/// Keys between those that the clients use. The numbers of lists grow during a run. A list of rows is split in the
/// middle, so that one scan crosses two ranges.
fn split_keys() -> Vec<Bytes> {
    let accounts = (1..24).step_by(2).map(|account| format!("bank/{account:04}"));
    let registers = (1..8).step_by(2).map(|register| format!("register/{register:04}"));
    let numbers = (1..scale::pick(64, 640)).step_by(scale::pick(10, 42));
    let lists = numbers.flat_map(|list| [format!("list/{list:08}"), format!("row/{list:08}/8")]);
    accounts.chain(registers).chain(lists).map(Bytes::from).collect()
}
