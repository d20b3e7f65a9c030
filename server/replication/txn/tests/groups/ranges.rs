//! Tests operations on ranges: paged scans, holds, deletion, garbage collection and digests.

use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use elastickv_engine::Direction;
use elastickv_fsm::{Mutation, Mutations};
use elastickv_mvcc::ReadPins;
use elastickv_mvcc::gc::GcBudget;
use elastickv_txn::*;
use elastickv_types::Timestamp;

use crate::support::*;

const GC_BUDGET: GcBudget = GcBudget { rows: NonZeroUsize::new(1_000).unwrap(), bytes: 1 << 20 };

/// A client without paging would think that the first page is the whole result.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_scan_fails_for_clients_without_paging() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    let large = "x".repeat(1 << 20);
    for key in 0..5 {
        coordinator.write(put(&format!("k{key}"), &large)).await.unwrap();
    }
    let request = |limit, resumes| RangeScan { limit, resumes, ..full_scan(ReadAt::Newest) };
    for limit in [None, Some(5), Some(usize::MAX)] {
        let refused = scan(coordinator, request(limit, false)).await;
        assert!(matches!(refused, Err(ReadFailure::ScanTooLarge { pairs: 3 })), "{refused:?}");
        let page = scan(coordinator, request(limit, true)).await.unwrap();
        assert!(page.pairs.len() == 3 && page.truncated && page.next.is_some());
    }
    assert_eq!(scan(coordinator, request(Some(3), false)).await.unwrap().pairs.len(), 3);
    let keys_only = RangeScan { keys_only: true, ..request(Some(usize::MAX), false) };
    assert_eq!(scan(coordinator, keys_only).await.unwrap().pairs.len(), 5, "all keys");
}

