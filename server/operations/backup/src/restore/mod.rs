//! Restores keys from a backup into the running cluster.
//!
//! ```text
//! plan ──▶ record ──▶ stop serving the keys ──▶ write ──────────────▶ serve the keys again
//!                                                 └──▶ undo ──▶ ──┘
//! ```
//!
//! All rows get one commit timestamp, so no read, watch or backup sees a part of a restore. The record is replicated,
//! and a new leader continues it.

mod apply;
mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_fsm::OwnershipCommand;
use elastickv_ranges::mover;
use elastickv_repository::{Contents, ErrorKind, Moment, Result};
use elastickv_types::key_spaces::NAME_SECRET;
use elastickv_types::{GroupId, SpanSet, Timestamp};
use futures_util::future::{join_all, try_join_all};
use tokio::time::sleep;

use crate::jobs::{CopyProgress, JobOutcome};
use crate::retry::{MAX_RETRY_PAUSE, group_unavailable, retry, unavailable};
use crate::service::Backups;
use crate::state::{BackupState, EndedRestore, RestorePhase, RunningRestore};
use crate::target::JobId;
use apply::{ApplyStep, BlockKeys, BlockedKeys, RestoreStep, StepSource};
pub use plan::{RestoreRequest, RestoreScope};

/// The keys are unavailable while a restore fails. After these times, it is undone.
const BLOCK_PATIENCE: Duration = Duration::from_secs(30);
const WRITE_PATIENCE: Duration = Duration::from_secs(120);
/// The highest step number, so that a group rejects all delayed steps after an undo.
const UNDO_STEP: u64 = u64::MAX;
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn register(backups: &Arc<Backups>) {
    backups.store().register(Arc::new(BlockKeys));
    backups.store().register(Arc::new(ApplyStep(backups.clone())));
}

impl Backups {
    /// Starts a restore. Does nothing if the cluster already knows the job.
    pub fn restore(self: &Arc<Self>, id: JobId, request: RestoreRequest) -> Result<()> {
        let state = self.state()?;
        if state.is_running_restore(id) || state.restore_outcome(id).is_some() {
            return Ok(());
        }
        let backups = self.clone();
        self.start_job(id, None, |_| async move {
            let planned = backups.plan_restore(id, &request).await?;
            if request.is_dry_run {
                return Ok(Some(JobOutcome::Restored(planned.outcome)));
            }
            backups
                .update(|state| {
                    plan::check_idle(state)?;
                    state.restore = Some(planned);
                    Ok(())
                })
                .await?;
            Ok(None)
        })
    }

    /// Returns the job of the restore that is now undone. `None` if no restore is running, or if it is too late.
    pub async fn cancel_restore(&self) -> Result<Option<JobId>> {
        self.update(|state| {
            let Some(restore) =
                state.restore.as_mut().filter(|running| running.phase != RestorePhase::Ending(None))
            else {
                return Ok(None);
            };
            if restore.phase == RestorePhase::Writing {
                restore.phase =
                    RestorePhase::Undoing(ErrorKind::BackupCancelled.with("the restore was cancelled"));
            }
            Ok(Some(restore.job))
        })
        .await
    }

    /// Ends the restores that a recovered group still knows, because it has lost the entry that ended them.
    pub async fn end_forgotten_restores(&self) -> Result<()> {
        let leader = self.parts.balancer.leader().await.map_err(unavailable)?;
        let groups = leader.ownership_of_groups().await.map_err(unavailable)?;
        // The restore in a state that cannot be decoded will never continue.
        let running = self.state().ok().and_then(|state| state.restore).map(|restore| restore.id);
        for (group, ownership) in groups {
            if let Some(restore) = ownership.restore
                && Some(restore.id) != running
            {
                self.unblock(group, restore.id, self.now()).await?;
            }
        }
        Ok(())
    }

    /// Drives the recorded restore through its phases. Runs while this node leads the control group.
    pub(crate) async fn run_restores(self: Arc<Self>) {
        self.wait_until_ready().await;
        let worker = self.worker("restore");
        let mut was_stuck = false;
        let mut changes = self.changes.subscribe();
        loop {
            changes.mark_unchanged();
            // The worker of the schedule reports a state that cannot be decoded.
            let Ok(Some(restore)) = self.state().map(|state| state.restore) else {
                drop(changes.changed().await);
                continue;
            };
            let job = self.jobs.of_restore(restore.job);
            let forget = scopeguard::guard((), |()| self.jobs.remove(restore.job));
            let has_changed = |state: BackupState| state.restore.is_none_or(|now| now.phase != restore.phase);
            let advanced = tokio::select! {
                advanced = self.advance(restore.clone(), &job.progress) => advanced,
                () = self.wait_for_state(has_changed) => Ok(()),
            };
            job.set_obstacle(advanced.as_ref().err());
            if !was_stuck && let Err(error) = &advanced {
                tracing::warn!(%error, "a restore cannot continue yet; its keys stay unavailable");
            }
            was_stuck = advanced.is_err();
            if worker.record_round(advanced).is_none() {
                sleep(MAX_RETRY_PAUSE).await;
            }
            match self.state().ok().and_then(|state| state.restore_outcome(restore.job)) {
                Some(outcome) => job.finish(outcome.map(JobOutcome::Restored)),
                // Only the end of the term removes a running job, so that a later term begins without its requests.
                None => scopeguard::ScopeGuard::into_inner(forget),
            }
        }
    }

