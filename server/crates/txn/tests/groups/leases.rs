//! Read leases: the leader serves reads without messages, and no other leader is elected during a lease.
//!
//! All tests run in simulated time. A run with a disabled safety rule is the control: it must show the bug.

use std::time::Duration;

use elastickv_consensus::{GroupHandle, LeaderTransferError, TakeLeadershipCall, VoteCall};
use elastickv_log::Vote;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::ReadAt;
use elastickv_types::Term;
use tokio::time::sleep;

use crate::support::*;

/// Starts a cluster, and waits until all logs are equal. The first node is the leader, because no other node knows the
/// members before the first election.
async fn start<const N: usize>(read_lease: Duration) -> (InProcessCluster, [GroupHandle; N]) {
    let settings = CoordinatorSettings { read_lease, ..Default::default() };
    let cluster = InProcessCluster::start(u8::try_from(N).unwrap(), settings).await;
    let groups: [GroupHandle; N] = std::array::from_fn(|n| cluster.nodes[n].coordinator.group().clone());
    newest(cluster.coordinator(), "k").await;
    until(|| groups.iter().all(|group| group.status().last_log == groups[0].status().last_log)).await;
    // Start a new lease, so that the test has its full length.
    groups[0].confirm_leadership().await.unwrap();
    (cluster, groups)
}

async fn serves_reads(group: &GroupHandle) -> bool {
    group.wait_for_acknowledged_writes().await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn reads_need_messages_only_without_a_lease() {
    const READS: usize = 100;
    for read_lease in [Duration::from_secs(1), Duration::ZERO] {
        let (cluster, _) = start::<3>(read_lease).await;
        let before = cluster.network_calls();
        for _ in 0..READS {
            newest(cluster.coordinator(), "k").await;
        }
        let calls = cluster.network_calls() - before;
        assert_eq!(calls >= READS, read_lease.is_zero(), "{calls} calls");
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_begins_without_messages_only_during_the_lease() {
    let (cluster, [leader, _, _]) = start::<3>(Duration::MAX).await;
    cluster.cut_all();
    assert!(cluster.coordinator().begin(ReadAt::Newest).await.is_ok());
    sleep(leader.config().election_timeout / 4).await;
    assert!(cluster.coordinator().begin(ReadAt::Newest).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_lease_ends_if_the_followers_are_unreachable() {
    let (cluster, [leader, _, _]) = start::<3>(Duration::MAX).await;
    cluster.cut_all();
    assert!(serves_reads(&leader).await);
    // The longest lease is a fifth of the election timeout.
    sleep(leader.config().election_timeout / 4).await;
    assert!(!serves_reads(&leader).await);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_does_not_vote_before_a_lease_has_ended() {
    for disabled in [true, false] {
        let (mut cluster, [leader, candidate, _]) = start::<3>(Duration::MAX).await;
        SafetyRule::VoteDelay.set_disabled_in_thread(disabled);
        cluster.restart_last_node(START_MS).await;
        cluster.cut_all();
        // The Raft library refuses all votes at the very instant of its start.
        sleep(Duration::from_millis(1)).await;
        let vote = Vote { term: Term::new(100), voted_for: Some(candidate.me()), committed: false };
        let call = VoteCall { vote, last_log: leader.status().last_log, leadership_transfer: false };
        let restarted = cluster.nodes[2].coordinator.group();
        assert!(restarted.handle_vote(call).await.unwrap().granted);
        // With this vote and its own, the candidate would have a majority.
        assert_eq!(serves_reads(&leader).await, disabled);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_transfer_starts_no_election_during_the_lease_of_another_leader() {
    for disabled in [true, false] {
        let (cluster, [old, chosen, other]) = start::<3>(Duration::MAX).await;
        SafetyRule::PreVoteAfterTransfer.set_disabled_in_thread(disabled);
        let (status, heartbeat) = (old.status(), old.config().heartbeat);
        cluster.drop_transfers();
        let elect_other = async {
            sleep(heartbeat / 4).await;
            assert!(!serves_reads(&old).await, "the lease must end when the transfer begins");
            let from = Vote { term: status.term, voted_for: Some(old.me()), committed: true };
            let call = TakeLeadershipCall { from, to: other.me(), last_log: status.last_log };
            other.handle_take_leadership(call).await.unwrap().unwrap();
            until(|| other.is_leader() && old.leader() == Some(other.me())).await;
            other.status().term
        };
        let (transfer, term) = tokio::join!(old.transfer_leadership_to(chosen.me()), elect_other);
        assert_eq!(transfer, Err(LeaderTransferError::TookTooLong { to: chosen.me() }));
        sleep(heartbeat).await;
        // The lease of the new leader depends on the answers of the old leader. A higher term shows an election.
        assert_eq!(old.status().term > term, disabled);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_removed_itself_does_not_use_its_lease() {
    for disabled in [true, false] {
        let (cluster, [removed, remaining]) = start::<2>(Duration::MAX).await;
        SafetyRule::LeaseNeedsStableVoters.set_disabled_in_thread(disabled);
        // Delay the election until the network is cut, so that the removed leader cannot learn the new term.
        remaining.set_draining(true);
        removed.remove(removed.me(), None).await.unwrap();
        cluster.cut_all();
        remaining.set_draining(false);
        until(|| remaining.is_leader()).await;
        assert_eq!(serves_reads(&removed).await, disabled);
    }
}
