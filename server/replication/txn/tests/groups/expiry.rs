//! Nothing moves the clock so far ahead of wall time that a value expires 500 ms too early (ADR 64).
//!
//! All tests run in simulated time. A run with a disabled safety rule is the control: it must show the bug.

use std::time::Duration;

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::*;
use elastickv_types::TransactionId;

use crate::count;
use crate::support::*;

const TOLERANCE_MS: u64 = 500;

fn lead_ms(coordinator: &Coordinator) -> u64 {
    coordinator.clock().now().unix_ms() - coordinator.clock().wall_time().unix_ms()
}

/// Runs `work` while the clocks of the nodes follow the simulated time.
async fn with_running_clocks<T>(cluster: &InProcessCluster, work: impl Future<Output = T>) -> T {
    let tick = async {
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
            cluster.advance(Duration::from_millis(1));
        }
    };
    tokio::select! {
        biased;
        output = tick => output,
        output = work => output,
    }
}

#[tokio::test(start_paused = true)]
async fn the_jumps_of_leader_changes_do_not_add_up() {
    for is_control in [false, true] {
        SafetyRule::ShortCeiling.set_disabled_in_thread(is_control);
        let (cluster, mut max_lead_ms) = (InProcessCluster::three().await, 0);
        for next in (0..3).cycle().take(60) {
            cluster.transfer_leadership_to(next).await;
            let leader = &cluster.nodes[next].coordinator;
            leader.write(put("k", "v")).await.unwrap();
            max_lead_ms = max_lead_ms.max(lead_ms(leader));
            cluster.advance(Duration::from_millis(5));
        }
        assert_eq!(max_lead_ms >= TOLERANCE_MS, is_control, "{max_lead_ms}");
    }
}

#[tokio::test(start_paused = true)]
async fn neither_clients_nor_recovery_push_the_clock_ahead() {
    let cluster = InProcessCluster::one().await;
    let leader = cluster.coordinator();
    let push = async {
        leader.final_vote(TransactionId::new(1), ms(START_MS + 1_400)).await.unwrap();
        assert!(lead_ms(leader) < TOLERANCE_MS);
        for _ in 0..200 {
            leader.allocate_timestamps(count(1_000_000)).await.unwrap();
            drop(leader.begin(ReadAt::Timestamp(leader.clock().now().saturating_add_ms(50))).await);
            assert!(lead_ms(leader) < TOLERANCE_MS);
        }
    };
    with_running_clocks(&cluster, push).await;
}

#[tokio::test(start_paused = true)]
async fn a_single_read_raises_the_ceiling_only_if_it_finds_an_expired_value() {
    let mut cluster = InProcessCluster::one().await;
    cluster.coordinator().write(put("other", "v")).await.unwrap();
    cluster.coordinator().write(put_until("k", "v", START_MS + 1_000)).await.unwrap();
    let before = cluster.last_index();
    cluster.advance(Duration::from_secs(2));
    assert!(newest(cluster.coordinator(), "other").await.is_some());
    assert_eq!(cluster.last_index(), before);
    assert_eq!(newest(cluster.coordinator(), "k").await, None);
    cluster.restart_at(START_MS).await;
    assert_eq!(newest(cluster.coordinator(), "k").await, None, "the value is back");
}