/// The scan takes longer than the retention period. Its hold (a lease) keeps its timestamp readable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_survives_leader_changes_until_the_last_page() {
    let cluster = InProcessCluster::start(3, retaining(10)).await;
    cluster.transfer_leadership_to(0).await;
    let first = &cluster.nodes[0].coordinator;
    for key in 0..8 {
        first.write(put(&format!("k{key}"), "old")).await.unwrap();
    }
    let hold = HoldId::from_slice(&[7; 16]);
    let mut request = RangeScan { limit: Some(1), hold, ..full_scan(ReadAt::Newest) };
    let mut pairs_read = 0;
    for page in 0.. {
        let leader = cluster.leader().await;
        let coordinator = &leader.coordinator;
        let found = scan(coordinator, request.clone()).await.unwrap();
        assert!(found.pairs.iter().all(|pair| pair.value == "old"), "page {page}");
        pairs_read += found.pairs.len();
        (request.at, request.token) = (ReadAt::Timestamp(found.at), found.next);
        if request.token.is_none() {
            break;
        }
        assert!(found.held_until.is_some());
        assert_eq!(coordinator.hold_stats().oldest, Some(found.at));
        if page % 3 == 1 {
            cluster.transfer_leadership_to((page / 3 + 1) % 3).await;
        }
        cluster.advance(Duration::from_millis(9_900));
        // Without the hold, this write would advance the oldest readable timestamp past the scan's timestamp.
        cluster.leader().await.coordinator.write(put(&format!("k{page}"), "new")).await.unwrap();
    }
    assert_eq!(pairs_read, 8);
    let leader = &cluster.leader().await.coordinator;
    assert_eq!(leader.hold_stats(), HoldStats::default(), "the last page releases the hold");

    // Without a hold, the read is rejected.
    cluster.advance(Duration::from_secs(10));
    leader.write(put("k", "newest")).await.unwrap();
    let refused = get(leader, "k0", request.at).await.unwrap_err();
    assert!(matches!(refused, ReadFailure::Compacted { .. }), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_pages_of_a_scan_use_the_first_timestamp() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    for key in 0..10 {
        coordinator.write(put(&format!("k{key}"), "v")).await.unwrap();
    }
    for direction in [Direction::Forward, Direction::Backward] {
        let mut request = RangeScan { limit: Some(3), direction, ..full_scan(ReadAt::Newest) };
        let (mut keys, mut at) = (Vec::new(), None);
        loop {
            let page = scan(coordinator, request.clone()).await.unwrap();
            assert_eq!(*at.get_or_insert(page.at), page.at);
            keys.extend(page.pairs.into_iter().map(|pair| pair.key));
            coordinator.write(put(&format!("k{}x", keys.len()), "too late")).await.unwrap();
            match page.next {
                Some(next) => request.token = Some(next),
                None => break,
            }
        }
        assert!(keys.iter().filter(|key| key.len() == 2).count() == 10);
        let late = keys.iter().filter(|key| key.ends_with(b"x")).count();
        assert!(late == 0 || direction == Direction::Backward, "keys written during the first scan");
    }
    let first_page = RangeScan { limit: Some(1), ..full_scan(ReadAt::Newest) };
    let token = scan(coordinator, first_page).await.unwrap().next;
    let foreign = RangeScan { token, end: "z".into(), ..full_scan(ReadAt::Newest) };
    let refused = scan(coordinator, foreign).await.unwrap_err();
    assert!(matches!(refused, ReadFailure::BadToken(_)), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_is_deleted_page_by_page() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    for key in ["a", "b1", "b2", "c"] {
        coordinator.write(put(key, "v")).await.unwrap();
    }
    let page = coordinator.delete_range(None, b"b", b"c").await.unwrap();
    assert_eq!((page.keys, page.next, page.done.is_some()), (2, None, true));
    let left = scan(coordinator, full_scan(ReadAt::Newest)).await.unwrap().pairs;
    assert_eq!(left.into_iter().map(|pair| pair.key).collect::<Vec<_>>(), ["a", "c"]);
    let page = coordinator.delete_range(None, b"b", b"c").await.unwrap();
    assert_eq!((page.keys, page.next, page.done), (0, None, None));
}

#[tokio::test(start_paused = true)]
async fn versions_older_than_the_retention_are_unreadable_and_collected() {
    let cluster = InProcessCluster::start(1, retaining(1)).await;
    let coordinator = cluster.coordinator();
    let mut timestamps = Vec::new();
    for value in 0..5 {
        timestamps.push(coordinator.write(put("k", &value.to_string())).await.unwrap().commit_ts);
        cluster.advance(Duration::from_millis(10));
    }
    let history = coordinator.history(b"k", ReadAt::Newest, None, Consistency::Linearizable).await.unwrap();
    assert_eq!(history.found.versions.len(), 5);
    cluster.advance(Duration::from_secs(10));
    // The next check advances the oldest readable timestamp, and garbage collection removes older versions.
    until(|| coordinator.gc_stats().deleted >= 4).await;
    let refused = get(coordinator, "k", ReadAt::Timestamp(timestamps[0])).await.unwrap_err();
    let ReadFailure::Compacted { asked, oldest } = refused else { panic!("{refused}") };
    assert_eq!((asked, oldest), (timestamps[0], coordinator.handle().timestamps().oldest));
    assert_eq!(newest(coordinator, "k").await.as_deref(), Some("4"));
    // The read has begun to renew the ceiling in the background.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let settled = cluster.last_index();
    cluster.advance(Duration::from_secs(100));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.last_index(), settled, "nothing is left to collect");
}

fn put_many(count: u64) -> WriteRequest {
    let keys: Vec<_> = (0..count).map(u64::to_be_bytes).collect();
    let mutations = Mutations::of(keys.iter().map(|key| Mutation::Put { key, value: b"v", expire_at: 0 }));
    WriteRequest { mutations: mutations.unwrap(), ..WriteRequest::default() }
}