    /// Completes the current phase.
    async fn advance(self: &Arc<Self>, mut restore: RunningRestore, progress: &CopyProgress) -> Result<()> {
        let next = match restore.phase.clone() {
            RestorePhase::Writing => match self.write(&mut restore, progress).await {
                Ok(()) => RestorePhase::Ending(None),
                Err(error) => RestorePhase::Undoing(error),
            },
            RestorePhase::Undoing(error) => {
                self.undo(&restore).await?;
                RestorePhase::Ending(Some(error))
            }
            RestorePhase::Ending(error) => {
                self.end(&restore, error.is_none()).await?;
                let outcome = error.map_or(Ok(restore.outcome), Err);
                tracing::info!(?outcome, "a restore has ended");
                let record_end = |state: &mut BackupState| {
                    state.restore = None;
                    state.last_restore = Some(EndedRestore { job: restore.job, outcome });
                };
                return self.save(record_end).await;
            }
        };
        self.change_restore(&restore, |saved| saved.phase = next).await.map(drop)
    }

    /// Fails if the restore has left its phase. Returns the changed record.
    async fn change_restore(
        &self,
        restore: &RunningRestore,
        change: impl FnOnce(&mut RunningRestore),
    ) -> Result<RunningRestore> {
        self.update(|state| {
            let saved =
                state.restore.as_mut().filter(|saved| saved.id == restore.id && saved.phase == restore.phase);
            let saved = saved.ok_or_else(|| unavailable("the restore has been cancelled"))?;
            change(saved);
            Ok(saved.clone())
        })
        .await
    }

    async fn write(self: &Arc<Self>, restore: &mut RunningRestore, progress: &CopyProgress) -> Result<()> {
        let contents = retry(WRITE_PATIENCE, || async {
            self.open_complete(&restore.source).await?.contents(Moment::Timestamp(restore.outcome.at)).await
        });
        let contents = contents.await?;
        let patience = if restore.outcome.commit_ts.is_some() { WRITE_PATIENCE } else { BLOCK_PATIENCE };
        let (blocked, saved) = retry(patience, || self.block(restore)).await?;
        *restore = saved;
        progress.done.store(0, Ordering::Relaxed);
        progress.total.store(0, Ordering::Relaxed);
        let groups =
            blocked.iter().map(|(group, part)| self.write_group(restore, *group, part, &contents, progress));
        try_join_all(groups).await.map(drop)
    }

    /// Makes the owners stop serving the keys, and chooses the commit timestamp. The keys then cannot move.
    async fn block(
        &self,
        restore: &RunningRestore,
    ) -> Result<(BTreeMap<GroupId, BlockedKeys>, RunningRestore)> {
        let owners = match restore.new_group {
            Some(group) => vec![group],
            None => self.store().groups().catalog().keys_by_group(&restore.spans).into_keys().collect(),
        };
        // The groups are recorded first, so that the next leader knows which ones it must unblock.
        let restore = self.change_restore(restore, |saved| saved.groups.extend(owners)).await?;
        let mut blocked = self.call_block(&restore).await?;
        if restore.new_group.is_some() {
            blocked.values_mut().for_each(|part| part.spans = restore.spans.clone());
        }
        let unblocked = blocked.values().fold(restore.spans.clone(), |rest, part| rest.without(&part.spans));
        if !unblocked.is_empty() {
            return Err(unavailable("a range is moving, or has no group"));
        }
        // No client has read the keys at this timestamp, and none will before the restore has ended.
        let commit_ts = blocked.values().map(|part| part.now).max().unwrap_or_default().saturating_next();
        let groups = blocked.values().filter(|part| !part.spans.is_empty()).count() as u64;
        let saved = self.change_restore(&restore, |saved| {
            saved.outcome.commit_ts.get_or_insert(commit_ts);
            saved.outcome.groups = groups;
        });
        Ok((blocked, saved.await?))
    }

