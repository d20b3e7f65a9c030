//! Gives up empty groups that have lost their quorum for good. Such a group stays in the catalog without replicas.

use std::sync::Arc;

use elastickv_fsm::{CatalogCommand, CatalogReplica, DataGroup};
use elastickv_types::{FullNodeId, GroupId};

use super::tasks::{Task, TaskResult};
use super::{ControlLeader, Survey};
use crate::RangesError;

impl Survey {
    /// Whether a group has no ranges, and can never work again. A broken replica may be repaired, but a removed member
    /// never returns.
    pub(super) fn is_gone(&self, id: GroupId) -> bool {
        let lacks_majority = |nodes: Vec<FullNodeId>| {
            nodes.iter().filter(|node| !self.members.contains_key(node)).count() * 2 >= nodes.len()
        };
        self.catalog.groups.get(&id).is_some_and(|group| {
            let all = group.replicas.keys().copied().collect();
            group.ranges == 0
                && self.leader(id).is_none()
                && lacks_majority(all)
                && lacks_majority(self.voters(id))
        })
    }

    /// A dead node does not count as lost, because it may return.
    fn has_lost_quorum(&self, id: GroupId, group: &DataGroup) -> bool {
        let is_lost =
            |node: &&FullNodeId| group.replicas.get(node).is_some_and(|it| self.is_lost(id, **node, *it));
        let (all, voters): (Vec<_>, _) = (group.replicas.keys().copied().collect(), self.voters(id));
        let lacks_majority = |nodes: &[FullNodeId]| nodes.iter().filter(is_lost).count() * 2 >= nodes.len();
        // Joining replicas may or may not vote. A group without voters is new, and needs all of its founders.
        self.leader(id).is_none()
            && all.iter().any(|node| is_lost(&node))
            && (lacks_majority(&all) || lacks_majority(&voters))
    }
}

impl ControlLeader {
    pub(super) fn give_up_lost_groups(self: &Arc<Self>, survey: &Survey) {
        for (&id, group) in &survey.catalog.groups {
            if group.ranges == 0
                && survey.has_lost_quorum(id, group)
                && let Some(claim) = self.claim_after_backoff(Task::Membership(id))
            {
                let lost =
                    group.replicas.iter().filter(|(node, replica)| survey.is_lost(id, **node, **replica));
                let lost = lost.map(|(node, _)| *node).collect();
                let leader = self.clone();
                claim.spawn(async move { leader.give_up(id, lost).await });
            }
        }
    }

    async fn give_up(self: &Arc<Self>, group: GroupId, lost: Vec<FullNodeId>) -> TaskResult {
        // A recovery may be giving this group a quorum again, and then waits for its answer.
        let Ok(_no_recovery) = self.recovery.try_read() else { return Ok(false) };
        // While this claim exists, no move into the group begins.
        let Some(_claim) = self.claim(Task::Move(group)) else { return Ok(false) };
        if self.catalog().groups_in_use().any(|used| used == group) {
            return Ok(false);
        }
        if self.parts.store.kv().committer().awaits_coordinator(group).await.map_err(RangesError::failed)? {
            return Err(RangesError::failed(
                "the group has lost its quorum, and a transaction waits for its decision",
            ));
        }
        tracing::warn!(%group, "giving up an empty group that has lost its quorum");
        // The planner may have added a replica since the survey. The lost replicas go last, so that the next leader
        // continues after an interruption.
        let next = || {
            self.catalog()
                .groups
                .get(&group)?
                .replicas
                .clone()
                .into_iter()
                .min_by_key(|(node, _)| lost.contains(node))
        };
        while let Some((node, CatalogReplica { id: replica, .. })) = next() {
            self.propose(CatalogCommand::RemoveReplica { group, node, replica }).await?;
        }
        Ok(true)
    }
}
