//! Restores keys from a backup into the running cluster.
//!
//! All rows get one commit timestamp, so no read, watch or backup sees a part of a restore. The record is replicated,
//! and a new leader continues it. [`RunningRestore::next_step`] decides what to do, and this module does it.

mod apply;
mod compare;
mod download;
mod download_file;
mod plan;
mod select;
mod source;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::OwnershipCommand;
use elastickv_ranges::mover;
use elastickv_repository::{BackupError, ErrorKind, Moment, Result};
use elastickv_types::key_spaces::NAME_SECRET;
use elastickv_types::{GroupId, Timestamp};
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::jobs::{CopyProgress, JobOutcome};
use crate::retry::{MAX_RETRY_PAUSE, group_unavailable, retry, unavailable};
use crate::service::Backups;
use crate::state::{
    BackupState, ComparedKeys, RestoreEvent, RestoreOutcome, RestorePhase, RestoreStep, RunningRestore,
};
use crate::target::JobId;
use apply::{BlockKeys, BlockedKeys, RestoreWriter, UndoRestore};
pub(crate) use download::Downloads;
pub use plan::RestoreRequest;
pub use select::RestoreScope;
pub(crate) use source::PlanCache;
use source::RestoreSource;
use transfer::{KeysByGroup, RowTransfer};

/// The keys are unavailable while a restore fails. After these times, it is undone.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(30);
const WRITE_TIMEOUT: Duration = Duration::from_mins(2);
/// A new leader repeats at most the work of this time.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);
const STEP_TIMEOUT: Duration = Duration::from_mins(10);

