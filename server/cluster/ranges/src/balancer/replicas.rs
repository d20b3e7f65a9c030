//! Makes the Raft membership of each data group match the catalog.
//!
//! ```text
//! Joining:  add a learner ──▶ promote it when it has caught up ──▶ mark it as active
//! Leaving:  take its leadership away ──▶ remove it from Raft ──▶ remove it from the catalog
//! ```
//!
//! The leader of the data group executes or confirms each step, and only if the membership is still the one for which
//! the step was chosen. It also refuses every change that would leave the group without a quorum.

use std::sync::Arc;

use elastickv_consensus::{GroupHandle, Member, MemberAdmission, MembershipChangeError};
use elastickv_fsm::{CatalogCommand, DataGroup, ReplicaState};
use elastickv_store::{Call, Procedure, Router, StoreError, replica_store_id};
use elastickv_types::{FullNodeId, GroupId, LogIndex, ReplicaId};
use serde::{Deserialize, Serialize};

use super::planning::Hold;
use super::tasks::{Task, TaskResult};
use super::{ControlLeader, Survey};
use crate::RangesError;
use crate::report::LeaderReport;

/// The variants are ordered by priority. A group gets its new voters before it loses old ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) enum MembershipStep {
    /// Confirms that a voter has the log. The catalog then marks it as active.
    Activate(FullNodeId, ReplicaId),
    /// Confirms that a replica is no longer a member. The catalog then drops it.
    Forget(FullNodeId, ReplicaId),
    AddLearner(FullNodeId, ReplicaId),
    Promote(FullNodeId),
    Remove(FullNodeId),
    HandOver,
    TransferLeadership(FullNodeId),
}

/// The steps that can start now, in the order of their priority.
fn next_steps(
    id: GroupId,
    group: &DataGroup,
    leader: FullNodeId,
    raft: &LeaderReport,
) -> Vec<MembershipStep> {
    let is_listed = |node: &FullNodeId, store_id: [u8; 16]| {
        let replica = group.replicas.get(node).filter(|replica| replica.state != ReplicaState::Leaving);
        replica.is_some_and(|replica| *replica_store_id(id, replica.id).as_bytes() == store_id)
    };
    let mut steps = Vec::new();
    for (&node, member) in &raft.members {
        steps.extend(match group.replicas.get(&node).filter(|_| is_listed(&node, member.store_id)) {
            None if node == leader => Some(MembershipStep::HandOver),
            None => Some(MembershipStep::Remove(node)),
            Some(_) if !member.answers => None,
            Some(_) if !member.is_voter => Some(MembershipStep::Promote(node)),
            Some(replica) => {
                (replica.state == ReplicaState::Joining).then_some(MembershipStep::Activate(node, replica.id))
            }
        });
    }
    for (&node, replica) in group.replicas.iter().filter(|(node, _)| !raft.members.contains_key(node)) {
        steps.push(match replica.state {
            ReplicaState::Leaving => MembershipStep::Forget(node, replica.id),
            ReplicaState::Joining | ReplicaState::Active => MembershipStep::AddLearner(node, replica.id),
        });
    }
    steps.sort();
    steps
}

impl ControlLeader {
    pub(super) fn continue_replica_changes(self: &Arc<Self>, survey: &Survey) {
        for (&id, group) in &survey.catalog.groups {
            let Some((node, raft)) = survey.leader(id).filter(|(_, raft)| !raft.is_changing) else {
                continue;
            };
            let (steps, membership) = (next_steps(id, group, node, raft), raft.membership);
            let lost = group.replicas.iter().find(|(node, replica)| {
                replica.state != ReplicaState::Leaving
                    && (survey.is_lost(id, **node, **replica)
                        || self.cannot_join(survey, id, **node, **replica))
            });
            if let Some((node, _)) = lost.filter(|(_, replica)| replica.state == ReplicaState::Joining) {
                self.holds.lock().add(Hold::FailedJoin(*node));
            }
            if (lost.is_some() || !steps.is_empty())
                && let Some(claim) = self.claim_after_backoff(Task::Membership(id))
            {
                let (leader, lost) = (self.clone(), lost.map(|(node, replica)| (*node, replica.id)));
                claim.spawn(async move {
                    match lost {
                        Some((node, replica)) => leader.remove_replica(id, node, replica).await,
                        None => leader.take_first_possible_step(id, membership, steps).await,
                    }
                });
            }
        }
    }

