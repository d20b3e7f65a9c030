//! No destructive effect lacks its entry, whatever fails.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::mem::DropGuard;

use anyhow::{Result, ensure};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::{test_slots, wait};
use futures_util::future::join_all;
use serde_json::json;

use crate::sharing::{SharedCluster, Tenant, YES};

const KILLS: usize = 12;
const DELETIONS_BETWEEN_KILLS: usize = 10;

/// The resources that have an intent of this call.
fn announced(cluster: &SharedCluster, call: &str) -> Result<BTreeSet<String>> {
    let entries = cluster.journal(&format!("--call {call} --changes"))?;
    let intents = entries.iter().filter(|entry| entry["type"] == "intent");
    Ok(intents.filter_map(|entry| Some(entry["resources"][0].as_str()?.to_owned())).collect())
}

/// Returns the tables that were certainly created.
async fn create_and_delete(
    user: &Tenant<'_>,
    node: usize,
    deleted: &Cell<usize>,
    is_done: &Cell<bool>,
) -> Vec<String> {
    let mut created = Vec::new();
    for name in (0_u64..).map(|number| format!("table-{node}-{number}")).take_while(|_| !is_done.get()) {
        let mut client = user.dynamodb(node);
        if client.run("CreateTable", simple_table(&name)).await.is_ok() {
            let is_deleted = client.run("DeleteTable", json!({"TableName": name})).await.is_ok();
            deleted.update(|count| count + usize::from(is_deleted));
            created.push(name);
        } else {
            let answers = async || user.dynamodb(node).run("ListTables", json!({})).await;
            drop(wait::until("the node", wait::TIMEOUT, answers).await);
        }
    }
    created
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn each_deleted_table_has_its_entry_although_nodes_are_killed() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("kills").await?;
    // The journal and the tables get different groups.
    cluster.trial.run("range split --keys hex ffff75")?;
    cluster.trial.run(&format!("range move --keys hex --key ffff75 --to n1,n2,n3 {YES}"))?;
    let user = cluster.add_user("shop", "all=*")?;
    let (deleted, is_done) = (&Cell::new(0), &Cell::new(false));
    let kills = async {
        let _done = DropGuard::new((), |()| is_done.set(true));
        for _ in 0..KILLS {
            let enough = deleted.get() + DELETIONS_BETWEEN_KILLS;
            wait::until_true("deletions", wait::TIMEOUT, async || deleted.get() >= enough).await?;
            let node = &cluster.trial.nodes[rand::random_range(..3_usize)];
            node.kill()?;
            node.start()?;
            wait::until("the nodes", wait::TIMEOUT, async || {
                let answers =
                    join_all((0..3).map(async |node| user.dynamodb(node).run("ListTables", json!({})).await))
                        .await;
                answers.into_iter().try_for_each(|answer| answer.map(drop))
            })
            .await?;
        }
        anyhow::Ok(())
    };
    let (killed, created) =
        tokio::join!(kills, join_all((0..3).map(|node| create_and_delete(&user, node, deleted, is_done))));
    killed?;
    cluster.wait_until_ready().await?;

    let announced = announced(&cluster, "DeleteTable")?;
    let mut client = user.dynamodb(0);
    for name in created.concat().iter().filter(|name| !announced.contains(&format!("table:{name}"))) {
        let described = client.run("DescribeTable", json!({"TableName": name})).await;
        ensure!(described.is_ok(), "{name} was deleted without an entry: {described:?}");
    }
    let intents = cluster
        .journal("--call DeleteTable --changes")?
        .into_iter()
        .filter(|entry| entry["type"] == "intent");
    ensure!(intents.count() == announced.len(), "a retry has repeated an entry");
    println!("{} deletions, {} entries", deleted.get(), announced.len());
    cluster.trial.run("audit verify").map(drop)
}

/// Stops the only replica of the journal, tries to destroy data, and kills the node that got the calls. Returns the calls
/// that had an effect, but have no entry.
async fn destroy_without_journal(cluster: &SharedCluster) -> Result<Vec<&'static str>> {
    let trial = &cluster.trial;
    let user = cluster.add_user("shop", "all=*")?;
    trial.run(&format!("cluster rebalance --replicas 1 --pause {YES}"))?;
    trial.run("range split --keys hex ffff75")?;
    trial.run(&format!("range move --keys hex --key ffff75 --to n3 {YES}"))?;
    user.dynamodb(0).create_table(simple_table("orders")).await?;
    user.sqs(0).create("jobs", json!({})).await?;
    user.s3(0).run("PUT /photos", "").await?;
    trial.run("kv put a 1")?;
    trial.nodes[2].kill()?;
    wait::until("the other groups", wait::TIMEOUT, async || {
        user.dynamodb(0).run("ListTables", json!({})).await?;
        trial.run("kv get a")
    })
    .await?;

    let redis = async |line| anyhow::Ok(user.redis(0).await?.run(line).await?);
    let (mut dynamodb, mut sqs, mut s3) = (user.dynamodb(0), user.sqs(0), user.s3(0));
    let (table, queue, bucket, flush, script) = tokio::join!(
        dynamodb.run("DeleteTable", json!({"TableName": "orders"})),
        sqs.run("DeleteQueue", "jobs", json!({})),
        s3.run("DELETE /photos", ""),
        redis("SWAPDB 1 2"),
        redis("EVAL return(redis.call('FLUSHDB')) 0"),
    );
    let effects = [
        ("DeleteTable", table.is_ok()),
        ("DeleteQueue", queue.is_ok()),
        ("DeleteBucket", bucket.is_ok()),
        ("swapdb", flush.is_ok()),
        ("flushdb", script.is_ok()),
    ];
    trial.nodes[0].kill()?;
    trial.nodes[0].start()?;
    trial.nodes[2].start()?;
    cluster.wait_until_ready().await?;
    trial.wait_for("audit verify", |document| document["ok"] == true).await?;
    if table.is_err() {
        user.dynamodb(1).run("DescribeTable", json!({"TableName": "orders"})).await?;
    }
    let mut unrecorded = Vec::new();
    for (call, _) in effects.into_iter().filter(|(_, has_effect)| *has_effect) {
        unrecorded.extend(announced(cluster, call)?.is_empty().then_some(call));
    }
    Ok(unrecorded)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn without_its_journal_a_cluster_refuses_deletions_but_can_be_recovered() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("closed").await?;
    let unrecorded = destroy_without_journal(&cluster).await?;
    ensure!(unrecorded.is_empty(), "{unrecorded:?}");

    let trial = &cluster.trial;
    trial.finish_backups().await?;
    trial.nodes[2].kill()?;
    let home = trial.operator.home().display();
    trial.run(&format!("cluster recover --lost n3 --backup file://{home}/backups {YES}"))?;
    for call in ["Recover", "RecoverJournal", "Restore"] {
        trial
            .wait_for(&format!("audit list --changes --call {call}"), |it| {
                it["data"]["entries"][0].is_object()
            })
            .await?;
    }
    ensure!(!announced(&cluster, "ChangeUser")?.is_empty());
    trial.run("audit verify").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn control_calls_that_do_not_wait_lose_their_entries() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("open").await?;
    cluster.restart_with("--testing-without=entry-before-effect").await?;
    let unrecorded = destroy_without_journal(&cluster).await?;
    ensure!(unrecorded.len() == 5, "{unrecorded:?}");
    Ok(())
}
