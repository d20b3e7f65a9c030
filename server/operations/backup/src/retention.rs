//! Reads the backups back, and deletes the expired ones (ADR 91).
//!
//! One worker does both, because a deletion must directly follow the verification of a newer backup.

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use elastickv_access::{CallEffect, CallRecord, CallerRank, Subject};
use elastickv_repository::{Backup, BackupError, ErrorKind, Moment, Result, Summary};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{Timestamp, millis};
use tokio::time::{sleep, timeout};

use crate::copy::COPIES_IN_MEMORY;
use crate::jobs::CopyProgress;
use crate::service::Backups;
use crate::state::{BackupState, FailedCheck, KnownBackup, Schedule, Verified};
use crate::target::{BackupRef, BackupTarget};

const DAY: Duration = Duration::from_hours(24);
/// A backup is verified again when its age has doubled, and at least daily. This pause limits the cost of a large one.
const PAUSE_PER_MIB: Duration = Duration::from_secs(10);
const MAX_RETRY_PAUSE: Duration = Duration::from_mins(1);
const MAX_IDLE_TIME: Duration = Duration::from_secs(10);

impl BackupState {
    fn retry_pause(&self) -> Duration {
        self.schedule.as_ref().map_or(MAX_RETRY_PAUSE, |schedule| MAX_RETRY_PAUSE.min(4 * schedule.every))
    }

    /// The backups that wait for the verification of `newer`, with their expiry times.
    fn expiring_before<'a>(
        &'a self,
        newer: &'a KnownBackup,
    ) -> impl Iterator<Item = (Timestamp, &'a KnownBackup)> {
        // A running restore may read any backup.
        let may_delete = self.is_managed(newer)
            && !self.is_restoring()
            && !self.is_recovering
            && !self.is_retention_paused;
        let older = self.backups.iter().filter(move |older| may_delete && older.from < newer.from);
        older.filter(|older| !older.check.is_deleted).filter_map(|older| Some((self.expiry(older)?, older)))
    }

    fn verification_due(&self, backup: &KnownBackup) -> Timestamp {
        let Summary { full_bytes, until, .. } = backup.summary;
        let next_regular = |last: Timestamp| {
            let age = Duration::from_millis(last.unix_ms().saturating_sub(backup.from.unix_ms()));
            let shortest =
                PAUSE_PER_MIB.saturating_mul(u32::try_from(1 + (full_bytes >> 20)).unwrap_or(u32::MAX));
            last.saturating_add_ms(millis(age.max(shortest).min(DAY)))
        };
        if let Some(FailedCheck { at, error }) = &backup.check.failure {
            let retry = at.saturating_add_ms(millis(self.retry_pause()));
            return if error.is_damage() { next_regular(*at) } else { retry };
        }
        let Some(verified) = backup.check.verified else { return Timestamp::ZERO };
        if verified.until < until && !self.is_growing(&backup.id) {
            return verified.at;
        }
        let is_newest = self.backups.iter().rfind(|other| self.is_managed(other)) == Some(backup);
        let expiries = self.expiring_before(backup).filter(|_| is_newest).map(|(expiry, _)| expiry);
        expiries.fold(next_regular(verified.at), Timestamp::min)
    }
}

impl Backups {
    /// Runs while this node leads the control group.
    pub(crate) async fn verify_and_expire(self: Arc<Self>) {
        self.wait_until_ready().await;
        let worker = self.worker("backup retention");
        let _forget = DropGuard::new((), |()| self.deletions.lock().clear());
        let mut changes = self.changes.subscribe();
        loop {
            changes.mark_unchanged();
            // The worker of the schedule reports a state that cannot be decoded.
            let Some(state) = self.state().ok().filter(|_| !self.is_recovering()) else {
                drop(changes.changed().await);
                continue;
            };
            // A deletion that fails must not stop the verification.
            let deleted = self.finish_deletions(&state).await;
            let deleted = deleted.and(self.delete_abandoned(&state).await);
            let wrapped = self.add_recovery_keys(&state).await;
            let due = self.verify_next(&state).await;
            match worker.record_round(deleted.and(wrapped).and(due)) {
                Some(due) => drop(
                    timeout(Self::time_between(self.now(), due).min(MAX_IDLE_TIME), changes.changed()).await,
                ),
                None => sleep(state.retry_pause()).await,
            }
        }
    }

    /// If a restore has found damage in a target, its backups count as unverified, and are read again at once.
    pub(crate) async fn doubt_verifications(&self, target: &BackupTarget, error: &BackupError) {
        if !error.is_damage() {
            return;
        }
        let target = target.to_string();
        let saved = self.save(|state| {
            for backup in state.backups.iter_mut().filter(|backup| backup.target == target) {
                backup.check.verified = None;
            }
        });
        // The regular verification finds the damage too.
        drop(saved.await);
    }

