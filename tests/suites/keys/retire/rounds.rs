//! This test runs many rounds. Each round replaces both keys, rewrites old values, and retires the old keys. Each round
//! also delays a write that was encrypted with an old key. The number of keys that a node stores, or unwraps at its
//! start, must not grow.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::scale;
use elastickv_tests::wait::TIMEOUT;
use serde_json::Value;

use super::{LEADER, PAUSED, RetirementTest, late};
use crate::keys::admin::only_key;
use crate::keys::common::stop;

const ROUNDS: (usize, usize) = (3, 20);
/// The allowed variation in the time that a node needs to start.
const START_TIME_TOLERANCE: Duration = Duration::from_millis(250);
/// A cluster has one active storage key and one active raft key.
const KEYS: usize = 2;

pub async fn run(test: &mut RetirementTest) -> Result<()> {
    let rounds = scale::pick(ROUNDS.0, ROUNDS.1);
    let (mut first, mut starts) = (None, Vec::new());
    for round in 1..=rounds {
        test.write().await?;
        let late = late::pause_write(test).await?;
        test.run("rotate-dek --purpose storage").await?;
        test.run("rotate-dek --purpose raft").await?;
        let storage = only_key(&test.cluster, "storage", "retiring").await?;
        let raft = only_key(&test.cluster, "raft", "retiring").await?;
        // This attempt fails, but it closes the key. Row counts and snapshots are accepted only if they are made
        // afterwards.
        test.try_retire(storage).await?;
        test.run("rewrite --reason old").await?;
        test.run("status --verify").await?;
        test.retire(storage, "").await?;
        test.retire(raft, "").await?;
        late::release_write(test, late).await?;
        let (bytes, took) = measure_restart(test).await.with_context(|| format!("round {round}"))?;
        println!("round {round}: {bytes} bytes in the sidecar, a start of {took:.2?}");
        starts.push(took);
        ensure!(bytes == *first.get_or_insert(bytes), "round {round}: the size of the sidecar has changed");
        test.check_all_values().await?;
    }
    let (early, late) = starts.split_at(starts.len() / 2);
    let (early, late) = (median(early), median(late));
    println!("starts took {early:.2?} in the first half of the rounds, and {late:.2?} in the second");
    // Only the long version has enough rounds for a trend.
    if scale::is_full() {
        let limit = early.map(|early| early * 2 + START_TIME_TOLERANCE);
        ensure!(late <= limit, "the start time grows with the number of retired keys");
    }
    check_key_list(test, rounds).await
}

fn median(durations: &[Duration]) -> Option<Duration> {
    let mut sorted = durations.to_vec();
    sorted.sort();
    sorted.get(sorted.len() / 2).copied()
}

/// Restart a node, which must have only the active keys. Returns the size of its sidecar and the time until the node
/// responds. Numbers in the sidecar are replaced before its size is measured.
async fn measure_restart(test: &RetirementTest) -> Result<(usize, Duration)> {
    let cluster = &test.cluster;
    stop(cluster, PAUSED).await?;
    let path = cluster.node(PAUSED).data_dir.join("encryption/keys.json");
    let sidecar: Value = serde_json::from_slice(&std::fs::read(path)?)?;
    let keys = sidecar["keys"].as_object().context("the sidecar has no keys")?.len();
    let bytes = serde_json::to_string(&without_numbers(sidecar))?.len();
    let started_at = Instant::now();
    cluster.start(PAUSED)?;
    cluster.wait_for_answer(PAUSED, TIMEOUT).await?;
    let took = started_at.elapsed();
    cluster.settle(TIMEOUT).await?;
    cluster.transfer_leadership(LEADER, TIMEOUT).await?;
    let facts = cluster.node(PAUSED).client().encryption_status().await?.facts.context("no facts")?;
    let unwrapped = facts.keys.iter().filter(|key| key.unwrapped).count();
    ensure!((keys, unwrapped) == (KEYS, KEYS), "{keys} keys are stored, and {unwrapped} are unwrapped");
    Ok((bytes, took))
}

/// Replace all numbers, because the length of ids, indexes and epochs varies.
fn without_numbers(value: Value) -> Value {
    match value {
        Value::Number(_) => Value::from(0),
        Value::Array(items) => items.into_iter().map(without_numbers).collect(),
        Value::Object(items) => {
            let replace = |(number, (name, value)): (usize, (String, Value))| {
                let is_id = name.bytes().all(|byte| byte.is_ascii_digit());
                let name = if is_id { format!("{number}") } else { name };
                // The length of the creation time varies too.
                let value = if name == "created" { Value::from("then") } else { without_numbers(value) };
                (name, value)
            };
            Value::Object(items.into_iter().enumerate().map(replace).collect())
        }
        other => other,
    }
}

/// Check that all keys are listed, including the retired ones.
async fn check_key_list(test: &RetirementTest, rounds: usize) -> Result<()> {
    let document = test.run("keys list --all").await?;
    let keys = document["data"]["keys"].as_array().context("no keys")?;
    let retired = keys.iter().filter(|key| key["state"] == "retired").count();
    // One storage key and one raft key were retired before the first round.
    ensure!(retired == KEYS * (rounds + 1) && keys.len() == retired + KEYS, "{document}");
    Ok(())
}
