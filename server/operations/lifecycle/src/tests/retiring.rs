//! Tests of the retirement of keys.

use super::*;

/// Returns an encrypted cluster in which the first key of this purpose was replaced.
pub async fn replaced(purpose: Purpose) -> (Sim, KeyId) {
    let sim = Sim::after(OperationKind::EnableStorage, 3).await;
    sim.done(OperationKind::EnableRaft, 2).await;
    let old = sim.active(purpose);
    sim.ask(sim.rotation(purpose, 3)).await.unwrap().outcome.unwrap();
    (sim, old)
}

pub fn retirement(sim: &Sim, key: KeyId, seed: u8) -> OperationRequest {
    let supplied = SuppliedValues { retires: Some(key), ..SuppliedValues::default() };
    OperationRequest { supplied, ..sim.request(OperationKind::Retire, seed) }
}

pub async fn refusal(sim: &Sim, key: KeyId, seed: u8) -> String {
    let (name, text) = sim.refusal(retirement(sim, key, seed)).await;
    assert_eq!(name, "GateRefused", "{text}");
    text
}

fn state(sim: &Sim, key: KeyId) -> KeyState {
    sim.control().keys.get(key).unwrap().state
}

/// Simulates that all members have counted their rows and taken a snapshot after the key was closed.
pub fn counts(sim: &Sim, key: KeyId, rows: u64) {
    let KeyState::Closed { at } = state(sim, key) else { panic!("{:?}", state(sim, key)) };
    sim.set_voters(|node| node.counted = Some(facts::count(at.next(), [(key, rows)])));
    sim.set_voters(|node| node.snapshot = Some(at.next()));
}

#[tokio::test(start_paused = true)]
async fn a_storage_key_is_retired_once_no_member_has_rows_encrypted_with_it() {
    let (sim, old) = replaced(Purpose::Storage).await;
    let text = refusal(&sim, old, 4).await;
    for name in ["n1", "n2", "n3"] {
        assert!(text.contains(&format!("{name}: its values have not been counted")), "{text}");
        // Without a snapshot, a lost store is rebuilt from the whole log.
        assert!(text.contains(&format!("{name}: its snapshot is from index 0")), "{text}");
    }
    counts(&sim, old, 3);
    let text = refusal(&sim, old, 5).await;
    assert!(text.contains("3 values are still encrypted under the key"), "{text}");
    counts(&sim, old, 0);
    sim.set(2, |node| node.counted.as_mut().unwrap().begun = LogIndex::new(1));
    let text = refusal(&sim, old, 6).await;
    assert!(text.contains("n3: its values were counted at index 1") && !text.contains("n1:"), "{text}");
    counts(&sim, old, 0);
    let record = sim.ask(retirement(&sim, old, 7)).await.unwrap();
    assert!(record.outcome.unwrap().changed);
    assert!(matches!(state(&sim, old), KeyState::Retired { .. }));
    assert!(sim.control().writers.iter().all(|(key, _)| key != old), "its writers are removed");
    let again = sim.ask(retirement(&sim, old, 8)).await.unwrap();
    assert!(!again.outcome.unwrap().changed);
}

#[tokio::test(start_paused = true)]
async fn a_raft_key_is_retired_once_no_log_has_entries_encrypted_with_it() {
    let (sim, old) = replaced(Purpose::Raft).await;
    let text = refusal(&sim, old, 4).await;
    assert!(text.contains("its log starts at index 1"), "{text}");
    assert!(sim.state(0).raft.floor.contains_key(&old), "no further entries under the key are accepted");
    let after_last = LogIndex::new(sim.state(0).raft.last_encrypted[&old].get() + 1);
    sim.set_voters(|node| (node.first_log, node.snapshot) = (after_last, Some(after_last)));
    sim.ask(retirement(&sim, old, 5)).await.unwrap().outcome.unwrap();
    assert!(matches!(state(&sim, old), KeyState::Retired { .. }));
}

/// The lagging member has not applied the last entries that use the key, but its log may already contain them.
#[tokio::test(start_paused = true)]
async fn unapplied_entries_in_the_log_of_a_lagging_member_block_a_retirement() {
    let (sim, old) = replaced(Purpose::Raft).await;
    drop(sim.ask(retirement(&sim, old, 4)).await.unwrap());
    let after_last = LogIndex::new(sim.state(0).raft.last_encrypted[&old].get() + 1);
    sim.set_voters(|node| (node.first_log, node.snapshot) = (after_last, Some(after_last)));
    sim.set(2, |node| {
        Arc::make_mut(&mut node.state.raft).last_encrypted.clear();
        (node.first_log, node.snapshot) = (LogIndex::new(1), None);
    });
    let text = refusal(&sim, old, 5).await;
    assert!(text.contains("n3: its log starts at index 1") && !text.contains("n1:"), "{text}");
    sim.set(2, |node| (node.first_log, node.snapshot) = (after_last, Some(after_last)));
    sim.ask(retirement(&sim, old, 6)).await.unwrap().outcome.unwrap();
}

#[tokio::test(start_paused = true)]
async fn retirement_is_refused_if_the_key_is_active_or_a_member_is_unreachable() {
    let (sim, old) = replaced(Purpose::Storage).await;
    let active = sim.active(Purpose::Storage);
    let text = refusal(&sim, active, 4).await;
    assert!(text.contains("is active: a newer key must replace it first"), "{text}");
    sim.set(2, |node| node.down = true);
    let text = refusal(&sim, old, 5).await;
    assert!(text.contains("n3: no answer"), "{text}");
    assert_eq!((state(&sim, active), state(&sim, old)), (KeyState::Active, KeyState::Retiring));
}

/// After a lost proposal, the retirement may be refused. In that case, a second attempt must succeed.
#[tokio::test(start_paused = true)]
async fn a_retirement_survives_the_loss_of_any_proposal() {
    for fault in FAULTS {
        for at in 0..3 {
            let (sim, old) = replaced(Purpose::Storage).await;
            drop(sim.ask(retirement(&sim, old, 4)).await.unwrap());
            counts(&sim, old, 0);
            sim.fail(at, fault);
            let record = sim.ask(retirement(&sim, old, 5)).await.unwrap();
            let gone = matches!(state(&sim, old), KeyState::Retired { .. });
            assert_eq!(record.outcome.is_ok(), gone, "{fault:?} at {at}: {:?}", record.outcome);
            if !gone {
                sim.ask(retirement(&sim, old, 6)).await.unwrap().outcome.unwrap();
            }
            assert!(matches!(state(&sim, old), KeyState::Retired { .. }), "{fault:?} at {at}");
        }
    }
}

/// A rejected registration would make a restarting node refuse to start.
#[tokio::test(start_paused = true)]
async fn a_registration_succeeds_at_every_moment_of_a_retirement() {
    for delay_ms in 0..20 {
        let (sim, key) = replaced(Purpose::Storage).await;
        refusal(&sim, key, 4).await;
        counts(&sim, key, 0);
        let register = async {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            for epoch in 1..=3 {
                let row =
                    RequestedRegistration { key, epoch: LocalEpoch::new(epoch), token: LoadToken::new(7) };
                sim.ops[0].register(node_id(1), &[row]).await.unwrap();
            }
        };
        let (retired, ()) = tokio::join!(sim.ask(retirement(&sim, key, 5)), register);
        assert!(retired.unwrap().outcome.unwrap().changed);
    }
}
