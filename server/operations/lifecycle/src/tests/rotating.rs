//! Tests of rotation and rewrapping.

use super::*;
use crate::operations::activation::LOST_AFTER;
use crate::operations::key_usage::rotation_due;
use elastickv_sys::clock::Clock;

#[tokio::test(start_paused = true)]
async fn the_new_key_becomes_active_once_all_reachable_members_have_it() {
    let sim = Sim::after(OperationKind::Bootstrap, 4).await;
    let old = sim.active(Purpose::Storage);
    sim.set(3, |node| node.unwraps = false);
    let rotation = sim.rotation(Purpose::Storage, 2);
    sim.ops[0].begin(rotation.clone()).await.unwrap();
    sleep_secs(5).await;
    let installed = sim.control().keys.installed(Purpose::Storage).unwrap();
    assert_eq!(sim.control().keys.active(Purpose::Storage), Some(old), "learners must have the key, too");
    sim.set(3, |node| node.unwraps = true);
    let record = sim.ask(rotation).await.unwrap();
    assert_eq!(record.outcome.unwrap().key, Some(installed));
    assert_eq!(sim.active(Purpose::Storage), installed);
    assert_eq!(sim.control().keys.get(old).unwrap().state, KeyState::Retiring);
}

#[tokio::test(start_paused = true)]
async fn a_rotation_stops_waiting_for_a_lost_member() {
    let sim = Sim::after(OperationKind::Bootstrap, 4).await;
    sim.set(2, |node| node.down = true);
    let began = sim.clock.now();
    sim.ask(sim.rotation(Purpose::Raft, 2)).await.unwrap().outcome.unwrap();
    let took = sim.clock.now().since(began);
    assert!((LOST_AFTER..LOST_AFTER + Duration::from_secs(2)).contains(&took), "{took:?}");
    // The lost member is not a writer of the new key. It registers when it returns.
    let control = sim.control();
    let key = control.keys.active(Purpose::Raft).unwrap();
    assert!(control.writers.of(key, node_id(2)).is_none());
    assert!(control.writers.of(key, node_id(3)).is_some());
}

#[tokio::test(start_paused = true)]
async fn no_key_is_created_without_a_majority() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let keys = sim.control().keys.iter().count();
    sim.set(1, |node| node.down = true);
    sim.set(2, |node| node.keks = None);
    let (_, text) = sim.refusal(sim.rotation(Purpose::Raft, 2)).await;
    assert!(text.contains("only 1 of 3 voters can take part, but 2 are needed"), "{text}");
    assert_eq!(sim.control().keys.iter().count(), keys);
}

#[tokio::test(start_paused = true)]
async fn concurrent_rotations_create_one_key() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let keys = sim.control().keys.iter().count();
    let pending = (2..5).map(|seed| sim.ask(sim.rotation(Purpose::Storage, seed)));
    let answers = futures_util::future::join_all(pending).await;
    let done = answers.iter().filter(|answer| answer.as_ref().is_ok_and(|record| record.outcome.is_ok()));
    assert_eq!(done.count(), 1, "the others are rejected because one is running: {answers:?}");
    assert_eq!(sim.control().keys.iter().count(), keys + 1);
}

#[tokio::test(start_paused = true)]
async fn after_a_rotation_times_out_the_next_rotation_reuses_its_key() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    sim.set(1, |node| node.unwraps = false);
    let record = sim.ask(sim.rotation(Purpose::Storage, 2)).await.unwrap();
    assert!(matches!(record.outcome, Err(Rejection::DeadlinePassed { .. })), "{:?}", record.outcome);
    let installed = sim.control().keys.installed(Purpose::Storage).unwrap();
    sim.set(1, |node| node.unwraps = true);
    sim.ask(sim.rotation(Purpose::Storage, 3)).await.unwrap().outcome.unwrap();
    assert_eq!(sim.control().keys.active(Purpose::Storage), Some(installed));
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_nearly_used_up_is_rotated_automatically() {
    let sim = Sim::after(OperationKind::EnableStorage, 3).await;
    let before = Purpose::ALL.map(|purpose| sim.active(purpose));
    sleep_secs(200).await;
    assert_eq!(Purpose::ALL.map(|purpose| sim.active(purpose)), before);
    sim.set(2, |node| node.epoch = LocalEpoch::new(0xff01));
    sleep_secs(63).await;
    assert!(!before.contains(&sim.active(Purpose::Storage)));
    sim.set(2, |node| node.epoch = LocalEpoch::ZERO);
    let record = sim.control().history.iter().next_back().map(|(_, record)| record.clone()).unwrap();
    assert_eq!(record.actor.as_str(), "elastickv");
    assert!(record.reason.as_str().contains("n3 is at local epoch 65281"), "{}", record.reason);
}

/// The member restarts in a loop. It registers an epoch each time, but never answers.
#[tokio::test(start_paused = true)]
async fn a_key_is_rotated_if_a_silent_member_has_used_up_its_epochs() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let active = || Purpose::ALL.map(|purpose| sim.active(purpose));
    let before = active();
    sim.set(2, |node| node.down = true);
    let row = |key| RequestedRegistration { key, epoch: LocalEpoch::new(0xff01), token: LoadToken::new(7) };
    sim.ops[0].register(node_id(2), &before.map(row)).await.unwrap();
    sleep_secs(100).await;
    let after = active();
    assert!(before.iter().all(|key| !after.contains(key)), "{before:?}, {after:?}");
    sleep_secs(100).await;
    assert_eq!(active(), after, "the key is rotated only once");
}

