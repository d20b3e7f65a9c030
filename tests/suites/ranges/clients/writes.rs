//! Transactions and deletions that span groups.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::{self as pb, v1};
use elastickv_tests::client::{Consistency, request_id};
use futures_util::future::join_all;
use v1::condition::Expected;

use super::{Gateway, expect_error, text};
use crate::ranges::requests::{commit_of, put};

/// One key in each group.
const KEYS: [&str; 3] = ["a5", "b5", "c5"];
const LOCK_TTL_MS: u64 = 120_000;

pub async fn run(gateway: &Gateway) -> Result<()> {
    frequent_commits(gateway).await.context("frequent commits")?;
    conditions(gateway).await.context("conditions")?;
    read_sets(gateway).await.context("read sets")?;
    repeated_requests(gateway).await.context("repeated requests")?;
    locking_commit(gateway).await.context("locking commit")?;
    locking_rollback(gateway).await.context("locking rollback")?;
    delete_range(gateway).await.context("delete-range")
}

fn write_all(value: &'static str) -> v1::CommitRequest {
    commit_of(KEYS.map(|key| put(key, value)))
}

/// These commits do not wait for each other, so the participants usually get them in batches.
async fn frequent_commits(gateway: &Gateway) -> Result<()> {
    let keys_of = |number: u32| ["a", "b", "c"].map(|group| Bytes::from(format!("{group}4-{number}")));
    let write = |number| gateway.client.commit(commit_of(keys_of(number).map(|key| put(key, "frequent"))));
    for (number, committed) in (0..).zip(join_all((0..50).map(write)).await) {
        let commit_ts = committed?.commit_ts;
        for (ts, is_visible) in [(commit_ts, true), (commit_ts - 1, false)] {
            let results = gateway.client.read(ts, keys_of(number).to_vec()).await?.results;
            let found: Vec<_> = results.iter().map(|result| result.found).collect();
            ensure!(
                found == [is_visible; 3],
                "commit {number} at {commit_ts}: a read at {ts} found {found:?}"
            );
        }
    }
    Ok(())
}

async fn conditions(gateway: &Gateway) -> Result<()> {
    let write_if = |key: &'static str, expected, value| {
        let conditions = vec![v1::Condition { key: key.into(), expected: Some(expected) }];
        gateway.client.commit(v1::CommitRequest { conditions, ..write_all(value) })
    };
    let created = write_if("c5", Expected::Absent(v1::Absent {}), "created").await?.commit_ts;
    for key in KEYS {
        expect_error(write_if(key, Expected::Absent(v1::Absent {}), "wrong").await, "ConditionFailed")?;
        expect_error(write_if(key, Expected::Version(created - 1), "wrong").await, "ConditionFailed")?;
    }
    gateway.expect(0, &KEYS, &["created"; 3]).await?;
    write_if("b5", Expected::Version(created), "changed").await?;
    gateway.expect(0, &KEYS, &["changed"; 3]).await?;

    // The condition is the only part of the request in its group.
    let conditions =
        vec![v1::Condition { key: "c6".into(), expected: Some(Expected::Exists(v1::Exists {})) }];
    let request = v1::CommitRequest { conditions, ..commit_of([put("a5", "wrong")]) };
    expect_error(gateway.client.commit(request).await, "ConditionFailed")
}

/// The transactions write to one group, and read from others.
async fn read_sets(gateway: &Gateway) -> Result<()> {
    let client = &gateway.client;
    let by_key = v1::CommitRequest { read_keys: vec!["b6".into()], ..Default::default() };
    let read_ranges = vec![v1::KeyRange { start: "a9".into(), end: "c9".into() }];
    let by_range = v1::CommitRequest { read_ranges, ..Default::default() };
    for (reads, changed_key) in [(&by_key, "b6"), (&by_range, "b7"), (&by_range, "c7")] {
        let write = |start_ts, value| {
            let mutations = vec![put("a5", value)];
            client.commit(v1::CommitRequest {
                start_ts,
                mutations,
                request_id: request_id(),
                ..reads.clone()
            })
        };
        write(client.begin().await?, changed_key).await?;
        let start_ts = client.begin().await?;
        client.put(changed_key.into(), "new".into(), request_id()).await?;
        expect_error(write(start_ts, "wrong").await, "Conflict")?;
        gateway.expect(0, &["a5"], &[changed_key]).await?;
    }

    // The new group must find a conflict with a write that the old group has committed.
    let start_ts = client.begin().await?;
    client.delete("b6".into(), request_id()).await?;
    let request = v1::CommitRequest { start_ts, read_keys: vec!["b6".into()], ..write_all("wrong") };
    gateway.after_move(async { expect_error(client.commit(request).await, "Conflict") }).await
}