/// Runs in simulated time. A round over all keys takes three seconds, so the longest pause after it is 40 seconds.
#[tokio::test(start_paused = true)]
async fn a_large_store_is_collected_after_many_writes_or_on_a_full_disk_or_after_a_pause() {
    const KEYS: u64 = 3_000;
    static IS_FULL: AtomicBool = AtomicBool::new(false);
    let admission = |_: DiskUse<'_>| {
        if IS_FULL.load(Ordering::Relaxed) { Err(AdmissionError::StorageFull) } else { Ok(()) }
    };
    let settings = CoordinatorSettings { gc_rate: NonZeroU32::new(1_000), admission, ..retaining(1) };
    let cluster = InProcessCluster::start(1, settings).await;
    let write_old_rows = async |count: u64| {
        cluster.coordinator().write(put_many(count)).await.unwrap();
        cluster.advance(Duration::from_secs(10));
    };
    let deleted_and_pending_after = async |seconds| {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        let stats = cluster.coordinator().gc_stats();
        (stats.deleted, stats.pending)
    };
    write_old_rows(KEYS).await;
    write_old_rows(KEYS).await;
    assert_eq!(deleted_and_pending_after(15).await, (KEYS, 0), "many writes");

    write_old_rows(1).await;
    assert_eq!(deleted_and_pending_after(10).await, (KEYS, 1), "one write must not start a round");
    IS_FULL.store(true, Ordering::Relaxed);
    assert_eq!(deleted_and_pending_after(5).await, (KEYS + 1, 0), "full disk");
    IS_FULL.store(false, Ordering::Relaxed);

    write_old_rows(1).await;
    assert_eq!(deleted_and_pending_after(50).await, (KEYS + 2, 0), "pause");
}

/// Runs in simulated time. The first round after the restart finds no garbage, and would justify a pause of 40 seconds.
#[tokio::test(start_paused = true)]
async fn garbage_from_before_a_restart_is_collected_without_a_pause() {
    let settings = CoordinatorSettings { gc_rate: NonZeroU32::new(1_000), ..retaining(100) };
    let mut cluster = InProcessCluster::start(1, settings).await;
    for _ in 0..2 {
        cluster.coordinator().write(put_many(1_500)).await.unwrap();
    }
    cluster.restart_at(START_MS).await;
    cluster.coordinator().write(put("k", "starts the term")).await.unwrap();
    // A new leader waits one minute before it advances the watermark.
    cluster.advance(Duration::from_secs(70));
    tokio::time::sleep(Duration::from_secs(10)).await;
    let GcStats { visited, deleted, .. } = cluster.coordinator().gc_stats();
    assert!(visited >= 3_000 && deleted == 0, "{visited}, {deleted}");
    cluster.advance(Duration::from_secs(200));
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert_eq!(cluster.coordinator().gc_stats().deleted, 1_500);
}

/// Only one replica collects garbage, and the oldest readable timestamp advances between the two digests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn digests_are_equal_despite_different_garbage_collection() {
    let cluster = InProcessCluster::start(2, CoordinatorSettings { gc_rate: None, ..retaining(1) }).await;
    let leader = &cluster.leader().await.coordinator;
    let write = async |value: u64| {
        leader.write(put("k", &value.to_string())).await.unwrap();
        cluster.advance(Duration::from_millis(700));
    };
    for value in 0..5 {
        write(value).await;
    }
    let first = leader.digest(None).await.unwrap();
    assert!(first.oldest > Timestamp::ZERO);
    for value in 5..10 {
        write(value).await;
    }
    let collected = leader.handle().replica().gc_step(&ReadPins::new(first.oldest), GC_BUDGET).unwrap();
    assert!(collected.deleted > 0);
    let follower = cluster.nodes.iter().find(|node| !node.coordinator.handle().is_leader()).unwrap();
    for expected in [first, leader.digest(None).await.unwrap()] {
        let at = DigestPosition { index: expected.index, ts: expected.ts, oldest: Some(expected.oldest) };
        let theirs = follower.coordinator.digest(Some(at)).await.unwrap();
        assert_eq!(theirs.digest, expected.digest);
    }
}
