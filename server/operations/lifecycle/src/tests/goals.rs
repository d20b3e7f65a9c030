//! The order of the steps of a goal.

use elastickv_fsm::{
    ActorName, CommandOrigin, ControlState, Deletion, Erasure, ErasureStage, GoalPhase, JobPhase, KekGoal,
    KekLeak, KeyGoal, Purge, ReasonText, RewriteJob, SecretFingerprints, UnixMillis,
};

use super::*;
use crate::driver::requests::join;
use crate::driver::steps::{GoalAction, next_action};
use crate::exposure::fingerprint;

/// The goals of these tests begin after all entries of the simulated cluster.
const BEGUN: u64 = 1000;

fn at(index: u64) -> LogIndex {
    LogIndex::new(index)
}

fn origin() -> CommandOrigin {
    CommandOrigin {
        operation: OperationId::from_bytes([1; 16]),
        actor: ActorName::truncated("operator"),
        reason: ReasonText::truncated(""),
        at: UnixMillis::new(0),
    }
}

fn new_goal() -> KeyGoal {
    join(None, at(BEGUN), origin(), None)
}

/// A cluster with both envelopes and two DEKs, but without a rewrite.
async fn encrypted() -> ControlState {
    let sim = Sim::after(OperationKind::EnableStorage, 3).await;
    sim.done(OperationKind::EnableRaft, 2).await;
    ControlState::clone(&sim.control())
}

/// Puts DEKs from this index in the place of all others.
fn replace_deks(control: &mut ControlState, created: u64) {
    let replaced = control
        .keys
        .iter()
        .map(|(key, row)| (key, elastickv_fsm::KeyRow { created: at(created), ..row.clone() }));
    control.keys = replaced.collect();
}

fn kek_of(control: &ControlState) -> KekLabel {
    control.keys.iter().next().unwrap().1.wrapping.as_ref().unwrap().kek().clone()
}

/// The goal of `replace-kek --leaked`, after the rewrap.
fn after_leak(control: &ControlState) -> KekGoal {
    let successor = fingerprint(kek_of(control).identity());
    KekGoal { successor, is_leaked: true, replaces_deks: false, has_erased_wrappings: false, backups: None }
}

fn record_leak(control: &mut ControlState, successor: u64) {
    control.upkeep.leak = Some(KekLeak {
        kek: kek_of(control),
        successor,
        index: at(BEGUN + 1),
        backups_before: UnixMillis::new(0),
        contained_at: None,
        secrets: SecretFingerprints::new(Vec::new()).unwrap(),
    });
}

fn erasure(resource: &str, stage: ErasureStage) -> Erasure {
    let resource = resource.to_owned();
    Erasure { resource, origin: origin(), requested: at(BEGUN), has_existed: true, copies: Vec::new(), stage }
}

fn deletion(minute: u64) -> Deletion {
    Deletion { at: Timestamp::from_unix_ms(minute * 60_000), spans: SpanSet::default() }
}

fn replaces_both_deks(control: &ControlState, goal: &KeyGoal) -> bool {
    matches!(next_action(control, goal), GoalAction::ReplaceDeks(keys) if keys.len() == 2)
}

#[tokio::test(start_paused = true)]
async fn a_replacement_ends_when_no_dek_is_older_than_the_request() {
    let mut control = encrypted().await;
    let goal = KeyGoal { replaces_deks_until: Some(at(BEGUN)), ..new_goal() };
    replace_deks(&mut control, BEGUN);
    assert!(replaces_both_deks(&control, &goal));
    assert_eq!(next_action(&control, &KeyGoal { encrypts: true, ..goal.clone() }), GoalAction::Encrypt);
    replace_deks(&mut control, BEGUN + 1);
    assert_eq!(next_action(&control, &goal), GoalAction::Finish);
}

#[tokio::test(start_paused = true)]
async fn only_the_cancellation_of_its_own_rewrite_cancels_a_goal() {
    let mut control = encrypted().await;
    let goal = KeyGoal { replaces_deks_until: Some(at(BEGUN)), ..new_goal() };
    let cancelled = |begun| RewriteJob {
        origin: origin(),
        begun: at(begun),
        rate: None,
        phase: JobPhase::Cancelled,
        changed: at(BEGUN + 5),
    };
    control.job = Some(cancelled(BEGUN - 1));
    assert!(replaces_both_deks(&control, &goal), "the rewrite of another operator");
    control.job = Some(cancelled(BEGUN + 1));
    assert_eq!(next_action(&control, &goal), GoalAction::Cancel);
    let repeated = join(Some(&goal), at(BEGUN + 6), origin(), None);
    assert!(replaces_both_deks(&control, &repeated), "a request after the cancellation");
}

