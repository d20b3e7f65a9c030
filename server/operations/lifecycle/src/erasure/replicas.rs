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

use crate::KeyDriver;

const STEP: GcBudget = GcBudget { rows: NonZeroUsize::new(10_000).unwrap(), bytes: 1 << 20 };

/// Searches all replicas of a member for versions from before a deletion.
pub(super) struct FindRemains(pub Weak<KeyDriver>);

#[derive(Debug, Serialize, Deserialize)]
pub struct SearchedReplicas {
    pub replicas: u64,
    pub at_ms: u64,
    /// The first group that still has such versions.
    pub remains_in: Option<GroupId>,
}

/// Removes deleted rows from the tables, snapshots and logs of all replicas of a member.
pub(super) struct PurgeFiles(pub Weak<KeyDriver>);

/// Whether a key of the span had a value at `at`, and still has that version.
async fn has_value(
    group: &Group,
    span: &Span,
    at: Timestamp,
    is_wanted: impl Fn(&[u8]) -> bool,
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

impl KeyDriver {
    pub(crate) fn register_erasure_procedures(&self) {
        self.store.register(Arc::new(FindRemains(self.me.clone())));
        self.store.register(Arc::new(PurgeFiles(self.me.clone())));
    }

    /// Holds only one replica at a time, because a replica that is in use cannot be deleted.
    fn own_replicas(&self) -> impl Iterator<Item = Arc<Group>> {
        let ids = Vec::from_iter(self.store.groups().all().iter().map(|group| group.id()));
        ids.into_iter().filter_map(|id| self.store.groups().by_id(id))
    }

    async fn has_remains(
        &self,
        group: &Group,
        Deletion { at, spans }: &Deletion,
    ) -> Result<bool, StoredRowsError> {
        for span in spans.iter() {
            if has_value(group, span, *at, |key| !self.host.outlives_deletions(key)).await? {
                return Ok(true);
            }
        }
        // The response to a request can have values of any resource.
        let is_response = |key: &[u8]| tag_of(key) == Some(RESPONSE_TAG);
        Ok(has_value(group, &Span::with_prefix(RESERVED_PREFIX), *at, is_response).await?
            || has_garbage(group, *at).await?)
    }

    async fn search_own_replicas(&self, deletion: &Deletion) -> Result<SearchedReplicas, String> {
        let closed = self.host.closed_replicas();
        if !closed.is_empty() {
            return Err(format!("these replicas are not running: {}", closed.join(", ")));
        }
        let mut searched = SearchedReplicas { replicas: 0, at_ms: 0, remains_in: None };
        for replica in self.own_replicas() {
            let id = replica.id();
            if self.has_remains(&replica, deletion).await.map_err(|error| format!("group {id}: {error}"))? {
                return Ok(SearchedReplicas { remains_in: Some(id), ..searched });
            }
            searched.replicas += 1;
        }
        Ok(SearchedReplicas { at_ms: self.wall_time().get(), ..searched })
    }

    async fn purge_own_files(&self) -> Result<(), String> {
        for replica in self.own_replicas() {
            let group = replica.handle();
            let purge = async {
                // A snapshot keeps the tables that it was taken from.
                group.erase_store(|| true).await?;
                group.erase_log().await?;
                group.erase_leftovers(false).await
            };
            purge.await.map_err(|error| format!("group {}: {error}", group.id()))?;
        }
        Ok(())
    }
}

impl Procedure for FindRemains {
    const NAME: &'static str = "erasure.find-remains";
    type Request = Deletion;
    type Response = Result<SearchedReplicas, String>;

    async fn execute(&self, _: Call<'_>, deletion: &Deletion) -> Result<Self::Response, StoreError> {
        Ok(self.0.upgrade().ok_or(StoreError::Stopping)?.search_own_replicas(deletion).await)
    }
}

impl Procedure for PurgeFiles {
    const NAME: &'static str = "erasure.purge-files";
    type Request = ();
    type Response = Result<(), String>;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<Self::Response, StoreError> {
        Ok(self.0.upgrade().ok_or(StoreError::Stopping)?.purge_own_files().await)
    }
}
