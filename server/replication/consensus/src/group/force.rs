//! Gives a group a new membership without a quorum, after a majority of its voters is lost for good (ADR 85).

use std::collections::BTreeSet;

use elastickv_log::{LogEntry, Vote};
use elastickv_types::{FullNodeId, LogId, LogIndex, Term};

use super::{GroupHandle, InboundError};
use crate::entry;
use crate::member::Membership;
use crate::peer_transport::{AppendAnswer, AppendCall};

impl GroupHandle {
    /// Removes all members except `survivors`, and makes this node a voter. This node must have the longest log of all
    /// survivors, and `above` must be their highest term. Entries that only the lost members had are lost.
    ///
    /// The node appends the membership as if a lost member had sent it as the leader of a new term. Raft uses a
    /// membership as soon as it is in the log. So the survivors then elect this node, and commit its whole log.
    /// When they apply the entry, their keys become [stale](elastickv_fsm::StaleKeys).
    pub async fn force_membership(
        &self,
        survivors: &BTreeSet<FullNodeId>,
        above: Term,
    ) -> Result<(), InboundError> {
        let invalid = |reason: &str| InboundError::Invalid(reason.to_owned());
        let status = self.status();
        let (members, lost): (_, std::collections::BTreeMap<_, _>) =
            status.membership.members.clone().into_iter().partition(|(id, _)| survivors.contains(id));
        // If only logs have lost entries, all members survive. No node can have an empty name.
        let sender = lost.keys().next().copied().unwrap_or(FullNodeId::of_name(""));
        let voters = members.keys().copied().filter(|id| *id == self.me() || status.membership.is_voter(*id));
        let membership = Membership { voters: vec![voters.collect()], members };
        if !membership.is_voter(self.me()) {
            return Err(invalid("this node is not a member"));
        }
        let term = Term::new(above.max(status.term).get() + 1);
        let previous = status.last_log.max(status.snapshot);
        let entry =
            LogEntry::new(LogId::new(term, LogIndex::after(previous)), entry::encode_membership(&membership));
        let call = AppendCall {
            vote: Vote { term, voted_for: Some(sender), committed: true },
            previous,
            previous_acknowledged: false,
            previous_in_flight: false,
            entries: vec![entry],
            committed: None,
        };
        match self.handle_append(call).await? {
            AppendAnswer::Matched => Ok(()),
            AppendAnswer::Conflict | AppendAnswer::HigherVote(_) => {
                Err(invalid("its log or its term has just changed"))
            }
        }
    }
}
