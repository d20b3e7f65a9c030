//! Injects every kind of `Fault` into every proposal of every operation. Some faults also change the leader. The
//! operation must continue, and must take effect exactly once.

use super::*;

/// An upper bound on the number of proposals in one operation.
const MAX_PROPOSALS: usize = 8;

async fn lose_each_proposal(
    before: &[OperationKind],
    ask: impl Fn(&Sim) -> OperationRequest,
    check: impl Fn(&Sim, &OperationRecord),
) {
    let mut injected = 0;
    for fault in FAULTS {
        for at in 0..MAX_PROPOSALS {
            let sim = Sim::start(3);
            for (seed, kind) in before.iter().enumerate() {
                sim.done(*kind, 100 + seed as u8).await;
            }
            let records = sim.control().history.iter().count();
            sim.fail(at, fault);
            let request = ask(&sim);
            let record = sim.ask(request.clone()).await.unwrap();
            assert!(record.outcome.is_ok(), "{fault:?} at proposal {at}: {:?}", record.outcome);
            assert_eq!(sim.ask(request).await.unwrap(), record);
            assert_eq!(sim.control().history.iter().count(), records + 1, "{fault:?} at proposal {at}");
            assert_eq!(sim.control().running, None);
            assert!((0..3).all(|position| sim.state(position) == sim.state(0)));
            check(&sim, &record);
            injected += usize::from(sim.inner.lock().faults.is_empty());
        }
    }
    assert!(injected >= 6, "expected at least 6 failures (2 proposals, 3 ways), but {injected} occurred");
}

fn keys(sim: &Sim) -> usize {
    sim.control().keys.iter().count()
}

#[tokio::test(start_paused = true)]
async fn bootstrap() {
    let ask = |sim: &Sim| sim.request(OperationKind::Bootstrap, 1);
    lose_each_proposal(&[], ask, |sim, _| assert_eq!(keys(sim), 2)).await;
}

#[tokio::test(start_paused = true)]
async fn enable_storage() {
    let ask = |sim: &Sim| sim.request(OperationKind::EnableStorage, 1);
    let check = |sim: &Sim, _: &OperationRecord| {
        assert_eq!(keys(sim), 2);
        assert!(matches!(sim.control().stage, EncryptionStage::StorageEncrypted { .. }));
    };
    lose_each_proposal(&[], ask, check).await;
}

#[tokio::test(start_paused = true)]
async fn enable_raft() {
    let ask = |sim: &Sim| sim.request(OperationKind::EnableRaft, 1);
    let check = |sim: &Sim, record: &OperationRecord| {
        let cutover = sim.state(0).raft.cutover;
        assert_eq!(record.outcome.as_ref().map(|done| (done.changed, Some(done.first))), Ok((true, cutover)));
        assert!(matches!(sim.control().stage, EncryptionStage::FullyEncrypted { .. }));
    };
    lose_each_proposal(&[OperationKind::EnableStorage], ask, check).await;
}

#[tokio::test(start_paused = true)]
async fn rotate() {
    let ask = |sim: &Sim| sim.rotation(Purpose::Raft, 1);
    let check = |sim: &Sim, record: &OperationRecord| {
        let control = sim.control();
        let of_raft: Vec<_> = control.keys.iter().filter(|(_, row)| row.purpose == Purpose::Raft).collect();
        assert_eq!(of_raft.len(), 2, "one new key");
        assert!(of_raft.iter().all(|(_, row)| row.state != KeyState::Installed));
        assert_eq!(record.outcome.as_ref().unwrap().key, control.keys.active(Purpose::Raft));
    };
    lose_each_proposal(&[OperationKind::EnableStorage, OperationKind::EnableRaft], ask, check).await;
}

#[tokio::test(start_paused = true)]
async fn rewrap() {
    let ask = |sim: &Sim| sim.request(OperationKind::Rewrap, 1);
    lose_each_proposal(&[OperationKind::EnableStorage], ask, |sim, _| assert_eq!(keys(sim), 2)).await;
}
