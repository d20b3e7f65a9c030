//! Scans, reads in the past, stale reads and timestamps.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::{self as pb, v1};
use elastickv_tests::client::{Consistency, request_id};
use elastickv_tests::wait::{self, TIMEOUT};

use super::{Gateway, text};
use crate::ranges::requests::{commit_of, put};

/// `b` and `d` are the first keys of their ranges.
const KEYS: [&str; 10] = ["a1", "a2", "a3", "b", "b1", "b2", "c1", "c2", "d", "d1"];

pub async fn run(gateway: &Gateway) -> Result<()> {
    let first = write_all(gateway, "first").await?;
    scans_with_tokens(gateway).await.context("scans with tokens")?;
    scans_without_tokens(gateway).await.context("scans without tokens")?;
    stale_reads(gateway).await.context("stale reads")?;
    let second = scans_across_a_move(gateway).await.context("scans across a move")?;
    reads_in_the_past(gateway, first, second).await.context("reads in the past")?;
    timestamps(gateway).await.context("timestamps")
}

async fn write_all(gateway: &Gateway, value: &'static str) -> Result<u64> {
    Ok(gateway.client.commit(commit_of(KEYS.map(|key| put(key, value)))).await?.commit_ts)
}

fn expected_keys(start: &str, end: &str, reverse: bool) -> Vec<&'static str> {
    let mut keys: Vec<_> =
        KEYS.into_iter().filter(|&key| key >= start && (end.is_empty() || key < end)).collect();
    if reverse {
        keys.reverse();
    }
    keys
}

/// Reads one page, and prepares `request` for the next page. Its token is empty after the last page.
async fn next_page(gateway: &Gateway, request: &mut v1::ScanRequest) -> Result<v1::ScanResponse> {
    let page = gateway.client.scan(request.clone()).await?;
    ensure!(request.limit == 0 || page.pairs.len() <= request.limit as usize, "the page exceeds its limit");
    ensure!(request.ts == 0 || page.ts == request.ts, "the page has another timestamp");
    (request.ts, request.token) = (page.ts, page.next_token.clone());
    Ok(page)
}

async fn remaining_pairs(gateway: &Gateway, mut request: v1::ScanRequest) -> Result<Vec<v1::Pair>> {
    let mut pairs = next_page(gateway, &mut request).await?.pairs;
    while !request.token.is_empty() {
        pairs.extend(next_page(gateway, &mut request).await?.pairs);
    }
    Ok(pairs)
}

const BOUNDS: [(&str, &str); 5] = [("", ""), ("a2", "c2"), ("b", "d"), ("a4", "b"), ("b3", "")];

async fn scans_with_tokens(gateway: &Gateway) -> Result<()> {
    for (start, end) in BOUNDS {
        // With a limit of 3, a page ends exactly at the end of a range.
        for (reverse, limit) in [(false, 0), (false, 2), (false, 3), (true, 0), (true, 1), (true, 4)] {
            let range = Some(v1::KeyRange { start: start.into(), end: end.into() });
            let request = v1::ScanRequest { range, reverse, limit, ..Default::default() };
            let keys: Vec<_> =
                remaining_pairs(gateway, request).await?.iter().map(|pair| text(&pair.key)).collect();
            ensure!(keys == expected_keys(start, end, reverse), "{start}..{end}, limit {limit}: {keys:?}");
        }
    }
    Ok(())
}

