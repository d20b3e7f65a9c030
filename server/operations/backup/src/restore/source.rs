//! The backup of a restore, at the time that is restored.

use std::sync::Arc;

use elastickv_repository::{
    Backup, Contents, Description, ErrorKind, Moment, Repository, Result, WrappedBackupKey,
};
use elastickv_store::restore::{RowMap, RowSource, SelectResult};
use elastickv_types::{ClusterId, Span, Timestamp};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::RestoreRequest;
use super::select::user_rows;
use crate::cluster_rows::{row_map, source_error};
use crate::service::Backups;
use crate::target::{BackupRef, JobId};

/// What the leader of the control group has read for a plan. The restore that follows the plan uses it again.
pub(crate) struct PlanCache {
    pub plan: JobId,
    backup_id: String,
    /// The cluster that has written the backup.
    pub origin: ClusterId,
    pub contents: Contents,
    values: Mutex<Vec<(Span, RowMap)>>,
}

pub(super) struct RestoreSource {
    pub reference: BackupRef,
    pub backup: Arc<Backup>,
    pub cache: Arc<PlanCache>,
}

impl PlanCache {
    /// The rows of the users, the issuers and the sharing rules. `None` unless the plan is for all data.
    pub fn user_rows(&self) -> Option<RowMap> {
        self.values.lock().iter().find(|(span, _)| *span == user_rows()).map(|(_, rows)| rows.clone())
    }
}

impl RestoreSource {
    pub fn at(&self) -> Timestamp {
        self.cache.contents.at
    }
}

impl RowSource for RestoreSource {
    fn read(&self, span: Span) -> BoxFuture<'_, SelectResult<RowMap>> {
        Box::pin(async move {
            let PlanCache { contents, values, .. } = &*self.cache;
            if let Some((_, rows)) = values.lock().iter().find(|(known, _)| *known == span) {
                return Ok(rows.clone());
            }
            let rows = self.backup.values(contents, &span.clone().into()).await.map_err(source_error)?;
            let rows = row_map(rows.into_values());
            values.lock().push((span, rows.clone()));
            Ok(rows)
        })
    }
}

impl Backups {
    pub(super) async fn open_source(
        &self,
        plan: JobId,
        reference: &BackupRef,
        moment: Moment,
    ) -> Result<RestoreSource> {
        let reference = reference.clone();
        let cached = self.plan_cache.lock().clone().filter(|cache| {
            cache.plan == plan
                && cache.backup_id == reference.id
                && moment == Moment::Timestamp(cache.contents.at)
        });
        if let Some(cache) = cached {
            return Ok(RestoreSource { backup: self.open(&reference).await?, reference, cache });
        }
        let backup = Arc::new(self.open_complete(&reference).await?);
        let contents = backup.contents(moment).await?;
        let cache = Arc::new(PlanCache {
            plan,
            backup_id: reference.id.clone(),
            origin: backup.description().header.cluster_id,
            contents,
            values: Mutex::default(),
        });
        *self.plan_cache.lock() = Some(cache.clone());
        self.downloads.mark_used();
        Ok(RestoreSource { reference, backup, cache })
    }

    /// Prefers the backups that the cluster lists, because a copy of the cluster may write to the same target.
    pub(super) async fn choose_backup(&self, request: &RestoreRequest) -> Result<BackupRef> {
        let RestoreRequest { target, backup_id, moment, .. } = request;
        let repository = self.repository(target)?;
        let state = self.state()?;
        let is_newest = *moment == Moment::Newest;
        let listed =
            state.backups_in(target).filter(|backup| moment.is_within(backup.from, backup.summary.until));
        // Without a time, a damaged backup must cause an error instead of an older state.
        let listed = listed.max_by_key(|backup| (is_newest || backup.is_restorable(), backup.summary.until));
        let id = backup_id.as_deref().or(listed.map(|backup| backup.id.as_str()));
        let description = repository.choose(id, *moment).await?;
        if is_newest && backup_id.is_none() {
            state.check_newest(target, &description)?;
        }
        if !request.allows_unencrypted {
            self.check_encrypted(&repository, &description)?;
        }
        let recovered_keys = self.wrap_recovered_keys(&repository, request).await?;
        Ok(BackupRef { recovered_keys, ..BackupRef::new(target, &description) })
    }

    async fn wrap_recovered_keys(
        &self,
        repository: &Repository,
        request: &RestoreRequest,
    ) -> Result<Vec<WrappedBackupKey>> {
        if request.recovered_keys.is_empty() {
            return Ok(Vec::new());
        }
        let text = "a restore with a recovery key needs nodes that have a KEK of their own";
        let kek = self.kek().ok_or_else(|| ErrorKind::RestoreRefused.with(text))?;
        let mut wrapped = Vec::new();
        for (id, key) in &request.recovered_keys {
            wrapped.push(repository.choose(Some(id), Moment::Newest).await?.wrap_recovered(key, &kek).await?);
        }
        Ok(wrapped)
    }

    pub(crate) fn check_encrypted(&self, repository: &Repository, description: &Description) -> Result<()> {
        let id = &description.header.id;
        if description.header.key.is_none() && self.store().kek().is_some() {
            let text = format!("backup {id} in {repository} is not encrypted, so it may be forged");
            return Err(ErrorKind::BackupNotEncrypted.with(text));
        }
        Ok(())
    }

    pub(crate) fn check_own(&self, repository: &Repository, description: &Description) -> Result<()> {
        let theirs = description.header.cluster_id;
        let ours = self.cluster_id()?;
        if theirs != ours {
            let text = format!("{repository} has backups of cluster {theirs}, not of cluster {ours}");
            return Err(ErrorKind::BackupOfAnother.with(text));
        }
        Ok(())
    }
}
