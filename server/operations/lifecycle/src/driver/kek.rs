//! The steps of a KEK change that are not operations (ADR 95).

use std::collections::BTreeSet;

use elastickv_backup::{BackupState, RewrappedBackups};
use elastickv_fsm::{KekGoal, KekLeak, SecretFingerprints, UnixMillis, UpkeepChange};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::KekLabel;

use super::{KeyChangeError, KeyDriver};
use crate::exposure::{fingerprint, keks_beside_data};
use crate::{ClusterView, KekStanding, Keks, Obstacle, rewrapped_at};

impl KeyDriver {
    pub async fn kek_standing(&self) -> Result<(Keks, KekStanding), KeyChangeError> {
        let has_keys = self.cluster_view().await?.control.stage.bootstrap().is_some();
        let keks =
            self.operations.parts.keks.as_ref().filter(|_| has_keys).ok_or(KeyChangeError::NoKeys)?.get();
        let standing = self.operations.kek_standing(&keks).await?;
        Ok((keks, standing))
    }

    /// The leader's KEKs, if the current one wraps all DEKs. The checks of the rewrap have shown that all members have it.
    async fn established_kek(&self) -> Result<(Keks, KekLabel), KeyChangeError> {
        let (keks, standing) = self.kek_standing().await?;
        if !standing.outdated.is_empty() {
            return Err(KeyChangeError::KekMismatch("the KEK of the leader does not wrap the DEKs yet"));
        }
        Ok((keks, standing.current))
    }

    /// The operator has confirmed one KEK, so the goal must not change to another one.
    pub(super) async fn check_successor(&self, goal: KekGoal) -> Result<(), Obstacle> {
        let (_, standing) = self.kek_standing().await?;
        if fingerprint(standing.current.identity()) != goal.successor {
            return Err(Obstacle::lasting("the setting kek of the leader has changed since the request"));
        }
        Ok(())
    }

    /// Whether another KEK than the current one was on a disk with data, and has wrapped DEKs that are not retired.
    pub async fn was_kek_beside_data(&self, standing: &KekStanding) -> bool {
        let members = self.host.clone().member_secrets().await;
        let control = self.control_state();
        let is_earlier = |kek: &KekLabel| kek.identity() != standing.current.identity();
        let has_old_deks = !standing.outdated.is_empty()
            || control.keys.unretired().any(|(_, row)| Some(row.created) <= rewrapped_at(&control));
        control.goals.harmful_kek(&control.keys).is_some_and(is_earlier)
            || (has_old_deks && keks_beside_data(&control, &members).into_iter().any(is_earlier))
    }

    pub(super) async fn rewrap_backups(&self) -> Result<RewrappedBackups, KeyChangeError> {
        let (keks, label) = self.established_kek().await?;
        Ok(self.backups.rewrap(&keks.current, &label).await?)
    }

    /// Records that the KEK before the current one has leaked. A later call records that the leak is contained, if it is.
    /// Returns the problem of the backups, if it delays that.
    pub(super) async fn record_leak(&self) -> Result<Option<String>, KeyChangeError> {
        let _changing = self.changing.lock().await;
        let view = self.cluster_view().await?;
        let control = &view.control;
        // A test of the KEK would call the KMS in each round, while the goal waits for the new backup.
        let mut keks = control.keys.unretired().filter_map(|(_, row)| Some(row.wrapping.as_ref()?.kek()));
        let is_successor = |leak: &&KekLeak| keks.all(|kek| fingerprint(kek.identity()) == leak.successor);
        let recorded = control.upkeep.leak.as_ref().filter(is_successor);
        let mut leak = match recorded {
            Some(leak) => leak.clone(),
            None => self.new_leak(&view).await?,
        };
        let backups = BackupState::of(&self.store)?;
        let rows = control.keys.unretired().map(|(_, row)| row);
        let leaked = Vec::from_iter(rows.filter(|row| row.created <= leak.index));
        // The new backup may have begun before the leak was recorded.
        let new_backup = self.store.kek().and_then(|kek| backups.scheduled_since(&kek));
        if let Some(from) = new_backup {
            leak.backups_before = leak.backups_before.min(UnixMillis::new(from.unix_ms()));
        }
        if leaked.is_empty() && (backups.schedule.is_none() || new_backup.is_some()) {
            leak.contained_at.get_or_insert(self.wall_time());
        }
        let is_contained = leak.contained_at.is_some();
        if recorded != Some(&leak) {
            // The thief can forge temporary credentials now. Until the leak is contained, it can also read new secrets.
            if recorded.is_none_or(|recorded| recorded.contained_at != leak.contained_at) {
                self.end_sessions().await?;
            }
            self.save(UpkeepChange::Leak(leak)).await?;
        }
        Ok(backups.problems().next().filter(|_| !is_contained).map(ToString::to_string))
    }

    async fn end_sessions(&self) -> Result<(), KeyChangeError> {
        if SafetyRule::LeakEndsSessions.is_disabled() {
            return Ok(());
        }
        self.store.users().replace_session_secrets().await.map_err(|error| {
            KeyChangeError::Unreachable(format!(
                "cannot replace the secrets of the temporary credentials: {error}"
            ))
        })
    }

    async fn new_leak(&self, view: &ClusterView) -> Result<KekLeak, KeyChangeError> {
        let (_, successor) = self.established_kek().await?;
        let never = KeyChangeError::KekMismatch("the KEK was never replaced");
        let kek = view.control.upkeep.replaced_kek.clone().ok_or(never)?;
        let mut secrets = BTreeSet::new();
        for (name, answer) in self.host.clone().member_secrets().await {
            let silent = || KeyChangeError::Unreachable(format!("{name} does not answer"));
            secrets.extend(answer.ok_or_else(silent)?.credentials.iter().map(|it| it.fingerprint));
        }
        let secrets = SecretFingerprints::new(secrets.into_iter().collect())
            .ok_or(KeyChangeError::TooManyAccessKeys)?;
        Ok(KekLeak {
            kek,
            successor: fingerprint(successor.identity()),
            index: view.applied,
            backups_before: self.wall_time(),
            contained_at: None,
            secrets,
        })
    }
}