    /// The groups of a restore, except those that a recovery has given up.
    fn hosted_groups(&self, restore: &RunningRestore) -> Vec<GroupId> {
        self.store()
            .groups()
            .catalog()
            .hosted_groups()
            .filter(|group| restore.groups.contains(group))
            .collect()
    }

    async fn call_block(&self, restore: &RunningRestore) -> Result<BTreeMap<GroupId, BlockedKeys>> {
        let groups = self.hosted_groups(restore);
        let request = (restore.id, restore.spans.clone());
        let calls = groups.iter().map(|group| self.call(&BlockKeys, *group, &request, BLOCK_PATIENCE));
        let answers = try_join_all(calls).await?;
        Ok(groups.into_iter().zip(answers).collect())
    }

    /// Applies the objects in order, one step for each. Skips the steps that the group has already completed.
    async fn write_group(
        self: &Arc<Self>,
        restore: &RunningRestore,
        group: GroupId,
        part: &BlockedKeys,
        contents: &Contents,
        progress: &CopyProgress,
    ) -> Result<()> {
        let mut steps = Vec::new();
        for (number, (is_full, object)) in (0..).zip(contents.objects()) {
            let spans = part.spans.intersection(&object.spans);
            if number >= part.step && !spans.is_empty() {
                progress.total.fetch_add(object.bytes, Ordering::Relaxed);
                steps.push((number, is_full, object, spans));
            }
        }
        let apply = ApplyStep(self.clone());
        for (number, is_full, object, spans) in steps {
            let source = StepSource {
                backup: restore.source.clone(),
                object: object.clone(),
                is_full,
                at: contents.at,
                allowed_references: restore.checks_references.then(|| restore.spans.clone()),
            };
            let step = restore.step(number, spans, Some(source));
            retry(WRITE_PATIENCE, || self.call(&apply, group, &step, STEP_TIMEOUT)).await?;
            progress.add(object.bytes, restore.rate).await;
        }
        Ok(())
    }

    async fn undo(self: &Arc<Self>, restore: &RunningRestore) -> Result<()> {
        // No row is written before the commit timestamp is recorded.
        if restore.outcome.commit_ts.is_none() {
            return Ok(());
        }
        let apply = &ApplyStep(self.clone());
        let step = &restore.step(UNDO_STEP, restore.spans.clone(), None);
        // A group that is down must not keep the keys of the others unavailable.
        let calls = self.hosted_groups(restore).into_iter().map(|group| async move {
            self.call(apply, group, step, STEP_TIMEOUT).await?;
            self.unblock(group, restore.id, step.commit_ts).await
        });
        join_all(calls).await.into_iter().collect()
    }

    async fn end(&self, restore: &RunningRestore, has_succeeded: bool) -> Result<()> {
        if has_succeeded && restore.spans.contains(NAME_SECRET) {
            self.share_secret(restore).await?;
        }
        if let Some(group) = restore.new_group.filter(|_| has_succeeded) {
            let leader = self.parts.balancer.leader().await.map_err(unavailable)?;
            leader.assign(&restore.spans, group).await.map_err(unavailable)?;
        }
        let commit_ts = restore.outcome.commit_ts.unwrap_or_default();
        let calls =
            self.hosted_groups(restore).into_iter().map(|group| self.unblock(group, restore.id, commit_ts));
        join_all(calls).await.into_iter().collect()
    }

    /// Makes all members use the restored secret for the hashes of names, before any group serves the keys.
    async fn share_secret(&self, restore: &RunningRestore) -> Result<()> {
        let secret = match self.call_block(restore).await {
            // An earlier attempt has shared the secret, and has begun to serve the keys again.
            Err(error) if error.kind == ErrorKind::BackupCancelled => None,
            blocked => blocked?.into_values().find_map(|part| part.name_secret),
        };
        let Some(secret) = secret else { return Ok(()) };
        match self.store().names().replace(secret).await {
            Err(error) if restore.replaces_secret => {
                Err(unavailable(format!("all members must answer: {error}")))
            }
            _ => Ok(()),
        }
    }

    async fn unblock(&self, group: GroupId, id: Timestamp, commit_ts: Timestamp) -> Result<()> {
        let command = OwnershipCommand::EndRestore { id, commit_ts };
        mover::propose(self.store(), group, &command).await.map_err(|error| group_unavailable(group, error))
    }
}

impl RunningRestore {
    fn step(&self, number: u64, spans: SpanSet, source: Option<StepSource>) -> RestoreStep {
        RestoreStep {
            id: self.id,
            number,
            commit_ts: self.outcome.commit_ts.unwrap_or_default(),
            spans,
            source,
        }
    }
}
