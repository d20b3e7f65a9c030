//! Measures what the restore of a small table reads, and checks that it disturbs nothing else.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv::simulation::ClientConnection;
use elastickv_proto::v1;
use elastickv_proto::v1::restore_request::Scope;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_tests::dynamodb::{DynamoClient, simple_table};
use elastickv_types::key_spaces::DYNAMODB_DATASETS;
use rand::distr::{Alphanumeric, SampleString};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::operator;
use crate::cluster::Cluster;
use crate::keys;
use crate::network::Quality;

/// Each table gets one item of this size for each increment. The first table has 1 % of the data.
const TABLES: [(&str, usize); 4] = [("small", 100), ("large-1", 3300), ("large-2", 3300), ("large-3", 3300)];
const DAY_MS: u64 = 86_400_000;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub fn measure(increments: u64) -> Result<String> {
    SafetyRule::BackupInterval.disable();
    let cluster = Cluster::new(0, 3, Quality::reliable(1..=1), vec!["--memory=4GiB".to_owned()])?;
    let result = cluster.run(run(cluster.clone(), increments));
    cluster.abandon()?;
    result
}

async fn backup(cluster: &Cluster) -> Result<v1::KnownBackup> {
    let mut known = operator::list(cluster).await?;
    ensure!(known.problems.is_empty(), "{:?}", known.problems);
    known.backups.pop().context("no backup")
}

async fn write(client: &mut DynamoClient, tables: &[(&str, usize)], key: u64) -> Result<()> {
    let put = |&(name, bytes): &(&str, usize)| {
        let item = json!({"pk": {"S": key.to_string()}, "text": {"S": Alphanumeric.sample_string(&mut rand::rng(), bytes)}});
        (name.to_owned(), json!([{"PutRequest": {"Item": item}}]))
    };
    let items = Value::from_iter(tables.iter().map(put));
    client.run("BatchWriteItem", json!({"RequestItems": items})).await.map(drop)
}

async fn run(cluster: Arc<Cluster>, increments: u64) -> Result<String> {
    cluster.form().await?;
    keys::encrypt(&cluster).await?;
    cluster.ranges().pause().await?;
    cluster.ranges().spread(&[DYNAMODB_DATASETS.into()], &[["n1", "n2", "n3"]]).await?;
    let mut client = DynamoClient::new(cluster.endpoints(ClientConnection::Dynamodb).remove(0));
    for (name, _) in TABLES {
        client.create_table(simple_table(name)).await?;
    }
    // At this rate, the verification reads nothing during the measurement.
    let schedule = v1::BackupSchedule {
        every_ms: 10,
        full_every_ms: DAY_MS,
        keep_ms: DAY_MS,
        max_hold_ms: DAY_MS,
        verify_rate: 1,
        ..Default::default()
    };
    operator::schedule(&cluster, schedule).await?;
    let mut items = 0;
    while let done = backup(&cluster).await?.increments
        && done < increments
    {
        if items > done {
            sleep(POLL_INTERVAL).await;
        } else {
            write(&mut client, &TABLES, items).await?;
            items += 1;
        }
    }
    let source = operator::wait_until_covered(&cluster).await?;
    let total = source.full_bytes() + source.increment_bytes();
    write(&mut client, &TABLES, 0).await?;

    cluster.target.state().read_bytes = 0;
    // The restore takes over a second to write.
    let request = v1::RestoreRequest {
        rate: total / 80,
        ..operator::restore_request(Scope::Table("small".to_owned()), source.until)
    };
    let mut seen = BTreeSet::new();
    let restored = tokio::select! {
        restored = operator::restore(&cluster, request.clone()) => restored??,
        Err(error) = use_other_tables(&cluster, &mut client, &request, &mut seen) => return Err(error),
    };
    let read = cluster.target.state().read_bytes;
    let changes = restored.changes.unwrap_or_default();
    ensure!(
        (changes.changed, changes.unchanged) == (1, items - 1),
        "{} of {items} items are unchanged",
        changes.unchanged
    );
    ensure!(seen.len() >= 2, "the other tables or the increments have waited for the restore");
    let percent = 100.0 * read as f64 / total as f64;
    let text = format!(
        "{} increments: the plan and the restore have read {read} of {total} bytes, {percent:.1} %",
        source.increments
    );
    // Each of the three replicas reads the blocks of the table (ADR 104).
    ensure!(read * 8 <= total, "{text}");
    Ok(text)
}

/// Records the number of increments after each round that has run completely while the restore was writing.
async fn use_other_tables(
    cluster: &Cluster,
    client: &mut DynamoClient,
    restore: &v1::RestoreRequest,
    seen: &mut BTreeSet<u64>,
) -> Result<()> {
    let [_, others @ ..] = &TABLES;
    let mut was_writing = false;
    loop {
        write(client, others, 0).await?;
        client.run("ListTables", json!({})).await?;
        let increments = backup(cluster).await?.increments;
        let status = cluster
            .call_leader("the restore", |node| async move { operator::follow(&node, restore).await })
            .await?;
        let is_writing = status.activity == "writing" && status.outcome.is_none();
        seen.extend((was_writing && is_writing).then_some(increments));
        was_writing = is_writing;
    }
}
