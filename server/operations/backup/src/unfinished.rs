//! Deletes the unfinished backups that no command will continue.

use elastickv_repository::Result;
use elastickv_sys::safety_rules::SafetyRule;

use crate::service::Backups;
use crate::state::{BackupState, FailedCheck, KnownBackup};
use crate::target::BackupRef;

/// After this time, garbage collection has removed the versions that a backup needs to continue.
const MAX_AGE_MS: u64 = 24 * 3_600_000;
/// A target may forbid deletes for good, so a failure is only listed.
const RETRY_PAUSE_MS: u64 = 600_000;

impl Backups {
    pub(crate) async fn delete_abandoned(&self, state: &BackupState) -> Result<()> {
        let now = self.now();
        let is_abandoned = |backup: &&KnownBackup| {
            let is_outdated = backup.kek.is_none() && self.store().kek().is_some();
            let may_retry =
                backup.check.failure.as_ref().is_none_or(|it| it.at.saturating_add_ms(RETRY_PAUSE_MS) < now);
            (is_outdated || backup.from.saturating_add_ms(MAX_AGE_MS) < now)
                && may_retry
                && !state.is_growing(&backup.id)
        };
        if state.is_retention_paused || SafetyRule::DeleteAbandonedBackups.is_disabled() {
            return Ok(());
        }
        let abandoned = state.unfinished.iter().filter(is_abandoned).filter_map(KnownBackup::reference);
        for reference in Vec::from_iter(abandoned) {
            // A `backup create` that begins after this change does not continue the backup.
            self.save(|state| state.begun_by_hand.retain(|begun| *begun != reference.header_checksum))
                .await?;
            if self.jobs.is_creating_backup() {
                return Ok(());
            }
            if let Err(error) = self.delete_unless_complete(&reference).await {
                let failure = FailedCheck { at: now, error: self.here(error) };
                self.save(|state| {
                    let mut all = state.unfinished.iter_mut();
                    if let Some(backup) = all.find(|backup| backup.id == reference.id) {
                        backup.check.failure = Some(failure);
                    }
                })
                .await?;
            }
        }
        Ok(())
    }

    /// The cluster may have failed to record the end of the backup.
    async fn delete_unless_complete(&self, BackupRef { target, id, .. }: &BackupRef) -> Result<()> {
        let listed = self.repository(target)?.listed(id.clone()).await?;
        match listed.description {
            Ok(found) if found.summary().is_some() => {
                let complete = KnownBackup { is_scheduled: false, ..KnownBackup::new(target, &found) };
                self.save(|state| state.remember(complete)).await
            }
            Err(error) if !listed.is_fragment => Err(error),
            _ => self.delete_objects(target, id).await,
        }
    }
}