async fn repeated_requests(gateway: &Gateway) -> Result<()> {
    let client = &gateway.client;
    // A repetition conflicts with the writes of the first attempt, but must get its result.
    let (start_ts, read_keys) = (client.begin().await?, KEYS.map(Bytes::from).to_vec());
    let writes = commit_of(["b5", "a5", "c5"].map(|key| put(key, "once")));
    let across = v1::CommitRequest { start_ts, read_keys, ..writes };
    let attempts = join_all([(); 4].map(|()| client.commit(across.clone()))).await;
    let attempts = attempts.into_iter().collect::<Result<Vec<_>, _>>()?;
    let commit_ts = attempts[0].commit_ts;
    ensure!(
        attempts.iter().all(|attempt| attempt.commit_ts == commit_ts),
        "the attempts have different results"
    );
    let single = commit_of([put("b5", "single")]);
    client.commit(single.clone()).await?;
    client.commit(write_all("later")).await?;
    let repeated = client.commit(across.clone()).await?;
    ensure!(repeated.already_applied && repeated.commit_ts == commit_ts, "the repetition has another result");

    // After the move, another group coordinates both requests.
    let repeat = async {
        for request in [across, single] {
            ensure!(client.commit(request).await?.already_applied, "the request took effect again");
        }
        gateway.expect(0, &KEYS, &["later"; 3]).await
    };
    gateway.after_move(repeat).await
}

async fn lock(gateway: &Gateway, start_ts: u64, keys: &[&'static str]) -> Result<Vec<String>> {
    let pairs =
        keys.iter().map(|&key| pb::Kv { key: key.into(), value: "locked".into(), ..Default::default() });
    let errors = gateway.client.lock(start_ts, LOCK_TTL_MS, pairs.collect()).await?;
    Ok(errors.into_iter().map(|error| error.reason).collect())
}

async fn locking_commit(gateway: &Gateway) -> Result<()> {
    let client = &gateway.client;
    let (start_ts, _) = client.timestamps(1).await?;
    for keys in [&KEYS[1..], &KEYS[..1]] {
        ensure!(lock(gateway, start_ts, keys).await?.is_empty(), "cannot lock {keys:?}");
    }
    expect_error(client.put("c5".into(), "wrong".into(), request_id()).await, "KeyLocked")?;
    expect_error(client.commit(write_all("wrong")).await, "KeyLocked")?;
    gateway.expect(0, &KEYS, &["later"; 3]).await?;

    let refused = client.commit_locked(start_ts, vec!["a5".into(), "c6".into()]).await?;
    ensure!(
        refused.errors.iter().map(|error| &error.reason).eq(["NotLocked"]),
        "a key without a lock is accepted"
    );
    // A commit applies all locked changes, also those in groups that the request does not name.
    let committed = client.commit_locked(start_ts, vec!["b5".into()]).await?;
    ensure!(committed.success, "the commit has failed");
    gateway.expect(committed.commit_ts - 1, &KEYS, &["later"; 3]).await?;
    gateway.expect(committed.commit_ts, &KEYS, &["locked"; 3]).await?;
    let repeated = client.commit_locked(start_ts, Vec::new()).await?;
    ensure!(repeated.already_applied && repeated.commit_ts == committed.commit_ts, "the repetition differs");
    ensure!(!client.roll_back(start_ts).await.unwrap_or(false), "a committed transaction was rolled back");
    client.commit(write_all("unlocked")).await?;
    Ok(())
}

async fn locking_rollback(gateway: &Gateway) -> Result<()> {
    let client = &gateway.client;
    let (first, _) = client.timestamps(2).await?;
    let second = first + 1;
    ensure!(lock(gateway, first, &KEYS[1..]).await?.is_empty(), "cannot lock the keys");

    // A request that fails in one group may have locked keys in another group.
    let reasons = lock(gateway, second, &["a5", "c5"]).await?;
    ensure!(reasons == ["KeyLocked"], "{reasons:?}");
    ensure!(client.roll_back(second).await?, "the rollback after a failed request has failed");

    ensure!(client.roll_back(first).await?, "the rollback has failed");
    ensure!(!client.commit_locked(first, vec!["b5".into()]).await?.success, "committed after a rollback");
    let reasons = lock(gateway, first, &["d5"]).await?;
    ensure!(reasons == ["TransactionRolledBack"], "a late request gets {reasons:?}");
    gateway.expect(0, &KEYS, &["unlocked"; 3]).await?;
    client.commit(write_all("free")).await?;
    Ok(())
}

/// Leaves the store empty.
async fn delete_range(gateway: &Gateway) -> Result<()> {
    let keys = async || -> Result<Vec<_>> {
        Ok(gateway
            .client
            .scan_all(Consistency::Linearizable)
            .await?
            .iter()
            .map(|(key, _)| text(key))
            .collect())
    };
    for (start, end) in [("a2", "d1"), ("", "")] {
        let is_deleted = |key: &String| key.as_str() >= start && (end.is_empty() || key.as_str() < end);
        let (doomed, kept): (Vec<_>, Vec<_>) = keys().await?.into_iter().partition(is_deleted);
        let (mut next, mut deleted) = (Some(Bytes::from(start)), 0);
        while let Some(start) = next {
            let range = Some(v1::KeyRange { start, end: end.into() });
            let page = gateway
                .client
                .delete_range(v1::DeleteRangeRequest { range, request_id: request_id() })
                .await?;
            deleted += page.deleted as usize;
            next = page.more.then_some(page.next_start);
        }
        ensure!(deleted == doomed.len(), "{deleted} keys were deleted instead of {doomed:?}");
        ensure!(keys().await? == kept, "other keys than {kept:?} remain");
    }
    Ok(())
}
