//! Scheduled backups.
//!
//! Two workers follow a schedule. One adds increments to the *current* backup. The other writes the full copy of the
//! *next* backup, and makes it the current one. The increments continue during a full copy, so
//! the restorable period has no gap.
//!
//! Both need old versions. A *hold* keeps garbage collection from removing them. If the backups fail for longer than
//! [`Schedule::max_hold`], the hold ends. A node whose disk is filling up ends it earlier (ADR 103). The current backup
//! then cannot continue, and the schedule begins again with a full copy.
//!
//! A round works on a copy of the state, and the schedule can change meanwhile. Each change of the state therefore
//! first checks that its backup is still wanted.
//!
//! A summary is recorded in the state first, then published in the target, and only then listed as restorable. So a
//! former leader publishes nothing new, and a later summary in the target proves that this cluster has lost writes.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_repository::{BackupError, ErrorKind, MAX_KEPT_BACKUPS, Result};
use elastickv_store::HoldId;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{Timestamp, millis};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::copy::CopyOptions;
use crate::increment::RestoredKeys;
use crate::jobs::CopyProgress;
use crate::retry::retry;
use crate::service::Backups;
use crate::state::{BackupState, FailedCheck, GrowingBackup, KnownBackup, Schedule};
use crate::target::BackupTarget;

const HOLD: [u8; 16] = *b"scheduled-backup";
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The leaders of the groups hold a timestamp no longer than this.
const MAX_HOLD: Duration = Duration::from_hours(24);
const MAX_PERIOD: Duration = Duration::from_hours(100 * 366 * 24);
/// A failure is reported after this time. The work continues.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_FAILURE_PAUSE: Duration = Duration::from_secs(15);
const UNDECODABLE_STATE_PAUSE: Duration = Duration::from_secs(1);
const MAX_IDLE_TIME: Duration = Duration::from_secs(10);

// A round returns when the next round is due. A change of the state starts it earlier.
const AT_ONCE: Timestamp = Timestamp::ZERO;
const AFTER_NEXT_CHANGE: Timestamp = Timestamp::MAX;

#[derive(Clone, Copy, Debug)]
enum ScheduledWork {
    Increments,
    FullCopies,
}

impl ScheduledWork {
    fn problem(self, state: &mut BackupState) -> &mut Option<BackupError> {
        match self {
            Self::Increments => &mut state.increment_problem,
            Self::FullCopies => &mut state.full_copy_problem,
        }
    }
}

impl Schedule {
    fn check(&self) -> Result<()> {
        BackupTarget::location(&self.target)?;
        let is_too_often = self.every < MIN_INTERVAL && !SafetyRule::BackupInterval.is_disabled();
        let problem = if is_too_often || self.full_every < self.every {
            "increments need an interval of at least 1s, and full copies need a longer one"
        } else if self.max_hold > MAX_HOLD {
            "garbage collection can wait at most 24h"
        } else if self.full_every > MAX_PERIOD || self.keep > self.full_every * MAX_KEPT_BACKUPS {
            "at most 200 full copies can be kept; make them less often, or keep them for a shorter time"
        } else {
            return Ok(());
        };
        Err(ErrorKind::BadTarget.with(format!("invalid schedule: {problem}")))
    }
}

/// Whether a backup can never be continued after this error.
fn ends_backup(error: &BackupError) -> bool {
    use ErrorKind::{BackupOfAnother, KekMismatch, VersionsCollected};
    error.is_damage() || matches!(error.kind, VersionsCollected | BackupOfAnother | KekMismatch)
}

