//! Tests locking transactions through followers, during restarts and with snapshots. Also tests scans without paging.

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_proto as pb;
use elastickv_proto::v1;
use elastickv_tests::client::{CallError, NodeClient};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use tonic::Code;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use crate::cluster::common::{follower, get, put, rejected, rejected_as};

/// Locks with this TTL do not expire during a test.
const LONG_TTL_MS: u64 = 600_000;

fn kv(key: &str, value: &str) -> pb::Kv {
    pb::Kv { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

fn deletion(key: &str) -> pb::Kv {
    pb::Kv { key: key.to_owned().into(), delete: true, ..Default::default() }
}

fn keys(keys: &[&str]) -> Vec<Bytes> {
    keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect()
}

async fn begin(client: &NodeClient) -> Result<u64, CallError> {
    Ok(client.timestamps(1).await?.0)
}

fn reasons(errors: &[pb::KeyError]) -> Vec<(&str, bool)> {
    errors.iter().map(|error| (error.reason.as_str(), error.retryable)).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn locks_block_other_writes_until_commit_or_rollback() -> Result<()> {
    let cluster = ClusterConfig::new("locking").start().await?;
    let client = follower(&cluster).await?.client();
    put(&client, "a", "0").await?;
    put(&client, "gone", "0").await?;
    let start = begin(&client).await?;
    let pairs = vec![kv("a", "1"), kv("b", ""), deletion("gone")];
    ensure!(client.lock(start, LONG_TTL_MS, pairs.clone()).await?.is_empty());
    ensure!(client.lock(start, LONG_TTL_MS, pairs).await?.is_empty(), "a repeated lock request must succeed");
    ensure!(get(&client, "a").await?.as_deref() == Some(b"0"), "a read must not wait for a lock");

    for node in cluster.nodes() {
        let error = rejected_as(put(&node.client(), "a", "2").await, Code::Aborted, "KeyLocked")?;
        ensure!(error.metadata["key"] == "61" && error.metadata.contains_key("retry_after_ms"));
        let until: u64 = error.metadata["until_ms"].parse()?;
        ensure!(until > (start >> 16) + LONG_TTL_MS - 1, "{until}");
    }
    let change = v1::mutation::Change::Delete(v1::Delete {});
    let mutation = v1::Mutation { key: "b".into(), change: Some(change), ttl_ms: 0, expire_at: 0 };
    let commit = v1::CommitRequest { mutations: vec![mutation], ..Default::default() };
    rejected(client.commit(commit).await, "KeyLocked")?;

    let other = begin(&client).await?;
    let key_errors = client.lock(other, 0, vec![kv("c", "3"), kv("b", "3"), kv("a", "3")]).await?;
    ensure!(reasons(&key_errors) == [("KeyLocked", true); 2]);
    ensure!(key_errors[0].key == "b" && key_errors[0].until_ms > start >> 16);
    let unlocked = client.commit_locked(other, keys(&["c"])).await?;
    ensure!(!unlocked.success && reasons(&unlocked.errors) == [("NotLocked", false)]);
    let unlocked = client.commit_locked(other, vec![]).await?;
    ensure!(reasons(&unlocked.errors) == [("NotUnderWay", false)]);

    let committed = client.commit_locked(start, keys(&["a", "gone"])).await?;
    ensure!(committed.success && !committed.already_applied);
    ensure!(committed.commit_index > 0 && committed.commit_ts > other);
    let again = client.commit_locked(start, keys(&["b"])).await?;
    ensure!(again.success && again.already_applied && again.commit_ts == committed.commit_ts);
    ensure!(again.commit_index == committed.commit_index);
    ensure!(get(&client, "a").await?.as_deref() == Some(b"1") && get(&client, "gone").await?.is_none());
    ensure!(get(&client, "b").await?.as_deref() == Some(b""), "an empty value must exist");
    let error = rejected_as(client.roll_back(start).await, Code::FailedPrecondition, "TransactionCommitted")?;
    ensure!(error.metadata["commit_ts"] == committed.commit_ts.to_string());

    let key_errors = client.lock(other, 0, vec![kv("b", "3"), kv("c", "3"), kv("a", "3")]).await?;
    ensure!(reasons(&key_errors) == [("Conflict", true); 2]);
    ensure!(key_errors[1].key == "a" && key_errors[1].commit_ts == committed.commit_ts);
    ensure!(client.roll_back(other).await? && client.roll_back(other).await?);
    let key_errors = client.lock(other, 0, vec![kv("c", "3")]).await?;
    ensure!(reasons(&key_errors) == [("TransactionRolledBack", true)]);
    let late = client.commit_locked(other, vec![]).await?;
    ensure!(!late.success && reasons(&late.errors) == [("TransactionRolledBack", true)]);
    check_expired_locks(&cluster).await?;
    check_published_field_numbers(&client).await?;
    cluster.finish().await
}

/// `PreWriteRequest` as existing clients encode it, without our generated types.
#[derive(prost::Message)]
struct PublishedPreWrite {
    /// Encoded `Kv` messages.
    #[prost(bytes = "vec", repeated, tag = "2")]
    mutations: Vec<Vec<u8>>,
    #[prost(uint64, tag = "3")]
    start_ts: u64,
    #[prost(uint64, tag = "4")]
    lock_ttl: u64,
}

async fn check_published_field_numbers(client: &NodeClient) -> Result<()> {
    let start_ts = begin(client).await?;
    // Field 2 is the key, and field 3 is the value.
    let mutations = vec![b"\x12\x03old\x1a\x06client".to_vec()];
    let request = tonic::Request::new(PublishedPreWrite { mutations, start_ts, lock_ttl: LONG_TTL_MS });
    let mut grpc = Grpc::new(client.channel());
    grpc.ready().await?;
    let codec = ProstCodec::<PublishedPreWrite, pb::PreCommitResponse>::default();
    let response = grpc.unary(request, "/TransactionalKV/PreWrite".parse()?, codec).await?.into_inner();
    ensure!(response.errors.is_empty(), "{:?}", reasons(&response.errors));
    let until: u64 =
        rejected(put(client, "old", "other").await, "KeyLocked")?.metadata["until_ms"].parse()?;
    ensure!(until >= (start_ts >> 16) + LONG_TTL_MS, "the lock has the default TTL");
    ensure!(client.commit_locked(start_ts, keys(&["old"])).await?.success);
    ensure!(get(client, "old").await? == Some("client".into()));
    Ok(())
}

/// An expired lock is removed by the next write to its key. If there is no such write, the leader removes the lock.
async fn check_expired_locks(cluster: &Cluster) -> Result<()> {
    let client = follower(cluster).await?.client();
    let start = begin(&client).await?;
    ensure!(client.lock(start, 50, vec![kv("met", "1"), kv("beside", "1")]).await?.is_empty());
    wait::until("the lock to expire", TIMEOUT, || async { Ok(put(&client, "met", "2").await?) }).await?;
    let late = client.commit_locked(start, keys(&["beside"])).await?;
    ensure!(reasons(&late.errors) == [("TransactionRolledBack", true)]);
    ensure!(get(&client, "beside").await?.is_none());

    let start = begin(&client).await?;
    ensure!(client.lock(start, 50, vec![kv("alone", "1")]).await?.is_empty());
    let leader = cluster.node(cluster.leader(TIMEOUT).await?);
    wait::until("the leader to roll it back", TIMEOUT, || async {
        let page = leader.http("/metrics").await?.body;
        ensure!(page.lines().any(|line| line == "elastickv_locked_keys{group=\"1\"} 0"));
        Ok(())
    })
    .await?;
    let late = client.commit_locked(start, keys(&["alone"])).await?;
    ensure!(reasons(&late.errors) == [("TransactionRolledBack", true)]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn locks_survive_restarts_and_are_part_of_snapshots() -> Result<()> {
    let cluster = ClusterConfig::new("locks-kept").setting("keep-log-entries", 0).start().await?;
    let client = follower(&cluster).await?.client();
    let start = begin(&client).await?;
    ensure!(client.lock(start, LONG_TTL_MS, vec![kv("a", "1"), kv("b", "1")]).await?.is_empty());
    let rolled_back = begin(&client).await?;
    ensure!(client.roll_back(rolled_back).await?);
    for node in cluster.nodes() {
        node.client().snapshot(true).await?;
    }
    cluster.kill(&cluster.node_indexes())?;
    let emptied = cluster.node(cluster.node_indexes()[0]);
    ensure!(emptied.remove_state()? == 1, "the store was not removed");
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    cluster.transfer_leadership(emptied.index, TIMEOUT).await?;
    let client = emptied.client();
    rejected(put(&client, "a", "2").await, "KeyLocked")?;
    let late = client.lock(rolled_back, 0, vec![kv("c", "1")]).await?;
    ensure!(reasons(&late) == [("TransactionRolledBack", true)]);
    let committed = client.commit_locked(start, keys(&["a", "b"])).await?;
    ensure!(committed.success, "{:?}", reasons(&committed.errors));
    ensure!(get(&client, "b").await?.as_deref() == Some(&b"1"[..]));
    cluster.check_digests().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn invalid_lock_requests_are_rejected() -> Result<()> {
    let cluster = ClusterConfig::new("locking-limits").nodes(1).start().await?;
    let client = cluster.nodes()[0].client();
    let start = begin(&client).await?;
    let cases = [
        ("LockTooLong", client.lock(start, LONG_TTL_MS + 1, vec![kv("a", "1")]).await),
        ("BadTransaction", client.lock(0, 0, vec![kv("a", "1")]).await),
        ("BadTransaction", client.lock(start, 0, vec![]).await),
        ("BadTransaction", client.lock(start, 0, vec![kv("a", "1"), kv("a", "2")]).await),
        ("EmptyKey", client.lock(start, 0, vec![kv("", "1")]).await),
        ("KeyTooLarge", client.lock(start, 0, vec![kv(&"k".repeat(65_518), "1")]).await),
        ("ValueTooLarge", client.lock(start, 0, vec![kv("a", &"v".repeat((16 << 20) + 1))]).await),
        ("TooManyMutations", client.lock(start, 0, many_pairs(10_001)).await),
    ];
    for (reason, result) in cases {
        let error = rejected_as(result, Code::InvalidArgument, reason)?;
        ensure!(reason.starts_with("Bad") || reason == "EmptyKey" || error.metadata.contains_key("limit"));
    }
    let longest_key = "k".repeat(65_517);
    ensure!(client.lock(start, 0, vec![kv(&longest_key, "1")]).await?.is_empty());
    ensure!(client.lock(start, 0, many_pairs(10_000)).await?.is_empty());
    let committed = client.commit_locked(start, vec![]).await?;
    ensure!(committed.success && get(&client, "many/9999").await?.is_some());
    let ahead = client.lock(committed.commit_ts + (3_600_000 << 16), 0, vec![kv("a", "1")]).await?;
    ensure!(reasons(&ahead) == [("StartsAhead", false)]);
    cluster.finish().await
}

fn many_pairs(count: usize) -> Vec<pb::Kv> {
    (0..count).map(|number| kv(&format!("many/{number}"), "v")).collect()
}

/// Clients of the published RPCs expect the complete result in one response.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_scan_without_paging_is_complete_or_rejected() -> Result<()> {
    let cluster = ClusterConfig::new("plain-scans").start().await?;
    let client = follower(&cluster).await?.client();
    let large = "x".repeat(1 << 20);
    for number in 0..6 {
        put(&client, &format!("large/{number}"), &large).await?;
    }
    let (first, _) = client.timestamps(1).await?;
    put(&client, "small/1", "new").await?;
    put(&client, "small/0", "old").await?;
    let scan = |start: &str, end: &str, limit| pb::RawScanAtRequest {
        start_key: start.to_owned().into(),
        end_key: end.to_owned().into(),
        limit,
        ..Default::default()
    };
    for limit in [-1, 0, 6, i64::MAX] {
        let error = rejected_as(
            client.raw_scan(scan("large/", "large0", limit)).await,
            Code::OutOfRange,
            "ScanTooLarge",
        )?;
        ensure!(error.metadata["pairs"] == "3", "{:?}", error.metadata);
        let paged = pb::RawScanAtRequest { pages: true, ..scan("large/", "large0", limit) };
        let page = client.raw_scan(paged).await?;
        ensure!(page.pairs.len() == 3 && page.truncated && !page.next_token.is_empty());
    }
    let names = |page: pb::RawScanAtResponse| page.pairs.into_iter().map(|pair| pair.key).collect::<Vec<_>>();
    let two = client.raw_scan(scan("large/", "large0", 2)).await?;
    ensure!(two.pairs.iter().all(|pair| pair.value == large) && names(two) == ["large/0", "large/1"]);
    let last = pb::RawScanAtRequest { reverse: true, ..scan("large/", "large0", 2) };
    ensure!(names(client.raw_scan(last).await?) == ["large/5", "large/4"]);
    let keys_only = pb::RawScanAtRequest { keys_only: true, ..scan("large/", "large0", i64::MAX) };
    let all = client.raw_scan(keys_only).await?;
    ensure!(all.pairs.len() == 6 && all.pairs.iter().all(|pair| pair.value.is_empty()) && !all.truncated);
    let before = pb::RawScanAtRequest { ts: first, group_id: 1, ..scan("small/", "small0", 10) };
    ensure!(client.raw_scan(before.clone()).await?.pairs.is_empty(), "the read returned newer keys");
    ensure!(names(client.raw_scan(scan("small/", "", 0)).await?) == ["small/0", "small/1"]);
    let unknown_group = pb::RawScanAtRequest { group_id: 9, ..before };
    rejected(client.raw_scan(unknown_group).await, "UnknownGroup")?;

    let latest = pb::RawLatestCommitTsRequest { key: "small/1".into() };
    let response = client.raw_kv().raw_latest_commit_ts(latest).await?.into_inner();
    let read = pb::RawGetRequest { key: "small/1".into(), ts: response.ts, ..Default::default() };
    ensure!(response.exists && client.raw_kv().raw_get(read.clone()).await?.into_inner().exists);
    let earlier = pb::RawGetRequest { ts: response.ts - 1, ..read };
    ensure!(!client.raw_kv().raw_get(earlier).await?.into_inner().exists);
    let absent = pb::RawLatestCommitTsRequest { key: "none".into() };
    let response = client.raw_kv().raw_latest_commit_ts(absent).await?.into_inner();
    ensure!(!response.exists && response.ts == 0);

    let scan_request =
        |limit| pb::ScanRequest { start_key: "large/".into(), end_key: "large0".into(), limit };
    rejected(client.transactional_kv().scan(scan_request(0)).await, "ScanTooLarge")?;
    let two = client.transactional_kv().scan(scan_request(2)).await?.into_inner();
    ensure!(two.kvs.len() == 2 && two.kvs.iter().all(|kv| kv.error.is_none()));
    cluster.finish().await
}
