//! A write that has read the values of an uncommitted write commits only after it (ADR 117).

use bytes::Bytes;
use elastickv_fsm::ReadSet;
use elastickv_txn::*;
use elastickv_types::{RequestId, Timestamp};

use crate::support::*;

/// Sets `result`, after it has read `inherited` from the predecessor, and `stored` from a snapshot.
fn successor(predecessor: RequestId, snapshot: Timestamp) -> WriteRequest {
    let mut reads = ReadSet::builder(snapshot).unwrap();
    reads.key(b"stored").unwrap();
    reads.predecessor(predecessor, &[Bytes::from("inherited")]).unwrap();
    WriteRequest { reads: Some(reads.build()), ..put("result", "1") }
}

#[tokio::test(start_paused = true)]
async fn a_successor_commits_only_if_all_that_it_has_read_is_current() {
    // A foreign write comes between the predecessor and its successor.
    let cases =
        [(true, "other", true), (false, "other", false), (true, "inherited", false), (true, "stored", false)];
    for (predecessor_commits, foreign_key, successor_commits) in cases {
        let cluster = InProcessCluster::one().await;
        let group = cluster.coordinator();
        let snapshot = group.write(put("stored", "0")).await.unwrap().commit_ts;
        let request = request_id(1, START_MS);
        if predecessor_commits {
            group.write(WriteRequest { request_id: Some(request), ..put("inherited", "1") }).await.unwrap();
        }
        group.write(put(foreign_key, "2")).await.unwrap();
        let result = group.write(successor(request, snapshot)).await;
        assert_eq!(matches!(result, Err(WriteError::Conflict { .. })), !successor_commits, "{foreign_key}");
        assert_eq!(newest(group, "result").await.is_some(), successor_commits, "{foreign_key}");
    }
}
