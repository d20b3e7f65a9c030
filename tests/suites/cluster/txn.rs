//! Transactions, conditions, TTLs and reads at a timestamp, sent to a follower.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_proto::v1::condition::Expected;
use elastickv_proto::v1::mutation::Change;
use elastickv_proto::v1::txn_client::TxnClient;
use elastickv_tests::client::{CallResult, Consistency, NodeClient, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::wait::{self, TIMEOUT};
use tonic::Code;

use crate::cluster::common::{follower, get, rejected, rejected_as};

async fn write(client: &NodeClient, mutations: Vec<v1::Mutation>) -> CallResult<v1::CommitResponse> {
    client.commit(commit_request(mutations)).await
}

/// Read keys at `ts`, or at the current time if `ts` is zero. A missing key is returned as `-`.
async fn read(client: &NodeClient, ts: u64, keys: &[&str]) -> CallResult<Vec<Bytes>> {
    let keys = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
    let results = client.read(ts, keys).await?.results.into_iter();
    Ok(results.map(|result| if result.found { result.value } else { "-".into() }).collect())
}

fn mutation(key: &str, change: Change) -> v1::Mutation {
    v1::Mutation { key: key.to_owned().into(), change: Some(change), ttl_ms: 0, expire_at: 0 }
}

fn put(key: &str, value: &str) -> v1::Mutation {
    mutation(key, Change::Put(value.to_owned().into()))
}

fn delete(key: &str) -> v1::Mutation {
    mutation(key, Change::Delete(v1::Delete {}))
}

fn commit_request(mutations: Vec<v1::Mutation>) -> v1::CommitRequest {
    v1::CommitRequest { mutations, ..v1::CommitRequest::default() }
}

fn conditional(key: &str, expected: Expected, mutations: Vec<v1::Mutation>) -> v1::CommitRequest {
    let condition = v1::Condition { key: key.to_owned().into(), expected: Some(expected) };
    v1::CommitRequest { conditions: vec![condition], ..commit_request(mutations) }
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_work_through_a_follower() -> Result<()> {
    let cluster = ClusterConfig::new("txn").start().await?;
    let client = follower(&cluster).await?.client();
    // This step needs an empty cluster.
    a_large_range_is_deleted_in_pages(&client).await.context("range deletion")?;
    write_skew_is_a_conflict(&cluster).await.context("write skew")?;
    a_phantom_in_a_scanned_range_is_a_conflict(&client).await.context("phantom")?;
    conditional_writes_are_atomic(&cluster, &client).await.context("conditions")?;
    an_expired_value_is_readable_only_at_earlier_timestamps(&client).await.context("expiry")?;
    all_pages_of_a_scan_have_the_same_timestamp(&client).await.context("paging")?;
    cluster.finish().await
}

async fn write_skew_is_a_conflict(cluster: &Cluster) -> Result<()> {
    let node = follower(cluster).await?;
    let (first, second) = (node.client(), cluster.node(cluster.leader(TIMEOUT).await?).client());
    write(&first, vec![put("a", "1"), put("b", "1")]).await?;

    // Each transaction reads both keys and writes one key. If the server checked only the written keys for conflicts,
    // both transactions would commit.
    let (one, two) = (first.begin().await?, second.begin().await?);
    ensure!(read(&first, one, &["a", "b"]).await? == ["1", "1"]);
    ensure!(read(&second, two, &["a", "b", "c"]).await? == ["1", "1", "-"]);
    let skewed = |start_ts, key| v1::CommitRequest {
        start_ts,
        read_keys: vec!["a".into(), "b".into()],
        ..commit_request(vec![put(key, "0")])
    };
    let committed = first.commit(skewed(one, "a")).await?;
    ensure!(committed.commit_ts > one && committed.index > 0 && !committed.already_applied);
    let error = rejected_as(second.commit(skewed(two, "b")).await, Code::Aborted, "Conflict")?;
    ensure!(error.metadata["key"] == "61", "{:?}", error.metadata);
    ensure!(error.metadata["commit_ts"] == committed.commit_ts.to_string());
    ensure!(!error.message.contains("\"a\""), "{}", error.message);
    ensure!(read(&first, 0, &["a", "b"]).await? == ["0", "1"]);

    let again = second.begin().await?;
    second.commit(skewed(again, "b")).await?;
    Ok(())
}

async fn a_phantom_in_a_scanned_range_is_a_conflict(client: &NodeClient) -> Result<()> {
    write(client, vec![put("room/1", "ada"), put("table", "x")]).await?;
    let range = v1::KeyRange { start: "room/".into(), end: "room0".into() };
    let booking = |start_ts, mutation| v1::CommitRequest {
        start_ts,
        read_ranges: vec![range.clone()],
        ..commit_request(vec![mutation])
    };

    let start = client.begin().await?;
    let scan = v1::ScanRequest { ts: start, range: Some(range.clone()), ..v1::ScanRequest::default() };
    let page = client.scan(scan).await?;
    ensure!(page.pairs.len() == 1 && page.next_token.is_empty() && page.ts == start);
    // Writes outside the range do not conflict. New and deleted keys inside the range cause a conflict.
    write(client, vec![put("room0", "not in it"), put("table", "y")]).await?;
    client.commit(booking(start, put("room/2", "bob"))).await.context("the range is unchanged")?;
    let error = rejected(client.commit(booking(start, put("room/3", "eve"))).await, "Conflict")?;
    ensure!(error.metadata["key"] == "726f6f6d2f32", "{error}");
    let start = client.begin().await?;
    write(client, vec![delete("room/1")]).await?;
    rejected(client.commit(booking(start, put("room/3", "eve"))).await, "Conflict")?;
    Ok(())
}

async fn conditional_writes_are_atomic(cluster: &Cluster, client: &NodeClient) -> Result<()> {
    let absent = || Expected::Absent(v1::Absent {});
    let exists = || Expected::Exists(v1::Exists {});
    let put_if = |expected, key, value| client.commit(conditional("k", expected, vec![put(key, value)]));

    rejected_as(put_if(exists(), "k", "0").await, Code::FailedPrecondition, "ConditionFailed")?;
    let first = put_if(absent(), "k", "1").await?;
    let error = rejected(put_if(absent(), "k", "2").await, "ConditionFailed")?;
    ensure!(error.metadata["commit_ts"] == first.commit_ts.to_string());
    let version = Expected::Version(first.commit_ts);
    let second = put_if(version, "k", "3").await?;
    let error = rejected(put_if(version, "other", "4").await, "ConditionFailed")?;
    ensure!(error.metadata["key"] == "6b");
    client.commit(conditional("k", exists(), vec![delete("k")])).await?;
    put_if(absent(), "k", "5").await.context("a deleted key must count as absent")?;
    ensure!(read(client, 0, &["k", "other"]).await? == ["5", "-"]);
    ensure!(client.read(0, vec!["k".into()]).await?.results[0].commit_ts > second.commit_ts);

    // Only one of several concurrent writers can create the key.
    let racers = cluster.nodes().iter().cycle().take(12).map(async |node| {
        node.client().commit(conditional("flag", absent(), vec![put("flag", &node.name)])).await
    });
    let results = futures_util::future::join_all(racers).await;
    let won = results.iter().filter(|result| result.is_ok()).count();
    ensure!(won == 1, "{won} of {} writers succeeded", results.len());
    for error in results.into_iter().filter_map(Result::err) {
        ensure!(error.is("ConditionFailed") || error.is("Conflict"), "{error}");
    }
    Ok(())
}

async fn an_expired_value_is_readable_only_at_earlier_timestamps(client: &NodeClient) -> Result<()> {
    let mut expiring = put("short", "life");
    expiring.ttl_ms = 1_500;
    let committed = write(client, vec![expiring.clone(), put("long", "life")]).await?;
    ensure!(read(client, 0, &["short", "long"]).await? == ["life", "life"], "a value expired too early");
    let seen = client.read(committed.commit_ts, vec!["short".into(), "long".into()]).await?.results;
    let (written_at, expire_at) = (committed.commit_ts >> 16, seen[0].expire_at);
    // A leader that has measured the time slowly adds its possible lag, which is below two seconds (ADR 64).
    ensure!(seen[1].expire_at == 0 && (written_at..=written_at + 1_500 + 2_000).contains(&expire_at));
    let has_expired =
        async || read(client, 0, &["short", "long"]).await.is_ok_and(|now| now == ["-", "life"]);
    wait::until_true("the value to expire", TIMEOUT, has_expired).await?;
    ensure!(client.begin().await? >> 16 >= expire_at, "the value expired too early");
    let before = read(client, committed.commit_ts, &["short"]).await?;
    ensure!(before == ["life"], "a read at an earlier timestamp must return the value");
    let create = conditional("short", Expected::Absent(v1::Absent {}), vec![put("short", "again")]);
    client.commit(create).await.context("an expired key must count as absent")?;

    expiring.expire_at = expire_at;
    rejected_as(write(client, vec![expiring]).await, Code::InvalidArgument, "BadExpiry")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn reads_at_a_timestamp_are_repeatable_on_every_node() -> Result<()> {
    let cluster = ClusterConfig::new("txn-moments").start().await?;
    let follower = follower(&cluster).await?;
    let client = follower.client();
    let mut values_by_ts = BTreeMap::new();
    for number in 0..5 {
        let value = number.to_string();
        let committed = write(&client, vec![put("k", &value), put("twin", &value)]).await?;
        values_by_ts.insert(committed.commit_ts, value);
    }
    write(&client, vec![delete("k")]).await?;
    let between = client.begin().await?;
    write(&client, vec![put("k", "last")]).await?;
    let service = |node: &Node| TxnClient::new(node.client().channel());
    for node in cluster.nodes() {
        for (&ts, value) in &values_by_ts {
            ensure!(service(node).begin(v1::BeginRequest { at: ts }).await?.into_inner().ts == ts);
            let seen = read(&node.client(), ts, &["k", "twin"]).await?;
            ensure!(seen == [value.as_str(); 2], "{} at {ts}", node.name);
        }
        ensure!(read(&node.client(), between, &["k"]).await? == ["-"]);
    }

    let all = client.history("k".into()).await?;
    let values: Vec<_> = all.versions.iter().map(|version| version.value.clone()).collect();
    ensure!(values == ["last", "", "4", "3", "2", "1", "0"] && all.next_from == 0, "{values:?}");
    ensure!(all.versions.iter().all(|version| version.deleted == version.value.is_empty()));
    let (mut paged, mut from) = (Vec::new(), 0);
    loop {
        let request = v1::HistoryRequest { key: "k".into(), from, limit: 2 };
        let page = service(follower).history(request).await?.into_inner();
        ensure!(page.versions.len() <= 2);
        paged.extend(page.versions);
        from = page.next_from;
        if from == 0 {
            break;
        }
    }
    ensure!(paged == all.versions, "the pages differ from the complete history");

    let future_ts = client.begin().await? + (3_600_000 << 16);
    let begun = service(follower).begin(v1::BeginRequest { at: future_ts }).await;
    for error in [
        rejected_as(begun, Code::OutOfRange, "ReadInFuture")?,
        rejected_as(read(&client, future_ts, &["k"]).await, Code::OutOfRange, "ReadInFuture")?,
    ] {
        ensure!(error.metadata["value"] == future_ts.to_string(), "{:?}", error.metadata);
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn reads_below_the_oldest_readable_timestamp_are_rejected() -> Result<()> {
    let cluster = ClusterConfig::new("txn-compacted").setting("gc-retention", "1s").start().await?;
    let client = follower(&cluster).await?.client();
    let first = write(&client, vec![put("k", "old")]).await?.commit_ts;
    wait::until("the timestamp to be too old", TIMEOUT, || async {
        write(&client, vec![put("k", "new")]).await?;
        let error =
            rejected_as(read(&client, first, &["k"]).await, Code::OutOfRange, "ReadTimestampCompacted")?;
        let oldest: u64 = error.metadata["limit"].parse()?;
        ensure!(oldest > first, "{oldest}");
        Ok(())
    })
    .await?;
    let stale = v1::CommitRequest {
        start_ts: first,
        read_keys: vec!["k".into()],
        ..commit_request(vec![put("k", "x")])
    };
    rejected(client.commit(stale).await, "ReadTimestampCompacted")?;
    ensure!(get(&client, "k").await?.as_deref() == Some(b"new"), "a rejected write took effect");
    cluster.finish().await
}

async fn all_pages_of_a_scan_have_the_same_timestamp(client: &NodeClient) -> Result<()> {
    const PAIRS: usize = 24;
    let value = "x".repeat(1 << 20);
    for number in 0..PAIRS {
        write(client, vec![put(&format!("page/{number:02}"), &value)]).await?;
    }
    let range = Some(v1::KeyRange { start: "page/".into(), end: "page0".into() });
    for reverse in [false, true] {
        let first = v1::ScanRequest { range: range.clone(), reverse, ..v1::ScanRequest::default() };
        let (mut pages, mut keys, mut request) = (0, Vec::new(), first);
        loop {
            let page = client.scan(request.clone()).await?;
            ensure!(request.ts == 0 || page.ts == request.ts, "the pages have different timestamps");
            ensure!(page.pairs.iter().map(|pair| pair.value.len()).sum::<usize>() <= 4 << 20);
            keys.extend(page.pairs.into_iter().map(|pair| String::from_utf8_lossy(&pair.key).into_owned()));
            pages += 1;
            if page.next_token.is_empty() {
                break;
            }
            (request.ts, request.token) = (page.ts, page.next_token);
            // These writes are newer than the timestamp of the scan.
            write(client, vec![put("page/00-between", "y"), put("page/99", "z")]).await?;
        }
        let mut expected: Vec<String> = (0..PAIRS).map(|number| format!("page/{number:02}")).collect();
        if reverse {
            expected.reverse();
        }
        ensure!(keys == expected && pages >= PAIRS / 4, "{pages} pages: {keys:?}");
        write(client, vec![delete("page/00-between"), delete("page/99")]).await?;
    }

    // If the values do not all fit into one response, the response contains only the first values.
    let keys: Vec<Bytes> = (0..PAIRS).map(|number| format!("page/{number:02}").into()).collect();
    let partial = client.read(0, keys).await?;
    ensure!((1..PAIRS).contains(&partial.results.len()) && partial.results.iter().all(|result| result.found));

    let scan = v1::ScanRequest { range, ..Default::default() };
    let token = client.scan(scan.clone()).await?.next_token;
    for (token, reverse) in [(token.slice(1..), false), (token, true)] {
        let result = client.scan(v1::ScanRequest { token, reverse, ..scan.clone() }).await;
        rejected_as(result, Code::InvalidArgument, "MalformedToken")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn requests_with_the_same_id_are_idempotent() -> Result<()> {
    let cluster = ClusterConfig::new("txn-repeated").start().await?;
    let leader = cluster.leader(TIMEOUT).await?;
    let client = follower(&cluster).await?.client();
    let id = request_id();
    let request = v1::CommitRequest { request_id: id.clone(), ..commit_request(vec![put("k", "once")]) };
    let first = client.commit(request.clone()).await?;
    write(&client, vec![put("k", "later")]).await?;
    for node in cluster.nodes() {
        let again = node.client().commit(request.clone()).await?;
        ensure!(again == v1::CommitResponse { already_applied: true, ..first }, "{}", node.name);
    }
    ensure!(read(&client, 0, &["k"]).await? == ["later"], "the repeated write took effect again");

    // The first attempt has made the condition false. The server must still recognize the retry as a duplicate.
    let absent = Expected::Absent(v1::Absent {});
    let reserve_seat = v1::CommitRequest {
        request_id: request_id(),
        ..conditional("seat", absent, vec![put("seat", "ada")])
    };
    let reserved = client.commit(reserve_seat.clone()).await?;
    let again = client.commit(reserve_seat.clone()).await.context("the repeated write")?;
    ensure!(again == v1::CommitResponse { already_applied: true, ..reserved });
    let start = client.begin().await?;
    let read_and_write = v1::CommitRequest {
        start_ts: start,
        read_keys: vec!["seat".into()],
        request_id: request_id(),
        ..commit_request(vec![put("seat", "bob")])
    };
    client.commit(read_and_write.clone()).await?;
    ensure!(client.commit(read_and_write).await?.already_applied, "a repeated transaction was applied again");

    // Repeated requests are also recognized after a leader change and a restart.
    cluster.kill(&[leader])?;
    cluster.start(leader)?;
    cluster.settle(TIMEOUT).await?;
    ensure!(client.commit(request).await? == v1::CommitResponse { already_applied: true, ..first });
    ensure!(client.commit(reserve_seat).await?.already_applied);

    // RawKV uses the same request ids.
    let raw = request_id();
    let one = client.put("raw".into(), "1".into(), raw.clone()).await?;
    let two = client.put("raw".into(), "1".into(), raw.clone()).await?;
    ensure!(!one.already_applied && two.already_applied && one.commit_ts == two.commit_ts);
    ensure!(client.delete("raw".into(), raw).await?.already_applied, "an id can be used for only one write");
    ensure!(client.get("raw".into(), Consistency::Linearizable).await?.is_some());
    for bad in [vec![7; 15], vec![0; 16], id.iter().map(|byte| byte ^ 0x40).collect()] {
        rejected_as(
            client.put("raw".into(), "1".into(), bad.into()).await,
            Code::InvalidArgument,
            "BadRequestId",
        )?;
    }
    cluster.finish().await
}

async fn a_large_range_is_deleted_in_pages(client: &NodeClient) -> Result<()> {
    for batch in 0..3 {
        let keys = (0..5_000).map(|number| put(&format!("gone/{batch}/{number:04}"), "x"));
        write(client, keys.collect()).await?;
    }
    write(client, vec![put("gone", "before"), put("gone0", "behind")]).await?;
    let (mut start, mut deleted, mut pages) = (Bytes::from_static(b"gone/"), 0, 0);
    loop {
        let range = Some(v1::KeyRange { start: start.clone(), end: "gone0".into() });
        let request = v1::DeleteRangeRequest { range, request_id: request_id() };
        let page = client.delete_range(request.clone()).await?;
        (deleted, pages) = (deleted + page.deleted, pages + 1);
        if !page.more {
            break;
        }
        let again = client.delete_range(request).await?;
        ensure!(!again.already_applied || again.next_start == start, "a repeated page skipped keys");
        start = page.next_start;
    }
    ensure!(pages > 1, "the range was deleted in a single write");
    ensure!(deleted <= 15_000);
    let remaining = client.scan_all(Consistency::Linearizable).await?;
    let remaining: Vec<&[u8]> = remaining.iter().map(|(key, _)| &key[..]).collect();
    ensure!(remaining == [&b"gone"[..], b"gone0"], "{} keys are left", remaining.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn timestamps_are_unique_and_monotonic_across_leaders() -> Result<()> {
    let cluster = ClusterConfig::new("txn-timestamps").start().await?;
    let mut last = 0;
    for round in 0..3 {
        for node in cluster.nodes() {
            let (first, count) = node.client().timestamps(10).await?;
            ensure!(first > last && count == 10, "round {round}, {}", node.name);
            last = first + 9;
        }
        let committed = write(&cluster.nodes()[0].client(), vec![put("k", "v")]).await?;
        ensure!(committed.commit_ts > last, "a commit is not above the timestamps handed out before");
        last = committed.commit_ts;
        let leader = cluster.leader(TIMEOUT).await?;
        cluster.kill(&[leader])?;
        cluster.start(leader)?;
        cluster.settle(TIMEOUT).await?;
    }
    let error = rejected(cluster.nodes()[0].client().timestamps(u32::MAX).await, "TooManyStamps")?;
    ensure!(error.metadata.contains_key("limit"), "{error}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_error_for_an_exceeded_limit_contains_the_limit_and_the_actual_value() -> Result<()> {
    let cluster = ClusterConfig::new("txn-limits").nodes(1).start().await?;
    let client = cluster.nodes()[0].client();
    let many = (0..10_001).map(|number| put(&format!("{number}"), "")).collect();
    let error = rejected_as(write(&client, many).await, Code::InvalidArgument, "TooManyMutations")?;
    ensure!((&*error.metadata["limit"], &*error.metadata["value"]) == ("10000", "10001"));
    let large = vec![mutation("k", Change::Put(vec![0; (16 << 20) + 1].into()))];
    let error = rejected(write(&client, large).await, "ValueTooLarge")?;
    ensure!((&*error.metadata["limit"], &*error.metadata["value"]) == ("16777216", "16777217"));
    let large = (0..3).map(|number| mutation(&number.to_string(), Change::Put(vec![0; 11 << 20].into())));
    let error = rejected(write(&client, large.collect()).await, "WriteTooLarge")?;
    let (limit, size) =
        (error.metadata["limit"].parse::<usize>()?, error.metadata["value"].parse::<usize>()?);
    ensure!(size > limit && size >= 33 << 20, "{:?}", error.metadata);
    rejected(write(&client, vec![put("", "v")]).await, "EmptyKey")?;
    let valid = || commit_request(vec![put("k", "v")]);
    for invalid in [
        v1::CommitRequest { read_keys: vec!["k".into()], ..valid() },
        v1::CommitRequest { conditions: vec![v1::Condition::default()], ..valid() },
        commit_request(vec![v1::Mutation { change: None, ..put("k", "v") }]),
        commit_request(vec![v1::Mutation { ttl_ms: 1, ..delete("k") }]),
    ] {
        rejected(client.commit(invalid).await, "BadTransaction")?;
    }
    ensure!(client.scan_all(Consistency::Linearizable).await?.is_empty(), "a rejected write took effect");
    let at_limit: Vec<_> = (0..10_000).map(|number| put(&format!("{number}"), "v")).collect();
    write(&client, at_limit).await?;
    ensure!(client.scan_all(Consistency::Linearizable).await?.len() == 10_000);
    cluster.finish().await
}