impl Backups {
    /// Sets or removes the schedule. Returns whether it has changed. All members that answer can use a new target.
    ///
    /// Removing the schedule also discards a state that cannot be decoded.
    pub async fn set_schedule(self: &Arc<Self>, schedule: Option<Schedule>) -> Result<bool> {
        if schedule.is_none() && self.newest_state().await?.1.is_err() {
            // The state may have a running restore. The discard comes last, so that a repeated command finishes the work.
            self.end_forgotten_restores().await?;
            return self.discard_undecodable_state().await;
        }
        schedule.as_ref().map(Schedule::check).transpose()?;
        let target = |schedule: &Option<Schedule>| schedule.as_ref().map(|schedule| schedule.target.clone());
        let first = match &schedule {
            Some(new) if target(&self.state()?.schedule) != target(&schedule) => {
                Some(self.begin_scheduled(new).await?.0)
            }
            _ => None,
        };
        let now = self.now();
        self.update(|state| {
            if target(&state.schedule) != target(&schedule) {
                state.current = None;
                state.next = first.filter(|_| !state.is_recovering);
                state.increment_problem = None;
                state.full_copy_problem = None;
                state.scheduled_at = now;
            }
            let has_changed = std::mem::take(&mut state.is_retention_paused) || state.schedule != schedule;
            state.stopped_schedule = state.settings().filter(|_| schedule.is_none()).cloned();
            // The operator may have repaired the target, so the failed verifications are due again.
            for failure in state.backups.iter_mut().filter_map(|backup| backup.check.failure.as_mut()) {
                failure.at = Timestamp::ZERO;
            }
            state.declined_at = state.declined_at.filter(|_| schedule.is_none());
            state.schedule = schedule;
            Ok(has_changed)
        })
        .await
    }

    /// The preview of [`Self::set_schedule`]. Returns whether the target is new.
    pub async fn check_schedule(&self, schedule: &Schedule) -> Result<bool> {
        schedule.check()?;
        let is_new = self.state()?.schedule.is_none_or(|old| old.target != schedule.target);
        if is_new {
            self.check_target(&schedule.target).await?;
        }
        Ok(is_new)
    }

    /// Records whether the cluster needs no backups, and returns whether that is a change.
    pub async fn set_declined(&self, declines: bool) -> Result<bool> {
        let now = self.now();
        self.update(|state| {
            Ok(if declines { state.decline(now) } else { state.declined_at.take().is_some() })
        })
        .await
    }

    /// Also returns the complete backups in the target.
    async fn begin_scheduled(
        self: &Arc<Self>,
        schedule: &Schedule,
    ) -> Result<(GrowingBackup, Vec<KnownBackup>)> {
        let target = BackupTarget::Shared(schedule.target.clone());
        let (repository, existing) = self.prepare_target(&target).await?;
        let growing = self.begin_backup(&target, &repository, &existing, true).await?;
        let complete = existing.iter().filter(|found| found.summary().is_some());
        Ok((growing, complete.map(|found| KnownBackup::new(&target, found)).collect()))
    }

    pub(crate) async fn follow_schedule(self: Arc<Self>) {
        self.wait_until_ready().await;
        let mut changes = self.changes.subscribe();
        let worker = self.worker("backup schedule");
        loop {
            let Some(state) = worker.record_round(self.state()) else {
                sleep(UNDECODABLE_STATE_PAUSE).await;
                continue;
            };
            let Some(schedule) = state.schedule.filter(|_| !self.is_recovering()) else {
                drop(changes.changed().await);
                continue;
            };
            let progress = CopyProgress::default();
            tokio::select! {
                () = self.wait_for_state(|state| state.schedule.as_ref() != Some(&schedule) || state.is_recovering) => {}
                never = self.repeat(ScheduledWork::Increments, &schedule, &progress) => match never {},
                never = self.repeat(ScheduledWork::FullCopies, &schedule, &progress) => match never {},
                never = self.hold_versions(&schedule, &progress) => match never {},
            }
        }
    }

    async fn hold_versions(&self, schedule: &Schedule, progress: &CopyProgress) -> Infallible {
        let last_upload = Mutex::new((0, self.now()));
        let needed = || {
            let (known_bytes, uploaded_at) = &mut *last_upload.lock();
            let bytes = progress.done.load(Ordering::Relaxed);
            if bytes != *known_bytes {
                *known_bytes = bytes;
                *uploaded_at = self.now();
            }
            self.needed_timestamp(schedule, *uploaded_at)
        };
        self.store().kv().keep_readable(HoldId::from_bytes(HOLD), needed).await
    }

    /// The timestamp for which garbage collection must wait. A backup that still uploads is not subject to the limit.
    fn needed_timestamp(&self, schedule: &Schedule, last_upload: Timestamp) -> Option<Timestamp> {
        let state = self.state().ok()?;
        let limit = self.now().saturating_sub_ms(millis(schedule.every + schedule.max_hold));
        let is_restoring = state.is_restoring();
        let is_failing = state.is_failing();
        let increments = state
            .current
            .map(|growing| growing.deferred.map_or(growing.known.summary.until, |keys| keys.after));
        let full_copy = state.next.map(|growing| growing.known.from);
        let increments = increments.filter(|until| *until >= limit || !is_failing);
        increments.into_iter().chain(full_copy.filter(|_| last_upload >= limit || is_restoring)).min()
    }

