//! Read leases: the leader serves reads without messages, and no other leader is elected during a lease.
//!
//! All tests run in simulated time. A run with a disabled safety rule is the control: it must show the bug.

use std::time::Duration;

use elastickv_consensus::{
    GroupHandle, GroupRole, GroupStatus, LeaderTransferError, TakeLeadershipCall, VoteCall,
};
use elastickv_log::Vote;
use elastickv_sys::periodic::Ticks;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::{ReadAt, TransactionStatus};
use elastickv_types::Term;
use tokio::time::sleep;

use crate::support::*;

/// Starts a cluster, and waits until all logs are equal. The first node is the leader, because no other node knows the
/// members before the first election.
async fn start<const N: usize>(read_lease: Duration) -> (InProcessCluster, [GroupHandle; N]) {
    let settings = CoordinatorSettings { read_lease, ..Default::default() };
    let cluster = InProcessCluster::start(u8::try_from(N).unwrap(), settings).await;
    let groups: [GroupHandle; N] = std::array::from_fn(|n| cluster.nodes[n].coordinator.handle().clone());
    newest(cluster.coordinator(), "k").await;
    until(|| groups.iter().all(|group| group.status().last_log == groups[0].status().last_log)).await;
    // Start a new lease, so that the test has its full length.
    groups[0].confirm_leadership().await.unwrap();
    (cluster, groups)
}

fn vote_of_leader(status: &GroupStatus) -> Vote {
    Vote { term: status.term, voted_for: status.leader, committed: true }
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
    let (mut cluster, [leader, candidate, _]) = start::<3>(Duration::MAX).await;
    cluster.restart_last_node(START_MS).await;
    cluster.cut_all();
    let vote = Vote { term: Term::new(100), voted_for: Some(candidate.me()), committed: false };
    let call = VoteCall { vote, last_log: leader.status().last_log, transfer_from: None };
    let restarted = cluster.nodes[2].coordinator.handle();
    // With this vote and its own, the candidate would have a majority.
    let mut refusals = 0;
    while serves_reads(&leader).await {
        assert!(!restarted.handle_vote(call).await.unwrap().granted);
        refusals += 1;
        sleep(Duration::from_millis(1)).await;
    }
    assert!(refusals > 1, "the lease had ended before the restart");
    assert!(restarted.handle_vote(call).await.unwrap().granted);
}

#[tokio::test(start_paused = true)]
async fn a_failed_transfer_starts_no_election_during_the_lease_of_another_leader() {
    let (cluster, [old, chosen, other]) = start::<3>(Duration::MAX).await;
    let (status, heartbeat) = (old.status(), old.config().heartbeat);
    cluster.drop_transfers();
    let elect_other = async {
        sleep(heartbeat / 4).await;
        assert!(!serves_reads(&old).await, "the lease must end when the transfer begins");
        let call =
            TakeLeadershipCall { from: vote_of_leader(&status), to: other.me(), last_log: status.last_log };
        other.handle_take_leadership(call).await.unwrap().unwrap();
        until(|| other.is_leader() && old.leader() == Some(other.me())).await;
        other.status().term
    };
    let (transfer, term) = tokio::join!(old.transfer_leadership_to(chosen.me()), elect_other);
    assert_eq!(transfer, Err(LeaderTransferError::TookTooLong { to: chosen.me() }));
    sleep(heartbeat).await;
    // The lease of the new leader depends on the answers of the old leader. A higher term would show an election.
    assert_eq!(old.status().term, term);
}