pub(crate) fn register(backups: &Arc<Backups>) {
    backups.store().register(Arc::new(BlockKeys));
    backups.store().register(Arc::new(UndoRestore));
    backups.store().register(Arc::new(download::DownloadRows(backups.clone())));
    backups.store().register(Arc::new(download::DownloadOnReplica(backups.clone())));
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
            let plan = backups.plan_restore(id, &request, &job.progress).await;
            if let Err(error) = &plan {
                backups.doubt_verifications(&request.target, error).await;
            }
            let (planned, effects) = plan?;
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
            let restore = self.state().ok().and_then(|state| state.restore);
            let groups = restore.iter().flat_map(|restore| self.owners(restore).into_keys()).collect();
            self.parts.balancer.keep_in_place(groups).await;
            let Some(restore) = restore else {
                drop(changes.changed().await);
                continue;
            };
            let job = self.jobs.of_restore(restore.job);
            let forget = DropGuard::new((), |()| self.jobs.remove(restore.job));
            let has_changed = |state: BackupState| state.restore.is_none_or(|now| now.phase != restore.phase);
            let advanced = tokio::select! {
                advanced = self.advance(&restore, &job.progress) => advanced,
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
                None => DropGuard::dismiss(forget),
            }
        }
    }

    /// Takes the next step, and records its result.
    async fn advance(self: &Arc<Self>, restore: &RunningRestore, progress: &CopyProgress) -> Result<()> {
        let ended = || RestoreEvent::Ended { at: self.store().groups().control().clock().now() };
        let event = match restore.next_step() {
            RestoreStep::Download => self.fail_on_error(self.download(restore, progress)).await,
            RestoreStep::Block => self.fail_on_error(self.choose_commit_timestamp(restore)).await,
            RestoreStep::Write => self.fail_on_error(self.write(restore, progress)).await,
            RestoreStep::Undo => self.undo(restore).await.map(|()| RestoreEvent::Undone)?,
            RestoreStep::Unblock => self.end(restore).await.map(|()| ended())?,
            RestoreStep::RecordFailure => ended(),
        };
        if let RestoreEvent::Failed(error) = &event {
            self.doubt_verifications(&restore.source.target, error).await;
        }
        // A cancelled checkpoint may still take effect, and then makes one attempt fail.
        let apply = |state: &mut BackupState| Ok(state.apply_to_restore(restore.id, event.clone()));
        retry(WRITE_TIMEOUT, || self.update(apply)).await?;
        if let Some(outcome) = self.state()?.restore_outcome(restore.job) {
            let blocked_ms = restore.blocked_at.map(|at| self.now().unix_ms().saturating_sub(at.unix_ms()));
            tracing::info!(?outcome, blocked_ms, "a restore has ended");
            let result = outcome.map_or_else(|error| format!("{:?}", error.kind), |_| "Ok".to_owned());
            self.tell_journal("FinishRestore", &restore.source.id, &result);
        }
        Ok(())
    }

    /// For the steps before the commit. The restore is undone if one of them fails, or takes too long.
    async fn fail_on_error(&self, step: impl Future<Output = Result<RestoreEvent>>) -> RestoreEvent {
        tokio::select! {
            biased;
            error = self.wait_for_reason_to_stop() => RestoreEvent::Failed(error),
            result = step => result.unwrap_or_else(RestoreEvent::Failed),
        }
    }

    async fn wait_for_reason_to_stop(&self) -> BackupError {
        loop {
            let restore = self.state().ok().and_then(|state| state.restore);
            if let Some(error) = restore.and_then(|it| it.reason_to_stop(self.now(), self.is_recovering())) {
                return error;
            }
            sleep(CHECKPOINT_INTERVAL).await;
        }
    }

    /// Fails if the restore has left its phase.
    async fn record(&self, restore: &RunningRestore, event: RestoreEvent) -> Result<()> {
        let has_applied = self.update(|state| Ok(state.apply_to_restore(restore.id, event))).await?;
        if has_applied { Ok(()) } else { Err(unavailable("the restore has been cancelled")) }
    }

    pub(crate) fn restored(&self, job: JobId, outcome: RestoreOutcome) -> JobOutcome {
        let (known, effects) = &*self.last_effects.lock();
        JobOutcome::Restored(outcome, if *known == job { effects.clone() } else { Vec::new() })
    }

    async fn source_and_scope(&self, restore: &RunningRestore) -> Result<(RestoreSource, RestoreScope)> {
        let moment = Moment::Timestamp(restore.outcome.at);
        let source = retry(WRITE_TIMEOUT, || self.open_source(restore.plan, &restore.source, moment)).await?;
        let scope = source.backup.cipher().decrypt_record(plan::SCOPE, restore.scope.to_vec());
        let scope =
            scope.ok_or_else(|| ErrorKind::BackupFormat.with("cannot decode the record of the restore"))?;
        Ok((source, scope))
    }

    async fn download(
        self: &Arc<Self>,
        restore: &RunningRestore,
        progress: &CopyProgress,
    ) -> Result<RestoreEvent> {
        let (source, scope) = &self.source_and_scope(restore).await?;
        let selected =
            retry(WRITE_TIMEOUT, || self.select(scope, source, restore.id, Timestamp::MAX)).await?;
        let selection = &selected.selection;
        let transfer = RowTransfer { backups: self, source, scope, selection, progress, rate: restore.rate };
        transfer.download_on_replicas(self.owners(restore)).await?;
        Ok(self.blocking(restore))
    }

    fn blocking(&self, restore: &RunningRestore) -> RestoreEvent {
        let mut groups = BTreeSet::from_iter(self.owners(restore).into_keys());
        // The record shows the end of the download by its groups, even if the restore has no keys.
        if groups.is_empty() {
            groups.insert(GroupId::CONTROL);
        }
        RestoreEvent::Blocking { groups, at: self.now() }
    }

    async fn choose_commit_timestamp(&self, restore: &RunningRestore) -> Result<RestoreEvent> {
        let blocked = retry(BLOCK_TIMEOUT, || self.block(restore)).await?;
        // No client has read the keys at this timestamp, and none will before the restore has ended.
        let commit_ts = blocked.values().map(|part| part.now).max().unwrap_or_default().saturating_next();
        let groups = blocked.values().filter(|part| !part.spans.is_empty()).count() as u64;
        Ok(RestoreEvent::Blocked { commit_ts, groups })
    }

    async fn write(
        self: &Arc<Self>,
        restore: &RunningRestore,
        progress: &CopyProgress,
    ) -> Result<RestoreEvent> {
        let commit_ts = restore.outcome.commit_ts.expect("the keys are blocked before this step");
        let writer = RestoreWriter { id: restore.id, commit_ts };
        let (source, scope) = &self.source_and_scope(restore).await?;
        let blocked = retry(WRITE_TIMEOUT, || self.block(restore)).await?;
        let selected =
            retry(WRITE_TIMEOUT, || self.select(scope, source, restore.id, commit_ts.previous())).await?;
        let selection = &selected.selection;
        if !selection.replaced.without(&restore.spans).is_empty()
            || selected.replaces_secret != restore.replaces_secret
        {
            return Err(ErrorKind::RestoreRefused
                .with("a client has changed a definition meanwhile; run the restore again"));
        }
        *self.last_effects.lock() = (restore.job, selection.effects.clone());
        let groups = blocked
            .into_iter()
            .map(|(group, part)| (group, part.spans.intersection(&selection.replaced)))
            .collect();

        let written = Mutex::new(restore.written.clone());
        let so_far = || ComparedKeys::clone(&written.lock());
        let transfer = RowTransfer { backups: self, source, scope, selection, progress, rate: restore.rate };
        let checkpoints = async {
            loop {
                sleep(CHECKPOINT_INTERVAL).await;
                // A checkpoint only saves work after a change of the leader.
                drop(self.record(restore, RestoreEvent::Progressed(so_far())).await);
            }
        };
        tokio::select! {
            result = transfer.compare(groups, Some(writer), &written) => result?,
            () = checkpoints => {}
        }
        debug_assert!(
            selection.replaced.without(&so_far().finished).is_empty(),
            "a restore must write all its keys before it commits"
        );
        Ok(RestoreEvent::Written(so_far()))
    }

    /// The keys of a restore, according to the catalog.
    fn owners(&self, restore: &RunningRestore) -> KeysByGroup {
        let unowned = restore.new_group.as_ref().map_or_default(|(_, spans)| spans.clone());
        let mut owners = self.store().groups().catalog().keys_by_group(&restore.spans.without(&unowned));
        owners.extend(restore.new_group.clone());
        owners
    }

    /// Makes the owners stop serving the keys. The keys then cannot move. Idempotent.
    async fn block(&self, restore: &RunningRestore) -> Result<BTreeMap<GroupId, BlockedKeys>> {
        // The keys may have moved since the last attempt.
        self.record(restore, self.blocking(restore)).await?;
        let recorded = self.state()?.restore.filter(|recorded| recorded.id == restore.id);
        let restore = recorded.ok_or_else(|| unavailable("the restore has been cancelled"))?;
        let mut blocked = self.call_block(&restore).await?;
        if let Some((group, spans)) = &restore.new_group {
            blocked.entry(*group).and_modify(|part| part.spans = spans.clone());
        }
        let unblocked = blocked.values().fold(restore.spans.clone(), |rest, part| rest.without(&part.spans));
        if !unblocked.is_empty() {
            return Err(unavailable("a range is moving, or has no group"));
        }
        Ok(blocked)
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
