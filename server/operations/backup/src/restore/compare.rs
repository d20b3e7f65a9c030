//! The leader of a group compares its download with its store. A plan counts the differences, and a restore also writes
//! them.
//!
//! A restore compares with the values before its commit timestamp, so a repeated call has the same result.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_mvcc::LOST_VALUE;
use elastickv_mvcc::{RowKey, Selection};
use elastickv_repository::{BackupRow, ErrorKind, Result};
use elastickv_store::{Call, Group, Procedure, StoreError};
use elastickv_sys::task::in_place;
use elastickv_types::key_spaces::USERS;
use elastickv_types::{Span, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use super::apply::RestoreWriter;
use super::download::{Download, DownloadId};
use crate::cluster_rows::{check_owner, read_page};
use crate::copy::COPIES_IN_MEMORY;
use crate::formats::RowFormats;
use crate::retry::group_unavailable;
use crate::service::Backups;
use crate::state::KeyChanges;
use crate::target::BackupRef;

/// The store may have far more keys in a window than the backup.
const MAX_STORED_PAGES: usize = 16;

/// Compares the first keys of the request. Returns `None` if this node lacks the download.
pub(super) struct CompareRows(pub Arc<Backups>);

#[derive(Serialize, Deserialize)]
pub(super) struct CompareRequest {
    pub backup: BackupRef,
    pub download: DownloadId,
    pub spans: SpanSet,
    /// These replace the rows of the download.
    pub rows: Vec<BackupRow>,
    pub rules: RowRules,
    pub window_bytes: u64,
    /// `None` for a plan.
    pub writer: Option<RestoreWriter>,
}

/// See [`RestoreSelection`](elastickv_store::restore::RestoreSelection).
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RowRules {
    pub uncounted: SpanSet,
    pub keeps_access: SpanSet,
    /// If set, Redis rows must not depend on rows outside of these keys.
    pub allowed_references: Option<SpanSet>,
    pub must_be_empty: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Compared {
    pub finished: SpanSet,
    pub changes: KeyChanges,
    pub bytes: u64,
}

impl Procedure for CompareRows {
    const NAME: &'static str = "restore.compare";
    type Request = CompareRequest;
    type Response = Result<Option<Compared>>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        request: &CompareRequest,
    ) -> Result<Self::Response, StoreError> {
        group.wait_for_leadership().await?;
        let download = self.0.downloads.get(group.id(), &request.download);
        let mut download = download.lock().await;
        Ok(self.compare(group, &mut download, request).await.map_err(|error| match error.kind {
            ErrorKind::RestoreRefused => error,
            _ => self.0.here(error),
        }))
    }
}

impl CompareRows {
    async fn compare(
        &self,
        group: &Group,
        download: &mut Download,
        request: &CompareRequest,
    ) -> Result<Option<Compared>> {
        download.resume(&self.0, &request.backup, &request.download).await?;
        if !download.is_complete {
            return Ok(None);
        }
        let window_bytes = download.window_bytes(request.window_bytes);
        let memory_bytes = COPIES_IN_MEMORY * window_bytes as usize;
        // Blocked keys must not wait for other work, such as an upload to a target that hangs.
        let _memory = match request.writer {
            Some(_) => group.memory().record_background(memory_bytes),
            None => group.memory().wait_for_background(memory_bytes).await,
        };
        let start = request.spans.iter().next().map_or_default(|span| span.start.clone());
        let mut window = download.window(start, window_bytes);
        let spans = request.spans.intersection(&window.clone().into());
        let values = download.values(&self.0, (&request.backup, &request.download), &spans).await?;
        let Some(mut wanted) = values else { return Ok(None) };
        wanted.extend(
            request
                .rows
                .iter()
                .filter(|row| spans.contains(&row.key))
                .map(|row| (row.key.clone(), row.clone())),
        );
        // One page of the target can be much larger than the window.
        if let Some(end) = first_key_beyond(&wanted, 2 * window_bytes) {
            wanted.split_off(&end);
            window.end = end;
        }
        let spans = spans.intersection(&window.clone().into());
        let (at, now) = match request.writer {
            Some(writer) => (writer.commit_ts.previous(), writer.commit_ts),
            None => check_owner(group, &spans).map(|()| (Timestamp::MAX, self.0.now()))?,
        };
        let mut comparison = Comparison {
            formats: &*self.0.parts.formats,
            rules: &request.rules,
            now,
            changes: KeyChanges::default(),
        };
        let mut from = Bytes::new();
        for number in 1..=MAX_STORED_PAGES {
            let (stored, next) =
                read_page(group, &spans, Selection::ValuesToReplace { at, unexpired_at: now }, &from)?;
            let end = next.as_ref().map(|next| RowKey::decode(next)).transpose();
            let end = end.map_err(|reason| group_unavailable(group.id(), reason))?.map(|row| row.user_key);
            let later = end.as_ref().map_or_default(|end| wanted.split_off(end));
            let differences = in_place(|| comparison.of_page(stored, std::mem::replace(&mut wanted, later)))?;
            if let Some(writer) = request.writer {
                writer.write(group, &differences).await?;
            }
            let Some((next, end)) = next.zip(end) else { break };
            from = next;
            if number == MAX_STORED_PAGES {
                window.end = end;
            }
            tokio::task::yield_now().await;
        }
        let bytes = download.stored_bytes(&window);
        let finished = spans.intersection(&window.into());
        download.keep_pages_of(&request.spans.without(&finished));
        Ok(Some(Compared { finished, changes: comparison.changes, bytes }))
    }
}

/// The first key that has at least `limit` bytes of rows before it.
fn first_key_beyond(rows: &BTreeMap<Bytes, BackupRow>, limit: u64) -> Option<Bytes> {
    let mut bytes = 0;
    for (key, row) in rows {
        if bytes >= limit {
            return Some(key.clone());
        }
        bytes += row.bytes() as u64;
    }
    None
}

struct Comparison<'a> {
    formats: &'a dyn RowFormats,
    rules: &'a RowRules,
    now: Timestamp,
    changes: KeyChanges,
}