#[tokio::test(start_paused = true)]
async fn a_leader_is_elected_after_a_lost_transfer() {
    let (cluster, groups @ [old, chosen, _]) = &start::<3>(Duration::MAX).await;
    let term = old.status().term;
    cluster.drop_transfers();
    drop(old.transfer_leadership_to(chosen.me()).await);
    until(|| groups.iter().any(|group| group.leading_term() > Some(term))).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_vote_request_of_an_earlier_transfer_does_not_end_the_lease_of_a_new_leader() {
    let (cluster, [old, new, voter]) = start::<3>(Duration::MAX).await;
    let earlier = vote_of_leader(&old.status());
    cluster.transfer_leadership_to(1).await;
    until(|| voter.leader() == Some(new.me()) && voter.status().last_log == new.status().last_log).await;
    let vote = Vote { term: Term::new(100), voted_for: Some(old.me()), committed: false };
    for (from, granted) in [(earlier, false), (vote_of_leader(&new.status()), true)] {
        let call = VoteCall { vote, last_log: new.status().last_log, transfer_from: Some(from) };
        assert_eq!(voter.handle_vote(call).await.unwrap().granted, granted);
    }
}

/// The election ignores the lease, as if the clock of the old leader had stopped.
#[tokio::test(start_paused = true)]
async fn a_deposed_leader_with_a_lease_does_not_report_a_transaction_as_aborted() {
    for disabled in [true, false] {
        let (cluster, [old, new, voter]) = start::<3>(Duration::MAX).await;
        SafetyRule::StatusWithoutLease.set_disabled_in_thread(disabled);
        let status = old.status();
        cluster.isolate_leader(&old);
        let call =
            TakeLeadershipCall { from: vote_of_leader(&status), to: new.me(), last_log: status.last_log };
        for group in [&voter, &new] {
            group.handle_take_leadership(call).await.unwrap().unwrap();
        }
        until(|| new.is_leader()).await;
        let running = cluster.nodes[1].coordinator.begin_transaction().await.unwrap();
        cluster.cut_all();
        let answer = cluster.coordinator().transaction_status(running.id).await;
        assert_eq!(answer.ok(), disabled.then_some(TransactionStatus::Aborted));
    }
}

/// Returns the leader first. All logs are durable, because a follower would otherwise delay its election.
async fn start_with_sorted_followers() -> (InProcessCluster, [GroupHandle; 3]) {
    let (cluster, mut groups) = start::<3>(Duration::MAX).await;
    sleep(groups[0].config().heartbeat).await;
    groups[1..].sort_by_key(GroupHandle::me);
    (cluster, groups)
}

/// Makes both followers candidates in the same term. Returns before an election timeout can expire.
async fn start_two_elections(old: &GroupStatus, followers: [&GroupHandle; 2]) {
    let start_election = async |group: &GroupHandle| {
        let call = TakeLeadershipCall { from: vote_of_leader(old), to: group.me(), last_log: old.last_log };
        group.handle_take_leadership(call).await.unwrap().unwrap();
    };
    tokio::join!(start_election(followers[0]), start_election(followers[1]));
    sleep(followers[0].config().election_timeout * 3 / 10).await;
}

#[tokio::test(start_paused = true)]
async fn a_split_vote_is_resolved_before_the_next_election_timeout() {
    let (cluster, [old, lower, higher]) = start_with_sorted_followers().await;
    let status = old.status();
    cluster.drop_calls_to(&old);
    start_two_elections(&status, [&lower, &higher]).await;
    assert_eq!((higher.is_leader(), higher.status().term.get()), (true, status.term.get() + 2));
}

#[tokio::test(start_paused = true)]
async fn a_candidate_does_not_depose_a_winner_whose_first_message_is_late() {
    let (cluster, [old, lower, higher]) = start_with_sorted_followers().await;
    let status = old.status();
    cluster.drop_appends();
    let vote = Vote { term: Term::new(status.term.get() + 1), voted_for: Some(lower.me()), committed: false };
    let call = VoteCall { vote, last_log: status.last_log, transfer_from: Some(vote_of_leader(&status)) };
    assert!(old.handle_vote(call).await.unwrap().granted);
    start_two_elections(&status, [&lower, &higher]).await;
    let roles_and_terms = [lower, higher].map(|group| (group.status().role, group.status().term));
    assert_eq!(roles_and_terms, [(GroupRole::Leader, vote.term), (GroupRole::Candidate, vote.term)]);
}

#[tokio::test(start_paused = true)]
async fn the_last_voter_waits_for_the_lease_of_a_leader_that_removed_itself() {
    let (cluster, [removed, remaining]) = start::<2>(Duration::MAX).await;
    // Delay the election until the network is cut, so that the removed leader cannot learn the new term.
    remaining.set_electable(false);
    removed.remove(removed.me(), None).await.unwrap();
    cluster.cut_all();
    remaining.set_electable(true);
    assert!(serves_reads(&removed).await, "the lease had ended before the network was cut");
    until(|| remaining.is_leader()).await;
    assert!(!serves_reads(&removed).await);
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_pauses_its_messages_to_allow_an_election() {
    let (cluster, [leader, followers @ ..]) = start::<3>(Duration::MAX).await;
    followers.iter().for_each(|follower| follower.set_electable(false));
    cluster.cut_all();
    let coordinator = cluster.coordinator().clone();
    tokio::spawn(async move { coordinator.write(put("k", "v")).await });
    let mut has_sent = Vec::new();
    // The lease lasts for 8 tenths of the election timeout, and a pause for 20 tenths.
    for tenths in [9, 18, 20] {
        let before = cluster.network_calls();
        sleep(leader.config().election_timeout * tenths / 10).await;
        has_sent.push(cluster.network_calls() > before);
    }
    assert_eq!(has_sent, [true, false, true]);
}

/// The ticks are further apart than the heartbeats, so the number of heartbeats shows whether they wait for a tick.
#[tokio::test(start_paused = true)]
async fn heartbeats_are_sent_at_the_ticks_of_the_node() {
    let (cluster, _) = start::<2>(Duration::MAX).await;
    let calls_in_a_second = async || {
        let before = cluster.network_calls();
        sleep(Duration::from_secs(1)).await;
        cluster.network_calls() - before
    };
    let without_ticks = calls_in_a_second().await;
    Ticks::new(Duration::from_millis(100)).use_in_thread();
    let with_ticks = calls_in_a_second().await;
    assert!(without_ticks >= 20 && (9..=11).contains(&with_ticks), "{without_ticks} and {with_ticks} calls");
}
