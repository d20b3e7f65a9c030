//! Chooses and takes the next step of a goal. Each step follows from the state, and can be repeated.

use std::time::Duration;

use elastickv_backup::RewrappedBackups;
use elastickv_fsm::{ControlState, ErasureStage, GoalPhase, JobPhase, KekGoal, KeyGoal};
use elastickv_lifecycle::{ClusterView, Gate, KeyWork, Obstacle, WaitReason, rewrapped_at};
use elastickv_types::{LogIndex, OperationId};

use super::KeyDriver;
use crate::lifecycle::exposure::fingerprint;

/// After a rewrite that has not helped, the next one waits this long, or for a new request.
const REWRITE_PAUSE: Duration = Duration::from_secs(3600);

/// In the order of the work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GoalStep {
    WrappingDeks,
    Deleting,
    Encrypting,
    ReplacingDeks,
    ErasingFiles,
    BackingUp,
    WrappingBackups,
    CollectingGarbage,
    CheckingMembers,
}

#[derive(Clone, Debug)]
pub(crate) struct GoalProgress {
    pub(super) request: OperationId,
    pub step: GoalStep,
    pub obstacle: Option<Obstacle>,
    pub backups: Option<RewrappedBackups>,
}

impl GoalStep {
    pub(crate) fn changes_deks(self) -> bool {
        matches!(self, Self::WrappingDeks | Self::Encrypting | Self::ReplacingDeks)
    }
}

fn work(goal: &KeyGoal) -> KeyWork {
    KeyWork {
        actor: goal.origin.actor.clone(),
        reason: goal.origin.reason.clone(),
        rate: goal.rate,
        requested: goal.requested,
        rewrite_pause: REWRITE_PAUSE,
        needs_all_members: false,
        is_outside_window: false,
    }
}

fn has_other_kek(control: &ControlState, goal: KekGoal) -> bool {
    let mut wrappings = control.keys.unretired().filter_map(|(_, row)| row.wrapping.as_ref());
    wrappings.any(|wrapping| fingerprint(wrapping.kek().identity()) != goal.successor)
}

/// The goal retires the DEKs that were created up to this index.
fn last_replaced_index(control: &ControlState, goal: &KeyGoal) -> Option<LogIndex> {
    let exposed =
        goal.kek.filter(|kek| kek.replaces_deks).map(|_| rewrapped_at(control).unwrap_or(goal.begun));
    let leaked =
        goal.kek.filter(|kek| kek.is_leaked).and(control.upkeep.leak.as_ref()).map(|leak| leak.index);
    let purged = control.goals.erasures_of(goal).filter_map(|erasure| match &erasure.stage {
        ErasureStage::Purged(_, purge) => Some(purge.index),
        _ => None,
    });
    goal.replaces_deks_until.max(exposed).max(leaked).max(purged.max())
}

/// An operator who cancels the rewrite does not want the goal to start another one.
fn is_rewrite_cancelled(control: &ControlState, goal: &KeyGoal) -> bool {
    let cancelled = control.job.as_ref().filter(|job| job.phase == JobPhase::Cancelled);
    cancelled.is_some_and(|job| job.begun > goal.begun && job.changed > goal.requested)
}

fn check_nobody_waits(waiting: &[WaitReason]) -> Result<(), Obstacle> {
    let text = |reason: &WaitReason| match &reason.member {
        Some(member) => format!("{member}: {}", reason.text),
        None => reason.text.clone(),
    };
    match Vec::from_iter(waiting.iter().map(text)).join("; ") {
        reasons if reasons.is_empty() => Ok(()),
        reasons => Err(Obstacle::transient(reasons)),
    }
}

impl KeyDriver {
    /// Takes one step.
    pub(super) async fn pursue(&self, goal: KeyGoal) -> GoalProgress {
        let request = goal.origin.operation;
        let step = self.progress(&goal).map_or(GoalStep::CheckingMembers, |earlier| earlier.step);
        let mut progress = GoalProgress { request, step, obstacle: None, backups: None };
        progress.obstacle = self.take_step(&goal, &mut progress).await.err();
        progress
    }

    /// A step can take hours, so operators must see it before it begins.
    pub(super) fn enter(&self, step: GoalStep, progress: &mut GoalProgress) {
        progress.step = step;
        let mut shown = self.progress.lock();
        // The obstacle of an earlier attempt stays visible during the next attempt of its step.
        if shown.as_ref().is_none_or(|shown| shown.request != progress.request || shown.obstacle.is_none()) {
            *shown = Some(progress.clone());
        }
    }

