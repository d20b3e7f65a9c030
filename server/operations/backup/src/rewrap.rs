//! Makes the backups independent of a replaced KEK (ADR 95).

use std::collections::BTreeSet;

use elastickv_kek::Kek;
use elastickv_repository::{Backup, Listed, Result};
use elastickv_types::{KekLabel, Timestamp};

use crate::service::Backups;
use crate::state::{BackupState, GrowingBackup, KnownBackup, MAX_UNMANAGED_BACKUPS};
use crate::target::BackupTarget;

#[derive(Clone, Debug, Default)]
pub struct RewrappedBackups {
    /// The ids of the backups that the new KEK alone has just opened.
    pub proven: BTreeSet<String>,
    pub has_changed: bool,
    /// The cluster may have forgotten backups in other targets.
    pub is_list_full: bool,
    /// Why an old KEK is still needed.
    pub obstacles: Vec<String>,
}

impl Backups {
    /// Wraps the keys of all backups that the nodes can reach with the KEK `new`. Idempotent.
    pub async fn rewrap(&self, new: &Kek, label: &KekLabel) -> Result<RewrappedBackups> {
        let mut result = RewrappedBackups::default();
        if self.jobs.is_creating_backup() {
            result.obstacles.push("`backup create` is running".to_owned());
        }
        let is_old =
            |backup: &KnownBackup| backup.kek.as_ref().is_some_and(|kek| kek.identity() != label.identity());
        // An unfinished backup must not continue, because the owner of the old KEK may know its key.
        self.save(|state| {
            state.next.take_if(|next| is_old(&next.known));
            state.begun_by_hand.clear();
        })
        .await?;
        let state = self.state()?;
        if state.is_restoring() || self.is_recovering() {
            result.obstacles.push("a restore or a recovery is running".to_owned());
        }
        result.is_list_full =
            state.backups.iter().filter(|backup| !state.is_managed(backup)).count() >= MAX_UNMANAGED_BACKUPS;
        let reachable = state
            .backups
            .iter()
            .chain(&state.unfinished)
            .filter(|backup| backup.header_checksum.is_some())
            .map(|backup| &backup.target);
        for url in
            BTreeSet::from_iter(reachable.chain(state.schedule.iter().map(|schedule| &schedule.target)))
        {
            if let Err(error) = self.rewrap_target(url, (new, label), &mut result).await {
                result.obstacles.push(error.to_string());
            }
        }
        self.save(|state| {
            // No restore needs an unfinished backup, so it is no obstacle.
            for backup in state.unfinished.iter_mut().filter(|it| result.proven.contains(&it.id)) {
                backup.kek = Some(label.clone());
            }
            for backup in state.backups.iter_mut().filter(|backup| is_old(backup) && !backup.check.is_deleted)
            {
                let KnownBackup { id, target, .. } = &backup;
                if result.proven.contains(id) {
                    backup.kek = Some(label.clone());
                } else if !result.obstacles.iter().any(|obstacle| obstacle.contains(id)) {
                    result.obstacles.push(format!(
                        "the nodes cannot reach backup {id} in {target}; replace it with a new one, and run \
                         `backup delete`"
                    ));
                }
            }
        })
        .await?;
        Ok(result)
    }

    pub(crate) fn has_leaked_kek(&self, backup: &GrowingBackup) -> bool {
        let control = self.store().groups().control().handle().applied().state.control.unwrap_or_default();
        backup.known.kek.as_ref().is_some_and(|kek| control.upkeep.has_leaked(kek))
    }

    /// The target can have older backups that the cluster has forgotten.
    async fn rewrap_target(
        &self,
        url: &str,
        new: (&Kek, &KekLabel),
        result: &mut RewrappedBackups,
    ) -> Result<()> {
        let repository = self.repository(&BackupTarget::Shared(url.to_owned()))?;
        let all = self.kek().unwrap_or_else(|| new.0.clone());
        let backups = repository.list().await?;
        repository.check_cluster(&backups, self.cluster_id()?)?;
        for Listed { id, description, .. } in backups.into_iter().filter(may_need_kek) {
            let rewrapped = match description {
                Ok(found) => Backup::rewrap(&repository, &found, new, &all).await,
                Err(error) => Err(error),
            };
            match rewrapped {
                Ok(has_changed) => {
                    result.has_changed |= has_changed;
                    result.proven.insert(id);
                }
                // The backup may have been deleted since the listing.
                Err(_) if repository.listed(id.clone()).await.is_ok_and(|now| !may_need_kek(&now)) => {}
                Err(error) => result.obstacles.push(error.to_string()),
            }
        }
        Ok(())
    }
}

fn may_need_kek(listed: &Listed) -> bool {
    listed.description.as_ref().map_or(!listed.is_fragment, |found| found.kek().is_some())
}

impl BackupState {
    /// The start of the backup that gets the increments, if no other KEK has ever wrapped its key.
    pub fn scheduled_since(&self, kek: &KekLabel) -> Option<Timestamp> {
        // A rewrap changes only the label in the list.
        let backup = &self.current.as_ref()?.known;
        (backup.kek.as_ref()?.identity() == kek.identity()).then_some(backup.from)
    }
}