    async fn repeat(
        self: &Arc<Self>,
        work: ScheduledWork,
        schedule: &Schedule,
        progress: &CopyProgress,
    ) -> Infallible {
        let mut changes = self.changes.subscribe();
        let mut has_warned = false;
        let worker = self.worker(match work {
            ScheduledWork::Increments => "backup increments",
            ScheduledWork::FullCopies => "full backups",
        });
        let options = CopyOptions { progress, rate: None, retry_timeout: RETRY_TIMEOUT };
        loop {
            changes.mark_unchanged();
            let result = match work {
                ScheduledWork::Increments => self.increment(schedule, options).await,
                ScheduledWork::FullCopies => self.full_copy(schedule, options).await,
            };
            self.record_problem(work, result.as_ref().err()).await;
            if result.is_err() && matches!(work, ScheduledWork::Increments) {
                self.end_backup_without_versions().await;
            }
            let has_expired = self.state().is_ok_and(|state| state.has_hold_expired(self.now()));
            if has_expired && !has_warned {
                tracing::error!(
                    "garbage collection no longer waits for the scheduled backups; they will have a gap"
                );
            }
            has_warned = has_expired;
            match worker.record_round(result) {
                Some(due) => {
                    let pause = Self::time_between(self.newest_timestamp(), due);
                    drop(timeout(pause.min(MAX_IDLE_TIME), changes.changed()).await);
                }
                None => sleep(schedule.every.min(MAX_FAILURE_PAUSE)).await,
            }
        }
    }

    /// While the target fails, no increment gets far enough to notice that its versions are gone.
    async fn end_backup_without_versions(self: &Arc<Self>) {
        let Some(current) = self.state().ok().and_then(|state| state.current) else { return };
        if let Some(error) = self.collected_versions(current.known.summary.until).await {
            // If this fails, the next round repeats it.
            drop(self.record_step(&current, Err(error)).await);
        }
    }

    /// The text of a failure changes with each attempt, so only a new kind of failure is recorded.
    async fn record_problem(&self, work: ScheduledWork, problem: Option<&BackupError>) {
        let known_kind =
            self.state().map(|mut state| work.problem(&mut state).as_ref().map(|error| error.kind));
        if known_kind != Ok(problem.map(|error| error.kind)) {
            // The worker does not warn about the loss of a backup, because the next round begins a new one.
            if let Some(error) = problem {
                tracing::warn!(%error, "a scheduled backup has failed");
            }
            // If this fails, the next attempt records its result.
            drop(self.save(|state| *work.problem(state) = problem.cloned()).await);
        }
    }

    /// Writes an increment if one is due. Returns when the next one is due.
    async fn increment(self: &Arc<Self>, schedule: &Schedule, options: CopyOptions<'_>) -> Result<Timestamp> {
        let state = self.state()?;
        let Some(growing) = state.current.as_ref().filter(|growing| self.may_continue(growing)) else {
            return Ok(AFTER_NEXT_CHANGE);
        };
        if !growing.is_published {
            return self.publish_scheduled(growing, options).await;
        }
        let due = growing.known.summary.until.saturating_add_ms(millis(schedule.every));
        if !self.is_due(due) && !state.has_gap_before_next() {
            return Ok(due);
        }
        let restored = RestoredKeys::of(&state);
        if restored == RestoredKeys::Changing {
            return Ok(AFTER_NEXT_CHANGE);
        }
        let up_to = retry(RETRY_TIMEOUT, || self.cluster_timestamp()).await?.max(growing.known.summary.until);
        let written = tokio::select! {
            written = self.write_increment(growing, up_to, &restored, options) => written,
            () = self.wait_for_state(|state| RestoredKeys::of(&state) != restored) => return Ok(AT_ONCE),
        };
        self.record_step(growing, written.map(|summary| growing.extended(summary, restored.deferred(up_to))))
            .await
    }

    async fn publish_scheduled(
        &self,
        growing: &GrowingBackup,
        options: CopyOptions<'_>,
    ) -> Result<Timestamp> {
        let published = self.publish(growing, options).await;
        self.record_step(growing, published.map(|()| GrowingBackup { is_published: true, ..growing.clone() }))
            .await
    }

