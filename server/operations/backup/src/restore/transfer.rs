//! The leader of the control group tells each group what to download and to compare.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use elastickv_repository::{BackupRow, Extent, Result};
use elastickv_store::restore::RestoreSelection;
use elastickv_types::{GroupId, SpanSet};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::apply::RestoreWriter;
use super::compare::{CompareRequest, CompareRows, RowRules, below};
use super::download::{DownloadId, DownloadRequest, DownloadRows};
use super::select::RestoreScope;
use super::source::RestoreSource;
use super::{STEP_TIMEOUT, WRITE_TIMEOUT};
use crate::copy::step_bytes;
use crate::export::PAGE_BYTES;
use crate::jobs::{Activity, CopyProgress};
use crate::retry::{Retries, retry};
use crate::service::Backups;
use crate::state::ComparedKeys;

const MAX_BATCH_EXTENTS: usize = 256;
/// Limits the memory of the downloads.
const GROUPS_PER_MEMBER: usize = 2;

pub(super) type KeysByGroup = BTreeMap<GroupId, SpanSet>;

pub(super) struct RowTransfer<'a> {
    pub backups: &'a Arc<Backups>,
    pub source: &'a RestoreSource,
    pub scope: &'a RestoreScope,
    pub selection: &'a RestoreSelection,
    pub progress: &'a CopyProgress,
    pub rate: Option<NonZeroU64>,
}

impl RowTransfer<'_> {
    /// The size of the blocks that the restore reads.
    pub fn bytes(&self) -> u64 {
        self.source.cache.contents.extents(&self.selection.copied).iter().map(Extent::bytes).sum()
    }

    pub(crate) async fn download(&self, groups: KeysByGroup) -> Result<()> {
        let all = self.download_id(&SpanSet::all());
        let extents = self.source.cache.contents.extents(&all.spans);
        self.progress.begin(
            Activity::Downloading,
            extents.iter().filter(|it| all.includes(it)).map(Extent::bytes).sum(),
        );
        self.for_each(groups, |group, spans| async move {
            self.download_group(group, &self.download_id(&spans)).await
        })
        .await
    }

    /// Continues with the keys that `compared` lacks.
    pub(crate) async fn compare(
        &self,
        groups: KeysByGroup,
        writer: Option<RestoreWriter>,
        compared: &Mutex<ComparedKeys>,
    ) -> Result<()> {
        self.progress
            .begin(if writer.is_some() { Activity::Writing } else { Activity::Comparing }, self.bytes());
        self.for_each(groups, |group, spans| self.compare_group(group, spans, writer, compared)).await
    }

    async fn for_each<F: Future<Output = Result<()>>>(
        &self,
        groups: KeysByGroup,
        work: impl Fn(GroupId, SpanSet) -> F,
    ) -> Result<()> {
        let calls = Vec::from_iter(groups.into_iter().map(|(group, spans)| work(group, spans)));
        let limit = GROUPS_PER_MEMBER * self.backups.store().members().len();
        stream::iter(calls).buffer_unordered(limit).try_collect().await
    }

    fn download_id(&self, replaced: &SpanSet) -> DownloadId {
        let renames = self.selection.renames.clone();
        let sources = if renames.is_empty() {
            replaced.clone()
        } else {
            renames
                .iter()
                .flat_map(|rename| replaced.iter().filter_map(|span| rename.source_of(span)))
                .collect()
        };
        DownloadId {
            plan: self.source.cache.plan,
            backup_id: self.source.reference.id.clone(),
            at: self.source.at(),
            spans: self.selection.copied.intersection(&sources),
            renames,
            includes_full_copy: self.scope.is_partial(),
        }
    }

    /// The leader of the group says where to continue, because a new leader must begin again.
    async fn download_group(&self, group: GroupId, id: &DownloadId) -> Result<()> {
        let extents = self.source.cache.contents.extents(&id.spans);
        let procedure = DownloadRows(self.backups.clone());
        let mut position = 0;
        loop {
            let mut batch = Vec::new();
            let mut bytes = 0;
            for extent in extents.iter().skip(position).take(MAX_BATCH_EXTENTS) {
                bytes += if id.includes(extent) { extent.bytes() } else { 0 };
                batch.push(extent.clone());
                if bytes >= step_bytes(self.rate) {
                    break;
                }
            }
            let is_last = position + batch.len() >= extents.len();
            let request = DownloadRequest {
                backup: self.source.reference.clone(),
                id: id.clone(),
                position,
                extents: batch,
                is_last,
            };
            let next =
                retry(WRITE_TIMEOUT, || self.backups.call(&procedure, group, &request, STEP_TIMEOUT)).await?;
            self.backups.downloads.mark_used();
            self.progress.add(bytes, self.rate.filter(|_| next.is_some())).await;
            let Some(next) = next else { return Ok(()) };
            position = next;
        }
    }

    async fn compare_group(
        &self,
        group: GroupId,
        spans: SpanSet,
        writer: Option<RestoreWriter>,
        compared: &Mutex<ComparedKeys>,
    ) -> Result<()> {
        let procedure = CompareRows(self.backups.clone());
        let download = self.download_id(&spans);
        let mut retries = Retries::new(WRITE_TIMEOUT);
        loop {
            let remaining = spans.without(&compared.lock().finished);
            if remaining.is_empty() {
                return Ok(());
            }
            let (spans, rows) = self.first_given_rows(remaining);
            let request = CompareRequest {
                backup: self.source.reference.clone(),
                download: download.clone(),
                spans,
                rows,
                rules: self.rules(),
                window_bytes: step_bytes(self.rate),
                writer,
            };
            match self.backups.call(&procedure, group, &request, STEP_TIMEOUT).await {
                Ok(Some(step)) => {
                    compared.lock().add(&step.finished, step.changes);
                    retries = Retries::new(WRITE_TIMEOUT);
                    self.progress.add(step.bytes, self.rate.filter(|_| writer.is_some())).await;
                }
                Ok(None) => self.download_group(group, &download).await?,
                // During a plan, the keys can move to another group.
                Err(error) if writer.is_none() => return Err(error),
                Err(error) => retries.after(error).await?,
            }
        }
    }

    /// As many rows of the selection as fit into one call, and the part of `spans` for which they are complete.
    fn first_given_rows(&self, spans: SpanSet) -> (SpanSet, Vec<BackupRow>) {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for (key, row) in self.selection.rows.iter().filter(|(key, _)| spans.contains(key)) {
            if bytes >= PAGE_BYTES {
                return (spans.intersection(&below(key)), rows);
            }
            let row = BackupRow {
                value: row.as_ref().map(|row| row.value.clone()),
                expire_at: row.as_ref().and_then(|row| row.expire_at).unwrap_or(0),
                ..BackupRow::tombstone(key.clone())
            };
            bytes += row.bytes();
            rows.push(row);
        }
        (spans, rows)
    }

    fn rules(&self) -> RowRules {
        use RestoreScope::{Prefix, RedisCopy, RedisDatabases};
        RowRules {
            uncounted: self.selection.uncounted.clone(),
            keeps_access: self.selection.keeps_access.clone(),
            allowed_references: matches!(self.scope, RedisDatabases(_) | RedisCopy { .. })
                .then(|| self.selection.replaced.clone()),
            must_be_empty: matches!(self.scope, Prefix { new_prefix: Some(_), .. } | RedisCopy { .. }),
        }
    }
}
