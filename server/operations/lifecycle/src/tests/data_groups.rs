//! Tests of operations in a cluster with a data group.

use elastickv_fsm::{CatalogReplica, DataGroup, PlacementSettings, ReplicaState};

use super::retiring::{counts, refusal, replaced, retirement};
use super::*;

/// Gives each voter a replica of group 2.
fn add_data_group(sim: &Sim) {
    let replica = CatalogReplica { id: ReplicaId::new(1), state: ReplicaState::Active };
    let group = DataGroup { replicas: (0..3).map(|at| (node_id(at), replica)).collect(), ranges: 0 };
    sim.set_voters(|node| {
        let catalog = Arc::make_mut(&mut node.state.catalog);
        catalog.placement =
            Some(PlacementSettings { replicas: 3, range_bytes: 1, dead_after_ms: 1, paused: false });
        catalog.groups.insert(GroupId::CONTROL.next(), group.clone());
        node.data = vec![facts::replica(2)];
    });
}

/// Starts an operation that must not end. Returns what it waits for.
async fn waiting(sim: &Sim, request: OperationRequest) -> Vec<String> {
    sim.ops[0].begin(request).await.unwrap();
    sleep_secs(5).await;
    assert!(sim.control().running.is_some());
    sim.ops[0].progress().borrow().waiting.iter().map(|reason| reason.text.clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn the_raft_cutover_ends_only_when_every_data_group_has_followed() {
    let sim = Sim::after(OperationKind::EnableStorage, 3).await;
    add_data_group(&sim);
    let request = sim.request(OperationKind::EnableRaft, 2);
    assert_eq!(waiting(&sim, request.clone()).await, ["group 2: its log is not encrypted yet"]);
    sim.set(1, |node| node.data[0].cutover = Some(LogIndex::new(7)));
    assert!(sim.ask(request).await.unwrap().outcome.unwrap().changed);
}

#[tokio::test(start_paused = true)]
async fn the_storage_cutover_ends_only_when_it_is_in_effect_on_every_member() {
    let sim = Sim::after(OperationKind::Bootstrap, 3).await;
    add_data_group(&sim);
    sim.set(2, |node| node.key_version = Some(LogIndex::new(1)));
    let request = sim.request(OperationKind::EnableStorage, 2);
    let reasons = waiting(&sim, request.clone()).await;
    let cutover = sim.control().stage.storage().unwrap();
    assert_eq!(reasons, [format!("it has not applied index {cutover} of the control group")]);
    sim.set(2, |node| node.key_version = None);
    assert_eq!(sim.ask(request).await.unwrap().outcome.unwrap().first, cutover);
}

#[tokio::test(start_paused = true)]
async fn a_replica_blocks_a_storage_key_unless_it_is_newer_than_the_closing() {
    let (sim, old) = replaced(Purpose::Storage).await;
    add_data_group(&sim);
    drop(refusal(&sim, old, 4).await);
    counts(&sim, old, 0);
    let KeyState::Closed { at: closed } = sim.control().keys.get(old).unwrap().state else {
        panic!("not closed")
    };
    let before = LogIndex::new(closed.get() - 1);
    sim.set(0, |node| node.data[0].is_empty = true);
    sim.set(1, |node| node.data[0].rows_key_version = closed);
    sim.set(2, |node| node.data[0].rows_key_version = before);
    let text = refusal(&sim, old, 5).await;
    assert_eq!(text, "n3: its values have not been counted since its last start or snapshot (group 2)");
    sim.set(2, |node| node.data[0].counted = Some(facts::count(closed, [])));
    sim.set(0, |node| node.data[0].snapshot_key_version = Some(before));
    let text = refusal(&sim, old, 6).await;
    assert!(text.starts_with(&format!("n1: it has a snapshot from key version {before}")), "{text}");
    sim.set(0, |node| node.data[0].snapshot_key_version = Some(closed));
    sim.ask(retirement(&sim, old, 7)).await.unwrap().outcome.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_group_is_compared_with_its_own_last_entry_under_a_raft_key() {
    let (sim, old) = replaced(Purpose::Raft).await;
    drop(refusal(&sim, old, 4).await);
    let after_last = sim.state(0).raft.last_encrypted[&old].next();
    sim.set_voters(|node| (node.first_log, node.snapshot) = (after_last, Some(after_last)));
    add_data_group(&sim);
    let request = retirement(&sim, old, 5);
    assert_eq!(
        waiting(&sim, request.clone()).await,
        [format!("group 2: it still accepts entries under key {old}")]
    );
    let purge = |node: &mut SimNode| {
        (node.data[0].first_log, node.data[0].snapshot) = (LogIndex::new(901), Some(LogIndex::new(901)));
    };
    sim.set_voters(|node| node.data[0].floor = [old].into());
    sim.set(0, |node| node.data[0].last_encrypted = [(old, LogIndex::new(900))].into());
    (0..2).for_each(|position| sim.set(position, purge));
    let (_, text) = sim.refusal(request).await;
    assert!(text.starts_with("n3: its log starts at index 1, but must start after 900"), "{text}");
    sim.set(2, purge);
    sim.ask(retirement(&sim, old, 6)).await.unwrap().outcome.unwrap();
}

#[tokio::test(start_paused = true)]
async fn reports_are_not_confirmed_if_a_replica_got_its_data_meanwhile() {
    let sim = Sim::after(OperationKind::EnableStorage, 3).await;
    add_data_group(&sim);
    sim.set(2, |node| node.data[0].is_empty = true);
    let (operations, request) = (sim.operations(0), CapabilityRequest::default());
    let (view, first) = operations.ask_all_members().await.unwrap();
    assert!(operations.confirm_reports(&view, &request, &first).await.is_some());
    sim.set(2, |node| node.data[0].is_empty = false);
    assert!(operations.confirm_reports(&view, &request, &first).await.is_none());
}
