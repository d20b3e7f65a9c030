//! Starts and ends moves of ranges. The [`Mover`](crate::mover::Mover) copies the data.

use std::sync::Arc;

use elastickv_fsm::{Catalog, CatalogCommand, RangeMove, RangeRejection, ReplicaState};
use elastickv_sys::task::JoinHandle;
use elastickv_types::{GroupId, MoveId};

use super::tasks::{Task, TaskClaim, TaskResult};
use super::{ControlLeader, Survey};
use crate::RangesError;

/// A joining replica starts empty if its directory is lost. So a group gets no data until its founders, which have the
/// lowest replica id, are active.
pub(super) fn check_target(catalog: &Catalog, to: GroupId) -> Result<(), RangeRejection> {
    let replicas = || catalog.groups.get(&to).into_iter().flat_map(|group| group.replicas.values());
    let oldest = replicas().map(|replica| replica.id).min().ok_or(RangeRejection::UnknownGroup(to))?;
    let is_new = replicas().any(|replica| replica.id == oldest && replica.state == ReplicaState::Joining);
    if is_new { Err(RangeRejection::GroupBusy(to)) } else { Ok(()) }
}

impl ControlLeader {
    /// Records a move in the catalog, and runs it in the background. `claim` must be the claim for its source group.
    pub(super) async fn start_move(
        self: &Arc<Self>,
        claim: TaskClaim,
        planned: RangeMove,
    ) -> Result<JoinHandle<TaskResult>, RangesError> {
        let _target = self.claim(Task::Move(planned.to)).ok_or(RangeRejection::GroupBusy(planned.to))?;
        let _no_recovery = self.recovery.try_read().map_err(|_| RangeRejection::GroupBusy(planned.to))?;
        check_target(&self.catalog(), planned.to)?;
        let begun = self.propose(CatalogCommand::BeginMove { span: planned.span, to: planned.to }).await?;
        let (leader, id) = (self.clone(), MoveId::new(begun.index.get()));
        // If the ranges have left the planned source in the meantime, the claim does not cover this move. The next
        // round then cancels the move.
        let recorded =
            self.catalog().moves.get(&id).filter(|recorded| recorded.from == planned.from).cloned();
        let recorded =
            recorded.ok_or_else(|| RangesError::failed("the ranges have moved in the meantime"))?;
        Ok(claim.spawn(async move { leader.run_move(id, &recorded).await }))
    }

    async fn run_move(&self, id: MoveId, recorded: &RangeMove) -> TaskResult {
        tracing::info!(%id, from = %recorded.from, to = %recorded.to, "moving ranges");
        let copied = self.parts.reporter.mover.run(&self.parts.store, id, recorded).await;
        match (self.conclude(id, recorded, false).await?, copied) {
            (true, _) => Ok(true),
            (false, Ok(())) => Err(RangesError::failed("the move was cancelled")),
            (false, Err(error)) => Err(RangesError::failed(error)),
        }
    }

    /// Returns whether the ranges have moved.
    async fn conclude(
        &self,
        id: MoveId,
        recorded: &RangeMove,
        is_target_lost: bool,
    ) -> Result<bool, RangesError> {
        let concluded =
            self.parts.reporter.mover.conclude(&self.parts.store, id, recorded, is_target_lost).await;
        let moved = concluded.map_err(RangesError::failed)?;
        self.propose(CatalogCommand::EndMove { id, moved }).await?;
        tracing::info!(%id, from = %recorded.from, to = %recorded.to, moved, "a move of ranges has ended");
        Ok(moved)
    }

    /// Concludes the moves without a task. An earlier leader has started them, or their conclusion has failed. There is
    /// no backoff, because their keys may be frozen.
    pub(super) fn conclude_abandoned_moves(self: &Arc<Self>, survey: &Survey) {
        for (&id, recorded) in &survey.catalog.moves {
            if let Some(claim) = self.claim(Task::Move(recorded.from))
                && self.catalog().moves.contains_key(&id)
            {
                let (leader, recorded) = (self.clone(), recorded.clone());
                let is_lost = survey.is_gone(recorded.to);
                claim.spawn(async move { leader.conclude(id, &recorded, is_lost).await.map(|_| true) });
            }
        }
    }
}
