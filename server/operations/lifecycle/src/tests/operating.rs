//! Tests of each operation, from the request to its record.

use elastickv_consensus::{GroupError, ProposeError};

use super::*;

#[tokio::test(start_paused = true)]
async fn bootstrap_creates_both_keys_with_all_members_as_writers() {
    let sim = Sim::start(4);
    let record = sim.done(OperationKind::Bootstrap, 1).await;
    assert!(record.outcome.is_ok_and(|done| done.changed));
    let control = sim.control();
    assert!(matches!(control.stage, EncryptionStage::Bootstrapped { .. }));
    for purpose in Purpose::ALL {
        let key = control.keys.active(purpose).unwrap();
        for position in 0..4 {
            let row = control.writers.of(key, node_id(position)).unwrap();
            assert_eq!((row.epoch, row.token.get()), (LocalEpoch::ZERO, 100 + position as u64));
        }
    }
    assert!((0..4).all(|position| sim.state(position) == sim.state(0)));
}

#[tokio::test(start_paused = true)]
async fn an_operation_waits_until_the_members_have_unwrapped_their_keys() {
    let sim = Sim::start(3);
    sim.set(2, |node| node.unwraps = false);
    let request = sim.request(OperationKind::EnableStorage, 1);
    sim.ops[0].begin(request.clone()).await.unwrap();
    sleep_secs(3).await;
    let progress = sim.ops[0].progress().borrow().clone();
    assert_eq!((progress.phase, progress.waiting[0].name), ("gate", "KeyNotUnwrapped"));
    assert_eq!(progress.waiting[0].member.as_ref().unwrap().as_str(), "n3");
    sim.set(2, |node| node.unwraps = true);
    assert!(sim.ask(request).await.unwrap().outcome.is_ok());
}

#[tokio::test(start_paused = true)]
async fn the_raft_cutover_is_proposed_once() {
    let sim = Sim::after(OperationKind::EnableStorage, 3).await;
    let record = sim.done(OperationKind::EnableRaft, 2).await;
    let cutover = sim.state(0).raft.cutover.unwrap();
    assert_eq!(record.outcome.map(|done| (done.changed, done.first)), Ok((true, cutover)));
    assert_eq!(sim.inner.lock().markers, 1);
    let again = sim.done(OperationKind::EnableRaft, 3).await;
    assert_eq!(again.outcome.map(|done| (done.changed, done.first)), Ok((false, cutover)));
    assert_eq!(sim.inner.lock().markers, 1);
}

