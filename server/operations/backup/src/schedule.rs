//! Scheduled backups.
//!
//! Two workers follow a schedule. One adds increments to the *current* backup. The other writes the full copy of the
//! *next* backup, makes it the current one, and deletes expired backups. The increments continue during a full copy, so
//! the restorable period has no gap.
//!
//! Both need old versions. A *hold* keeps garbage collection from removing them. If the backups fail for longer than
//! [`Schedule::max_hold`], the hold ends, because the stores would otherwise fill the disks.
//!
//! A round works on a copy of the state, and the schedule can change meanwhile. Each change of the state therefore
//! first checks that its backup is still wanted.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_repository::{BackupError, ErrorKind, Result, Summary};
use elastickv_store::HoldId;
use elastickv_types::{Timestamp, millis};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::copy::CopyOptions;
use crate::jobs::CopyProgress;
use crate::retry::retry;
use crate::service::Backups;
use crate::state::{BackupState, GrowingBackup, KnownBackup, Schedule};
use crate::target::BackupTarget;

const HOLD: [u8; 16] = *b"scheduled-backup";
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The leaders of the groups hold a timestamp no longer than this.
const MAX_HOLD: Duration = Duration::from_secs(24 * 3600);
const MAX_PERIOD: Duration = Duration::from_secs(100 * 366 * 24 * 3600);
/// The replicated state lists all backups.
const MAX_KEPT_BACKUPS: u32 = 200;
/// A failure is reported after this time. The work continues.
const PATIENCE: Duration = Duration::from_secs(5);
const MAX_FAILURE_PAUSE: Duration = Duration::from_secs(15);
const UNDECODABLE_STATE_PAUSE: Duration = Duration::from_secs(1);
const MAX_IDLE_TIME: Duration = Duration::from_secs(10);

// A round returns when the next round is due. A change of the state starts it earlier.
const AT_ONCE: Timestamp = Timestamp::ZERO;
const AFTER_NEXT_CHANGE: Timestamp = Timestamp::MAX;