#[tokio::test(start_paused = true)]
async fn a_rotation_requested_at_startup_waits_until_the_node_is_the_leader() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let active = || Purpose::ALL.map(|purpose| sim.active(purpose));
    let before = active();
    sleep_secs(1).await;
    let now = elastickv_fsm::UnixMillis::new(sim.clock.unix_ms());
    sim.set(1, |node| node.rotate_older_than = Some(now));
    elastickv_sys::task::spawn(sim.operations(1).run());
    sleep_secs(600).await;
    assert_eq!(active(), before, "a follower does not rotate");
    let keks = sim.inner.lock().nodes[2].keks.clone();
    sim.set(0, |node| node.down = true);
    sim.set(2, |node| node.keks = None);
    sim.inner.lock().leader = 1;
    sleep_secs(15).await;
    let refused = sim.control().history.iter().next_back().map(|(_, record)| record.outcome.clone());
    assert!(matches!(refused, Some(Err(Rejection::Refused { .. }))), "{refused:?}");
    assert_eq!(active(), before, "the preflight checks refuse it");
    sim.set(0, |node| node.down = false);
    sim.set(2, |node| node.keks = keks);
    sleep_secs(30).await;
    let after = active();
    assert!(before.iter().all(|key| !after.contains(key)), "{before:?}, {after:?}");
    sleep_secs(600).await;
    assert_eq!(active(), after, "the keys are rotated only once");
}

#[tokio::test(start_paused = true)]
async fn a_key_is_rotated_at_nine_tenths_of_its_capacity() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let due_at = async |encryptions: u64| {
        sim.set(1, |node| node.encryptions = encryptions);
        let (view, reports) = sim.ops[0].ask_all_members().await.unwrap();
        rotation_due(&view, &reports)
    };
    assert_eq!(due_at(247_390_116_245).await, None);
    assert!(due_at(247_390_116_246).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn rewrapping_does_not_change_the_keys() {
    let sim = Sim::after(OperationKind::EnableStorage, 3).await;
    sim.ask(sim.rotation(Purpose::Raft, 2)).await.unwrap().outcome.unwrap();
    let before = sim.control();
    assert_eq!(sim.ops[0].members_needing_previous_kek().await.unwrap(), None);
    let (new, old) = (TestKek::open(2, &sim.kek_outage), TestKek::open(1, &sim.kek_outage));
    let both = Keks::new(new.clone(), Some(old.clone()));
    sim.set_voters(|node| node.keks = Some(both.clone()));
    // A node reads its KEKs only at startup.
    let restarted = Sim { ops: (0..3).map(|position| sim.operations(position)).collect(), ..sim.clone() };
    restarted.inner.lock().leader = 1;
    elastickv_sys::task::spawn(restarted.ops[1].clone().run());
    restarted.done(OperationKind::Rewrap, 3).await;
    let after = restarted.control();
    assert_eq!(before.fingerprint(), after.fingerprint());
    let needs_old_kek = async || {
        let reasons = restarted.ops[1].members_needing_previous_kek().await.unwrap().unwrap();
        reasons.iter().map(|reason| reason.name).collect::<Vec<_>>()
    };
    assert_eq!(needs_old_kek().await, ["LogBefore"; 3]);
    sim.set_voters(|node| node.first_log = after.control_index.unwrap().next());
    assert!(needs_old_kek().await.is_empty());
    sim.set(2, |node| node.keks = Some(Keks::new(old.clone(), Some(new.clone()))));
    assert_eq!(needs_old_kek().await, ["KekIsPrevious"]);
    sim.set(2, |node| (node.down, node.requests) = (true, 0));
    assert_eq!(needs_old_kek().await, ["Unreachable"]);
    sim.set(2, |node| assert_eq!(node.requests, 1, "an unreachable member is asked once, not once per key"));
    for (key, row) in after.keys.iter() {
        let wrapping = row.wrapping.as_ref().unwrap();
        assert_eq!(wrapping.kek(), &new.label());
        let context = elastickv_crypto::WrapContext { cluster: cluster_id(), key, purpose: row.purpose };
        let only_new = Keks::new(new.clone(), None);
        only_new.unwrap(context, wrapping.wrapped(), row.commitment, Duration::from_secs(1)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_from_a_slow_clock_does_not_end_an_operation() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    sim.set_kek_outage(true);
    let request = sim.rotation(Purpose::Storage, 2);
    sim.ops[0].begin(request.clone()).await.unwrap();
    sim.clock.offset_ms.store(3_600_000, std::sync::atomic::Ordering::SeqCst);
    sleep_secs(30).await;
    sim.set_kek_outage(false);
    sim.ask(request).await.unwrap().outcome.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_kek_outage_delays_an_operation_until_its_deadline() {
    let sim = Sim::start(3);
    sim.set_kek_outage(true);
    let request = sim.request(OperationKind::Bootstrap, 1);
    sim.ops[0].begin(request.clone()).await.unwrap();
    sleep_secs(30).await;
    assert_eq!(sim.ops[0].progress().borrow().waiting[0].name, "KekUnavailable");
    sim.set_kek_outage(false);
    assert!(sim.ask(request).await.unwrap().outcome.is_ok());
    sim.set_kek_outage(true);
    let late = sim.ask(sim.rotation(Purpose::Raft, 2)).await.unwrap();
    assert!(matches!(late.outcome, Err(Rejection::DeadlinePassed { .. })));
    assert_eq!(sim.control().keys.installed(Purpose::Raft), None);
    sim.set_kek_outage(false);
    assert!(sim.ask(sim.rotation(Purpose::Raft, 3)).await.unwrap().outcome.is_ok());
}
