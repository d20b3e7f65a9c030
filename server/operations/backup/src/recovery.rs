//! The part of backups in a recovery (ADR 85).
//!
//! The survivors may lack writes that the newest backup has. So the schedule pauses from the entry that forces a new
//! membership until all keys are served again, and then begins a new backup.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_mvcc::Selection;
use elastickv_repository::{Backup, BackupRow, Contents, ErrorKind, Moment, Result};
use elastickv_store::restore::{RowMap, RowSource, SelectResult};
use elastickv_store::{Call, Procedure, Router, StoreError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{Span, SpanSet, Timestamp};
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use crate::cluster_rows::{read_page, row_map, source_error};
use crate::formats::ContainerKind;
use crate::retry::unavailable;
use crate::service::Backups;
use crate::state::KnownBackup;
use crate::target::BackupTarget;

/// The command that asks must get its answer even if the target hangs.
const TIME_LIMIT: Duration = Duration::from_secs(20);

pub(crate) fn register(backups: &Backups) {
    backups.store().register(Arc::new(ReadReplicas));
}

/// Reads one page from each replica of a member. This needs no leader.
struct ReadReplicas;

fn read_replicas(router: &Router, span: &Span) -> Vec<BackupRow> {
    let spans = span.clone().into();
    let newest = Selection::Values { at: Timestamp::MAX, unexpired_at: Timestamp::ZERO };
    let groups = router.groups().all();
    groups
        .iter()
        .flat_map(|group| read_page(group, &spans, newest, &Bytes::new()))
        .flat_map(|(rows, _)| rows)
        .collect()
}

impl Procedure for ReadReplicas {
    const NAME: &'static str = "recovery.read-replicas";
    type Request = Span;
    type Response = Vec<BackupRow>;

    async fn execute(
        &self,
        Call { router, .. }: Call<'_>,
        span: &Span,
    ) -> Result<Vec<BackupRow>, StoreError> {
        Ok(read_replicas(router, span))
    }
}

struct SurvivingRows<'a>(&'a Router);

impl RowSource for SurvivingRows<'_> {
    fn read(&self, span: Span) -> BoxFuture<'_, SelectResult<RowMap>> {
        Box::pin(async move {
            let mut rows = read_replicas(self.0, &span);
            rows.extend(
                self.0.call_members::<ReadReplicas>(&span).await.into_iter().flat_map(|(_, rows)| rows),
            );
            rows.sort_by_key(|row| row.commit_ts);
            Ok(row_map(rows))
        })
    }
}

struct RowsOfBackup {
    backup: Backup,
    contents: Contents,
}

impl RowSource for RowsOfBackup {
    fn read(&self, span: Span) -> BoxFuture<'_, SelectResult<RowMap>> {
        Box::pin(async move {
            let rows = self.backup.values(&self.contents, &span.into()).await.map_err(source_error)?;
            Ok(row_map(rows.into_values()))
        })
    }
}

/// The backup from which a recovery would restore.
#[derive(Debug)]
pub struct RecoveryBackup {
    pub known: KnownBackup,
    /// Its tables, queues and buckets, with their keys. The survivors may have lost their definitions. `None` if they
    /// could not be read in time.
    pub names: Option<Vec<(ContainerKind, String, SpanSet)>>,
}

impl Backups {
    /// The tables, queues or buckets that the survivors know, with their keys. The list may be incomplete.
    pub async fn surviving_names(&self, kind: ContainerKind) -> Vec<(String, SpanSet)> {
        self.parts.formats.names(&SurvivingRows(self.store()), kind).await.unwrap_or_default()
    }

