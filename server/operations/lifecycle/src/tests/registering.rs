//! Tests of the registration of writers and the admission of nodes.

use super::*;

#[tokio::test(start_paused = true)]
async fn registration_is_idempotent_and_epochs_never_go_back() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let key = sim.active(Purpose::Storage);
    let row = |epoch, token| {
        [RequestedRegistration { key, epoch: LocalEpoch::new(epoch), token: LoadToken::new(token) }]
    };
    let first = sim.ops[0].register(node_id(1), &row(1, 7)).await.unwrap();
    assert!(first.at.is_some());
    let proposed = sim.proposals();
    assert_eq!(sim.ops[0].register(node_id(1), &row(1, 7)).await.unwrap(), RegistrationOutcome { at: None });
    assert_eq!(sim.proposals(), proposed, "an existing registration is not proposed again");
    for (epoch, token) in [(1, 8), (0, 7)] {
        let refused = sim.ops[0].register(node_id(1), &row(epoch, token)).await;
        let Err(RegisterError::Rejected(Rejection::LocalEpochRollback { .. })) = refused else {
            panic!("{refused:?}");
        };
    }
}

#[tokio::test(start_paused = true)]
async fn a_registration_with_a_lost_response_can_be_repeated() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let key = sim.active(Purpose::Raft);
    for (epoch, fault) in [(1, Fault::AnswerLost), (2, Fault::Discarded)] {
        let rows = [RequestedRegistration { key, epoch: LocalEpoch::new(epoch), token: LoadToken::new(7) }];
        sim.inner.lock().leader = 0;
        sim.fail(0, fault);
        let lost = sim.ops[0].register(node_id(1), &rows).await;
        assert!(matches!(lost, Err(RegisterError::Propose(_))), "another node leads: {lost:?}");
        sim.ops[1].register(node_id(1), &rows).await.unwrap();
        assert_eq!(sim.control().writers.of(key, node_id(1)).unwrap().epoch, LocalEpoch::new(epoch));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_is_checked_and_registered_before_it_becomes_a_member() {
    let sim = Sim::start(4);
    let candidate = member(3);
    sim.set(3, |node| node.keks = None);
    sim.ops[0].admit(&candidate).await.unwrap();
    assert_eq!(sim.proposals(), 0, "without keys, every node can join");
    let keks = sim.inner.lock().nodes[0].keks.clone();
    sim.set(3, |node| node.keks = keks.clone());
    sim.done(OperationKind::Bootstrap, 1).await;
    sim.ask(sim.rotation(Purpose::Raft, 2)).await.unwrap().outcome.unwrap();
    // Reset the node, as if it were not a member yet.
    sim.set(3, |node| {
        node.state = elastickv_fsm::GroupState::new(GroupId::CONTROL);
        node.stuck = true;
        node.token = LoadToken::new(77);
    });
    let wrong_keks = Some(Keks::new(TestKek::open(9, &Arc::default()), None));
    for (keks, problem) in [(None, "encryption"), (wrong_keks, "test key")] {
        sim.set(3, |node| node.keks = keks);
        let refused = sim.ops[0].admit(&candidate).await.unwrap_err();
        assert!(matches!(refused, AdmitError::NotCapable(_)), "{refused:?}");
        assert!(refused.to_string().contains(problem), "{refused}");
    }
    sim.set(3, |node| node.down = true);
    let refused = sim.ops[0].admit(&candidate).await.unwrap_err();
    assert!(matches!(refused, AdmitError::NotReady(_)), "{refused:?}");
    assert!(refused.to_string().contains("connection refused"), "{refused}");
    sim.set(3, |node| (node.keks, node.down) = (keks, false));
    sim.ops[0].admit(&candidate).await.unwrap();
    let control = sim.control();
    for (key, _) in control.keys.unretired() {
        let row = control.writers.of(key, node_id(3)).unwrap();
        assert_eq!((row.epoch, row.token), (LocalEpoch::new(1), LoadToken::new(77)), "epoch 0 is in use");
    }
    let proposed = sim.proposals();
    sim.ops[0].admit(&candidate).await.unwrap();
    assert_eq!(sim.proposals(), proposed);
}

#[tokio::test(start_paused = true)]
async fn manual_registration_uses_only_the_answer_of_the_node() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    let key = sim.active(Purpose::Storage);
    sim.set(1, |node| (node.epoch, node.token) = (LocalEpoch::new(4), LoadToken::new(9)));
    let wrong = sim.ops[0].register_manually(node_id(1), key, Some(LocalEpoch::new(5))).await;
    assert!(matches!(wrong, Err(RegisterError::OtherEpoch { .. })), "{wrong:?}");
    let (epoch, registered) = sim.ops[0].register_manually(node_id(1), key, None).await.unwrap();
    assert_eq!((epoch, registered.at.is_some()), (LocalEpoch::new(4), true));
    sim.set(1, |node| node.down = true);
    let unreachable = sim.ops[0].register_manually(node_id(1), key, None).await;
    assert!(matches!(unreachable, Err(RegisterError::NoAnswer { .. })), "{unreachable:?}");
    let non_member = sim.ops[0].register_manually(node_id(7), key, None).await;
    assert!(matches!(non_member, Err(RegisterError::NotAMember(_))), "{non_member:?}");
}
