//! Restores keys from a backup into the running cluster.
//!
//! ```text
//! plan ──▶ record ──▶ download ──▶ stop serving the keys ──▶ write ──────────────▶ serve the keys again
//!                                                              └──▶ undo ──▶ ──┘
//! ```
//!
//! All rows get one commit timestamp, so no read, watch or backup sees a part of a restore. The record is replicated,
//! and a new leader continues it.

mod apply;
mod compare;
mod download;
mod plan;
mod select;
mod source;
mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::OwnershipCommand;
use elastickv_ranges::mover;
use elastickv_repository::{ErrorKind, Moment, Result};
use elastickv_types::key_spaces::NAME_SECRET;
use elastickv_types::{GroupId, Timestamp};
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::jobs::{CopyProgress, JobOutcome};
use crate::retry::{MAX_RETRY_PAUSE, group_unavailable, retry, unavailable};
use crate::service::Backups;
use crate::state::{BackupState, EndedRestore, RestoreOutcome, RestorePhase, RunningRestore};
use crate::target::JobId;
use apply::{BlockKeys, BlockedKeys, RestoreWriter, UndoRestore};
pub(crate) use download::Downloads;
pub use plan::RestoreRequest;
pub use select::RestoreScope;
pub(crate) use source::PlanCache;
use transfer::{KeysByGroup, RowTransfer};

/// The keys are unavailable while a restore fails. After these times, it is undone.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(30);
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn register(backups: &Arc<Backups>) {
    backups.store().register(Arc::new(BlockKeys));
    backups.store().register(Arc::new(UndoRestore));
    backups.store().register(Arc::new(download::DownloadRows(backups.clone())));
    backups.store().register(Arc::new(compare::CompareRows(backups.clone())));
}

