//! Tests the guarantees for clients, with real Raft groups in one process.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::indexing_slicing, reason = "a test")]

mod expiry;
mod leases;
mod locking;
mod parallel_commits;
mod predecessors;
mod ranges;
mod support;

use std::num::NonZeroU32;
use std::time::Duration;

use elastickv_consensus::{AppendCall, GroupError};
use elastickv_fsm::{Command, KeySpan, OwnershipCommand, ReadSet, Write, Writes};
use elastickv_log::Vote;
use elastickv_txn::*;
use elastickv_types::{MoveId, Term, Timestamp};

use support::*;

fn expect(key: &'static str, expected: ExpectedKeyState) -> Vec<KeyCondition> {
    vec![KeyCondition { key: key.into(), expected }]
}

fn count(count: u32) -> NonZeroU32 {
    NonZeroU32::new(count).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_leader_starts_above_the_inherited_ceiling() {
    let mut cluster = InProcessCluster::one().await;
    let before = cluster.coordinator().write(put("k", "1")).await.unwrap();
    let allocated = cluster.coordinator().allocate_timestamps(count(200_000)).await.unwrap();
    assert!(allocated.first > before.commit_ts);
    let ceiling = cluster.coordinator().handle().timestamps().ceiling;
    assert!(ceiling >= allocated.last && ceiling >= ms(START_MS + 400));
    cluster.restart_at(START_MS - 3_600_000).await;
    let after = cluster.coordinator().allocate_timestamps(count(1)).await.unwrap();
    assert!(after.first > ceiling, "{after:?} {ceiling}");
    assert!(cluster.coordinator().write(put("k", "2")).await.unwrap().commit_ts > after.first);
    assert_eq!(newest(cluster.coordinator(), "k").await.as_deref(), Some("2"));
    let old = value_at(cluster.coordinator(), "k", ReadAt::Timestamp(before.commit_ts)).await;
    assert_eq!(old.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_after_a_read_gets_a_higher_timestamp() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    coordinator.write(put("k", "1")).await.unwrap();
    let snapshot = coordinator.begin(ReadAt::Newest).await.unwrap();
    assert!(coordinator.write(put("k", "2")).await.unwrap().commit_ts > snapshot);
    // Clients may read slightly ahead of the clock.
    let ahead = ms(START_MS + 400);
    assert_eq!(value_at(coordinator, "k", ReadAt::Timestamp(ahead)).await.as_deref(), Some("2"));
    assert!(coordinator.write(put("k", "3")).await.unwrap().commit_ts > ahead);
    assert_eq!(value_at(coordinator, "k", ReadAt::Timestamp(ahead)).await.as_deref(), Some("2"));
    assert_eq!(value_at(coordinator, "k", ReadAt::Timestamp(snapshot)).await.as_deref(), Some("1"));
    let far = ms(START_MS + 500);
    let refused = coordinator.begin(ReadAt::Timestamp(far)).await.unwrap_err();
    assert!(matches!(refused, ReadFailure::InFuture { asked, .. } if asked == far));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_at_a_timestamp_are_repeatable_during_writes() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator().clone();
    let write = |coordinator: Coordinator, key: String| async move {
        for round in 0_u64.. {
            coordinator.write(put(&key, &round.to_string())).await.unwrap();
        }
    };
    let writers: Vec<_> =
        (0..8).map(|writer| tokio::spawn(write(coordinator.clone(), format!("k{writer}")))).collect();
    let mut seen = Vec::new();
    while seen.len() < 30 || cluster.last_index() < 100 {
        assert!(!writers.iter().any(|writer| writer.is_finished()), "a write has failed");
        let at = ReadAt::Timestamp(coordinator.clock().now().next().unwrap());
        seen.push((at, scan(&coordinator, full_scan(at)).await.unwrap().pairs));
    }
    writers.iter().for_each(|writer| writer.abort());
    // This write is applied after all writes that were in flight.
    coordinator.write(put("last", "")).await.unwrap();
    for (at, first) in seen {
        assert!(scan(&coordinator, full_scan(at)).await.unwrap().pairs == first, "{at:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_group_proposes_nothing_and_reads_only_renew_the_ceiling() {
    let cluster = InProcessCluster::start(1, retaining(1)).await;
    let coordinator = cluster.coordinator();
    let before = cluster.last_index();
    cluster.advance(Duration::from_secs(3600));
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(cluster.last_index(), before);
    for _ in 0..50 {
        assert_eq!(newest(coordinator, "k").await, None);
    }
    assert_eq!(cluster.last_index(), before + 1, "one ceiling for all of them");
    assert!(coordinator.handle().timestamps().ceiling >= coordinator.clock().now());
    cluster.advance(Duration::from_millis(200));
    newest(coordinator, "k").await;
    assert_eq!(cluster.last_index(), before + 1);
    cluster.advance(Duration::from_millis(200));
    newest(coordinator, "k").await;
    // The ceiling is reached, so the read has raised it in the background.
    until(|| coordinator.handle().timestamps().ceiling > coordinator.clock().now()).await;
    assert_eq!(cluster.last_index(), before + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_expire_without_any_write() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    let expire_at = coordinator.expire_at(Duration::from_secs(60));
    let written = coordinator.write(put_until("k", "v", expire_at)).await.unwrap();
    cluster.advance(Duration::from_millis(59_999));
    assert_eq!(newest(coordinator, "k").await.as_deref(), Some("v"));
    cluster.advance(Duration::from_millis(1));
    assert_eq!(newest(coordinator, "k").await, None);
    let at = ReadAt::Timestamp(written.commit_ts);
    assert_eq!(value_at(coordinator, "k", at).await.as_deref(), Some("v"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditions_check_current_data_and_report_the_version_found() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    let on = |expected, value| WriteRequest { conditions: expect("k", expected), ..put("k", value) };
    let first = coordinator.write(on(ExpectedKeyState::Absent, "1")).await.unwrap();
    let found = Some(first.commit_ts);
    let failed = |found| WriteError::ConditionFailed { key: "k".into(), found };
    assert_eq!(coordinator.write(on(ExpectedKeyState::Absent, "2")).await, Err(failed(found)));
    let second = coordinator.write(on(ExpectedKeyState::Version(first.commit_ts), "2")).await.unwrap();
    let stale = coordinator.write(on(ExpectedKeyState::Version(first.commit_ts), "3")).await;
    assert_eq!(stale, Err(failed(Some(second.commit_ts))));
    coordinator.write(on(ExpectedKeyState::Exists, "3")).await.unwrap();
    coordinator.write(delete("k")).await.unwrap();
    assert_eq!(coordinator.write(on(ExpectedKeyState::Exists, "4")).await, Err(failed(None)));
    coordinator.write(on(ExpectedKeyState::Absent, "5")).await.unwrap();
    assert_eq!(newest(coordinator, "k").await.as_deref(), Some("5"));
}

fn read_set(at: Timestamp, keys: &[&str], span: Option<(&str, &str)>) -> Option<ReadSet> {
    let mut reads = ReadSet::builder(at).unwrap();
    keys.iter().for_each(|key| reads.key(key.as_bytes()).unwrap());
    if let Some((start, end)) = span {
        reads.span(KeySpan { start: start.as_bytes(), end: end.as_bytes() });
    }
    Some(reads.build())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_conflicts_if_its_read_set_has_changed() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    coordinator.write(put("a", "1")).await.unwrap();
    let at = coordinator.begin(ReadAt::Newest).await.unwrap();
    let on = |reads| WriteRequest { reads, ..put("sum", "1") };
    coordinator.write(on(read_set(at, &["a"], Some(("b", "c"))))).await.unwrap();
    let changed = coordinator.write(put("b1", "a phantom")).await.unwrap().commit_ts;
    let conflict = |key: &'static str| Err(WriteError::Conflict { key: key.into(), commit_ts: changed });
    assert_eq!(coordinator.write(on(read_set(at, &["a"], Some(("b", "c"))))).await, conflict("b1"));
    assert_eq!(coordinator.write(on(read_set(at, &["a", "b1"], None))).await, conflict("b1"));
    let sum = coordinator.write(on(read_set(at, &["a"], Some(("b2", ""))))).await;
    assert!(matches!(sum, Err(WriteError::Conflict { key, .. }) if key == "sum"), "the range has no end");
    coordinator.write(on(read_set(at, &["a"], Some(("c", "d"))))).await.unwrap();
}

/// Imported rows are not in the index of recent changes, which answers most conflict checks.
#[tokio::test(start_paused = true)]
async fn a_write_conflicts_with_a_version_from_another_group() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    let write_after_reading_k = async |at| {
        coordinator.write(put("other", "1")).await.unwrap();
        coordinator.write(WriteRequest { reads: read_set(at, &["k"], None), ..put("sum", "1") }).await
    };
    write_after_reading_k(coordinator.begin(ReadAt::Newest).await.unwrap()).await.unwrap();

    let at = coordinator.begin(ReadAt::Newest).await.unwrap();
    let (commit_ts, span) = (at.checked_add(1).unwrap(), || KeySpan { start: b"k", end: b"l" }.to_span());
    let version = Write { commit_ts, request_id: None, reads: None, mutations: put("k", "1").mutations };
    let (away, back) = (MoveId::new(1), MoveId::new(2));
    for step in [
        OwnershipCommand::Freeze { id: away, span: span() },
        OwnershipCommand::EndExport { id: away, span: span(), moved: true },
        OwnershipCommand::Clear { span: span() },
        OwnershipCommand::BeginImport { id: back, span: span() },
        OwnershipCommand::Import { id: back, writes: Writes::of(&[version]) },
        OwnershipCommand::Adopt { id: back, up_to: commit_ts, oldest: Timestamp::ZERO, horizon: None },
    ] {
        coordinator.propose(&Command::Ownership(step)).await.unwrap();
    }
    assert_eq!(write_after_reading_k(at).await, Err(WriteError::Conflict { key: "k".into(), commit_ts }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_conflicts_if_a_value_in_its_read_set_has_expired() {
    let cluster = InProcessCluster::one().await;
    let coordinator = cluster.coordinator();
    let expire_at = coordinator.expire_at(Duration::from_secs(10));
    coordinator.write(put_until("lease", "mine", expire_at)).await.unwrap();
    let at = coordinator.begin(ReadAt::Newest).await.unwrap();
    let on = |number, reads, conditions| {
        let request_id = Some(request_id(number, START_MS));
        WriteRequest { request_id, reads, conditions, ..put("work", "mine") }
    };
    let dependent_writes = |first| {
        [
            on(first, read_set(at, &["lease"], None), vec![]),
            on(first + 1, read_set(at, &[], Some(("l", "m"))), vec![]),
            on(first + 2, read_set(at, &["other"], None), expect("lease", ExpectedKeyState::Exists)),
        ]
    };
    for write in dependent_writes(1) {
        assert!(!coordinator.write(write).await.unwrap().repeated);
    }
    cluster.advance(Duration::from_secs(10));
    let conflict = Err(WriteError::Conflict { key: "lease".into(), commit_ts: ms(expire_at) });
    for write in dependent_writes(4) {
        assert_eq!(coordinator.write(write).await, conflict);
    }
    for write in dependent_writes(1) {
        assert!(coordinator.write(write).await.unwrap().repeated, "it was already applied");
    }
}

/// A follower may not have the latest writes yet. So it must not use the current time as the timestamp of a scan.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_scan_returns_a_timestamp_below_all_later_writes() {
    let cluster = InProcessCluster::three().await;
    let leader = cluster.leader().await;
    leader.coordinator.write(put("a", "1")).await.unwrap();
    let me = leader.member.id();
    let follower = cluster.nodes.iter().find(|node| node.member.id() != me).unwrap();
    until(|| follower.coordinator.handle().timestamps() == leader.coordinator.handle().timestamps()).await;
    follower.clock.advance(Duration::from_secs(5));
    let page = follower.coordinator.scan(full_scan(ReadAt::Newest), Consistency::Stale).await.unwrap().found;
    let written = leader.coordinator.write(put("b", "1")).await.unwrap();
    assert!(page.pairs.len() == 1 && page.at < written.commit_ts, "{} {}", page.at, written.commit_ts);
}

/// In an idle group, the oldest readable timestamp advances, and stale reads still work.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_reads_work_after_a_long_idle_time() {
    let cluster = InProcessCluster::start(1, retaining(1)).await;
    let coordinator = cluster.coordinator();
    coordinator.write(put("k", "1")).await.unwrap();
    coordinator.write(put("k", "2")).await.unwrap();
    cluster.advance(Duration::from_secs(60));
    until(|| {
        let times = coordinator.handle().timestamps();
        times.oldest > times.ceiling
    })
    .await;
    let read = coordinator.get("k".into(), ReadAt::Newest, Consistency::Stale).await.unwrap();
    assert_eq!(read.found.unwrap().value, "2");
}

/// Clients increment a counter concurrently. Each write has the counter in its read set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_increments_lose_no_updates() {
    let cluster = InProcessCluster::one().await;
    cluster.coordinator().write(put("sum", "0")).await.unwrap();
    let increment = |coordinator: Coordinator| async move {
        let mut counted = 0;
        for _ in 0..200 {
            let read =
                coordinator.get("sum".into(), ReadAt::Newest, Consistency::Linearizable).await.unwrap();
            let sum: u64 = String::from_utf8_lossy(&read.found.unwrap().value).parse().unwrap();
            let reads = read_set(read.at, &["sum"], None);
            let write = WriteRequest { reads, ..put("sum", &(sum + 1).to_string()) };
            counted += u64::from(coordinator.write(write).await.is_ok());
        }
        counted
    };
    let counters: Vec<_> = (0..8).map(|_| tokio::spawn(increment(cluster.coordinator().clone()))).collect();
    let mut counted = 0;
    for counter in counters {
        counted += counter.await.unwrap();
    }
    assert!(counted > 100, "{counted}");
    assert_eq!(newest(cluster.coordinator(), "sum").await, Some(counted.to_string()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn future_and_oversized_read_sets_are_rejected() {
    let limits = Limits { validated_rows: 20, ..Limits::default() };
    let cluster = InProcessCluster::start(1, CoordinatorSettings { limits, ..Default::default() }).await;
    let coordinator = cluster.coordinator();
    for number in 0..20 {
        coordinator.write(put(&format!("k{number:02}"), "v")).await.unwrap();
    }
    let on = |reads| WriteRequest { reads, ..put("sum", "1") };
    let ahead = Timestamp::from_u64(u64::MAX);
    let refused = coordinator.write(on(read_set(ahead, &["k00"], None))).await;
    assert!(matches!(refused, Err(WriteError::ReadInFuture { asked, .. }) if asked == ahead), "{refused:?}");
    let at = coordinator.begin(ReadAt::Newest).await.unwrap();
    coordinator.write(on(read_set(at, &[], Some(("k", "k09"))))).await.unwrap();
    let refused = coordinator.write(on(read_set(at, &[], Some(("k", ""))))).await;
    assert_eq!(refused, Err(WriteError::TooMuchRead { limit: 20 }));
}

/// The clock of a new leader can be ahead of wall time. If a short time to live were added to wall time, the
/// value would expire immediately.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_expiry_time_is_computed_from_the_clock_of_the_leader() {
    let mut cluster = InProcessCluster::one().await;
    cluster.coordinator().write(put("k", "1")).await.unwrap();
    cluster.restart_at(START_MS).await;
    let coordinator = cluster.coordinator();
    coordinator.wait_for_leadership().await.unwrap();
    let expire_at = coordinator.expire_at(Duration::from_millis(100));
    coordinator.write(put_until("k", "2", expire_at)).await.unwrap();
    assert_eq!(newest(coordinator, "k").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_request_is_idempotent_even_with_conditions() {
    let mut cluster = InProcessCluster::one().await;
    let absent = expect("k", ExpectedKeyState::Absent);
    let with_id = |id, value: &str| WriteRequest { request_id: Some(id), ..put("k", value) };
    let ids = [1, 2, 3].map(|number| request_id(number, START_MS));
    let create = WriteRequest { conditions: absent, ..with_id(ids[0], "1") };
    let first = cluster.coordinator().write(create.clone()).await.unwrap();
    assert!(!first.repeated);
    let again = CommittedWrite { repeated: true, ..first };
    assert_eq!(cluster.coordinator().write(create.clone()).await, Ok(again));
    let put_once = cluster.coordinator().write(with_id(ids[1], "2")).await.unwrap();
    cluster.restart_at(START_MS).await;
    assert_eq!(cluster.coordinator().write(create).await, Ok(again));
    let repeated = cluster.coordinator().write(with_id(ids[1], "3")).await;
    assert_eq!(repeated, Ok(CommittedWrite { repeated: true, ..put_once }));
    assert_eq!(newest(cluster.coordinator(), "k").await.as_deref(), Some("2"));
    let page = cluster.coordinator().delete_range(Some(ids[2]), b"a", b"z").await.unwrap();
    assert_eq!((page.keys, page.next), (1, None));
    cluster.coordinator().write(put("l", "later")).await.unwrap();
    let page = cluster.coordinator().delete_range(Some(ids[2]), b"a", b"z").await.unwrap();
    assert_eq!((page.keys, page.next), (0, Some("a".into())), "the client must request the page again");
    assert_eq!(newest(cluster.coordinator(), "l").await.as_deref(), Some("later"));
}

/// An old request may already have taken effect, even if its condition is met now.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_request_id_is_rejected_regardless_of_conditions() {
    let mut cluster = InProcessCluster::one().await;
    let absent = expect("k", ExpectedKeyState::Absent);
    let create = |number, created_ms| {
        let request_id = Some(request_id(number, created_ms));
        WriteRequest { conditions: absent.clone(), request_id, ..put("k", "1") }
    };
    let first = cluster.coordinator().write(create(1, START_MS)).await.unwrap();
    cluster.coordinator().write(put("k", "2")).await.unwrap();
    let repeated = Ok(CommittedWrite { repeated: true, ..first });
    let again = cluster.coordinator().write(create(1, START_MS)).await;
    assert_eq!(again, repeated, "although its condition is no longer met");

    cluster.restart_forgetting(START_MS + 5).await;
    let coordinator = cluster.coordinator();
    for (number, created_ms) in [(2, START_MS), (3, START_MS + 5)] {
        let forgotten = coordinator.write(create(number, created_ms)).await;
        assert!(matches!(forgotten, Err(WriteError::RequestExpired { .. })), "{forgotten:?}");
        let forgotten = coordinator.delete_range(Some(request_id(number, created_ms)), b"x", b"z").await;
        assert!(matches!(forgotten, Err(WriteError::RequestExpired { .. })), "{forgotten:?}");
    }
    let again = coordinator.write(create(1, START_MS)).await;
    assert_eq!(again, repeated, "its result is still known");
    let new = coordinator.write(create(4, START_MS + 6)).await;
    assert!(matches!(new, Err(WriteError::ConditionFailed { .. })), "{new:?}");
    let ahead = coordinator.write(create(5, START_MS + 3 * 3_600_000)).await;
    assert!(matches!(ahead, Err(WriteError::RequestAhead { .. })), "{ahead:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamps_increase_across_twenty_leaders_with_clocks_set_back() {
    let cluster = InProcessCluster::three().await;
    // One clock is an hour ahead. In addition, the wall clock of each new leader jumps backwards.
    cluster.nodes[1].clock.advance(Duration::from_secs(3600));
    let (mut above, mut terms) = (Timestamp::ZERO, 0);
    for change in 0..20 {
        let next = change % 3;
        cluster.transfer_leadership_to(next).await;
        let node = &cluster.nodes[next];
        node.clock.jump_to_unix_ms(START_MS - 3_600_000);
        cluster.advance(Duration::from_millis(300));
        let term = node.coordinator.handle().leading_term().map_or(0, |term| term.get());
        assert!(term > terms);
        terms = term;
        for _ in 0..3 {
            let allocated = node.coordinator.allocate_timestamps(count(1_000)).await.unwrap();
            assert!(allocated.first > above, "leader {change}");
            let snapshot = node.coordinator.begin(ReadAt::Newest).await.unwrap();
            assert!(snapshot >= allocated.last);
            let written = node.coordinator.write(put("k", &change.to_string())).await.unwrap();
            assert!(written.commit_ts > snapshot);
            above = written.commit_ts;
        }
        let times = node.coordinator.handle().timestamps();
        assert!(times.ceiling >= above);
        assert_eq!(newest(&node.coordinator, "k").await, Some(change.to_string()));
    }
}

/// The old leader is disconnected, so it does not learn the outcome of its entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_leader_redirects_writes_while_its_entries_are_in_flight() {
    let cluster = InProcessCluster::three().await;
    let old = cluster.leader().await;
    old.coordinator.write(put("k", "0")).await.unwrap();
    cluster.cut_all();
    let start_write = |number: u8| {
        let coordinator = old.coordinator.clone();
        tokio::spawn(async move { coordinator.write(put("k", &number.to_string())).await })
    };
    for number in 1..=4 {
        let before = old.coordinator.handle().status().last_log;
        start_write(number);
        until(|| old.coordinator.handle().status().last_log > before).await;
    }
    let waits = start_write(5);
    let next = cluster.nodes.iter().find(|node| node.member.id() != old.member.id()).unwrap().member.id();
    // Simulate the first message from the leader of a later term.
    let vote = Vote { term: Term::new(100), voted_for: Some(next), committed: true };
    let append = AppendCall {
        vote,
        previous: None,
        previous_acknowledged: false,
        previous_in_flight: false,
        entries: Vec::new(),
        committed: None,
    };
    old.coordinator.handle().handle_append(append).await.unwrap();
    let refused =
        tokio::time::timeout(TIMEOUT, waits).await.expect("it still waits for an entry in flight").unwrap();
    assert_eq!(refused, Err(WriteError::Group(GroupError::NotLeader { leader: Some(next) })));
}

/// Shows why the leadership check is needed: without it, a follower answers linearizable reads with stale data.
#[cfg(feature = "testing")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_without_leader_confirmation_reads_are_stale() {
    for refuses in [true, false] {
        elastickv_sys::safety_rules::SafetyRule::FreshReads.set_disabled_in_thread(!refuses);
        let cluster = InProcessCluster::three().await;
        cluster.transfer_leadership_to(0).await;
        cluster.nodes[0].coordinator.write(put("k", "v")).await.unwrap();
        assert_eq!(get(&cluster.nodes[1].coordinator, "k", ReadAt::Newest).await.is_err(), refuses);
    }
}

/// Shows why the hybrid clock is needed: the wall clock can go backwards. New writes would then get lower timestamps
/// than old writes.
#[cfg(feature = "testing")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_wall_clock_timestamps_go_backwards() {
    for goes_backwards in [false, true] {
        let new_clock = if goes_backwards { HybridClock::following_wall_clock } else { HybridClock::new };
        let settings = CoordinatorSettings { new_clock, ..Default::default() };
        let cluster = InProcessCluster::start(1, settings).await;
        let before = cluster.coordinator().allocate_timestamps(count(1)).await.unwrap();
        cluster.nodes[0].clock.jump_to_unix_ms(START_MS - 3_600_000);
        let after = cluster.coordinator().allocate_timestamps(count(1)).await.unwrap();
        assert_eq!(after.first < before.first, goes_backwards);
    }
}
