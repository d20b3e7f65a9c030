//! What each member does for an erasure.

use std::num::NonZeroUsize;
use std::sync::{Arc, Weak};

use elastickv_fsm::Deletion;
use elastickv_mvcc::gc::{GcBudget, GcCursor};
use elastickv_mvcc::{ReadPins, RowReader};
use elastickv_ranges::{StoredRows, StoredRowsError};
use elastickv_store::{Call, Group, Procedure, StoreError};
use elastickv_types::key_spaces::{RESERVED_PREFIX, RESPONSE_TAG, tag_of};
use elastickv_types::{GroupId, Span, Timestamp};
use serde::{Deserialize, Serialize};

use crate::node::Node;

const STEP: GcBudget = GcBudget { rows: NonZeroUsize::new(10_000).unwrap(), bytes: 1 << 20 };

/// Searches all replicas of a member for versions from before a deletion.
pub(crate) struct FindRemains(pub Weak<Node>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SearchedReplicas {
    pub replicas: u64,
    pub at_ms: u64,
    /// The first group that still has such versions.
    pub remains_in: Option<GroupId>,
}

/// Removes deleted rows from the tables, snapshots and logs of all replicas of a member.
pub(crate) struct PurgeFiles(pub Weak<Node>);

pub(crate) fn register(node: &Arc<Node>) {
    node.store.register(Arc::new(FindRemains(Arc::downgrade(node))));
    node.store.register(Arc::new(PurgeFiles(Arc::downgrade(node))));
}

/// The list holds only ids, because a replica that is in use cannot be deleted.
fn hosted_groups(node: &Node) -> Vec<GroupId> {
    node.hosting.replicas().iter().map(|replica| replica.handle().id()).collect()
}

/// Whether a key of the span had a value at `at`, and still has that version.
async fn has_value(
    group: &Group,
    span: &Span,
    at: Timestamp,
    is_wanted: fn(&[u8]) -> bool,
) -> Result<bool, StoredRowsError> {
    let mut next = Some(span.start.clone());
    let mut is_found = false;
    while let Some(start) = next.filter(|_| !is_found) {
        let rest = Span { start, end: span.end.clone() };
        next = StoredRows::read(group, |stored| {
            let rows = RowReader { oldest: Timestamp::ZERO, ..stored.rows() };
            Ok(rows.live_keys(rest.keys(), at, STEP.rows.get(), |key, _| is_found |= is_wanted(&key))?)
        })?;
        tokio::task::yield_now().await;
    }
    Ok(is_found)
}

/// Whether garbage collection would remove a row if its watermark were `at`. Any key counts, because the resource may
/// have had other keys earlier.
async fn has_garbage(group: &Group, at: Timestamp) -> Result<bool, StoredRowsError> {
    let mut next = Some(GcCursor::start(ReadPins::new(at).watermark()));
    while let Some(cursor) = next {
        let step = StoredRows::read(group, |stored| Ok(stored.rows().collect(&cursor, STEP)?))?;
        if !step.deletions.is_empty() || step.undecryptable > 0 {
            return Ok(true);
        }
        next = step.cursor;
        tokio::task::yield_now().await;
    }
    Ok(false)
}

async fn has_remains(group: &Group, Deletion { at, spans }: &Deletion) -> Result<bool, StoredRowsError> {
    let is_data =
        |key: &[u8]| !elastickv_s3::restore::is_counter(key) && !elastickv_sqs::restore::is_watermark(key);
    for span in spans.iter() {
        if has_value(group, span, *at, is_data).await? {
            return Ok(true);
        }
    }
    // The response to a request can have values of any resource.
    let is_response = |key: &[u8]| tag_of(key) == Some(RESPONSE_TAG);
    Ok(has_value(group, &Span::with_prefix(RESERVED_PREFIX), *at, is_response).await?
        || has_garbage(group, *at).await?)
}

impl Procedure for FindRemains {
    const NAME: &'static str = "erasure.find-remains";
    type Request = Deletion;
    type Response = Result<SearchedReplicas, String>;

    async fn execute(&self, _: Call<'_>, deletion: &Deletion) -> Result<Self::Response, StoreError> {
        let node = self.0.upgrade().ok_or(StoreError::Stopping)?;
        let closed = node.closed_replicas(&node.hosting.replicas());
        if !closed.is_empty() {
            return Ok(Err(format!("these replicas are not running: {}", closed.join(", "))));
        }
        let mut searched = SearchedReplicas { replicas: 0, at_ms: 0, remains_in: None };
        for id in hosted_groups(&node) {
            let Some(replica) = node.hosting.replica(id) else { continue };
            match has_remains(&replica.group, deletion).await {
                Ok(false) => searched.replicas += 1,
                Ok(true) => return Ok(Ok(SearchedReplicas { remains_in: Some(id), ..searched })),
                Err(error) => return Ok(Err(format!("group {id}: {error}"))),
            }
        }
        Ok(Ok(SearchedReplicas { at_ms: node.wall_time().get(), ..searched }))
    }
}

impl Procedure for PurgeFiles {
    const NAME: &'static str = "erasure.purge-files";
    type Request = ();
    type Response = Result<(), String>;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<Self::Response, StoreError> {
        let node = self.0.upgrade().ok_or(StoreError::Stopping)?;
        for id in hosted_groups(&node) {
            let Some(replica) = node.hosting.replica(id) else { continue };
            let group = replica.handle();
            let purge = async {
                // A snapshot keeps the tables that it was taken from.
                group.erase_store(|| true).await?;
                group.erase_log().await?;
                group.erase_leftovers(false).await
            };
            if let Err(error) = purge.await {
                return Ok(Err(format!("group {id}: {error}")));
            }
        }
        Ok(Ok(()))
    }
}
