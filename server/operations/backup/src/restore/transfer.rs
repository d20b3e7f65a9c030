//! The leader of the control group tells each group what to download and to compare.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use elastickv_repository::{BackupRow, Extent, Result};
use elastickv_store::restore::RestoreSelection;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{FullNodeId, GroupId, NodeName, SpanSet};
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::apply::RestoreWriter;
use super::compare::{CompareRequest, CompareRows, RowRules, below};
use super::download::{DownloadId, DownloadOnReplica, DownloadRequest, DownloadRows, ReplicaDownload};
use super::select::RestoreScope;
use super::source::RestoreSource;
use super::{STEP_TIMEOUT, WRITE_TIMEOUT};
use crate::copy::{MIN_OBJECT_BYTES, step_bytes};
use crate::export::PAGE_BYTES;
use crate::jobs::{Activity, CopyProgress};
use crate::retry::{Retries, retry, unavailable};
use crate::service::Backups;
use crate::state::ComparedKeys;

const MAX_BATCH_EXTENTS: usize = 256;
/// Limits the memory of the downloads.
const GROUPS_PER_MEMBER: usize = 2;
/// A replica that fails for longer, or takes longer for one call, is left out of the download.
const REPLICA_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const REPLICA_CALL_TIMEOUT: Duration = Duration::from_secs(30);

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

    /// The leader of each group downloads its rows.
    pub(crate) async fn download(&self, groups: KeysByGroup) -> Result<()> {
        self.begin_download(1);
        self.for_each(groups, |group, spans| async move {
            self.download_on_leader(group, &self.download_id(&spans)).await
        })
        .await
    }

    /// Each replica downloads the rows of its group, so that a new leader can write at once.
    pub(crate) async fn download_on_replicas(&self, groups: KeysByGroup) -> Result<()> {
        if SafetyRule::DurableDownloads.is_disabled() {
            return self.download(groups).await;
        }
        self.begin_download(groups.keys().map(|group| self.replicas(*group).len()).max().unwrap_or(1));
        self.for_each(groups, |group, spans| async move {
            let id = &self.download_id(&spans);
            // The second round is for the nodes that have restarted during the first one.
            for _ in 0..2 {
                let silent =
                    Vec::from_iter(self.backups.store().unreachable_members().iter().map(NodeName::full_id));
                let nodes = self.replicas(group).into_iter().filter(|node| !silent.contains(node));
                join_all(nodes.map(|node| self.download_on_replica(group, node, id))).await;
            }
            self.download_on_leader(group, id).await
        })
        .await
    }

    fn begin_download(&self, copies: usize) {
        let all = self.download_id(&SpanSet::all());
        let extents = self.source.cache.contents.extents(&all.spans);
        let bytes: u64 = extents.iter().filter(|it| all.includes(it)).map(Extent::bytes).sum();
        self.progress.begin(Activity::Downloading, bytes * copies as u64);
    }

    /// The nodes that can become the leader of a group.
    fn replicas(&self, group: GroupId) -> Vec<FullNodeId> {
        let store = self.backups.store();
        match store.groups().catalog().groups.get(&group).filter(|_| group != GroupId::CONTROL) {
            Some(data_group) => data_group.replicas.keys().copied().collect(),
            None => store.members().iter().filter(|member| member.is_voter).map(|member| member.id).collect(),
        }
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

    async fn download_on_leader(&self, group: GroupId, id: &DownloadId) -> Result<()> {
        let procedure = &DownloadRows(self.backups.clone());
        self.send_extents(id, |request| async move {
            retry(WRITE_TIMEOUT, || self.backups.call(procedure, group, &request, STEP_TIMEOUT)).await
        })
        .await
    }

    /// A replica that fails catches up only if it becomes the leader.
    async fn download_on_replica(&self, group: GroupId, node: FullNodeId, id: &DownloadId) {
        let procedure = &DownloadOnReplica(self.backups.clone());
        let downloaded = self.send_extents(id, |request| async move {
            let request = &ReplicaDownload { group, request };
            retry(REPLICA_RETRY_TIMEOUT, || async {
                let answer = self.backups.store().call_member(procedure, node, request, REPLICA_CALL_TIMEOUT);
                answer.await.map_err(unavailable)?
            })
            .await
        });
        if let Err(error) = downloaded.await {
            tracing::info!(%group, %node, %error, "a replica has not downloaded the rows of a restore");
        }
    }

    /// The receiver says where to continue, because it may have a part of the download, or may have lost it.
    async fn send_extents<F: Future<Output = Result<Option<usize>>>>(
        &self,
        id: &DownloadId,
        send: impl Fn(DownloadRequest) -> F,
    ) -> Result<()> {
        let extents = self.source.cache.contents.extents(&id.spans);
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
            let end = position + request.extents.len();
            let next = send(request).await?;
            // Otherwise, the receiver has skipped the batch.
            let bytes = if next == (!is_last).then_some(end) { bytes } else { 0 };
            self.backups.downloads.mark_used();
            self.progress.add(bytes, self.rate.filter(|_| next.is_some())).await;
            let Some(next) = next else { return Ok(()) };
            if next < position {
                self.progress.count_restart();
            }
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
        // A new leader repeats the whole window. So while the leaders change, the windows shrink until one fits into a term.
        let mut window_bytes = step_bytes(self.rate);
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
                window_bytes,
                writer,
            };
            match self.backups.call(&procedure, group, &request, STEP_TIMEOUT).await {
                Ok(Some(step)) => {
                    compared.lock().add(&step.finished, step.changes);
                    retries = Retries::new(WRITE_TIMEOUT);
                    window_bytes = step_bytes(self.rate).min(window_bytes + window_bytes / 4);
                    self.progress.add(step.bytes, self.rate.filter(|_| writer.is_some())).await;
                }
                Ok(None) => {
                    self.progress.count_restart();
                    self.download_on_leader(group, &download).await?;
                }
                // During a plan, the keys can move to another group.
                Err(error) if writer.is_none() => return Err(error),
                Err(error) => {
                    window_bytes = MIN_OBJECT_BYTES.max(window_bytes / 4);
                    retries.after(error).await?;
                }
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