    pub(super) async fn remove_replica(
        &self,
        group: GroupId,
        node: FullNodeId,
        replica: ReplicaId,
    ) -> TaskResult {
        self.propose(CatalogCommand::SetReplicaState { group, node, replica, state: ReplicaState::Leaving })
            .await?;
        Ok(true)
    }

    /// A step that cannot succeed must not block the others.
    async fn take_first_possible_step(
        &self,
        group: GroupId,
        membership: LogIndex,
        steps: Vec<MembershipStep>,
    ) -> TaskResult {
        let mut outcome = Ok(false);
        for step in steps {
            match self.take_step(group, membership, step).await {
                Ok(true) => return Ok(true),
                result => outcome = outcome.and(result),
            }
        }
        outcome
    }

    pub(super) async fn take_step(
        &self,
        group: GroupId,
        membership: LogIndex,
        step: MembershipStep,
    ) -> TaskResult {
        // The leader may wait twice: for a learner to catch up, and for the answers of the voters.
        let (request, timeout) = (StepRequest { membership, step }, self.call_timeout() * 3);
        let answer = self.parts.store.call_group(&MembershipSteps, group, &request, timeout).await;
        // A successful transfer can interrupt the call, because the node stops being the leader.
        let is_transfer = matches!(step, MembershipStep::HandOver | MembershipStep::TransferLeadership(_));
        if (is_transfer && answer.is_err())
            || !answer.map_err(RangesError::failed)?.map_err(RangesError::Failed)?
        {
            return Ok(false);
        }
        tracing::debug!(%group, ?step, "changed the replicas of a group");
        let command = match step {
            MembershipStep::Activate(node, replica) => {
                CatalogCommand::SetReplicaState { group, node, replica, state: ReplicaState::Active }
            }
            MembershipStep::Forget(node, replica) => CatalogCommand::RemoveReplica { group, node, replica },
            _ => return Ok(true),
        };
        self.propose(command).await.map(|_| true)
    }
}

/// Executes a step on the leader of a data group.
#[derive(Debug)]
pub(super) struct MembershipSteps;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StepRequest {
    membership: LogIndex,
    step: MembershipStep,
}

impl Procedure for MembershipSteps {
    const NAME: &'static str = "ranges.membership";
    type Request = StepRequest;
    /// False if the step is outdated, or if a replica has not caught up yet.
    type Response = Result<bool, String>;

    async fn execute(
        &self,
        Call { router, group, .. }: Call<'_>,
        request: &StepRequest,
    ) -> Result<Self::Response, StoreError> {
        Ok(match execute_step(router, group.handle(), request).await {
            Err(MembershipChangeError::Conflict { .. } | MembershipChangeError::InProgress) => Ok(false),
            result => result.map_err(|error| error.to_string()),
        })
    }
}

async fn execute_step(
    router: &Router,
    group: &GroupHandle,
    &StepRequest { membership, step }: &StepRequest,
) -> Result<bool, MembershipChangeError> {
    group.confirm_leadership().await?;
    let status = group.status();
    if status.membership_pending || LogIndex::of(status.membership_id) != membership {
        return Ok(false);
    }
    // Only the control group has keys, and every node has passed the checks of that group.
    let (expected, admission) = (Some(membership), MemberAdmission::default());
    let refused =
        |error: elastickv_consensus::LeaderTransferError| MembershipChangeError::Refused(error.to_string());
    match step {
        MembershipStep::Activate(node, _)
        | MembershipStep::Promote(node)
        | MembershipStep::TransferLeadership(node)
            if !catches_up(group, node).await =>
        {
            return Ok(false);
        }
        MembershipStep::Activate(..) | MembershipStep::Forget(..) => {}
        MembershipStep::AddLearner(node, replica) => {
            let member = router.groups().control().handle().member(node);
            let member = member.ok_or_else(|| MembershipChangeError::UnknownMember(node.to_string()))?;
            let member = Member { store_id: replica_store_id(group.id(), replica), ..member };
            group.add_learner(member, expected, admission).await?;
        }
        MembershipStep::Promote(node) => _ = group.promote(node, expected, admission).await?,
        MembershipStep::Remove(node) if node != group.me() => _ = group.remove(node, expected).await?,
        MembershipStep::Remove(_) | MembershipStep::HandOver => {
            _ = group.transfer_leadership().await.map_err(refused)?
        }
        MembershipStep::TransferLeadership(node) if node == group.me() => {}
        MembershipStep::TransferLeadership(node) => {
            group.transfer_leadership_to(node).await.map_err(refused)?
        }
    }
    Ok(true)
}

