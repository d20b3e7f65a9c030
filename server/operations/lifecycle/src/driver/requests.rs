//! Records the requests of operators as one goal.

use elastickv_fsm::{
    ActorName, CommandOrigin, Erasure, GoalPhase, JobChange, JobPhase, KekGoal, KeyGoal, ReasonText,
    UpkeepChange,
};
use elastickv_types::{ByteRate, LogIndex};

use super::{GoalProgress, KeyChangeError, KeyDriver};
use crate::exposure::fingerprint;
use crate::{ClusterView, OperationRequestError};

#[derive(Clone, derive_more::Debug)]
pub enum Wish {
    Encrypt,
    ReplaceDeks,
    ReplaceKek {
        is_leaked: bool,
    },
    #[debug("Erase")]
    Erase(String),
}

#[derive(Debug)]
pub struct GoalRequest {
    pub origin: CommandOrigin,
    pub wish: Wish,
    pub rate: Option<ByteRate>,
}

/// The goal of a new request, before its wish is added. It continues the last goal, unless that has ended.
pub(crate) fn join(
    last: Option<&KeyGoal>,
    applied: LogIndex,
    origin: CommandOrigin,
    rate: Option<ByteRate>,
) -> KeyGoal {
    let unfinished = last.filter(|goal| !goal.phase.is_over());
    KeyGoal {
        origin,
        // An earlier start would adopt the erasures of a cancelled goal.
        begun: unfinished.map_or(applied, |goal| goal.begun),
        requested: applied,
        rate: rate.or(unfinished.and_then(|goal| goal.rate)),
        phase: GoalPhase::Running,
        encrypts: unfinished.is_some_and(|goal| goal.encrypts),
        replaces_deks_until: unfinished.and_then(|goal| goal.replaces_deks_until),
        kek: unfinished.and_then(|goal| goal.kek),
    }
}

impl KeyDriver {
    /// The current or the last goal.
    pub fn goal(&self) -> Option<KeyGoal> {
        self.control_state().goals.goal.clone()
    }

    /// What the leader has last done for the latest request.
    pub fn progress(&self, goal: &KeyGoal) -> Option<GoalProgress> {
        self.progress.lock().clone().filter(|progress| progress.request == goal.origin.operation)
    }

    /// Returns whether the goal is new.
    pub async fn set_goal(&self, request: GoalRequest) -> Result<bool, KeyChangeError> {
        let _changing = self.changing.lock().await;
        let view = self.cluster_view().await?;
        let last = self.goal();
        if let Some(repeated) = last.as_ref().filter(|goal| goal.origin.operation == request.origin.operation)
        {
            return Ok(repeated.begun == repeated.requested);
        }
        let is_new = last.is_none_or(|goal| goal.phase.is_over());
        let (goal, erasure) = self.plan_goal(&view, request).await?;
        // Without its goal, the record has no effect.
        if let Some(erasure) = erasure {
            self.save(UpkeepChange::Erasure(Box::new(erasure))).await?;
        }
        let (actor, reason) = (goal.origin.actor.clone(), goal.origin.reason.clone());
        self.save_goal(goal).await?;
        self.goal_changed.notify_one();
        if !is_new {
            self.change_rewrite(GoalPhase::Running, (actor, reason)).await?;
        }
        Ok(is_new)
    }

    /// The preview of [`Self::set_goal`].
    pub async fn check_goal(&self, request: GoalRequest) -> Result<(), KeyChangeError> {
        self.plan_goal(&self.cluster_view().await?, request).await.map(drop)
    }

    async fn plan_goal(
        &self,
        view: &ClusterView,
        GoalRequest { origin, wish, rate }: GoalRequest,
    ) -> Result<(KeyGoal, Option<Erasure>), KeyChangeError> {
        let mut erasure = None;
        let mut goal = join(self.goal().as_ref(), view.applied, origin, rate);
        match wish {
            Wish::Encrypt => goal.encrypts = true,
            Wish::ReplaceDeks if view.control.stage.bootstrap().is_none() => {
                return Err(KeyChangeError::NoKeys);
            }
            Wish::ReplaceDeks => goal.replaces_deks_until = goal.replaces_deks_until.or(Some(view.applied)),
            Wish::ReplaceKek { is_leaked } => goal.kek = Some(self.kek_goal(goal.kek, is_leaked).await?),
            Wish::Erase(resource) => erasure = Some(self.new_erasure(&view.control, &goal, resource).await?),
        }
        Ok((goal, erasure))
    }

    async fn kek_goal(&self, earlier: Option<KekGoal>, is_leaked: bool) -> Result<KekGoal, KeyChangeError> {
        let (_, standing) = self.kek_standing().await?;
        let was_beside_data = self.was_kek_beside_data(&standing).await;
        Ok(KekGoal {
            successor: fingerprint(standing.current.identity()),
            is_leaked: is_leaked || earlier.is_some_and(|goal| goal.is_leaked),
            replaces_deks: was_beside_data || earlier.is_some_and(|goal| goal.replaces_deks),
            has_erased_wrappings: false,
            backups: None,
        })
    }

    /// Pauses, resumes or cancels the goal. Returns whether that is a change.
    pub async fn set_goal_phase(
        &self,
        phase: GoalPhase,
        origin: (ActorName, ReasonText),
    ) -> Result<bool, KeyChangeError> {
        let _changing = self.changing.lock().await;
        self.cluster_view().await?;
        let Some(goal) = self.goal().filter(|goal| !goal.phase.is_over()) else { return Ok(false) };
        let has_changed = goal.phase != phase;
        // The driver must not start a rewrite after the change of the current one.
        self.save_goal(KeyGoal { phase, ..goal }).await?;
        self.goal_changed.notify_one();
        self.change_rewrite(phase, origin).await?;
        Ok(has_changed)
    }

    /// Gives the rewrite of the goal the same phase. An earlier rewrite belongs to another operator, or to the policy.
    async fn change_rewrite(
        &self,
        phase: GoalPhase,
        origin: (ActorName, ReasonText),
    ) -> Result<(), KeyChangeError> {
        let begun = self.goal().map(|goal| goal.begun);
        let job = self.cluster_view().await?.control.job.clone();
        let Some(job) = job.filter(|job| !job.phase.is_over() && Some(job.begun) > begun) else {
            return Ok(());
        };
        let change = match phase {
            GoalPhase::Running if job.phase == JobPhase::Running => return Ok(()),
            GoalPhase::Running => JobChange::Resume,
            GoalPhase::Paused => JobChange::Pause,
            GoalPhase::Cancelled | GoalPhase::Finished => JobChange::Cancel,
        };
        match self.operations.change_job(job.id(), origin, change).await {
            Err(OperationRequestError::Propose(error)) => Err(error.into()),
            // A rejection means that the rewrite has just ended.
            _ => Ok(()),
        }
    }

    /// Saves a change by the driver, unless an operator has changed the goal meanwhile.
    pub(super) async fn update_goal(&self, before: &KeyGoal, after: KeyGoal) -> Result<(), KeyChangeError> {
        let _changing = self.changing.lock().await;
        self.cluster_view().await?;
        if self.goal().as_ref() == Some(before) {
            self.save_goal(after).await?;
        }
        Ok(())
    }

    async fn save_goal(&self, goal: KeyGoal) -> Result<(), KeyChangeError> {
        self.save(UpkeepChange::Goal(Box::new(goal))).await
    }
}
