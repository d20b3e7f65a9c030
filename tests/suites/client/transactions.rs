//! Transactions as closures, and scans.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, anyhow, ensure};
use elastickv_client::{Client, Entry, Error, ErrorReason, KeyRange, TransactionOptions, raw};
use elastickv_tests::cluster::ClusterConfig;
use futures_util::TryStreamExt;
use tokio::task::JoinSet;

#[tokio::test(flavor = "multi_thread")]
async fn transactions_and_scans_keep_their_promises() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("client-txn").nodes(1).start().await?;
    let client = cluster.client()?;
    reads_see_own_writes_and_an_error_writes_nothing(&client).await?;
    a_new_key_in_a_scanned_range_repeats_the_closure(&client).await?;
    a_repeated_request_id_takes_effect_once(&client).await?;
    tasks_share_a_client(&client).await?;
    long_reads_see_one_timestamp(&client).await?;
    cluster.finish().await
}

fn texts(entries: &[Entry]) -> Vec<String> {
    entries
        .iter()
        .map(|entry| format!("{}={}", entry.key.escape_ascii(), entry.value.escape_ascii()))
        .collect()
}

async fn reads_see_own_writes_and_an_error_writes_nothing(client: &Client) -> Result<()> {
    for key in ["own/a", "own/c", "own/d"] {
        client.put(key, "old").await?;
    }
    let result: Result<()> = client
        .transaction(async |txn| {
            txn.put("own/b", "new");
            txn.put("own/d", "new");
            txn.put("outside", "new");
            txn.delete("own/c");
            ensure!(txn.get("own/c").await?.is_none());
            ensure!(txn.get("own/d").await?.context("no value")?.value == "new");
            ensure!(
                texts(&txn.scan(KeyRange::prefix("own/")).await?) == ["own/a=old", "own/b=new", "own/d=new"]
            );
            Err(anyhow!("aborted"))
        })
        .await;
    ensure!(result.as_ref().is_err_and(|error| error.to_string() == "aborted"), "{result:?}");
    let stored: Vec<_> = client.scan(KeyRange::prefix("own/")).try_collect().await?;
    ensure!(texts(&stored) == ["own/a=old", "own/c=old", "own/d=old"]);
    Ok(())
}

async fn a_new_key_in_a_scanned_range_repeats_the_closure(client: &Client) -> Result<()> {
    let runs = AtomicU32::new(0);
    let count = async |txn: elastickv_client::Transaction| {
        let entries = txn.scan(KeyRange::prefix("phantom/")).await?.len();
        let run = runs.fetch_add(1, Ordering::Relaxed);
        if run < 2 {
            client.put(format!("phantom/{run}"), "").await?;
        }
        txn.put("count", entries.to_string());
        Ok::<_, Error>(entries)
    };
    let once = TransactionOptions { max_retries: Some(0), ..Default::default() };
    let error = client.transaction_with(once, count).await.err().context("no conflict")?;
    ensure!(error.reason() == Some(ErrorReason::Conflict), "{error}");
    let committed = client.transaction_with(TransactionOptions::default(), count).await?;
    ensure!(committed.value == 2 && committed.retries == 1, "{committed:?}");
    Ok(())
}

async fn a_repeated_request_id_takes_effect_once(client: &Client) -> Result<()> {
    let options = TransactionOptions { request_id: Some(client.new_request_id()), ..Default::default() };
    for value in ["first", "second"] {
        let put = async |txn: elastickv_client::Transaction| {
            txn.put("once", value);
            Ok::<_, Error>(())
        };
        let commit = client.transaction_with(options, put).await?.commit.context("no commit")?;
        ensure!(commit.already_applied == (value == "second"));
    }
    ensure!(client.get("once").await?.context("no value")?.value == "first");
    Ok(())
}

/// This also shows that the futures of the client are `Send`.
async fn tasks_share_a_client(client: &Client) -> Result<()> {
    let mut tasks = JoinSet::new();
    for _ in 0..8 {
        let client = client.clone();
        tasks.spawn(async move {
            let key = "marks".to_owned();
            let append = client.transaction(async |txn| {
                let marks = txn.get(&key).await?.map_or_default(|entry| entry.value);
                txn.put(&key, [&marks[..], b"|"].concat());
                Ok::<_, Error>(())
            });
            append.await
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
    ensure!(client.get("marks").await?.context("no value")?.value == "||||||||");
    Ok(())
}

/// The keys need several pages of a scan, and several responses of a read.
async fn long_reads_see_one_timestamp(client: &Client) -> Result<()> {
    let keys: Vec<_> = (0..2500).map(|number| format!("long/{number:04}")).collect();
    client.write(keys.iter().map(|key| raw::put(key, [b'v'; 2000], None)).collect()).await?;
    let found = client.transaction(async |txn| txn.get_many(&keys).await).await?;
    ensure!(found.iter().flatten().map(|entry| &entry.key).eq(&keys));

    let mut scan = client.scan(KeyRange::prefix("long/"));
    scan.try_next().await?;
    client.delete("long/2499").await?;
    let rest: Vec<_> = scan.try_collect().await?;
    ensure!(rest.iter().map(|entry| &entry.key).eq(&keys[1..]));
    Ok(())
}
