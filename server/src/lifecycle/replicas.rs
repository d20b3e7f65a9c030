//! Row counts, rewrites and reports over all replicas of this node.

use std::num::NonZeroU64;
use std::sync::Arc;

use elastickv_consensus::{GroupWaitReason, RewriteError};
use elastickv_keyring::KeyLookupError;
use elastickv_lifecycle::{JobPart, RowCount, RowCountError};
use elastickv_proto::v1;
use elastickv_types::{KeyId, LogIndex};

use crate::convert::{encryption, index};
use crate::hosting::HostedReplica;
use crate::node::Node;

/// The reports of all replicas, and their progress in the rewrite job.
pub(super) struct ReplicaFacts {
    pub groups: Vec<v1::MemberGroup>,
    pub closed: Vec<String>,
    pub rewrite: Option<JobPart>,
}

impl ReplicaFacts {
    pub fn of(node: &Node) -> Self {
        elastickv_sys::task::in_place(|| Self::read(node))
    }

    /// Lists directories and reads the heads of snapshots.
    fn read(node: &Node) -> Self {
        let replicas = node.hosting.replicas();
        let closed = node.closed_replicas(&replicas);
        let mut rewrite = total_part(&replicas);
        if let Some(part) = rewrite.as_mut().filter(|part| part.done && !closed.is_empty()) {
            let text = format!("replicas that are not running: {}", closed.join(", "));
            (part.done, part.waiting) = (false, Some(("Leftovers".to_owned(), text, node.clock.unix_ms())));
        }
        Self { groups: replicas.iter().map(|replica| report(replica)).collect(), closed, rewrite }
    }
}

fn report(replica: &HostedReplica) -> v1::MemberGroup {
    let group = replica.handle();
    // Read `building` before `status`. If a snapshot finishes in between, it still appears in one of the two values. In
    // the opposite order, it would appear in neither.
    let building = group.building_snapshot();
    let (status, applied) = (group.status(), group.applied());
    // Read `sent` after `status`. Any later transfer sends the snapshot in `status` or a newer snapshot.
    let sent = group.oldest_sent_snapshot();
    let key_index = |(key, at): (&KeyId, &LogIndex)| v1::KeyIndex { key_id: key.get(), index: at.get() };
    let common = v1::MemberGroup {
        group_id: group.id().get(),
        applied_index: index(applied.last),
        first_log_index: status.first_log_index.get(),
        snapshot_index: index(status.snapshot),
        cutover_index: applied.state.raft.cutover.map(LogIndex::get),
        waits_for_key: match status.waiting {
            Some(GroupWaitReason::Key(KeyLookupError::NotUnwrapped { key, .. })) => Some(key.get()),
            _ => None,
        },
        counted: replica.row_counter.last().as_ref().map(encryption::count),
        files: group.last_file_counts().as_ref().map(encryption::file_counts),
        leftovers: group.leftovers(),
        last_encrypted: applied.state.raft.last_encrypted.iter().map(key_index).collect(),
        floor: applied.state.raft.floor.iter().map(key_index).collect(),
        rewrite: replica.rewriter.part().as_ref().map(encryption::part),
        ..v1::MemberGroup::default()
    };
    // An installation raises this version only after it has marked the open reads as older. So read it first.
    let rows_key_version = group.replica().generation_key_version().get();
    let older_reads = group.replica().reads_before_scan_end() as u64;
    if replica.id.is_none() {
        let building_snapshot_index = building.into_iter().chain(sent).min().map(LogIndex::get);
        return v1::MemberGroup { building_snapshot_index, older_reads, ..common };
    }
    let snapshot_key_version = group.snapshot_key_version().map(LogIndex::get);
    v1::MemberGroup {
        empty: is_empty(replica),
        snapshot_key_version,
        rows_key_version,
        older_reads,
        ..common
    }
}

fn is_empty(replica: &HostedReplica) -> bool {
    let status = replica.handle().status();
    replica.id.is_some() && status.applied.is_none() && status.last_log.is_none()
}

/// The progress of all replicas in the rewrite job.
pub fn rewrite_part(node: &Node) -> Option<JobPart> {
    total_part(&node.hosting.replicas())
}

fn total_part(replicas: &[Arc<HostedReplica>]) -> Option<JobPart> {
    let (control, data) = replicas.split_first()?;
    let mut total = control.rewriter.part()?;
    for replica in data.iter().filter(|it| !is_empty(it) || it.handle().snapshot_key_version().is_some()) {
        total.add(replica.handle().id(), &replica.rewriter.part()?);
    }
    Some(total)
}

/// The sum of the last row counts that are still valid.
pub fn last_row_count(node: &Node) -> Option<RowCount> {
    node.hosting.replicas().iter().filter_map(|replica| replica.row_counter.last()).reduce(RowCount::merge)
}

/// Counts the rows of one replica after the other. Passes the number of rows counted so far to `on_progress`.
pub(crate) async fn count_rows(
    node: &Node,
    rate: Option<NonZeroU64>,
    on_progress: impl Fn(u64) + Send + Sync,
) -> Result<RowCount, RowCountError> {
    let mut total = node.hosting.control().row_counter.count(rate, &on_progress).await?;
    // The list holds only ids, because a replica that is in use cannot be deleted.
    let groups: Vec<_> =
        node.hosting.replicas().iter().skip(1).map(|replica| replica.handle().id()).collect();
    for group in groups {
        while let Some(replica) = node.hosting.replica(group) {
            let before = total.rows;
            match replica.row_counter.count(rate, |rows| on_progress(before + rows)).await {
                Ok(count) => {
                    total = total.merge(count);
                    break;
                }
                Err(RowCountError::Rewrite(RewriteError::GenerationChanged)) => {}
                Err(_) if node.hosting.replica(group).is_none() => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(total)
}