impl Backups {
    /// Starts a restore. Does nothing if the cluster already knows the job.
    pub fn restore(self: &Arc<Self>, id: JobId, request: RestoreRequest) -> Result<()> {
        let state = self.state()?;
        if state.is_running_restore(id) || state.restore_outcome(id).is_some() {
            return Ok(());
        }
        plan::check_idle(&state)?;
        self.jobs.cancel_unfollowed_plans();
        let backups = self.clone();
        self.start_job(id, None, |job| async move {
            let _planning = backups.planning.lock().await;
            let (planned, effects) = backups.plan_restore(id, &request, &job.progress).await?;
            if request.is_dry_run {
                return Ok(Some(JobOutcome::Restored(planned.outcome, effects)));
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
                state.restore.as_mut().filter(|running| running.phase != RestorePhase::COMMITTED)
            else {
                return Ok(None);
            };
            restore.cancel("the restore was cancelled");
            Ok(Some(restore.job))
        })
        .await
    }

    /// Undoes the restores that only their groups know, because a group or the state has lost entries.
    pub(crate) async fn end_forgotten_restores(&self) -> Result<()> {
        let leader = self.parts.balancer.leader().await.map_err(unavailable)?;
        let groups = leader.ownership_of_groups().await.map_err(unavailable)?;
        // The restore in a state that cannot be decoded will never continue.
        let running = self.state().ok().and_then(|state| state.restore).map(|restore| restore.id);
        for (group, ownership) in groups {
            if let Some(restore) = ownership.restore
                && Some(restore.id) != running
            {
                self.call(&UndoRestore, group, &restore.id, STEP_TIMEOUT).await?;
                // An operator discards a state that cannot be decoded only after this step, so the step must not fail.
                let commit_ts = self.state().map_or(restore.id, |state| state.unblock_timestamp(restore.id));
                self.unblock(group, restore.id, commit_ts).await?;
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
                Some(outcome) => job.finish(outcome.map(|outcome| self.restored(restore.job, outcome))),
                // Only the end of the term removes a running job, so that a later term begins without its requests.
                None => scopeguard::ScopeGuard::into_inner(forget),
            }
        }
    }

    /// Completes the current phase.
    async fn advance(self: &Arc<Self>, restore: RunningRestore, progress: &CopyProgress) -> Result<()> {
        let next = match restore.phase.clone() {
            RestorePhase::Writing => match self.write(&restore, progress).await {
                Ok(()) => RestorePhase::COMMITTED,
                Err(error) => RestorePhase::Undoing(error),
            },
            RestorePhase::Undoing(error) => {
                self.undo(&restore).await?;
                RestorePhase::Ending(Some(error))
            }
            RestorePhase::Ending(error) => {
                if error.is_none() {
                    self.end(&restore).await?;
                }
                let changes = Some(restore.written.changes);
                let outcome = error.map_or(Ok(RestoreOutcome { changes, ..restore.outcome }), Err);
                tracing::info!(?outcome, "a restore has ended");
                let record_end = |state: &mut BackupState| {
                    state.restore = None;
                    if let (Some(origin), Ok(outcome)) = (restore.origin, &outcome) {
                        let latest = state.restored_from.entry(origin).or_default();
                        *latest = outcome.at.max(*latest);
                    }
                    let at = self.store().groups().control().clock().now();
                    state.last_restore =
                        Some(EndedRestore { job: restore.job, outcome, plan: restore.plan, at });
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

    pub(crate) fn restored(&self, job: JobId, outcome: RestoreOutcome) -> JobOutcome {
        let (known, effects) = &*self.last_effects.lock();
        JobOutcome::Restored(outcome, if *known == job { effects.clone() } else { Vec::new() })
    }

    async fn write(self: &Arc<Self>, restore: &RunningRestore, progress: &CopyProgress) -> Result<()> {
        // The lost part of the log may have ended this restore long ago.
        if self.is_recovering() && !restore.is_recovery {
            return Err(ErrorKind::BackupCancelled.with("a recovery has cancelled the restore"));
        }
        let moment = Moment::Timestamp(restore.outcome.at);
        let source =
            &retry(WRITE_TIMEOUT, || self.open_source(restore.plan, &restore.source, moment)).await?;
        let scope = source.backup.cipher().decrypt_record(plan::SCOPE, restore.scope.to_vec());
        let scope =
            &scope.ok_or_else(|| ErrorKind::BackupFormat.with("cannot decode the record of the restore"))?;
        let select = |at| retry(WRITE_TIMEOUT, move || self.select(scope, source, restore.id, at));
        let rate = restore.rate;
        if restore.groups.is_empty() {
            let selection = &select(Timestamp::MAX).await?.selection;
            RowTransfer { backups: self, source, scope, selection, progress, rate }
                .download(self.owners(restore))
                .await?;
        }

        let block_timeout = if restore.outcome.commit_ts.is_some() { WRITE_TIMEOUT } else { BLOCK_TIMEOUT };
        let (groups, writer) = retry(block_timeout, || self.block(restore)).await?;
        let selected = select(writer.commit_ts.previous()).await?;
        let selection = &selected.selection;
        if !selection.replaced.without(&restore.spans).is_empty()
            || selected.replaces_secret != restore.replaces_secret
        {
            return Err(ErrorKind::RestoreRefused
                .with("a client has changed a definition meanwhile; run the restore again"));
        }
        *self.last_effects.lock() = (restore.job, selection.effects.clone());
        let groups = groups
            .into_iter()
            .map(|(group, spans)| (group, spans.intersection(&selection.replaced)))
            .collect();

        let written = Mutex::new(restore.written.clone());
        let checkpoint = || self.change_restore(restore, |saved| saved.written = written.lock().clone());
        let transfer = RowTransfer { backups: self, source, scope, selection, progress, rate };
        let mut writing = std::pin::pin!(transfer.compare(groups, Some(writer), &written));
        loop {
            match timeout(CHECKPOINT_INTERVAL, &mut writing).await {
                Ok(result) => break result?,
                // A checkpoint only saves work after a change of the leader.
                Err(_) => drop(checkpoint().await),
            }
        }
        retry(WRITE_TIMEOUT, checkpoint).await.map(drop)
    }

    /// The keys of a restore, according to the catalog.
    fn owners(&self, restore: &RunningRestore) -> KeysByGroup {
        let unowned = restore.new_group.as_ref().map(|(_, spans)| spans.clone()).unwrap_or_default();
        let mut owners = self.store().groups().catalog().keys_by_group(&restore.spans.without(&unowned));
        owners.extend(restore.new_group.clone());
        owners
    }

    /// Makes the owners stop serving the keys, and chooses the commit timestamp. The keys then cannot move.
    async fn block(&self, restore: &RunningRestore) -> Result<(KeysByGroup, RestoreWriter)> {
        let owners = self.owners(restore).into_keys();
        // The groups are recorded first, so that the next leader knows which ones it must unblock.
        let restore = self.change_restore(restore, |saved| saved.groups.extend(owners)).await?;
        let mut blocked = self.call_block(&restore).await?;
        if let Some((group, spans)) = &restore.new_group {
            blocked.entry(*group).and_modify(|part| part.spans = spans.clone());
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
        let writer =
            RestoreWriter { id: restore.id, commit_ts: saved.await?.outcome.commit_ts.unwrap_or(commit_ts) };
        Ok((blocked.into_iter().map(|(group, part)| (group, part.spans)).collect(), writer))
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
        let calls = groups.iter().map(|group| self.call(&BlockKeys, *group, &request, BLOCK_TIMEOUT));
        let answers = try_join_all(calls).await?;
        Ok(groups.into_iter().zip(answers).collect())
    }

    async fn undo(&self, restore: &RunningRestore) -> Result<()> {
        // A group that is down must not keep the keys of the others unavailable.
        let calls = self.hosted_groups(restore).into_iter().map(|group| self.undo_in(group, restore.id));
        join_all(calls).await.into_iter().collect()
    }

    async fn undo_in(&self, group: GroupId, id: Timestamp) -> Result<()> {
        self.call(&UndoRestore, group, &id, STEP_TIMEOUT).await?;
        self.unblock(group, id, self.state()?.unblock_timestamp(id)).await
    }

    /// Makes the groups serve the restored keys.
    async fn end(&self, restore: &RunningRestore) -> Result<()> {
        if restore.spans.contains(NAME_SECRET) {
            self.share_secret(restore).await?;
        }
        let groups = self.hosted_groups(restore);
        if restore.is_recovery {
            let leader = self.parts.balancer.leader().await.map_err(unavailable)?;
            // A further recovery may have given up the new group. It then restores these keys again.
            if let Some((group, spans)) =
                restore.new_group.as_ref().filter(|(group, _)| groups.contains(group))
            {
                leader.assign(spans, *group).await.map_err(unavailable)?;
            }
            leader.release_stale_keys(Timestamp::ZERO).await.map_err(unavailable)?;
        }
        let commit_ts = self.state()?.unblock_timestamp(restore.id);
        let calls = groups.into_iter().map(|group| self.unblock(group, restore.id, commit_ts));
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
