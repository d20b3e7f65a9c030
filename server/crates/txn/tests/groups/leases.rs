//! Read leases: the leader serves reads without messages, and a restarted node does not vote while a lease may exist.

use std::time::Duration;

use elastickv_consensus::VoteCall;
use elastickv_log::Vote;
use elastickv_txn::ReadAt;
use elastickv_types::Term;
use tokio::time::Instant;

use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_need_messages_only_without_a_lease() {
    const READS: usize = 1000;
    for read_lease in [Duration::from_secs(1), Duration::ZERO] {
        let cluster =
            InProcessCluster::start(3, CoordinatorSettings { read_lease, ..Default::default() }).await;
        let before = cluster.network_calls();
        for _ in 0..READS {
            while get(&cluster.leader().await.coordinator, "k", ReadAt::Newest).await.is_err() {}
        }
        let calls = cluster.network_calls() - before;
        assert_eq!(calls >= READS, read_lease.is_zero(), "{calls} calls");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_ends_if_the_followers_are_unreachable() {
    let settings = CoordinatorSettings { read_lease: Duration::MAX, ..Default::default() };
    let cluster = InProcessCluster::start(3, settings).await;
    let leader = loop {
        let leader = &cluster.leader().await.coordinator;
        if get(leader, "k", ReadAt::Newest).await.is_ok() {
            break leader;
        }
    };
    cluster.cut_all();
    let refused = async { while get(leader, "k", ReadAt::Newest).await.is_ok() {} };
    tokio::time::timeout(TIMEOUT, refused).await.expect("the leader still serves reads");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_does_not_vote_before_a_lease_has_ended() {
    let mut cluster = InProcessCluster::one().await;
    let stopped_at = Instant::now();
    cluster.restart_at(START_MS).await;
    let group = cluster.coordinator().group();
    let vote = Vote { term: Term::new(100), voted_for: Some(group.me()), committed: false };
    group.handle_vote(VoteCall { vote, last_log: None, leadership_transfer: false }).await.unwrap();
    let longest_lease = group.config().election_timeout / 5;
    assert!(stopped_at.elapsed() >= 2 * longest_lease);
}