    /// The newest backup in a target, or else in those that the cluster has used last. This needs no leader.
    pub async fn newest_backup(
        &self,
        url: Option<String>,
        id: Option<&str>,
        until: Option<Timestamp>,
    ) -> Result<Option<RecoveryBackup>> {
        let urls = if url.is_some() { url.into_iter().collect() } else { self.state()?.last_urls() };
        let mut found = Vec::new();
        for target in urls.into_iter().map(BackupTarget::Shared) {
            let silent = |_| Err(ErrorKind::TargetUnavailable.with(format!("{target} does not answer")));
            let newest = timeout(TIME_LIMIT, self.newest_in(&target, id, until)).await.unwrap_or_else(silent);
            found.push(newest.map_err(|error| self.here(error))?);
        }
        Ok(found.into_iter().max_by_key(|backup| backup.known.summary.until))
    }

    async fn newest_in(
        &self,
        target: &BackupTarget,
        id: Option<&str>,
        until: Option<Timestamp>,
    ) -> Result<RecoveryBackup> {
        // A damaged state must not prevent a recovery.
        let state = self.state().unwrap_or_default();
        let moment = until.map_or(Moment::Newest, Moment::Timestamp);
        let repository = self.repository(target)?;
        let description = repository.choose(id, moment).await?;
        self.check_own(&repository, &description)?;
        self.check_encrypted(&repository, &description)?;
        if id.is_none() && until.is_none() {
            state.check_newest(target, &description)?;
        }
        let backup = Backup::open(repository, description, self.kek().as_ref()).await?;
        let mut known = KnownBackup::new(target, backup.description());
        known.summary.until = until.unwrap_or(known.summary.until);
        // A long backup must not prevent the recovery. The restore reads the manifests in any case.
        let names = timeout(TIME_LIMIT / 2, self.names_in(backup, moment)).await.unwrap_or(Ok(None))?;
        Ok(RecoveryBackup { known, names })
    }

    async fn names_in(
        &self,
        backup: Backup,
        moment: Moment,
    ) -> Result<Option<Vec<(ContainerKind, String, SpanSet)>>> {
        let rows = RowsOfBackup { contents: backup.contents(moment).await?, backup };
        let mut all = Vec::new();
        for kind in [ContainerKind::Table, ContainerKind::Queue, ContainerKind::Bucket] {
            let Ok(names) = self.parts.formats.names(&rows, kind).await else { return Ok(None) };
            all.extend(names.into_iter().map(|(name, spans)| (kind, name, spans)));
        }
        Ok(Some(all))
    }

    fn may_lack_own_state(&self) -> bool {
        self.store().groups().control().handle().with_state(|state| !state.ownership.stale.is_empty())
    }

    pub fn is_recovering(&self) -> bool {
        self.may_lack_own_state() || self.state().is_ok_and(|state| state.is_recovering)
    }

    /// Ends all work that could mix the lost history with that of the survivors. Idempotent.
    pub async fn begin_recovery(&self, has_new_losses: bool) -> Result<()> {
        // A damaged state must not prevent a recovery.
        self.discard_undecodable_state().await?;
        self.jobs.cancel_backups();
        self.save(|state| {
            state.is_recovering = true;
            state.is_retention_paused |= self.may_lack_own_state() && state.schedule.is_some();
            state.begun_by_hand.clear();
            if !SafetyRule::NewBackupAfterLoss.is_disabled() {
                state.current = None;
                state.next = None;
            }
            if let Some(restore) =
                state.restore.as_mut().filter(|restore| has_new_losses || !restore.is_recovery)
            {
                restore.cancel("a recovery has cancelled the restore");
            }
        })
        .await
    }

    /// Waits until no restore keeps keys unavailable. All groups must have a leader again.
    pub async fn settle_restores(&self) -> Result<()> {
        let ended = timeout(TIME_LIMIT, self.wait_for_state(|state| !state.is_restoring())).await;
        ended
            .map_err(|_| unavailable("a restore is still running; `backup list` shows when it has ended"))?;
        self.end_forgotten_restores().await
    }

    pub async fn end_recovery(&self) -> Result<()> {
        self.save(|state| state.is_recovering = false).await
    }
}
