//! The part of a backup that runs on the leader of each group.
//!
//! The leader first *closes* the timestamp of the backup: it waits for all transactions that could still commit at or
//! below it. Otherwise, a backup could have a transaction in one group, but not in another. The leader then reads the
//! rows page by page, and writes them to the target itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::KeySet;
use elastickv_mvcc::{ChangedVersion, FeedLimits, RowError, RowKey, SelectedPage, Selection};
use elastickv_ranges::{StoredRows, StoredRowsError};
use elastickv_repository::{BackupError, BackupRow, ClockLead, DataObject, Digest, ErrorKind, Result};
use elastickv_store::{Call, Group, Procedure, StoreError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::in_place;
use elastickv_txn::{ReadAt, ReadFailure, below_prepared};
use elastickv_types::{ClockStep, Span, SpanSet, Timestamp};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::copy::COPIES_IN_MEMORY;
use crate::retry::group_unavailable;
use crate::service::Backups;
use crate::target::BackupRef;

/// A view of the store is open for one page.
pub(crate) const PAGE_BYTES: usize = 1 << 20;
const PAGE_ROWS: usize = 50_000;
/// A call ends after this time, even if it has found few rows.
const MAX_READ_TIME: Duration = Duration::from_secs(5);

pub(crate) fn register(backups: &Arc<Backups>) {
    backups.store().register(Arc::new(ExportRows(backups.clone())));
    backups.store().register(Arc::new(ReadClockJumps));
}

/// Reads the next rows of some keys, and writes them as one object.
pub(crate) struct ExportRows(pub Arc<Backups>);

#[derive(Serialize, Deserialize)]
pub(crate) struct ExportRequest {
    /// `None` if only the digest is wanted.
    pub backup: Option<BackupRef>,
    pub selection: Selection,
    pub spans: SpanSet,
    /// See [`CopyPart`](crate::increment::CopyPart).
    pub up_to: Timestamp,
    pub restore: Option<Timestamp>,
    /// The `next` of the previous response, or empty.
    pub from: Bytes,
    pub object_bytes: usize,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Exported {
    pub object: Option<DataObject>,
    pub digest: Option<Digest>,
    /// The keys that are done.
    pub finished: SpanSet,
    pub next: Option<Bytes>,
}

impl Procedure for ExportRows {
    const NAME: &'static str = "backup.export";
    type Request = ExportRequest;
    type Response = Result<Exported>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        request: &ExportRequest,
    ) -> Result<Self::Response, StoreError> {
        match close_timestamp(group, &request.spans, request.up_to).await {
            Err(error @ ReadFailure::Compacted { .. }) => {
                return Ok(Err(ErrorKind::VersionsCollected.with(error)));
            }
            closed => closed?,
        }
        Ok(self.export(group, request).await.map_err(|error| self.0.here(error)))
    }
}

impl ExportRows {
    async fn export(&self, group: &Group, request: &ExportRequest) -> Result<Exported> {
        let memory = group.memory().wait_for_background(COPIES_IN_MEMORY * request.object_bytes).await;
        let (rows, next) = read_rows(group, request).await?;
        memory.record(
            COPIES_IN_MEMORY * rows.iter().map(BackupRow::bytes).sum::<usize>() + size_of_val(&rows[..]),
        );
        let end = match &next {
            Some(row_key) => {
                RowKey::decode(row_key).map_err(|reason| group_unavailable(group.id(), reason))?.user_key
            }
            // An empty end means no upper bound.
            None => Bytes::new(),
        };
        let finished = request.spans.intersection(&SpanSet::from_iter([Span { start: Bytes::new(), end }]));
        let is_full_copy = matches!(request.selection, Selection::Values { .. });
        let digest = is_full_copy.then(|| in_place(|| Digest::of(&rows)));
        if !is_full_copy && next.is_none() {
            group.handle().recent_changes().keep_after(request.up_to);
        }
        let object = match request.backup.as_ref().filter(|_| !rows.is_empty()) {
            Some(reference) => Some(self.0.open(reference).await?.write_rows(&rows, is_full_copy).await?),
            None => None,
        };
        Ok(Exported { object, digest, finished, next })
    }
}

impl Backups {
    /// The error of a group that no longer has the versions after a timestamp. Groups that do not answer are skipped.
    pub(crate) async fn collected_versions(self: &Arc<Self>, after: Timestamp) -> Option<BackupError> {
        let procedure = ExportRows(self.clone());
        let no_keys = ExportRequest {
            backup: None,
            selection: Selection::Values { at: after, unexpired_at: after },
            spans: SpanSet::default(),
            up_to: after,
            restore: None,
            from: Bytes::new(),
            object_bytes: PAGE_BYTES,
        };
        let groups = self.store().groups().catalog().keys_by_group(&SpanSet::all()).into_keys();
        let answers =
            join_all(groups.map(|group| self.call(&procedure, group, &no_keys, MAX_READ_TIME))).await;
        answers.into_iter().filter_map(Result::err).find(|error| error.kind == ErrorKind::VersionsCollected)
    }
}

/// Waits until this node has all commits of the keys up to `at`. Later commits get higher timestamps.
async fn close_timestamp(group: &Group, spans: &SpanSet, at: Timestamp) -> Result<(), ReadFailure> {
    group.advance_time(at).await?;
    group.begin(ReadAt::Timestamp(at)).await?;
    group.handle().wait_for_acknowledged_writes().await?;
    let spans = Vec::from_iter(spans.iter().cloned());
    let skips_prepared = SafetyRule::BackupAfterPrepared.is_disabled();
    Ok(group
        .handle()
        .wait_for_state(|state| skips_prepared || below_prepared(state, &spans, at) == at)
        .await?)
}

/// Pauses for a third of the time, which leaves capacity for clients.
async fn read_rows(group: &Group, request: &ExportRequest) -> Result<(Vec<BackupRow>, Option<Bytes>)> {
    let ExportRequest { selection, spans, object_bytes, .. } = request;
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut from = request.from.clone();
    let began = Instant::now();
    loop {
        let page_began = Instant::now();
        let page = read(group, |stored| {
            // The keys must not have moved since the timestamp was closed.
            let ownership = &stored.state().ownership;
            let is_served = spans.iter().map(Span::keys).all(|keys| match request.restore {
                Some(id) => {
                    ownership.owned.covers(keys) && ownership.restore.as_ref().is_some_and(|it| it.id == id)
                }
                None => ownership.serves(KeySet::Span(keys)) && !ownership.is_restoring(keys),
            });
            let recent = group.handle().recent_changes();
            let limits = page_limits(object_bytes - bytes);
            Ok(is_served
                .then(|| stored.rows().select_recent(recent, spans, *selection, &from, limits))
                .transpose()?)
        })?;
        let SelectedPage { versions, bytes: page_bytes, next } =
            page.ok_or_else(|| group_unavailable(group.id(), "a range is moving or is being restored"))?;
        rows.extend(versions.into_iter().map(row));
        bytes += page_bytes;
        if next.is_some() {
            sleep(page_began.elapsed() / 2).await;
        }
        match next {
            Some(next) if bytes < *object_bytes && began.elapsed() < MAX_READ_TIME => from = next,
            next => return Ok((rows, next)),
        }
    }
}

pub(crate) fn page_limits(page_bytes: usize) -> FeedLimits {
    FeedLimits { page_bytes, scanned_rows: PAGE_ROWS, ..FeedLimits::default() }
}

pub(crate) fn row(ChangedVersion { key, version }: ChangedVersion) -> BackupRow {
    let value = (!version.tombstone).then_some(version.value);
    BackupRow { key, commit_ts: version.commit_ts, expire_at: version.expire_at, value }
}

/// Reads the store of a replica. If a row is damaged, another member becomes the leader and continues the work.
pub(crate) fn read<T>(
    group: &Group,
    read: impl FnOnce(&StoredRows) -> Result<T, StoredRowsError>,
) -> Result<T> {
    StoredRows::read(group, read).map_err(|error| -> BackupError {
        match &error {
            StoredRowsError::Rows(RowError::ReadTimestampCompacted { .. }) => {
                return ErrorKind::VersionsCollected.with(format!("group {}: {error}", group.id()));
            }
            // A new full backup does not need the version.
            StoredRowsError::Rows(RowError::Lost)
                if group.handle().replica().lost_rows().has_only_old_versions =>
            {
                return ErrorKind::VersionsCollected
                    .with(format!("group {}: an old version was lost to damage", group.id()));
            }
            // The other members have no copy either.
            StoredRowsError::Rows(RowError::Lost) => {}
            StoredRowsError::Rows(damage) if damage.is_damage() => group.handle().report_damaged_store(),
            _ => {}
        }
        group_unavailable(group.id(), error)
    })
}

/// Asks a member when its clock has jumped. A restore needs this to convert a wall time to a timestamp.
pub(crate) struct ReadClockJumps;

pub(crate) fn clock_jumps(group: &Group) -> (Vec<ClockLead>, Vec<ClockStep>) {
    let leads = group.clock().raises().into_iter().map(|(at_ms, by_ms)| ClockLead { at_ms, by_ms });
    (leads.collect(), group.clock().steps())
}

impl Procedure for ReadClockJumps {
    const NAME: &'static str = "backup.clock-jumps";
    type Request = ();
    type Response = (Vec<ClockLead>, Vec<ClockStep>);

    async fn execute(&self, Call { group, .. }: Call<'_>, (): &()) -> Result<Self::Response, StoreError> {
        Ok(clock_jumps(group))
    }
}