/// These clients take a short result for the end of the range.
async fn scans_without_tokens(gateway: &Gateway) -> Result<()> {
    for (start, end) in BOUNDS {
        for (reverse, limit) in [(false, 0), (false, 3), (false, 7), (true, 0), (true, 5)] {
            let (start_key, end_key) = (start.into(), end.into());
            let request = pb::RawScanAtRequest { start_key, end_key, reverse, limit, ..Default::default() };
            let page = gateway.client.raw_scan(request).await?;
            let keys: Vec<_> = page.pairs.iter().map(|pair| text(&pair.key)).collect();
            let mut expected = expected_keys(start, end, reverse);
            expected.truncate(if limit == 0 { usize::MAX } else { limit as usize });
            ensure!(keys == expected && !page.truncated, "{start}..{end}, limit {limit}: {keys:?}");
        }
    }
    let all = gateway.client.transactional_kv().scan(pb::ScanRequest::default()).await?.into_inner();
    ensure!(all.kvs.iter().map(|pair| text(&pair.key)).eq(KEYS), "TransactionalKV returns other keys");
    Ok(())
}

async fn stale_reads(gateway: &Gateway) -> Result<()> {
    wait::until("stale reads to show all keys", TIMEOUT, || async {
        let pairs = gateway.client.scan_all(Consistency::Stale).await?;
        ensure!(pairs.iter().map(|(key, _)| text(key)).eq(KEYS), "the scan has {} keys", pairs.len());
        for key in KEYS {
            ensure!(gateway.client.get(key.into(), Consistency::Stale).await?.is_some(), "{key} is missing");
        }
        Ok(())
    })
    .await
}

/// Each scan stops inside the range that moves. All keys change before the scans continue. Returns the timestamp of
/// that change.
async fn scans_across_a_move(gateway: &Gateway) -> Result<u64> {
    let mut scans = Vec::new();
    for reverse in [false, true] {
        let mut request = v1::ScanRequest { reverse, limit: 1, hold: request_id(), ..Default::default() };
        let mut pairs = Vec::new();
        while pairs.len() < 5 {
            let page = next_page(gateway, &mut request).await?;
            ensure!(page.held_until_ms > 0, "the timestamp is not held");
            pairs.extend(page.pairs);
        }
        scans.push((request, pairs));
    }
    let changed_at = write_all(gateway, "second").await?;
    let continue_scans = async {
        for (request, mut pairs) in scans {
            let expected = expected_keys("", "", request.reverse);
            pairs.extend(remaining_pairs(gateway, request).await?);
            let keys: Vec<_> = pairs.iter().map(|pair| text(&pair.key)).collect();
            ensure!(keys == expected, "{keys:?}");
            ensure!(pairs.iter().all(|pair| pair.value == "first"), "the scan shows a later write");
        }
        Ok(())
    };
    gateway.after_move(continue_scans).await?;
    Ok(changed_at)
}

/// The range of `b1` has moved twice since these writes.
async fn reads_in_the_past(gateway: &Gateway, first: u64, second: u64) -> Result<()> {
    let keys = ["c1", "a1", "b9", "b1", "d1", "a1"];
    for (ts, value) in
        [(first - 1, "-"), (first, "first"), (second - 1, "first"), (second, "second"), (0, "second")]
    {
        gateway.expect(ts, &keys, &[value, value, "-", value, value, value]).await?;
    }
    for key in ["a1", "b1", "c1"] {
        let versions = gateway.client.history(Bytes::from(key)).await?.versions;
        let found: Vec<_> = versions.iter().map(|version| version.commit_ts).collect();
        ensure!(found == [second, first], "{key} has the versions {found:?}");
    }
    Ok(())
}

async fn timestamps(gateway: &Gateway) -> Result<()> {
    let client = &gateway.client;
    for key in ["a1", "b1", "c1"] {
        let written = client.put(key.into(), "third".into(), request_id()).await?.commit_ts;
        let (begun, (allocated, _)) = (client.begin().await?, client.timestamps(10).await?);
        ensure!(written <= begun && begun < allocated, "{key}: {written}, then {begun}, then {allocated}");
        // A read makes its timestamp repeatable, also in a group whose clock is behind.
        gateway.expect(allocated + 9, &[key], &["third"]).await?;
        let later = client.put(key.into(), "fourth".into(), request_id()).await?.commit_ts;
        ensure!(later > allocated + 9, "{key} was written at {later}, below an earlier read");
    }
    Ok(())
}
