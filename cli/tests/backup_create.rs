//! Tests `backup create` against a fake node that creates a snapshot but does not send it.

use crate::fake::{FakeBehaviour, FakeNode, FakeState};
use crate::program::RunWithJson;

#[test]
fn keeps_fetched_data_after_a_read_error() {
    let behaviour = FakeBehaviour::Refuses("SnapshotFailed");
    let node = FakeNode::start(FakeState { behaviour, ..Default::default() });
    let dir = tempfile::tempdir().unwrap();
    let document = node.admin("backup create").arg(dir.path().join("nightly")).fails_with(1, "EK-1602");
    assert!(document["error"]["try"].as_str().unwrap().ends_with("nightly --resume"), "{document}");
    let files: Vec<_> = dir.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(files, ["nightly.partial"]);

    // The time limit is long, because the node must build and read a snapshot of all its data.
    let [timeout]: [String; 1] = node.inspect(|state| state.prepare_timeouts.clone()).try_into().unwrap();
    let timeout_ms: u64 = timeout.strip_suffix('m').unwrap().parse().unwrap();
    assert!(timeout_ms > 3_600_000, "{timeout}");
}

#[test]
fn requests_a_new_snapshot_if_the_old_one_is_gone() {
    let behaviour = FakeBehaviour::Refuses("BackupGone");
    let node = FakeNode::start(FakeState { behaviour, ..Default::default() });
    let dir = tempfile::tempdir().unwrap();
    node.admin("backup create").arg(dir.path().join("nightly")).fails_with(1, "EK-1602");
    assert_eq!(node.inspect(|state| state.prepare_timeouts.len()), 5);
}
