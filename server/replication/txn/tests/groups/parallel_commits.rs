//! The rules that one group follows in a parallel commit (ADR 59).
//!
//! All tests run in simulated time. A run with a disabled safety rule is the control: it must show the bug.

use elastickv_consensus::GroupError;
use elastickv_fsm::{Command, KeySet, OwnershipCommand};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::*;
use elastickv_types::{GroupId, SpanSet, Timestamp, TransactionId};

use crate::read_set;
use crate::support::*;

const ID: TransactionId = TransactionId::new(1);

fn other_group() -> GroupId {
    GroupId::CONTROL.next()
}

fn deadline() -> Timestamp {
    ms(START_MS + 1_000)
}

async fn prepare(group: &Coordinator, request: WriteRequest) -> Result<Timestamp, TransactionStepError> {
    let part = group.validate(ID, &request, false).await?;
    group.prepare_before(deadline(), ID, other_group(), part).await
}

async fn stage(
    group: &Coordinator,
    transaction: &RunningTransaction,
    request: &WriteRequest,
) -> Result<CommittedWrite, TransactionStepError> {
    let part = group.validate(transaction.id, request, false).await?;
    group.stage(deadline(), transaction, vec![other_group()], part).await
}

async fn change_term(cluster: &InProcessCluster) {
    cluster.transfer_leadership_to(1).await;
    cluster.transfer_leadership_to(0).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_knows_the_vote_and_its_time_includes_the_commit() {
    let cluster = InProcessCluster::three().await;
    let vote = prepare(cluster.coordinator(), put("k", "1")).await.unwrap();
    assert!(cluster.coordinator().leader_time().await.unwrap() >= vote);
    cluster.transfer_leadership_to(1).await;
    let next = &cluster.nodes[1].coordinator;
    assert!(next.leader_time().await.unwrap() >= vote);
    assert_eq!(next.final_vote(ID, deadline()).await.unwrap(), Some(vote));
}

#[tokio::test(start_paused = true)]
async fn a_delayed_prepare_fails_after_recovery_has_missed_it() {
    for is_control in [false, true] {
        SafetyRule::PrepareDeadline.set_disabled_in_thread(is_control);
        let cluster = InProcessCluster::three().await;
        assert_eq!(cluster.coordinator().final_vote(ID, deadline()).await.unwrap(), None);
        cluster.transfer_leadership_to(1).await;
        let late = prepare(&cluster.nodes[1].coordinator, put("k", "1")).await;
        assert_eq!(late.err(), (!is_control).then_some(WriteError::Busy.into()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_was_read_must_outlive_the_deadline() {
    for (lifetime_ms, is_prepared) in [(1_000, false), (1_001, true)] {
        let cluster = InProcessCluster::one().await;
        let group = cluster.coordinator();
        let at = group.write(put_until("k", "1", START_MS + lifetime_ms)).await.unwrap().commit_ts;
        let vote = prepare(group, WriteRequest { reads: read_set(at, &["k"], None), ..put("k", "2") }).await;
        assert_eq!(vote.err(), (!is_prepared).then_some(WriteError::Busy.into()));
    }
}

/// Between the two terms, another leader may have told the participants the opposite outcome.
#[tokio::test(start_paused = true)]
async fn a_coordinator_neither_stages_nor_aborts_in_a_later_term() {
    for is_control in [false, true] {
        SafetyRule::CoordinatorTerm.set_disabled_in_thread(is_control);
        let cluster = InProcessCluster::three().await;
        let group = cluster.coordinator();
        let (staged, late) =
            (group.begin_transaction().await.unwrap(), group.begin_transaction().await.unwrap());
        stage(group, &staged, &put("a", "1")).await.unwrap();
        change_term(&cluster).await;
        let refusal =
            (!is_control).then_some(WriteError::from(GroupError::NotLeader { leader: None }).into());
        assert_eq!(stage(group, &late, &put("b", "1")).await.err(), refusal);
        assert_eq!(group.abort(&staged).await.err(), refusal);
    }
}

#[tokio::test(start_paused = true)]
async fn a_staged_transaction_is_undecided_until_it_is_settled() {
    let cluster = InProcessCluster::one().await;
    let group = cluster.coordinator();
    let request = WriteRequest { request_id: Some(request_id(1, START_MS)), ..put("k", "1") };
    let transaction = group.begin_transaction().await.unwrap();
    let (id, done) = (transaction.id, stage(group, &transaction, &request).await.unwrap());
    drop(transaction);
    assert_eq!(group.transaction_status(id).await.unwrap(), TransactionStatus::Running);

    let (earlier, settled) = tokio::join!(
        group.look_up_result(request.request_id, KeySet::Key(b"k")),
        group.settle(id, Some(done.commit_ts))
    );
    settled.unwrap();
    assert_eq!(group.lock_waits().next_coordinators().await, [GroupId::CONTROL].into());
    let repeated = CommittedWrite { repeated: true, ..done };
    assert_eq!(earlier, Ok(Some(repeated)));
    assert_eq!(group.transaction_status(id).await.unwrap(), TransactionStatus::Committed(done.commit_ts));
    let retry = group.begin_transaction().await.unwrap();
    assert_eq!(stage(group, &retry, &request).await, Ok(repeated));
    assert_eq!(newest(group, "k").await.as_deref(), Some("1"));
}

/// A prepare can be applied after a reader has chosen its timestamp, and before the reader opens its view. A read point
/// for no keys has the same effect: its reader has not waited for the transaction.
#[tokio::test(start_paused = true)]
async fn a_write_conflicts_with_a_parallel_commit_that_its_read_has_missed() {
    for is_control in [false, true] {
        SafetyRule::ReadsBelowPrepared.set_disabled_in_thread(is_control);
        let cluster = InProcessCluster::one().await;
        let group = cluster.coordinator();
        let commit_ts = prepare(group, put("k", "1")).await.unwrap();
        group.write(put("other", "1")).await.unwrap();
        let read = group.read_point(Consistency::Linearizable).await.unwrap();
        let at = read.open_for(KeySet::Key(b"k")).unwrap().settled;
        group.settle(ID, Some(commit_ts)).await.unwrap();
        let update = group.write(WriteRequest { reads: read_set(at, &["k"], None), ..put("k", "2") }).await;
        assert_eq!(
            update.err(),
            (!is_control).then_some(WriteError::Conflict { key: "k".into(), commit_ts })
        );
    }
}

/// The next increment of a backup reads only the keys in this index.
#[tokio::test(start_paused = true)]
async fn a_commit_that_settles_during_a_restore_is_a_recent_change() {
    let cluster = InProcessCluster::one().await;
    let group = cluster.coordinator();
    let vote = prepare(group, put("committed", "1")).await.unwrap();
    let id = group.clock().now();
    let block = OwnershipCommand::BeginRestore { id, spans: SpanSet::all() };
    group.propose(&Command::Ownership(block)).await.unwrap();
    group.settle(ID, Some(vote)).await.unwrap();

    let commit_ts = group.clock().now().saturating_next();
    let write =
        OwnershipCommand::Restore { id, step: 1, commit_ts, mutations: put("restored", "1").mutations };
    group.propose(&Command::Ownership(write)).await.unwrap();
    assert_eq!(group.handle().recent_changes().keys_after(vote.previous(), 10).unwrap(), ["committed"]);
}
