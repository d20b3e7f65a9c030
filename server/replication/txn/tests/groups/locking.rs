//! Tests locking transactions, with real Raft groups in one process.

use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{KeyList, LockRejection, Mutation, Mutations, WriteRejection};
use elastickv_txn::*;
use elastickv_types::Timestamp;

use crate::support::*;

fn puts(keys: &[&str], value: &str) -> Mutations {
    let value = value.as_bytes();
    Mutations::of(keys.iter().map(|key| Mutation::Put { key: key.as_bytes(), value, expire_at: 0 })).unwrap()
}

fn keys(keys: &[&str]) -> KeyList {
    KeyList::of(keys.iter().map(|key| key.as_bytes())).unwrap()
}

async fn begin(coordinator: &Coordinator) -> Timestamp {
    coordinator.allocate_timestamps(NonZeroU32::MIN).await.unwrap().first
}

fn rejections<T: std::fmt::Debug>(result: Result<T, TransactionStepError>) -> Vec<LockRejection> {
    match result {
        Err(TransactionStepError::Rejected(rejections)) => rejections,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_is_atomic_and_locks_do_not_block_reads() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    coordinator.write(put("a", "0")).await.unwrap();
    let start = begin(coordinator).await;
    coordinator.prewrite(start, None, puts(&["a", "b"], "1")).await.unwrap();
    assert_eq!(coordinator.locked().keys, 2);
    assert_eq!(newest(coordinator, "a").await.as_deref(), Some("0"));
    let before = coordinator.begin(ReadAt::Newest).await.unwrap();
    let refused = coordinator.write(put("a", "2")).await.unwrap_err();
    let WriteError::KeyLocked { key, until } = refused else { panic!("{refused}") };
    assert!(key == "a" && until.get() >= START_MS + 20_000, "{until}");
    coordinator.write(put("c", "2")).await.unwrap();

    let other = begin(coordinator).await;
    let rejected = rejections(coordinator.prewrite(other, None, puts(&["b", "d", "a"], "3")).await);
    let locked = |rejection: &LockRejection| matches!(rejection, LockRejection::Write(WriteRejection::KeyLocked { start_ts, .. }) if *start_ts == start);
    assert!(rejected.len() == 2 && rejected.iter().all(locked), "{rejected:?}");

    let done = coordinator.commit(start, keys(&["a"])).await.unwrap();
    assert!(done.commit_ts > before && !done.repeated);
    for key in ["a", "b"] {
        assert_eq!(newest(coordinator, key).await.as_deref(), Some("1"));
    }
    let old = value_at(coordinator, "a", ReadAt::Timestamp(before)).await;
    assert_eq!(old.as_deref(), Some("0"), "reads are repeatable");
    let again = coordinator.commit(start, keys(&["b"])).await.unwrap();
    assert_eq!(again, CommittedWrite { repeated: true, ..done });
    let ended = LockRejection::AlreadyEnded { start_ts: start, committed: Some(done.commit_ts) };
    assert_eq!(rejections(coordinator.roll_back(start).await), std::slice::from_ref(&ended));
    assert_eq!(rejections(coordinator.prewrite(start, None, puts(&["z"], "1")).await), [ended]);
    let rejected = rejections(coordinator.prewrite(other, None, puts(&["b", "d", "a"], "3")).await);
    let changed = |rejection: &LockRejection| matches!(rejection, LockRejection::Write(WriteRejection::Conflict { commit_ts, .. }) if *commit_ts == done.commit_ts);
    assert!(rejected.len() == 2 && rejected.iter().all(changed), "{rejected:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_locks_are_removed_by_a_write_or_by_the_cleanup() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    let ttl = Some(Duration::from_secs(5));
    let start = begin(coordinator).await;
    coordinator.prewrite(start, ttl, puts(&["a", "b"], "1")).await.unwrap();
    cluster.advance(Duration::from_millis(4_900));
    assert!(matches!(coordinator.write(put("a", "2")).await, Err(WriteError::KeyLocked { .. })));
    coordinator.prewrite(start, ttl, puts(&["a", "b"], "1")).await.unwrap();
    cluster.advance(Duration::from_millis(4_900));
    assert_eq!(coordinator.locked().keys, 2, "their lifetime was extended");
    cluster.advance(Duration::from_millis(101));
    coordinator.write(put("a", "2")).await.unwrap();
    let ended = LockRejection::AlreadyEnded { start_ts: start, committed: None };
    assert_eq!(rejections(coordinator.commit(start, keys(&["b"])).await), [ended]);
    assert_eq!((newest(coordinator, "b").await, coordinator.locked().keys), (None, 0));

    let start = begin(coordinator).await;
    coordinator.prewrite(start, ttl, puts(&["a"], "3")).await.unwrap();
    let long_lived = begin(coordinator).await;
    coordinator.prewrite(long_lived, None, puts(&["b"], "3")).await.unwrap();
    cluster.advance(Duration::from_secs(5));
    until(|| coordinator.locked().keys <= 1).await;
    coordinator.commit(long_lived, keys(&["b"])).await.unwrap();
    until(|| coordinator.locked().keys == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_in_the_wrong_order_get_specific_rejections() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    let start = begin(coordinator).await;
    let rejected = rejections(coordinator.commit(start, keys(&["a"])).await);
    assert_eq!(rejected, [LockRejection::NotLocked { key: Bytes::from_static(b"a") }]);
    let rejected = rejections(coordinator.commit(start, KeyList::default()).await);
    assert_eq!(rejected, [LockRejection::NotUnderWay { start_ts: start }]);
    coordinator.roll_back(start).await.unwrap();
    coordinator.roll_back(start).await.unwrap();
    let ended = LockRejection::AlreadyEnded { start_ts: start, committed: None };
    assert_eq!(rejections(coordinator.prewrite(start, None, puts(&["a"], "1")).await), [ended]);
    let ahead = ms(START_MS + 3_600_000);
    let rejected = rejections(coordinator.prewrite(ahead, None, puts(&["a"], "1")).await);
    assert!(matches!(rejected[..], [LockRejection::StartsAhead { .. }]), "{rejected:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_survives_leader_changes() {
    let cluster = InProcessCluster::three().await;
    cluster.transfer_leadership_to(0).await;
    let first = &cluster.nodes[0].coordinator;
    let start = begin(first).await;
    first.prewrite(start, Some(Duration::from_secs(600)), puts(&["a", "b"], "1")).await.unwrap();
    cluster.transfer_leadership_to(1).await;
    let second = &cluster.nodes[1].coordinator;
    let read_ts = second.begin(ReadAt::Newest).await.unwrap();
    assert!(matches!(second.write(put("a", "2")).await, Err(WriteError::KeyLocked { .. })));
    let done = second.commit(start, keys(&["a", "b"])).await.unwrap();
    assert!(done.commit_ts > read_ts);
    cluster.transfer_leadership_to(2).await;
    let third = &cluster.nodes[2].coordinator;
    let again = third.commit(start, keys(&["a", "b"])).await.unwrap();
    assert_eq!(again, CommittedWrite { repeated: true, ..done });
    assert_eq!(newest(third, "b").await.as_deref(), Some("1"));
}