    async fn take_step(&self, goal: &KeyGoal, progress: &mut GoalProgress) -> Result<(), Obstacle> {
        let view = self.cluster_view().await?;
        let control = &view.control;
        if let Some(kek) = goal.kek {
            if has_other_kek(control, kek) {
                self.enter(GoalStep::WrappingDeks, progress);
                self.check_successor(kek).await?;
                return self.operations.begin_step(&view, Gate::Rewrap, &work(goal)).await;
            }
            if kek.is_leaked
                && control.upkeep.leak.as_ref().is_none_or(|leak| leak.successor != kek.successor)
            {
                self.enter(GoalStep::WrappingDeks, progress);
                return Ok(self.record_leak().await.map(drop)?);
            }
        }
        let until = last_replaced_index(control, goal);
        let old_keys = Vec::from_iter(control.keys.unretired().filter(|(_, row)| Some(row.created) <= until));
        let has_plaintext = goal.encrypts && !control.is_encryption_complete();
        if (has_plaintext || !old_keys.is_empty()) && is_rewrite_cancelled(control, goal) {
            return Ok(self
                .update_goal(goal, KeyGoal { phase: GoalPhase::Cancelled, ..goal.clone() })
                .await?);
        }
        // A deletion can take hours, and must not delay the response to a leak.
        let is_urgent = goal.kek.is_some_and(|kek| kek.is_leaked) && !old_keys.is_empty();
        let requested =
            control.goals.erasures_of(goal).find(|erasure| erasure.stage == ErasureStage::Requested);
        if let Some(erasure) = requested.filter(|_| !is_urgent) {
            self.enter(GoalStep::Deleting, progress);
            return self.delete_resource(erasure).await;
        }
        if has_plaintext {
            self.enter(GoalStep::Encrypting, progress);
            return self.operations.encrypt(&view, &work(goal)).await;
        }
        if !old_keys.is_empty() {
            self.enter(GoalStep::ReplacingDeks, progress);
            return self.operations.replace_keys(&view, &old_keys, &work(goal), self.count_rows()).await;
        }
        self.finish(&view, goal, progress).await
    }

    /// The steps after the last change of the DEKs.
    async fn finish(
        &self,
        view: &ClusterView,
        goal: &KeyGoal,
        progress: &mut GoalProgress,
    ) -> Result<(), Obstacle> {
        let mut kek = goal.kek;
        if let Some(kek) = &mut kek {
            if !kek.has_erased_wrappings {
                self.enter(GoalStep::ErasingFiles, progress);
                self.erase_wrappings(view.control.control_index.unwrap_or_default()).await?;
                kek.has_erased_wrappings = true;
                return Ok(self.update_goal(goal, KeyGoal { kek: Some(*kek), ..goal.clone() }).await?);
            }
            if kek.is_leaked {
                self.enter(GoalStep::BackingUp, progress);
                let leak = self.record_leak().await?;
                if !leak.is_contained {
                    return leak.backup_problem.map_or(Ok(()), |problem| Err(Obstacle::transient(problem)));
                }
            }
        }
        // A backup that the nodes cannot reach must not stop the erasures.
        if view.control.goals.erasures_of(goal).any(|erasure| !erasure.is_over()) {
            return self.advance_erasures(&view.control, goal, progress).await;
        }
        if let Some(kek) = &mut kek {
            self.enter(GoalStep::WrappingBackups, progress);
            self.check_successor(*kek).await?;
            let backups = progress.backups.insert(self.rewrap_backups().await?);
            if !backups.obstacles.is_empty() {
                return Err(Obstacle::lasting(backups.obstacles.join("; ")));
            }
            kek.backups = Some((backups.proven.len() as u64, backups.is_list_full));
            self.enter(GoalStep::CheckingMembers, progress);
            let waiting =
                self.operations.members_needing_previous_kek().await.map_err(Obstacle::transient)?;
            if let Err(obstacle) = check_nobody_waits(&waiting.unwrap_or_default()) {
                // A new member may have received the old wrapped DEKs.
                let again = KekGoal { has_erased_wrappings: false, backups: None, ..*kek };
                self.update_goal(goal, KeyGoal { kek: Some(again), ..goal.clone() }).await?;
                return Err(obstacle);
            }
        }
        self.enter(GoalStep::CheckingMembers, progress);
        let behind = self.operations.members_behind(view.control.control_index.unwrap_or_default()).await;
        check_nobody_waits(&behind.map_err(Obstacle::transient)?)?;
        self.update_goal(goal, KeyGoal { phase: GoalPhase::Finished, kek, ..goal.clone() }).await?;
        tracing::info!(actor = %goal.origin.actor, "the keys have reached their goal");
        Ok(())
    }
}
