//! Reads a few current rows, such as definitions, even while a restore or a recovery keeps clients away from them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_mvcc::{RowReader, Selection};
use elastickv_ranges::StoredRows;
use elastickv_repository::{BackupError, BackupRow, ErrorKind, Result};
use elastickv_store::restore::{RowMap, RowSource, SelectError, SelectResult};
use elastickv_store::{Call, Group, Procedure, Row, StoreError};
use elastickv_txn::ReadFailure;
use elastickv_types::{Span, SpanSet, Timestamp};
use futures_util::future::BoxFuture;

use crate::export::{PAGE_BYTES, page_limits, read, row};
use crate::retry::{group_unavailable, retry};
use crate::service::Backups;

const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Rows, and the row key at which the next page begins.
pub(crate) type RowPage = (Vec<BackupRow>, Option<Bytes>);

pub(crate) fn register(backups: &Backups) {
    backups.store().register(Arc::new(ReadPage));
}

/// Garbage collection pauses during a restore, so versions below the oldest readable timestamp are still there.
pub(crate) fn all_rows(stored: &StoredRows) -> RowReader<'_> {
    RowReader { oldest: Timestamp::ZERO, ..stored.rows() }
}

pub(crate) fn read_page(
    group: &Group,
    spans: &SpanSet,
    selection: Selection,
    from: &Bytes,
) -> Result<RowPage> {
    let page = read(group, |stored| {
        // The group may still have rows of keys that have moved away.
        let spans = spans.without(&stored.state().ownership.garbage);
        Ok(all_rows(stored).select(&spans, selection, from, page_limits(PAGE_BYTES))?)
    })?;
    Ok((page.versions.into_iter().map(row).collect(), page.next))
}

pub(crate) fn check_owner(group: &Group, spans: &SpanSet) -> Result<()> {
    let is_owner = group.handle().with_state(|state| spans.without(&state.ownership.owned).is_empty());
    if is_owner { Ok(()) } else { Err(group_unavailable(group.id(), "a range is moving")) }
}

pub(crate) fn row_map(rows: impl IntoIterator<Item = BackupRow>) -> RowMap {
    let pair = |BackupRow { key, value, expire_at, .. }| {
        Some((key, Row { value: value?, expire_at: (expire_at > 0).then_some(expire_at) }))
    };
    rows.into_iter().filter_map(pair).collect()
}

pub(crate) fn source_error(error: BackupError) -> SelectError {
    SelectError::Source(error.into())
}

pub(crate) fn backup_error(error: SelectError) -> BackupError {
    match &error {
        SelectError::Source(cause) => cause.downcast_ref().cloned(),
        _ => None,
    }
    .unwrap_or_else(|| ErrorKind::RestoreRefused.with(error))
}

struct ReadPage;

impl Procedure for ReadPage {
    const NAME: &'static str = "backup.read-page";
    type Request = (SpanSet, Selection, Bytes);
    type Response = Result<RowPage>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (spans, selection, from): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        group.handle().wait_for_acknowledged_writes().await.map_err(ReadFailure::from)?;
        Ok(check_owner(group, spans).and_then(|()| read_page(group, spans, *selection, from)))
    }
}

pub(crate) struct ClusterRows<'a> {
    pub backups: &'a Backups,
    pub selection: Selection,
}

impl ClusterRows<'_> {
    pub async fn has_rows(&self, spans: &SpanSet) -> Result<bool> {
        Ok(!retry(READ_TIMEOUT, || self.try_read(spans.clone(), 1)).await?.is_empty())
    }

    /// Reads no further page once it has `enough` rows.
    async fn try_read(&self, spans: SpanSet, enough: usize) -> Result<RowMap> {
        let mut rows = RowMap::new();
        for (group, spans) in self.backups.store().groups().catalog().keys_by_group(&spans) {
            let mut next = Some(Bytes::new());
            while let Some(from) = next.filter(|_| rows.len() < enough) {
                let page;
                (page, next) = self
                    .backups
                    .call(&ReadPage, group, &(spans.clone(), self.selection, from), READ_TIMEOUT)
                    .await?;
                rows.extend(row_map(page));
            }
        }
        Ok(rows)
    }
}

impl RowSource for ClusterRows<'_> {
    fn read(&self, span: Span) -> BoxFuture<'_, SelectResult<RowMap>> {
        Box::pin(async move {
            retry(READ_TIMEOUT, || self.try_read(span.clone().into(), usize::MAX)).await.map_err(source_error)
        })
    }
}

impl Backups {
    pub(crate) fn newest_values(&self) -> Selection {
        Selection::Values { at: Timestamp::MAX, unexpired_at: self.now() }
    }

    pub(crate) async fn current_value(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let rows: &dyn RowSource = &ClusterRows { backups: self, selection: self.newest_values() };
        rows.value(key).await.map_err(backup_error)
    }
}
