//! The replicated state of backups. It is one record of the control group, so every node can read it.
//!
//! The state machine treats the record as opaque bytes. The leader replaces it with a compare-and-swap on the log index
//! of the last change, so a former leader cannot overwrite a newer state.

mod backup;
mod observed_time;
mod restore;
mod restore_steps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::time::Duration;

use elastickv_fsm::record;
use elastickv_repository::{BackupError, Description, ErrorKind, Result, time_text};
use elastickv_store::Store;
use elastickv_types::{ClusterId, LogIndex, Timestamp, millis};
use serde::{Deserialize, Serialize};

use crate::target::{BackupTarget, JobId};
pub(crate) use backup::{DeferredKeys, GrowingBackup, recorded_keys};
pub use backup::{FailedCheck, KnownBackup, Verified};
use observed_time::ObservedTime;
pub(crate) use restore::{ComparedKeys, EndedRestore, RestorePhase, RunningRestore};
pub use restore::{KeyChanges, RestoreOutcome};
pub(crate) use restore_steps::{RestoreEvent, RestoreStep};

/// The cluster remembers this many backups that no schedule deletes, and at least one for each KEK.
pub(crate) const MAX_UNMANAGED_BACKUPS: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Schedule {
    /// A URL.
    pub target: String,
    /// The time between two increments.
    pub every: Duration,
    pub full_every: Duration,
    /// Every time within this period stays restorable.
    pub keep: Duration,
    /// While backups fail, garbage collection waits for them this long.
    pub max_hold: Duration,
    /// Bytes per second.
    pub verify_rate: NonZeroU64,
}

impl Schedule {
    pub const DEFAULT_VERIFY_RATE: NonZeroU64 = NonZeroU64::new(16 << 20).expect("it is not zero");
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupState {
    pub schedule: Option<Schedule>,
    /// When the schedule got its target.
    pub(crate) scheduled_at: Timestamp,
    /// The scheduled backup that gets the increments.
    pub(crate) current: Option<GrowingBackup>,
    /// The scheduled backup whose full copy is not complete.
    pub(crate) next: Option<GrowingBackup>,
    /// The checksums of the headers of the latest backups by hand. Any other unfinished backup may be forged.
    pub(crate) begun_by_hand: Vec<[u8; 32]>,
    /// The complete backups, oldest first.
    pub backups: Vec<KnownBackup>,
    /// Why the last increment has failed.
    pub(crate) increment_problem: Option<BackupError>,
    /// Why the last full copy has failed.
    pub(crate) full_copy_problem: Option<BackupError>,
    pub(crate) restore: Option<RunningRestore>,
    pub(crate) last_restore: Option<EndedRestore>,
    /// The schedule before it was turned off.
    pub stopped_schedule: Option<Schedule>,
    /// The schedule pauses until a recovery has ended.
    pub(crate) is_recovering: bool,
    /// The other clusters whose data and users this one has restored, each with the latest restored timestamp.
    pub(crate) restored_from: BTreeMap<ClusterId, Timestamp>,
    /// The cluster may have lost a change of its schedule, so it deletes nothing until an operator confirms it.
    pub is_retention_paused: bool,
    /// `None` until a leader has first changed the state.
    pub(crate) observed_time: Option<ObservedTime>,
    /// The backups that have begun but are not complete, oldest first.
    pub unfinished: Vec<KnownBackup>,
    /// When an operator has said that the cluster needs no backups.
    pub declined_at: Option<Timestamp>,
}

impl BackupState {
    /// The state as far as this node has applied it.
    pub fn of(store: &Store) -> Result<Self> {
        Self::with_index(store).1
    }

    /// Also returns the log index of the last change, if there was one.
    pub(crate) fn with_index(store: &Store) -> (Option<LogIndex>, Result<Self>) {
        match store.groups().control().handle().with_state(|state| state.backups.clone()) {
            Some((index, stored)) => (Some(index), Self::decode(&stored)),
            None => (None, Ok(Self::default())),
        }
    }

    /// The error omits the text of the decoder, because that text could quote the keys of a restore.
    fn decode(stored: &[u8]) -> Result<Self> {
        record::decode(stored).map_err(|_| {
            ErrorKind::BackupFormat.with(
                "cannot decode the cluster's backup state, so scheduled backups and restores have stopped. If a newer \
                 release has written it, run that release. Otherwise, discard it with `elastickv-admin backup schedule \
                 --off`, and set the schedule again. This deletes no backups",
            )
        })
    }

    /// Why the scheduled backups fail. Empty if they work.
    pub fn problems(&self) -> impl Iterator<Item = &BackupError> {
        self.increment_problem.iter().chain(&self.full_copy_problem)
    }