#[tokio::test(start_paused = true)]
async fn operations_on_keys_are_rejected_before_bootstrap() {
    let sim = Sim::start(3);
    for (seed, kind) in (0..).zip([OperationKind::EnableRaft, OperationKind::Rotate, OperationKind::Rewrap]) {
        let refused = sim.ask(sim.request(kind, seed)).await;
        assert_eq!(refused, Err(OperationRequestError::Rejected(Rejection::NotBootstrapped)), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn operations_are_idempotent() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let rotation = sim.rotation(Purpose::Storage, 2);
    let first = sim.ask(rotation.clone()).await.unwrap();
    let proposed = sim.proposals();
    assert_eq!(sim.ask(rotation.clone()).await.unwrap(), first);
    assert_eq!(sim.proposals(), proposed, "a repeated request proposes nothing");
    let others = [
        OperationRequest { kind: OperationKind::Rewrap, purpose: None, ..rotation.clone() },
        OperationRequest { purpose: Some(Purpose::Raft), ..rotation },
    ];
    for other in others {
        let refused = sim.ask(other).await;
        assert!(matches!(refused, Err(OperationRequestError::Rejected(Rejection::OperationIdReused { .. }))));
    }
}

#[tokio::test(start_paused = true)]
async fn one_operation_at_a_time() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    sim.set(2, |node| node.unwraps = false);
    let rotation = sim.rotation(Purpose::Raft, 2);
    assert_eq!(sim.ops[0].begin(rotation.clone()).await, Ok(BegunOperation::Running));
    let second = sim.ask(sim.request(OperationKind::Rewrap, 3)).await;
    assert!(matches!(second, Err(OperationRequestError::Rejected(Rejection::OperationRunning { .. }))));
    sim.set(2, |node| node.unwraps = true);
    assert!(sim.ask(rotation).await.unwrap().outcome.is_ok());
}

#[tokio::test(start_paused = true)]
async fn failed_preflight_checks_name_all_blockers_and_change_nothing() {
    use GateCheck::{Clock, Encryption, Quorum, Reachable, Version};
    let sim = Sim::start(4);
    sim.set(1, |node| node.down = true);
    sim.set(2, |node| (node.versions, node.skew_ms) = (SupportedVersions::new(0, 0), 3_600_000));
    sim.set(3, |node| node.keks = None);
    let before = sim.control().control_index;
    let request = sim.request(OperationKind::Bootstrap, 1);
    let (_, text) = sim.refusal(request.clone()).await;
    for part in ["n2: no answer", "n3: its build build-0", "n3: its clock", "n4: it was started without"] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(sim.control().control_index, before);
    let judgement = sim.ops[0].judgement(request.operation).unwrap();
    let blocked: Vec<_> = judgement
        .blockers()
        .filter_map(|finding| Some((finding.check, finding.member.clone()?.to_string())))
        .collect();
    let expected = [(Reachable, "n2"), (Version, "n3"), (Encryption, "n4"), (Clock, "n3")];
    assert_eq!(blocked, expected.map(|(check, name)| (check, name.to_owned())));
    assert_eq!(*sim.refused.lock(), [Quorum, Reachable, Version, Encryption, Clock], "once for each check");
    // A dry run of the checks gives the same result and proposes nothing.
    let proposed = sim.proposals();
    let checked = sim.ops[0].check(Gate::Bootstrap).await.unwrap();
    assert_eq!(checked.findings.len(), judgement.findings.len());
    assert!(checked.blockers().map(|one| one.check).eq(judgement.blockers().map(|one| one.check)));
    assert_eq!(sim.proposals(), proposed);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_continues_an_operation_once_the_old_leader_is_reachable() {
    let sim = Sim::after(OperationKind::EnableStorage, 3).await;
    sim.fail(0, Fault::AnswerLost);
    let request = sim.request(OperationKind::EnableRaft, 2);
    assert!(sim.ops[0].begin(request.clone()).await.is_err());
    sim.set(0, |node| node.down = true);
    sleep_secs(5).await;
    assert_eq!(sim.ops[1].progress().borrow().waiting[0].name, "Unreachable");
    sim.set(0, |node| node.down = false);
    assert!(sim.ask(request).await.unwrap().outcome.is_ok_and(|done| done.changed));
}

#[tokio::test(start_paused = true)]
async fn a_follower_names_the_leader() {
    let sim = Sim::start(3);
    let response = sim.ops[1].begin(sim.request(OperationKind::Bootstrap, 1)).await;
    let leader = Some(FullNodeId::of_name("n1"));
    assert_eq!(response, Err(ProposeError::Group(GroupError::NotLeader { leader }).into()));
}

/// Returns a wrapped key, as older clients send it.
async fn wrapped(sim: &Sim, id: u32, purpose: Purpose) -> SuppliedKey {
    let id = KeyId::from_u32(id).unwrap();
    let key = elastickv_crypto::KeyMaterial::generate(id, purpose, |bytes| bytes.fill(id.get() as u8));
    let keks = sim.inner.lock().nodes[0].keks.clone().unwrap();
    let wrapped = keks.wrap(cluster_id(), &key).await.unwrap();
    SuppliedKey { id: Some(id), wrapped: Some(wrapped.key) }
}

#[tokio::test(start_paused = true)]
async fn bootstrap_accepts_supplied_keys_and_a_second_bootstrap_refuses_different_keys() {
    let sim = Sim::start(3);
    let writers = vec![SuppliedWriter { node: node_id(1), epoch: LocalEpoch::ZERO }];
    let supplied =
        |storage, raft| SuppliedValues { storage, raft, writers: writers.clone(), ..Default::default() };
    let own = supplied(wrapped(&sim, 7, Purpose::Storage).await, wrapped(&sim, 8, Purpose::Raft).await);
    let request = OperationRequest { supplied: own.clone(), ..sim.request(OperationKind::Bootstrap, 1) };
    assert!(sim.ask(request).await.unwrap().outcome.is_ok());
    assert_eq!(Purpose::ALL.map(|purpose| sim.active(purpose).get()), [7, 8]);
    let again = OperationRequest { supplied: own, ..sim.request(OperationKind::Bootstrap, 2) };
    assert!(sim.ask(again).await.unwrap().outcome.is_ok_and(|done| !done.changed));
    let others = supplied(wrapped(&sim, 9, Purpose::Storage).await, wrapped(&sim, 8, Purpose::Raft).await);
    let others = OperationRequest { supplied: others, ..sim.request(OperationKind::Bootstrap, 3) };
    let refused = sim.ask(others).await.unwrap().outcome;
    assert!(matches!(refused, Err(Rejection::BootstrappedOtherwise { .. })), "{refused:?}");
}

/// A second bootstrap can run if its request was validated before the first bootstrap ended.
#[tokio::test(start_paused = true)]
async fn a_second_bootstrap_without_supplied_keys_changes_nothing() {
    let sim = Sim::start(3);
    let first = sim.done(OperationKind::Bootstrap, 1).await.outcome.unwrap();
    let again = sim.done(OperationKind::Bootstrap, 2).await.outcome.unwrap();
    assert_eq!((again.changed, again.first), (false, first.first));
    assert_eq!(sim.control().keys.unretired().count(), 2);
}

#[tokio::test(start_paused = true)]
async fn invalid_supplied_keys_and_writers_are_refused() {
    let sim = Sim::start(3);
    let good = wrapped(&sim, 7, Purpose::Storage).await;
    let other_purpose = wrapped(&sim, 8, Purpose::Storage).await;
    let keys = |storage, raft| SuppliedValues { storage, raft, ..SuppliedValues::default() };
    let writer = |position, epoch| SuppliedValues {
        writers: vec![SuppliedWriter { node: node_id(position), epoch: LocalEpoch::new(epoch) }],
        ..SuppliedValues::default()
    };
    let cases = [
        ("this KEK cannot unwrap", keys(SuppliedKey::default(), other_purpose)),
        ("without its key id", keys(SuppliedKey { id: None, ..good.clone() }, SuppliedKey::default())),
        ("both supplied keys have id 7", keys(good.clone(), SuppliedKey { wrapped: None, ..good })),
        ("was named as a writer", writer(1, 3)),
        ("was named as a writer", writer(8, 0)),
    ];
    for (seed, (expected, supplied)) in cases.into_iter().enumerate() {
        let request = OperationRequest { supplied, ..sim.request(OperationKind::Bootstrap, seed as u8) };
        let (_, text) = sim.refusal(request).await;
        assert!(text.contains(expected), "{text}");
        assert_eq!(sim.control().stage, EncryptionStage::Cleartext);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_are_rejected_before_anything_is_proposed() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let proposed = sim.proposals();
    let view = sim.ops[0].cluster_view().await.unwrap();
    let validate =
        async |supplied| sim.ops[0].validate_supplied(&view, Some(Purpose::Storage), &supplied).await;
    let proposer = |position, epoch: Option<u16>| SuppliedValues {
        proposer: Some(SuppliedProposer { node: node_id(position), epoch: epoch.map(LocalEpoch::new) }),
        ..SuppliedValues::default()
    };
    let active = view.control.keys.active(Purpose::Storage);
    let key =
        |id, wrapped| SuppliedValues { storage: SuppliedKey { id, wrapped }, ..SuppliedValues::default() };
    assert_eq!(validate(proposer(1, None)).await, Ok(()));
    assert_eq!(validate(proposer(1, Some(0))).await, Ok(()));
    assert!(matches!(validate(proposer(8, None)).await, Err(SuppliedError::NotAMember(_))));
    assert!(matches!(validate(proposer(1, Some(3))).await, Err(SuppliedError::OtherEpoch { .. })));
    let used = validate(key(active, None)).await;
    assert!(matches!(used, Err(SuppliedError::Rejected(Rejection::KeyIdUsed { .. }))), "{used:?}");
    let (fresh, raft) = (wrapped(&sim, 9, Purpose::Storage).await, wrapped(&sim, 9, Purpose::Raft).await);
    assert_eq!(validate(key(fresh.id, fresh.wrapped.clone())).await, Ok(()));
    let foreign = validate(key(raft.id, raft.wrapped)).await;
    let Err(SuppliedError::Key(error)) = foreign else { panic!("{foreign:?}") };
    assert_eq!(error.reason().name(), "KekMismatch");
    sim.set_kek_outage(true);
    assert_eq!(validate(key(fresh.id, fresh.wrapped)).await, Ok(()), "a temporary problem is no error");
    assert_eq!(sim.proposals(), proposed);
}

#[tokio::test(start_paused = true)]
async fn a_key_id_cannot_be_reused() {
    let sim = Sim::start(3);
    let storage = wrapped(&sim, 7, Purpose::Storage).await;
    let supplied = SuppliedValues { storage: storage.clone(), ..SuppliedValues::default() };
    let request = OperationRequest { supplied: supplied.clone(), ..sim.request(OperationKind::Bootstrap, 1) };
    assert!(sim.ask(request).await.unwrap().outcome.is_ok());
    let rotation = OperationRequest { supplied, ..sim.rotation(Purpose::Storage, 2) };
    let refused = sim.ask(rotation).await.unwrap().outcome;
    assert_eq!(refused, Err(Rejection::KeyIdUsed { key: storage.id.unwrap() }));
    assert_eq!(sim.control().keys.iter().filter(|(_, row)| row.state == KeyState::Active).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn lagging_members_are_reported() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    sim.set(1, |node| node.stuck = true);
    drop(sim.ask(sim.rotation(Purpose::Raft, 2)).await);
    let first = sim.control().control_index.unwrap();
    let waiting = sim.ops[0].members_behind(first).await.unwrap();
    assert_eq!(waiting.len(), 1);
    assert_eq!((waiting[0].name, waiting[0].member.as_ref().unwrap().as_str()), ("NotApplied", "n2"));
    sim.set(1, |node| node.stuck = false);
    assert_eq!(sim.ops[0].members_behind(first).await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn the_cluster_version_is_raised_only_if_every_member_confirms_its_support() {
    let (sim, next) = (Sim::start(4), ClusterVersion(2));
    let upgrade = |position| sim.set(position, |node| node.versions = SupportedVersions::new(1, 2));
    (0..3).for_each(upgrade);
    sim.set(1, |node| node.down = true);
    let text = sim.ops[0].raise_version(next).await.unwrap_err().to_string();
    for part in ["n2: no answer", "n4: its build build-1 does not support cluster version 2"] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(sim.control().cluster_version, ClusterVersion::FIRST);
    upgrade(3);
    assert!(sim.ops[0].raise_version(next).await.is_err(), "n2 is still down");
    sim.set(1, |node| node.down = false);
    assert_eq!(sim.ops[0].raise_version(next).await, Ok(true));
    assert_eq!(sim.ops[0].raise_version(next).await, Ok(false));
    assert_eq!(sim.control().cluster_version, next);
}