#[tokio::test(start_paused = true)]
async fn the_response_to_a_leak_wraps_replaces_erases_and_waits_for_a_backup() {
    let mut control = encrypted().await;
    let kek = after_leak(&control);
    let with = |kek| KeyGoal { kek: Some(kek), ..new_goal() };
    let before_rewrap = KekGoal { successor: kek.successor ^ 1, ..kek };
    assert_eq!(next_action(&control, &with(before_rewrap)), GoalAction::WrapDeks(before_rewrap));
    assert_eq!(next_action(&control, &with(kek)), GoalAction::RecordLeak);
    record_leak(&mut control, before_rewrap.successor);
    assert_eq!(next_action(&control, &with(kek)), GoalAction::RecordLeak, "an earlier leak");
    record_leak(&mut control, kek.successor);
    assert!(replaces_both_deks(&control, &with(kek)));
    replace_deks(&mut control, BEGUN + 2);
    assert_eq!(next_action(&control, &with(kek)), GoalAction::EraseWrappings(kek));
    let erased = with(KekGoal { has_erased_wrappings: true, ..kek });
    assert_eq!(next_action(&control, &erased), GoalAction::ContainLeak);
    control.upkeep.leak.as_mut().unwrap().contained_at = Some(UnixMillis::new(1));
    assert_eq!(next_action(&control, &erased), GoalAction::Finish);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_waits_for_the_replacement_of_leaked_deks_only() {
    let mut control = encrypted().await;
    let requested = erasure("table:orders", ErasureStage::Requested);
    control.goals.erasures = vec![requested.clone()];
    let routine = KeyGoal { replaces_deks_until: Some(at(BEGUN)), ..new_goal() };
    assert_eq!(next_action(&control, &routine), GoalAction::Delete(&requested));
    let kek = after_leak(&control);
    record_leak(&mut control, kek.successor);
    assert!(replaces_both_deks(&control, &KeyGoal { kek: Some(kek), ..routine }));
}

#[tokio::test(start_paused = true)]
async fn an_erasure_ends_only_after_the_deks_of_its_purge_are_retired() {
    let mut control = encrypted().await;
    let goal = new_goal();
    let purge = Purge { index: at(BEGUN + 3), keys: Vec::new() };
    let purged = erasure("table:orders", ErasureStage::Purged(deletion(0), purge));
    control.goals.erasures = vec![purged.clone()];
    replace_deks(&mut control, BEGUN + 3);
    assert!(replaces_both_deks(&control, &goal));
    replace_deks(&mut control, BEGUN + 4);
    assert_eq!(next_action(&control, &goal), GoalAction::EndErasures(vec![&purged]));
    control.goals.erasures = vec![erasure("table:orders", ErasureStage::Refused("locked".to_owned()))];
    assert_eq!(next_action(&control, &goal), GoalAction::Finish);
}

#[tokio::test(start_paused = true)]
async fn the_deletions_of_one_hour_share_a_purge() {
    let mut control = encrypted().await;
    let deleted = |minute| erasure(&format!("queue:{minute}"), ErasureStage::Deleted(deletion(minute)));
    control.goals.erasures = [30, 0, 61, 60].map(deleted).into();
    let goal = new_goal();
    let GoalAction::Purge(shared) = next_action(&control, &goal) else { panic!("no purge") };
    let resources = Vec::from_iter(shared.iter().map(|(erasure, _)| erasure.resource.as_str()));
    assert_eq!(resources, ["queue:60", "queue:30", "queue:0"]);
}

#[tokio::test(start_paused = true)]
async fn a_request_adopts_the_erasures_of_a_paused_goal_but_not_of_a_cancelled_one() {
    let mut control = encrypted().await;
    let requested = erasure("table:orders", ErasureStage::Requested);
    control.goals.erasures = vec![requested.clone()];
    let after = |phase| join(Some(&KeyGoal { phase, ..new_goal() }), at(BEGUN + 9), origin(), None);
    assert_eq!(next_action(&control, &after(GoalPhase::Paused)), GoalAction::Delete(&requested));
    assert_eq!(next_action(&control, &after(GoalPhase::Cancelled)), GoalAction::Finish);
}

#[test]
fn only_one_named_resource_or_a_prefix_can_be_erased() {
    for valid in ["table:orders", "queue:a.fifo", "bucket:photos", "redis/3", "kv:shop/*"] {
        assert!(valid.parse::<ErasedResource>().is_ok(), "{valid}");
    }
    for invalid in ["", "*", "kv:*", "kv:shop", "table:*", "bucket:shop-*", "table:ab", "redis", "redis/999"]
    {
        assert!(
            matches!(invalid.parse::<ErasedResource>(), Err(KeyChangeError::BadResource(_))),
            "{invalid}"
        );
    }
}