    pub(crate) fn is_running_restore(&self, job: JobId) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.job == job)
    }

    /// `None` unless `job` is the last restore that has ended.
    pub(crate) fn restore_outcome(&self, job: JobId) -> Option<Result<RestoreOutcome>> {
        self.last_restore.as_ref().filter(|ended| ended.job == job).map(|ended| ended.outcome.clone())
    }

    pub fn is_restoring(&self) -> bool {
        self.restore.is_some()
    }

    /// The timestamp that a group must reach before it serves the keys of the restore `id` again.
    pub(crate) fn unblock_timestamp(&self, id: Timestamp) -> Timestamp {
        let restore = self.restore.as_ref().filter(|restore| restore.id == id);
        let commit_ts = restore.and_then(|restore| restore.outcome.commit_ts);
        // A recovery must see that the group is newer than the increments that have deferred its keys.
        let last_increment = self.current.as_ref().map(|backup| backup.known.summary.until);
        commit_ts.max(last_increment).unwrap_or(id)
    }

    /// Whether the last restore has blocked keys at this timestamp.
    pub(crate) fn was_restoring(&self, at: Timestamp) -> bool {
        self.last_restore.as_ref().is_some_and(|ended| {
            ended.outcome.as_ref().is_ok_and(|outcome| outcome.commit_ts < Some(at)) && at <= ended.at
        })
    }

    /// The schedule, even if it is turned off.
    pub(crate) fn settings(&self) -> Option<&Schedule> {
        self.schedule.as_ref().or(self.stopped_schedule.as_ref())
    }

    /// The targets that may have the newest backup.
    pub(crate) fn last_urls(&self) -> BTreeSet<String> {
        let readable = self.backups.iter().filter(|backup| backup.header_checksum.is_some());
        let newest = readable.max_by_key(|backup| backup.summary.until).map(|backup| &backup.target);
        self.schedule.iter().map(|schedule| &schedule.target).chain(newest).cloned().collect()
    }

    /// The backups at a URL. The name of a client's directory may mean another directory each time.
    pub(crate) fn backups_in(&self, target: &BackupTarget) -> impl Iterator<Item = &KnownBackup> {
        self.backups.iter().filter(move |backup| {
            !backup.check.is_deleted && backup.reference().is_some_and(|it| it.target == *target)
        })
    }

    /// Fails if the target has lost its newest backup, or the end of it.
    pub(crate) fn check_newest(&self, target: &BackupTarget, found: &Description) -> Result<()> {
        let until = found.summary().unwrap_or_default().until;
        let Some(newer) = self.backups_in(target).find(|listed| listed.summary.until > until) else {
            return Ok(());
        };
        let end = time_text(newer.summary.until.unix_ms());
        Err(ErrorKind::BackupIncomplete.with(format!(
            "the cluster has written backup {} up to {end}, but {target} no longer has that",
            newer.id
        )))
    }

    pub(crate) fn backup_mut(&mut self, id: &str) -> Option<&mut KnownBackup> {
        self.backups.iter_mut().find(|backup| backup.id == id)
    }

    /// Whether the schedule still writes to a backup.
    pub fn is_growing(&self, id: &str) -> bool {
        self.current.iter().chain(&self.next).any(|growing| growing.known.id == id)
    }

    /// The longest time for which a backup that the nodes can read has not been verified.
    pub fn unverified_age(&self, now: Timestamp) -> Duration {
        let readable =
            self.backups.iter().filter(|backup| backup.header_checksum.is_some() && backup.is_restorable());
        let oldest =
            readable.map(|backup| backup.check.verified.map_or(backup.from, |verified| verified.at)).min();
        Duration::from_millis(now.unix_ms().saturating_sub(oldest.unwrap_or(now).unix_ms()))
    }

    pub fn is_copying(&self) -> bool {
        self.next.is_some()
    }

    /// Whether the current backup ends before the next one begins.
    pub(crate) fn has_gap_before_next(&self) -> bool {
        let both = self.current.as_ref().zip(self.next.as_ref());
        both.is_some_and(|(current, next)| {
            let listed = self.backups.iter().find(|backup| backup.id == current.known.id);
            listed.unwrap_or(&current.known).summary.until < next.known.from
        })
    }

    /// Whether the current schedule will delete the backup.
    pub fn is_managed(&self, backup: &KnownBackup) -> bool {
        backup.is_scheduled && self.schedule.as_ref().is_some_and(|schedule| schedule.target == backup.target)
    }

    /// The age of the newest time that can be restored. With a schedule, only its backups count.
    pub fn age(&self, now: Timestamp) -> Duration {
        let counted = self.backups.iter().filter(|backup| self.schedule.is_none() || self.is_managed(backup));
        let newest = counted.filter(|backup| backup.is_restorable()).map(|backup| backup.summary.until).max();
        let since = newest.or(self.schedule.as_ref().map(|_| self.scheduled_at)).unwrap_or(now);
        Duration::from_millis(now.unix_ms().saturating_sub(since.unix_ms()))
    }

    /// The increments can fail at the start and the end of a restore, but they continue after it.
    pub(crate) fn is_failing(&self) -> bool {
        self.problems().next().is_some() && !self.is_restoring()
    }

    /// Whether the backups fail, and garbage collection no longer waits for them.
    pub fn has_hold_expired(&self, now: Timestamp) -> bool {
        let Some(schedule) = self.schedule.as_ref().filter(|_| self.is_failing()) else { return false };
        let has_ended = self.current.is_none() && self.backups.iter().any(|backup| self.is_managed(backup));
        has_ended || self.age(now) > schedule.every + schedule.max_hold
    }

    /// When the schedule will delete a backup. `None` for its newest backup, and for backups that it does not manage.
    pub fn expiry(&self, backup: &KnownBackup) -> Option<Timestamp> {
        let is_replaced = self.backups.iter().any(|other| self.is_managed(other) && other.from > backup.from);
        let schedule = self.schedule.as_ref().filter(|_| self.is_managed(backup) && is_replaced)?;
        let until = backup.summary.until;
        let unobserved_ms = self.observed_time.as_ref().map_or(0, |time| time.unobserved_ms_after(until));
        Some(until.saturating_add_ms(millis(schedule.keep)).saturating_add_ms(unobserved_ms))
    }

    /// Records that the leader has seen this period pass.
    pub(crate) fn observe(&mut self, period: RangeInclusive<Timestamp>) {
        let growing = self.current.iter().chain(&self.next).map(|growing| &growing.known);
        let ends = Vec::from_iter(
            self.backups.iter().chain(growing).map(|known| known.from.max(known.summary.until)),
        );
        let now = *period.end();
        let time =
            self.observed_time.get_or_insert_with(|| ObservedTime::until(*ends.iter().max().unwrap_or(&now)));
        time.observe(period, *ends.iter().min().unwrap_or(&now));
    }

    /// Records that the cluster needs no backups. Returns whether that is new.
    pub(crate) fn decline(&mut self, now: Timestamp) -> bool {
        if self.declined_at.is_some() {
            return false;
        }
        self.declined_at = Some(now);
        true
    }

    /// Beyond [`MAX_UNMANAGED_BACKUPS`], forgets the oldest one. It prefers an encrypted one.
    pub(crate) fn remember_unfinished(&mut self, backup: KnownBackup) {
        if self.backups.iter().chain(&self.unfinished).any(|known| known.id == backup.id) {
            return;
        }
        let all = &mut self.unfinished;
        all.push(backup);
        all.sort_by_key(|backup| backup.from);
        if all.len() > MAX_UNMANAGED_BACKUPS {
            all.remove(all.iter().position(|backup| backup.kek.is_some()).unwrap_or_default());
        }
    }

    pub(crate) fn forget_unfinished(&mut self, id: &str) {
        self.unfinished.retain(|backup| backup.id != id);
    }

    pub(crate) fn forget(&mut self, id: &str) {
        self.backups.retain(|backup| backup.id != id);
        self.forget_unfinished(id);
    }

    pub(crate) fn remember_header(&mut self, checksum: [u8; 32]) {
        self.begun_by_hand.truncate(MAX_UNMANAGED_BACKUPS - 1);
        self.begun_by_hand.insert(0, checksum);
    }

    /// After a loss of writes, the target can have more than the list. `before` is the state before it was read.
    pub(crate) fn learn_from_target(&mut self, found: Vec<KnownBackup>, before: &Self) {
        for backup in found {
            match self.backup_mut(&backup.id) {
                Some(known) if known.summary.until < backup.summary.until => known.summary = backup.summary,
                // The retention for this backup may be lost too, so only an operator deletes it.
                None if before.backups.iter().all(|deleted| deleted.id != backup.id) => {
                    self.remember(KnownBackup { is_scheduled: false, ..backup });
                }
                _ => {}
            }
        }
    }

    /// Adds or updates a backup. Beyond [`MAX_UNMANAGED_BACKUPS`], forgets the oldest one whose KEK has a newer backup.
    pub(crate) fn remember(&mut self, backup: KnownBackup) {
        self.forget_unfinished(&backup.id);
        if let Some(known) = self.backup_mut(&backup.id) {
            known.summary = backup.summary;
            return;
        }
        self.backups.push(backup);
        self.backups.sort_by_key(|backup| backup.from);
        let unmanaged = Vec::from_iter(self.backups.iter().filter(|backup| !self.is_managed(backup)));
        let has_successor =
            |old: &KnownBackup| unmanaged.iter().any(|new| new.from > old.from && new.kek == old.kek);
        let oldest = unmanaged.iter().find(|backup| has_successor(backup)).map(|backup| backup.id.clone());
        if let Some(id) = oldest.filter(|_| unmanaged.len() > MAX_UNMANAGED_BACKUPS) {
            self.backups.retain(|backup| backup.id != id);
        }
    }
}