    /// Returns the time of the next verification.
    async fn verify_next(&self, state: &BackupState) -> Result<Timestamp> {
        let readable = state.backups.iter().rev().filter(|backup| !backup.check.is_deleted);
        let next =
            readable.filter_map(|backup| Some((state.verification_due(backup), backup, backup.reference()?)));
        let Some((due, backup, reference)) = next.min_by_key(|(due, ..)| *due) else {
            return Ok(Timestamp::MAX);
        };
        let at = self.now();
        if due > at {
            return Ok(due);
        }
        let verified = self.verify(&reference, backup.summary).await.map_err(|error| self.here(error));
        if let (Err(error), None) = (&verified, &backup.check.failure) {
            tracing::warn!(id = backup.id, %error, "the verification of a backup has failed");
        }
        let permits_deletion = verified.is_ok() || SafetyRule::VerifiedRetention.is_disabled();
        self.save(|state| {
            let Some(known) = state.backup_mut(&backup.id).filter(|known| !known.check.is_deleted) else {
                return;
            };
            known.check.failure = verified.clone().err().map(|error| FailedCheck { at: self.now(), error });
            match verified {
                Ok(until) => known.check.verified = Some(Verified { at, until }),
                // Without a current backup, the schedule begins a new one.
                Err(error) if error.is_damage() => drop(state.current.take_if(|it| it.known.id == backup.id)),
                Err(_) => {}
            }
            let expired =
                state.expiring_before(backup).filter(|(expiry, _)| permits_deletion && *expiry <= at);
            let expired = Vec::from_iter(expired.map(|(_, older)| older.id.clone()));
            for older in state.backups.iter_mut().filter(|older| expired.contains(&older.id)) {
                older.check.is_deleted = true;
            }
        })
        .await?;
        Ok(Timestamp::ZERO)
    }

    /// Reads all that a restore of the end of the summary needs.
    async fn verify(
        &self,
        reference: &BackupRef,
        Summary { until, full_bytes, .. }: Summary,
    ) -> Result<Timestamp> {
        let backup = self.open_complete(reference).await?;
        self.forget_missing_recovery_keys(backup.description()).await?;
        let contents = backup.contents(Moment::Timestamp(until)).await?;
        let progress = CopyProgress::default();
        // A verification can take hours, so it must not count as a step of background work, for which others wait.
        let memory = self.store().memory().new_account().new_charge();
        memory.record(Backup::VERIFY_MEMORY.min(COPIES_IN_MEMORY * full_bytes as usize));
        // A change of the schedule takes effect at once, because a verification can take hours.
        let rate = || self.state().ok()?.settings().map(|schedule| schedule.verify_rate);
        backup
            .verify(&contents, |bytes| progress.add(bytes, rate().or(Some(Schedule::DEFAULT_VERIFY_RATE))))
            .await?;
        Ok(until)
    }

    async fn finish_deletions(&self, state: &BackupState) -> Result<()> {
        let deleted = state.backups.iter().filter(|backup| backup.check.is_deleted);
        let mut result = Ok(());
        for BackupRef { target, id, .. } in Vec::from_iter(deleted.filter_map(KnownBackup::reference)) {
            result = result.and(self.delete_expired(&target, &id).await);
        }
        result
    }

    /// The deletion frees a full target, so it does not wait for an unavailable journal.
    async fn delete_expired(&self, target: &BackupTarget, id: &str) -> Result<()> {
        // A target with a lock can refuse the deletion for weeks. All attempts share one entry.
        if !self.deletions.lock().contains_key(id) {
            let call = CallRecord::of_cluster("DeleteBackup", Subject::named("backup", id));
            let entry =
                self.store().journal().begin(call, CallerRank::Administrator, CallEffect::Repairs).await;
            self.deletions.lock().extend(entry.ok().flatten().map(|entry| (id.to_owned(), entry)));
        }
        self.delete_objects(target, id).await?;
        if let Some(entry) = self.deletions.lock().remove(id) {
            entry.finish("Ok");
        }
        Ok(())
    }

    pub(crate) fn tell_journal(&self, action: &str, backup_id: &str, result: &str) {
        self.store()
            .journal()
            .record(CallRecord::of_cluster(action, Subject::named("backup", backup_id)), result);
    }

    pub(crate) async fn delete_objects(&self, target: &BackupTarget, id: &str) -> Result<()> {
        self.repository(target)?.delete(id).await?;
        tracing::info!(id, "deleted a backup");
        self.save(|state| state.forget(id)).await
    }

    /// The preview of [`Self::delete`].
    pub async fn check_deletion(&self, id: &str) -> Result<()> {
        self.check_unused(&self.newest_state().await?.1?, id)
    }

    fn check_unused(&self, state: &BackupState, id: &str) -> Result<()> {
        let obstacle = if state.is_growing(id) {
            "the schedule still extends this backup"
        } else if state.restore.as_ref().is_some_and(|restore| restore.source.id == id)
            || self.is_recovering()
        {
            "a restore or a recovery may need this backup"
        } else if state.unfinished.iter().any(|backup| backup.id == id) && self.jobs.is_creating_backup() {
            "`backup create` is running, and may be writing this backup"
        } else {
            return Ok(());
        };
        Err(ErrorKind::BackupInUse.with(obstacle))
    }

    /// Removes a backup from the list of the cluster, and deletes its objects unless `keeps_objects` is set. Idempotent.
    pub async fn delete(&self, id: &str, keeps_objects: bool) -> Result<()> {
        let marked = self.update(|state| {
            self.check_unused(state, id)?;
            let unfinished = state.unfinished.iter().find(|backup| backup.id == id).cloned();
            if let Some(unfinished) = &unfinished {
                state.begun_by_hand.retain(|begun| Some(*begun) != unfinished.header_checksum);
            }
            let complete = state.backup_mut(id).filter(|_| !keeps_objects).and_then(|backup| {
                backup.check.is_deleted = true;
                backup.reference()
            });
            let reference = complete.or(unfinished.filter(|_| !keeps_objects).and_then(|it| it.reference()));
            if reference.is_none() {
                state.forget(id);
            }
            Ok(reference)
        });
        match marked.await? {
            Some(reference) => self.delete_objects(&reference.target, id).await,
            None => Ok(()),
        }
    }
}