impl Comparison<'_> {
    /// Returns the rows to write.
    fn of_page(
        &mut self,
        stored: Vec<BackupRow>,
        mut wanted: BTreeMap<Bytes, BackupRow>,
    ) -> Result<Vec<BackupRow>> {
        let mut differences = Vec::new();
        for current in stored {
            let restored =
                wanted.remove(&current.key).unwrap_or_else(|| BackupRow::tombstone(current.key.clone()));
            differences.extend(self.of_row(&current, restored)?);
        }
        for (key, restored) in wanted {
            differences.extend(self.of_row(&BackupRow::tombstone(key), restored)?);
        }
        Ok(differences)
    }

    fn of_row(&mut self, current: &BackupRow, mut restored: BackupRow) -> Result<Option<BackupRow>> {
        if self.rules.must_be_empty && self.is_entry(current) {
            return Err(ErrorKind::RestoreRefused
                .with("there are already keys under the new name; choose another name"));
        }
        let is_lost = current.value.as_deref() == Some(LOST_VALUE);
        let absent = BackupRow::tombstone(current.key.clone());
        let current = if is_lost { &absent } else { current };
        self.check_reference(current)?;
        self.check_reference(&restored)?;
        if self.rules.keeps_access.contains(&restored.key)
            && let Some(value) = &mut restored.value
            && let Some(private) = self.formats.made_private(&restored.key, value, current.value.as_deref())
        {
            *value = private;
            self.changes.kept_private += 1;
        }
        let is_same =
            !is_lost && (&current.value, current.expire_at) == (&restored.value, restored.expire_at);
        match (self.is_entry(current), self.is_entry(&restored)) {
            (true, true) if is_same => self.changes.unchanged += 1,
            (true, true) => self.changes.changed += 1,
            (true, false) => self.changes.deleted += 1,
            (false, true) => self.changes.added += 1,
            (false, false) => {}
        }
        self.changes.rows += u64::from(!is_same);
        // The nodes load the users again only if their version row gets a new timestamp.
        Ok((!is_same || restored.key == USERS).then_some(restored))
    }

    fn is_entry(&self, BackupRow { key, value, expire_at, .. }: &BackupRow) -> bool {
        (*expire_at == 0 || *expire_at > self.now.unix_ms())
            && !self.rules.uncounted.contains(key)
            && value.as_ref().is_some_and(|value| self.formats.is_entry(key, value))
    }

    /// Fails if a Redis row depends on a row that the restore does not include.
    fn check_reference(&self, row: &BackupRow) -> Result<()> {
        let (Some(allowed), Some(value)) = (&self.rules.allowed_references, &row.value) else {
            return Ok(());
        };
        if self.formats.referenced_row(&row.key, value).is_some_and(|other| !allowed.contains(&other)) {
            let advice = if self.rules.must_be_empty {
                "choose another number, or restore all databases into a new cluster"
            } else {
                "restore both databases together"
            };
            return Err(ErrorKind::RestoreRefused.with(format!(
                "MOVE or SWAPDB has moved a large collection to or from another database; {advice}"
            )));
        }
        Ok(())
    }
}

/// The keys below `end`.
pub(super) fn below(end: &Bytes) -> SpanSet {
    Span { start: Bytes::new(), end: end.clone() }.into()
}