#[derive(Clone, Copy, Debug)]
enum ScheduledWork {
    Increments,
    /// Includes the deletion of expired backups.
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
        let problem = if self.every < MIN_INTERVAL || self.full_every < self.every {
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
    use ErrorKind::{BackupAltered, BackupIncomplete, KekMismatch, VersionsCollected};
    matches!(error.kind, VersionsCollected | BackupIncomplete | BackupAltered | KekMismatch)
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
                Some(self.begin_scheduled(new).await?)
            }
            _ => None,
        };
        let now = self.now();
        self.update(|state| {
            if target(&state.schedule) != target(&schedule) {
                state.current = None;
                state.next = first;
                state.increment_problem = None;
                state.full_copy_problem = None;
                state.scheduled_at = now;
            }
            let has_changed = state.schedule != schedule;
            state.schedule = schedule;
            Ok(has_changed)
        })
        .await
    }

    /// Makes the schedule begin a new backup. After a recovery, the current one may have writes that the cluster lacks.
    pub async fn start_over(&self) -> Result<()> {
        // A damaged state must not prevent a recovery.
        self.discard_undecodable_state().await?;
        self.save(|state| {
            state.current = None;
            state.next = None;
        })
        .await
    }

    async fn begin_scheduled(self: &Arc<Self>, schedule: &Schedule) -> Result<GrowingBackup> {
        let target = BackupTarget::Shared(schedule.target.clone());
        let (repository, unfinished) = self.prepare_target(&target, true).await?;
        self.begin_backup(&target, &repository, &unfinished, true).await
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
            let Some(schedule) = state.schedule else {
                drop(changes.changed().await);
                continue;
            };
            let progress = CopyProgress::default();
            tokio::select! {
                () = self.wait_for_state(|state| state.schedule.as_ref() != Some(&schedule)) => {}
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
        let is_failing = state.is_failing();
        let increments = state.current.map(|growing| growing.known.summary.until);
        let full_copy = state.next.map(|growing| growing.known.from);
        let increments = increments.filter(|until| *until >= limit || !is_failing);
        increments.into_iter().chain(full_copy.filter(|_| last_upload >= limit)).min()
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
        let options = CopyOptions { progress, rate: None, patience: PATIENCE };
        loop {
            changes.mark_unchanged();
            let result = match work {
                ScheduledWork::Increments => self.increment(schedule, options).await,
                ScheduledWork::FullCopies => self.full_copy(schedule, options).await,
            };
            self.record_problem(work, result.as_ref().err()).await;
            let has_expired = self.state().is_ok_and(|state| state.has_hold_expired(self.now()));
            if has_expired && !has_warned {
                tracing::error!(
                    "garbage collection no longer waits for the scheduled backups; they will have a gap"
                );
            }
            has_warned = has_expired;
            match worker.record_round(result) {
                Some(due) => {
                    let pause = Duration::from_millis(due.unix_ms().saturating_sub(self.now().unix_ms()));
                    drop(timeout(pause.min(MAX_IDLE_TIME), changes.changed()).await);
                }
                None => sleep(schedule.every.min(MAX_FAILURE_PAUSE)).await,
            }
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
        let Some(growing) = self.state()?.current.filter(|growing| self.may_continue(growing)) else {
            return Ok(AFTER_NEXT_CHANGE);
        };
        let due = growing.known.summary.until.saturating_add_ms(millis(schedule.every));
        if due > self.now() && !self.state()?.has_gap_before_next() {
            return Ok(due);
        }
        let up_to = match growing.next {
            Some(up_to) => up_to,
            None => retry(PATIENCE, || self.cluster_timestamp()).await?,
        };
        let announced = GrowingBackup { next: Some(up_to), ..growing.clone() };
        self.save_if_current(&growing, |state| state.current = Some(announced)).await?;
        match self.extend(&growing, up_to, options).await {
            Ok(summary) => {
                self.save_if_current(&growing, |state| make_current(state, &growing, summary)).await?;
                Ok(AT_ONCE)
            }
            Err(error) if ends_backup(&error) => {
                self.save_if_current(&growing, |state| state.current = None).await?;
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    async fn save_if_current(
        &self,
        backup: &GrowingBackup,
        change: impl FnOnce(&mut BackupState),
    ) -> Result<()> {
        self.save(|state| {
            if state.current.as_ref().is_some_and(|current| current.reference == backup.reference) {
                change(state);
            }
        })
        .await
    }

    /// Once the cluster has DEKs, no more data may go into a backup that is not encrypted.
    fn may_continue(&self, growing: &GrowingBackup) -> bool {
        growing.known.kek.is_some() || self.cluster_kek().is_none()
    }

    /// Writes a full copy if one is due, and otherwise deletes expired backups. Returns when to look again.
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
        let copied = self.extend(&growing, growing.known.from, options).await;
        // Unless the copy has ended, the next round continues it from its checkpoint.
        let has_ended = copied.as_ref().err().is_none_or(ends_backup);
        if has_ended {
            self.save(|state| {
                let was_next = state.next.take_if(|next| next.reference == growing.reference).is_some();
                if was_next && let Ok(summary) = copied {
                    make_current(state, &growing, summary);
                }
            })
            .await?;
        }
        copied.map(|_| AT_ONCE)
    }

    async fn begin_next_if_due(
        self: &Arc<Self>,
        schedule: &Schedule,
        state: &BackupState,
    ) -> Result<Timestamp> {
        // A backup needs the KEK of its start. After a change of the KEK, the old one must become dispensable.
        if let Some(current) = &state.current
            && current.cluster_kek == self.cluster_kek()
        {
            let due = current.known.from.saturating_add_ms(millis(schedule.full_every));
            if due > self.now() {
                let next_expiry = self.delete_expired(state, current).await?;
                return Ok(due.min(next_expiry));
            }
        }
        let next = self.begin_scheduled(schedule).await?;
        self.save(|state| {
            if state.schedule.as_ref() == Some(schedule) {
                state.next = Some(next);
            }
        })
        .await?;
        Ok(AT_ONCE)
    }

    /// Deletes nothing unless the current backup is intact. Returns when the next backup expires.
    async fn delete_expired(&self, state: &BackupState, current: &GrowingBackup) -> Result<Timestamp> {
        let expiring = state.backups.iter().filter_map(|backup| Some((state.expiry(backup)?, backup)));
        let Some((expiry, backup)) = expiring.min_by_key(|(expiry, _)| *expiry) else {
            return Ok(AFTER_NEXT_CHANGE);
        };
        // A running restore may read the backup.
        if state.is_restoring() {
            return Ok(AFTER_NEXT_CHANGE);
        }
        if expiry > self.now() {
            return Ok(expiry);
        }
        let checked = async {
            let intact = self.open_complete(&current.reference).await?;
            intact.check_presence().await.map(|()| intact)
        };
        let intact = match checked.await {
            Err(error) if !error.is_transient() && error.kind != ErrorKind::TargetDenied => {
                // The current backup is damaged. Without it, the next round begins a new one.
                self.save_if_current(current, |state| state.current = None).await?;
                return Err(error);
            }
            intact => intact?,
        };
        intact.repository().delete(&backup.id).await?;
        tracing::info!(id = backup.id, "deleted an expired backup");
        self.save(|state| state.backups.retain(|other| other.id != backup.id)).await?;
        Ok(AT_ONCE)
    }
}

/// Records that a backup has gained a manifest, and that it gets the next increment.
fn make_current(state: &mut BackupState, backup: &GrowingBackup, summary: Summary) {
    let known = KnownBackup { summary, ..backup.known.clone() };
    state.remember(known.clone());
    state.current = Some(GrowingBackup { known, next: None, ..backup.clone() });
}
