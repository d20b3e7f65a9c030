//! No RPC lets a client read or change the rows of the adapters.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1::{self, condition, mutation};
use elastickv_proto::{Kv, RawScanAtRequest};
use elastickv_tests::client::Consistency::{Linearizable, Stale};
use elastickv_tests::client::NodeClient;
use elastickv_tests::redis::{Connection, Reply};

use crate::redis::common::{config, expect};

/// A key among the rows of Redis.
const ROW: Bytes = Bytes::from_static(b"\xff\xffr\x01");
/// Sorts directly before the reserved keys.
const LAST: Bytes = Bytes::from_static(b"\xff\xfe\xff");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_reserved_keys_a_scan_returns_the_rows_of_an_adapter() -> Result<()> {
    let cluster =
        config("no-reserved-keys").nodes(1).setting("testing-without", "reserved-keys").start().await?;
    let node = &cluster.nodes()[0];
    let error =
        check(&node.client(), &mut node.redis().await?).await.err().context("the test proves nothing")?;
    ensure!(error.to_string().starts_with("a scan has returned"), "{error:#}");
    cluster.finish().await
}

/// Deletes all gRPC keys.
pub async fn check(grpc: &NodeClient, redis: &mut Connection) -> Result<()> {
    let start_ts = grpc.begin().await?;
    redis.run("SELECT 1").await?;
    redis.run("SET secret value").await?;
    check_ranges_end_early(grpc, start_ts).await?;
    check_keys_are_refused(grpc, start_ts).await?;
    expect(redis, "GET secret", Reply::bulk("value")).await?;
    redis.run("SELECT 0").await.map(drop)
}

fn put(key: Bytes) -> Vec<v1::Mutation> {
    vec![v1::Mutation { key, change: Some(mutation::Change::Put("x".into())), ..Default::default() }]
}

async fn check_ranges_end_early(grpc: &NodeClient, start_ts: u64) -> Result<()> {
    let all = v1::KeyRange::default();
    grpc.put("first".into(), "x".into(), Bytes::new()).await?;
    grpc.put(LAST, "x".into(), Bytes::new()).await?;
    for (end_key, reverse) in [(&b""[..], false), (b"", true), (b"\xff\xff\xff", true)] {
        let scan = RawScanAtRequest { end_key: end_key.into(), reverse, ..Default::default() };
        let keys: Vec<_> = grpc.raw_scan(scan).await?.pairs.into_iter().map(|pair| pair.key).collect();
        ensure!(keys.iter().max() == Some(&LAST), "a scan has returned {keys:?}");
    }
    let watch = v1::WatchRequest { range: Some(all.clone()), after_ts: start_ts };
    let (mut changes, mut watch) = (Vec::new(), grpc.watch(watch).await?);
    while !changes.contains(&LAST) {
        let batch = watch.message().await?.context("the watch has ended")?;
        changes.extend(batch.changes.into_iter().map(|change| change.key));
    }
    ensure!(changes.iter().max() == Some(&LAST), "a watch has returned {changes:?}");

    // The Redis key was written after the start, but it is no conflict.
    let read_ranges = vec![v1::KeyRange { start: [&LAST[..], b"\0"].concat().into(), end: Bytes::new() }];
    grpc.commit(v1::CommitRequest { start_ts, read_ranges, mutations: put(LAST), ..Default::default() })
        .await?;
    let deleted =
        grpc.delete_range(v1::DeleteRangeRequest { range: Some(all), ..Default::default() }).await?;
    ensure!(!deleted.more && grpc.get(LAST, Linearizable).await?.is_none(), "the range delete is incomplete");
    Ok(())
}

async fn check_keys_are_refused(grpc: &NodeClient, start_ts: u64) -> Result<()> {
    let range = v1::KeyRange { start: ROW, end: Bytes::new() };
    let commit = v1::CommitRequest { start_ts, mutations: put(LAST), ..Default::default() };
    let condition = v1::Condition { key: ROW, expected: Some(condition::Expected::Version(1)) };
    let scan = v1::ScanRequest { range: Some(range.clone()), ..Default::default() };
    let delete = v1::DeleteRangeRequest { range: Some(range.clone()), ..Default::default() };
    let locked = Kv { key: ROW, value: "x".into(), ..Default::default() };
    let mut errors = vec![
        ("get", grpc.get(ROW, Linearizable).await.err()),
        ("stale get", grpc.get(ROW, Stale).await.err()),
        ("read", grpc.read(0, vec![LAST, ROW]).await.err()),
        ("history", grpc.history(ROW).await.err()),
        ("raw scan", grpc.page(ROW, Stale).await.err()),
        ("scan", grpc.scan(scan).await.err()),
        ("watch", grpc.watch(v1::WatchRequest { range: Some(range.clone()), after_ts: 0 }).await.err()),
        ("put", grpc.put(ROW, "x".into(), Bytes::new()).await.err()),
        ("delete", grpc.delete(ROW, Bytes::new()).await.err()),
        ("range delete", grpc.delete_range(delete).await.err()),
        ("prewrite", grpc.lock(start_ts, 0, vec![locked]).await.err()),
        ("locking commit", grpc.commit_locked(start_ts, vec![ROW]).await.err()),
    ];
    for (call, request) in [
        ("mutation", v1::CommitRequest { mutations: put(ROW), ..commit.clone() }),
        ("condition", v1::CommitRequest { conditions: vec![condition], ..commit.clone() }),
        ("read key", v1::CommitRequest { read_keys: vec![ROW], ..commit.clone() }),
        ("read range", v1::CommitRequest { read_ranges: vec![range], ..commit }),
    ] {
        errors.push((call, grpc.commit(request).await.err()));
    }
    for (call, error) in errors {
        ensure!(error.as_ref().is_some_and(|error| error.is("ReservedKey")), "{call}: {error:?}");
    }
    Ok(())
}
