//! The safety check of membership changes.
//!
//! A group needs a majority of its voters for every decision, including a change of its membership. So even a correct
//! Raft membership change can stop the group permanently. For example, one of three voters is down, and a healthy voter
//! is removed. A majority now needs both remaining voters, but only one of them is running. No leader can be elected,
//! and no later change can repair the group.
//!
//! The leader therefore requires answers from a majority of the old voters and from a majority of the new voters. Raft
//! needs exactly these two majorities during the change (the joint phase). A learner must also answer before it is
//! promoted. etcd calls the same rule the strict reconfiguration check.

use std::collections::BTreeSet;

use elastickv_types::FullNodeId;

use super::{GroupError, MembershipChangeError};
use crate::member::{Member, Membership};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembershipChange {
    AddLearner(Member),
    /// Makes a learner a voter.
    Promote(FullNodeId),
    Remove(FullNodeId),
    /// The two members exchange their roles.
    Swap {
        learner: FullNodeId,
        voter: FullNodeId,
    },
}

/// Checks that a change is safe. `live` contains the leader and the members that answer it.
pub fn check(
    change: &MembershipChange,
    membership: &Membership,
    live: &BTreeSet<FullNodeId>,
) -> Result<(), MembershipChangeError> {
    let name = |id: FullNodeId| {
        let member = membership.members.get(&id);
        member
            .map(|member| member.name.to_string())
            .ok_or_else(|| MembershipChangeError::UnknownMember(id.to_string()))
    };
    if !membership.voters.iter().all(|voters| has_majority(voters, live)) {
        return Err(GroupError::NoQuorum.into());
    }
    let mut voters: BTreeSet<_> = membership.voters.iter().flatten().copied().collect();
    match change {
        MembershipChange::AddLearner(_) => Ok(()),
        // The live learner takes the place of one voter, so the new voters have a majority too.
        MembershipChange::Promote(id) | MembershipChange::Swap { learner: id, .. } => {
            match (name(*id)?, live.contains(id)) {
                (_, true) => Ok(()),
                (learner, false) => Err(MembershipChangeError::SilentLearner(learner)),
            }
        }
        MembershipChange::Remove(id) => {
            let removed = name(*id)?;
            if voters.remove(id) && voters.is_empty() {
                return Err(MembershipChangeError::LastVoter(removed));
            }
            if has_majority(&voters, live) {
                return Ok(());
            }
            let mut silent = voters.difference(live).map(|id| name(*id)).collect::<Result<Vec<_>, _>>()?;
            silent.sort();
            Err(MembershipChangeError::QuorumLoss { removed, voters: voters.len(), silent })
        }
    }
}

fn has_majority(voters: &BTreeSet<FullNodeId>, live: &BTreeSet<FullNodeId>) -> bool {
    voters.intersection(live).count() > voters.len() / 2
}

#[cfg(test)]
mod tests;
