//! Keeps the backups wrapped for the recovery keys in the settings of the leader (ADR 115).
//!
//! No wrapped key is ever deleted, because a mistake in the settings of one node would destroy the way to recover.

use elastickv_repository::{Description, Result};

use crate::service::Backups;
use crate::state::{BackupState, GrowingBackup, KnownBackup, recorded_keys};

impl Backups {
    /// Wraps the keys of the listed backups for the recovery keys that were added since.
    pub(crate) async fn add_recovery_keys(&self, state: &BackupState) -> Result<()> {
        let wanted = (self.parts.recovery_keys)();
        let lacks_key = |backup: &&KnownBackup| {
            let is_usable =
                backup.kek.is_some() && backup.check.failure.is_none() && !backup.check.is_deleted;
            is_usable && wanted.iter().any(|key| !backup.recovery_keys.contains(&key.name()))
        };
        let lacking = state.backups.iter().filter(lacks_key);
        for reference in Vec::from_iter(lacking.filter_map(KnownBackup::reference)) {
            let mut backup = self.open_complete(&reference).await?;
            backup.add_recovery_keys(&wanted).await?;
            self.save(|state| {
                if let Some(known) = state.backup_mut(&reference.id) {
                    known.recovery_keys = recorded_keys(backup.description());
                }
            })
            .await?;
        }
        Ok(())
    }

    /// The next round then writes the lost objects again.
    pub(crate) async fn forget_missing_recovery_keys(&self, found: &Description) -> Result<()> {
        self.save(|state| {
            if let Some(known) = state.backup_mut(&found.header.id) {
                known.recovery_keys.retain(|key| found.recovery_keys.contains(key));
            }
        })
        .await
    }

    pub(crate) fn has_removed_recovery_key(&self, state: &BackupState, backup: &GrowingBackup) -> bool {
        let wanted = (self.parts.recovery_keys)();
        let listed = state.backups.iter().find(|listed| listed.id == backup.known.id);
        listed
            .unwrap_or(&backup.known)
            .recovery_keys
            .iter()
            .any(|name| wanted.iter().all(|key| key.name() != *name))
    }
}
