use std::path::Path;

use elastickv_engine::Engine;
use elastickv_engine::model::ModelEngine;
use elastickv_fsm::PlannedAction;
use elastickv_test_support::memory_files::MemoryFiles;
use elastickv_test_support::random::SeededRandom;
use elastickv_types::GroupId;
use tokio::sync::watch;

use super::*;
use crate::tests::{log_id, open_replica, put_raw};

const GROUP: GroupId = GroupId::CONTROL;

fn state_machine(engine: &Arc<ModelEngine>) -> StateMachine {
    let files: elastickv_sys::files::SharedFiles = MemoryFiles::shared();
    let dir = Path::new("/group");
    let replica = open_replica(GROUP, engine.clone(), NodeKeys::none());
    let snapshots = Snapshots::open(GROUP, &dir.join("snapshots"), files.clone(), SeededRandom::shared(1), 0);
    let log = Log::open(files, &dir.join("log"), GROUP, elastickv_log::LogOptions::default()).unwrap();
    StateMachine {
        replica: Arc::new(replica),
        snapshots: Arc::new(snapshots.unwrap()),
        durable_end: watch::channel(LogIndex::new(u64::MAX)).1,
        log,
        rules: PlanningRules::default(),
        versions: SupportedVersions::of_this_build(),
        stopwatch: Stopwatch::disabled(),
    }
}

/// The node in this test has no keys. So `flush` fails exactly when it tries to write the sidecar.
#[tokio::test(flavor = "multi_thread")]
async fn earlier_writes_are_durable_before_the_sidecar_can_drop_a_key() {
    let engine = Arc::new(ModelEngine::default());
    let mut machine = state_machine(&engine);
    let replica = machine.replica.clone();
    engine.persist().unwrap();
    // Write a row without making it durable, as a rewrite does.
    put_raw(&replica, "row", "under the new key");
    assert_eq!(engine.unpersisted(), 1);
    let mut pending = PendingBatch::begin(&replica, machine.rules).unwrap();
    pending.batch.perform(vec![PlannedAction::WriteSidecar]).unwrap();
    pending.mark_applied(log_id(1, 0), None, ApplyResult::default());
    let stopped = machine.flush(pending).await.unwrap_err().to_string();
    assert!(stopped.contains("was started without encryption"), "{stopped}");
    assert_eq!(engine.unpersisted(), 0, "after a power failure, the row would need the dropped key again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_stops_before_it_stores_an_unsupported_cluster_version() {
    use elastickv_fsm::{ClusterVersion, encode_payload};
    use elastickv_types::Term;

    let id = |index| LogId::new(Term::new(1), LogIndex::new(index));
    let payload = encode_payload(&Command::RaiseVersion { to: ClusterVersion(2), membership: id(0) });
    for (newest, is_supported) in [(1, false), (2, true)] {
        let mut machine = state_machine(&Arc::new(ModelEngine::default()));
        machine.versions = SupportedVersions::new(1, newest);
        let replica = machine.replica.clone();
        let mut pending = PendingBatch::begin(&replica, machine.rules).unwrap();
        pending.add_membership(id(0), &Membership::default());
        pending.mark_applied(id(0), None, ApplyResult::default());
        let payload = EntryPayload::Normal(convert::Proposal(payload.clone()));
        let entry = RaftEntry { log_id: convert::raft_log_id(id(1)), payload };
        let error = machine.add(&mut pending, entry, None).await.err();
        assert_eq!(error.is_none(), is_supported, "{error:?}");
        assert!(error.is_none_or(|error| error.to_string().contains("does not support cluster version 2")));
    }
}
