//! Takes the next step of a goal. Each step can be repeated.

use std::time::Duration;

use elastickv_backup::RewrappedBackups;
use elastickv_fsm::{GoalPhase, KekGoal, KeyGoal};
use elastickv_types::OperationId;

use super::KeyDriver;
use super::steps::{GoalAction, next_action};
use crate::{ClusterView, Gate, KeyWork, Obstacle, WaitReason};

/// After a rewrite that has not helped, the next one waits this long, or for a new request.
const REWRITE_PAUSE: Duration = Duration::from_secs(3600);

/// In the order of the work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GoalStep {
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
pub struct GoalProgress {
    pub(super) request: OperationId,
    pub step: GoalStep,
    pub obstacle: Option<Obstacle>,
    pub backups: Option<RewrappedBackups>,
}

impl GoalStep {
    pub fn changes_deks(self) -> bool {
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

fn check_no_member_waits(waiting: &[WaitReason]) -> Result<(), Obstacle> {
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
    pub(crate) fn enter(&self, step: GoalStep, progress: &mut GoalProgress) {
        progress.step = step;
        let mut shown = self.progress.lock();
        // The obstacle of an earlier attempt stays visible during the next attempt of its step.
        if shown.as_ref().is_none_or(|shown| shown.request != progress.request || shown.obstacle.is_none()) {
            *shown = Some(progress.clone());
        }
    }

    async fn take_step(&self, goal: &KeyGoal, progress: &mut GoalProgress) -> Result<(), Obstacle> {
        let view = self.cluster_view().await?;
        let control_index = view.control.control_index.unwrap_or_default();
        match next_action(&view.control, goal) {
            GoalAction::WrapDeks(kek) => {
                self.enter(GoalStep::WrappingDeks, progress);
                self.check_successor(kek).await?;
                self.operations.begin_step(&view, Gate::Rewrap, &work(goal)).await
            }
            GoalAction::RecordLeak => {
                self.enter(GoalStep::WrappingDeks, progress);
                Ok(self.record_leak().await.map(drop)?)
            }
            GoalAction::Cancel => {
                Ok(self.update_goal(goal, KeyGoal { phase: GoalPhase::Cancelled, ..goal.clone() }).await?)
            }
            GoalAction::Delete(erasure) => {
                self.enter(GoalStep::Deleting, progress);
                Ok(self.delete_resource(erasure).await?)
            }
            GoalAction::Encrypt => {
                self.enter(GoalStep::Encrypting, progress);
                self.operations.encrypt(&view, &work(goal)).await
            }
            GoalAction::ReplaceDeks(old_keys) => {
                self.enter(GoalStep::ReplacingDeks, progress);
                self.operations.replace_keys(&view, &old_keys, &work(goal), self.count_rows()).await
            }
            GoalAction::EraseWrappings(kek) => {
                self.enter(GoalStep::ErasingFiles, progress);
                self.erase_wrappings(control_index).await?;
                let kek = Some(KekGoal { has_erased_wrappings: true, ..kek });
                Ok(self.update_goal(goal, KeyGoal { kek, ..goal.clone() }).await?)
            }
            GoalAction::ContainLeak => {
                self.enter(GoalStep::BackingUp, progress);
                self.record_leak().await?.map_or(Ok(()), |problem| Err(Obstacle::transient(problem)))
            }
            GoalAction::Purge(deleted) => self.purge(&deleted, progress).await,
            GoalAction::EndErasures(purged) => {
                self.enter(GoalStep::ErasingFiles, progress);
                self.erase_wrappings(control_index).await?;
                self.end_erasures(&purged).await
            }
            GoalAction::Finish => self.finish(&view, goal, progress).await,
        }
    }

    /// These checks leave nothing in the state, so a new leader repeats them.
    async fn finish(
        &self,
        view: &ClusterView,
        goal: &KeyGoal,
        progress: &mut GoalProgress,
    ) -> Result<(), Obstacle> {
        let mut kek = goal.kek;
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
            if let Err(obstacle) = check_no_member_waits(&waiting.unwrap_or_default()) {
                // A new member may have received the old wrapped DEKs.
                let again = KekGoal { has_erased_wrappings: false, backups: None, ..*kek };
                self.update_goal(goal, KeyGoal { kek: Some(again), ..goal.clone() }).await?;
                return Err(obstacle);
            }
        }
        self.enter(GoalStep::CheckingMembers, progress);
        let behind = self.operations.members_behind(view.control.control_index.unwrap_or_default()).await;
        check_no_member_waits(&behind.map_err(Obstacle::transient)?)?;
        self.update_goal(goal, KeyGoal { phase: GoalPhase::Finished, kek, ..goal.clone() }).await?;
        tracing::info!(actor = %goal.origin.actor, "the keys have reached their goal");
        Ok(())
    }
}