    /// Records the new state of the current or the next backup, unless that backup has changed meanwhile.
    async fn record_step(&self, before: &GrowingBackup, result: Result<GrowingBackup>) -> Result<Timestamp> {
        if let Some(error) = result.as_ref().err().filter(|error| !ends_backup(error)) {
            return Err(error.clone());
        }
        self.save(|state| {
            let slot = if state.next.as_ref() == Some(before) { &mut state.next } else { &mut state.current };
            if slot.as_ref() != Some(before) {
                return;
            }
            *slot = result.clone().ok();
            if let Some(published) = slot.take_if(|growing| growing.is_published) {
                state.remember(published.known.clone());
                state.current = Some(published);
            }
            state.is_retention_paused |=
                result.as_ref().is_err_and(|error| error.kind == ErrorKind::BackupOfAnother);
            if let (Err(error), Some(known)) = (&result, state.backup_mut(&before.known.id))
                && error.is_damage()
            {
                known.check.failure = Some(FailedCheck { at: self.now(), error: error.clone() });
            }
        })
        .await?;
        result.map(|_| AT_ONCE)
    }

    /// The backups have timestamps. After the clocks have moved back, these can be far ahead of wall time.
    fn newest_timestamp(&self) -> Timestamp {
        self.store().groups().control().clock().now()
    }

    fn is_due(&self, due: Timestamp) -> bool {
        due <= self.newest_timestamp()
    }

    /// Once the cluster has DEKs, no more data may go into a backup that is not encrypted.
    fn may_continue(&self, growing: &GrowingBackup) -> bool {
        growing.known.kek.is_some() || self.store().kek().is_none()
    }

    /// Begins or continues a full copy if the schedule needs one. Returns the time of the next round.
    async fn full_copy(self: &Arc<Self>, schedule: &Schedule, options: CopyOptions<'_>) -> Result<Timestamp> {
        let state = self.state()?;
        let Some(growing) = state.next.clone().filter(|growing| self.may_continue(growing)) else {
            return self.begin_next_if_due(schedule, &state).await;
        };
        // The increments close the gap first, unless they cannot.
        let can_continue = state.current.as_ref().is_some_and(|current| self.may_continue(current));
        if state.has_gap_before_next() && can_continue && state.increment_problem.is_none() {
            return Ok(AFTER_NEXT_CHANGE);
        }
        if !growing.is_published {
            return self.publish_scheduled(&growing, options).await;
        }
        // A full copy cannot defer keys. It continues from its checkpoint after the restore.
        let is_blocked = |state: BackupState| RestoredKeys::of(&state) != RestoredKeys::None;
        let written = tokio::select! {
            biased;
            () = self.wait_for_state(is_blocked) => return Ok(AFTER_NEXT_CHANGE),
            written = self.write_full_copy(&growing, options) => written,
        };
        if written.is_ok() {
            self.tell_journal("FinishBackup", &growing.known.id, "Ok");
        }
        self.record_step(&growing, written.map(|summary| growing.extended(summary, None))).await
    }

    async fn begin_next_if_due(
        self: &Arc<Self>,
        schedule: &Schedule,
        state: &BackupState,
    ) -> Result<Timestamp> {
        // The owner of an old KEK or of a removed recovery key may know the key of the current backup.
        if let Some(current) = &state.current
            && current.cluster_kek == self.store().kek()
            && !self.has_leaked_kek(current)
            && !self.has_removed_recovery_key(state, current)
        {
            let due = current.known.from.saturating_add_ms(millis(schedule.full_every));
            if !self.is_due(due) {
                return Ok(due);
            }
        }
        // This round may see the end of its schedule before it is cancelled.
        if state.schedule.as_ref() != Some(schedule) || RestoredKeys::of(state) != RestoredKeys::None {
            return Ok(AFTER_NEXT_CHANGE);
        }
        let (next, found) = self.begin_scheduled(schedule).await?;
        self.save(|saved| {
            if saved.schedule.as_ref() != Some(schedule) || saved.is_recovering {
                return;
            }
            saved.next = Some(next);
            if state.current.is_none() {
                saved.learn_from_target(found, state);
            }
        })
        .await?;
        Ok(AT_ONCE)
    }
}