/// Whether a member receives, within one election timeout, all entries that are committed now. A slower member would
/// stall the group when a commit needs it.
async fn catches_up(group: &GroupHandle, node: FullNodeId) -> bool {
    let committed = LogIndex::of(group.status().committed);
    let has_log =
        || group.status().progress.iter().any(|each| each.id == node && each.matched >= Some(committed));
    let caught_up = async {
        while node != group.me() && !has_log() {
            tokio::time::sleep(group.config().heartbeat / 4).await;
        }
    };
    tokio::time::timeout(group.config().election_timeout, caught_up).await.is_ok()
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::CatalogReplica;

    use super::MembershipStep::*;
    use super::ReplicaState::{Active, Joining, Leaving};
    use super::*;
    use crate::report::RaftMember;

    const REPLICA: ReplicaId = ReplicaId::new(7);

    fn node(number: u64) -> FullNodeId {
        FullNodeId::from_u64(number).unwrap()
    }

    /// Node 1 leads. `members` has the node, its replica id in Raft, and whether it votes.
    fn steps(catalog: &[(u64, ReplicaState)], members: &[(u64, ReplicaId, bool)]) -> Vec<MembershipStep> {
        let id = GroupId::CONTROL.next();
        let replicas =
            catalog.iter().map(|&(number, state)| (node(number), CatalogReplica { id: REPLICA, state }));
        let members = members.iter().map(|&(number, replica, is_voter)| {
            let store_id = *replica_store_id(id, replica).as_bytes();
            (node(number), RaftMember { store_id, is_voter, answers: true })
        });
        let raft = LeaderReport { members: members.collect(), ..LeaderReport::default() };
        next_steps(id, &DataGroup { replicas: replicas.collect(), ranges: 0 }, node(1), &raft)
    }

    #[test]
    fn a_joining_replica_becomes_a_learner_then_a_voter_then_active() {
        let (catalog, leader) = ([(1, Active), (2, Joining)], (1, REPLICA, true));
        assert_eq!(steps(&catalog, &[leader]), [AddLearner(node(2), REPLICA)]);
        assert_eq!(steps(&catalog, &[leader, (2, REPLICA, false)]), [Promote(node(2))]);
        assert_eq!(steps(&catalog, &[leader, (2, REPLICA, true)]), [Activate(node(2), REPLICA)]);
        assert_eq!(steps(&[(1, Active), (2, Active)], &[leader, (2, REPLICA, true)]), []);
    }

    #[test]
    fn a_leaving_replica_stays_in_the_catalog_while_it_is_in_raft() {
        let both = [(1, REPLICA, true), (2, REPLICA, true)];
        assert_eq!(steps(&[(1, Leaving), (2, Active)], &both), [HandOver]);
        assert_eq!(steps(&[(1, Active), (2, Leaving)], &both), [Remove(node(2))]);
        assert_eq!(steps(&[(1, Active), (2, Leaving)], &both[..1]), [Forget(node(2), REPLICA)]);
    }

    #[test]
    fn unlisted_members_and_earlier_replicas_of_a_node_are_removed() {
        let members = [(1, REPLICA, true), (2, ReplicaId::new(6), true), (3, REPLICA, false)];
        assert_eq!(steps(&[(1, Active), (2, Joining)], &members), [Remove(node(2)), Remove(node(3))]);
    }
}
