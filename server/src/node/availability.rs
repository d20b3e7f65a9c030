//! What clients get from the groups, as far as this node can tell (ADR 113).

use std::time::Duration;

use elastickv_consensus::{CommitState, GroupHandle, GroupRole};
use elastickv_proto::v1::Availability;
use elastickv_types::GroupId;

use super::{Node, NotReadyKind, NotReadyReason};

/// An election does not take a node out of a load balancer. The time of an outage is measured only to a second.
const ELECTION_MARGIN: Duration = Duration::from_secs(1);
/// What another member has said about the leader counts for this long.
const MAX_NEWS_AGE: Duration = Duration::from_secs(15);

impl Node {
    /// The other members and the command line get this result through `Describe`.
    pub fn availability(&self, group: &GroupHandle) -> Availability {
        let knows_time = self.store.groups().control().clock().is_synchronized();
        match group.commit_status().state {
            CommitState::NoWorkingLeader => Availability::Unavailable,
            CommitState::Overdue if self.follows_leader_without_quorum(group) => Availability::Unavailable,
            CommitState::Following | CommitState::Overdue => Availability::Unspecified,
            _ if !knows_time => Availability::Unavailable,
            CommitState::Stalled => Availability::ReadOnly,
            _ if self.serving_state.awaits_encryption() => Availability::ReadOnly,
            _ if self.space.is_full() => Availability::Full,
            CommitState::Slow => Availability::Slow,
            CommitState::Committing => Availability::Available,
        }
    }

    /// Whether all ranges are in data groups.
    pub fn is_control_group_empty(&self) -> bool {
        let catalog = self.store.groups().catalog();
        catalog.groups.values().map(|group| group.ranges as usize).sum::<usize>() >= catalog.ranges().len()
    }

    /// Why a load balancer should send no clients to this node, although the node itself may be in order.
    ///
    /// If one group fails, it fails for all nodes alike. They stay ready for the keys of the other groups.
    pub(super) fn outage(&self) -> Option<NotReadyReason> {
        let control_outage = self.control_outage();
        if !self.serving_state.is_serving() {
            return control_outage;
        }
        let catalog = self.store.groups().catalog();
        let mut used = catalog.groups.iter().filter(|(_, group)| group.ranges > 0).map(|(id, _)| *id);
        let Some(reason) = control_outage else {
            let serves_keys = !self.is_control_group_empty() || used.any(|id| self.seems_to_work(id));
            let text = "no group that has keys has a working leader";
            return (!serves_keys).then(|| NotReadyReason::new(NotReadyKind::NoWorkingGroup, text));
        };
        // A node on the smaller side of a partition reaches only a few groups. The other nodes can do better.
        let groups = used.clone().count() + usize::from(!self.is_control_group_empty());
        let serves_most = used.filter(|id| self.seems_to_work(*id)).count() > groups / 2;
        (!serves_most || self.is_cut_off()).then_some(reason)
    }

    fn control_outage(&self) -> Option<NotReadyReason> {
        let control = self.control_group();
        let status = control.status();
        let (kind, text) = if status.role == GroupRole::Leader && !status.has_quorum {
            (NotReadyKind::NoQuorum, "no quorum: a majority of the voters does not answer")
        } else if !status.has_quorum {
            (NotReadyKind::NoLeader, "no quorum: no leader is known")
        } else if self.follows_leader_without_quorum(control) {
            (NotReadyKind::NoQuorum, "no quorum: the leader commits nothing, and most voters do not answer")
        } else if has_lasting_outage(control) {
            (NotReadyKind::NoCommit, "the leader has committed nothing since its election")
        } else {
            return None;
        };
        Some(NotReadyReason::new(kind, text))
    }

    fn seems_to_work(&self, id: GroupId) -> bool {
        // A replica that is still joining its group knows nothing about it.
        let own = self.store.groups().by_id(id).filter(|own| own.handle().member(self.me()).is_some());
        match own {
            Some(own) => {
                !has_lasting_outage(own.handle()) && !self.follows_leader_without_quorum(own.handle())
            }
            None => self.store.may_have_quorum(id),
        }
    }

    /// A leader without a quorum still sends a heartbeat now and then, so its followers keep hearing from it.
    fn follows_leader_without_quorum(&self, group: &GroupHandle) -> bool {
        group.commit_status().state == CommitState::Overdue && !self.store.may_have_quorum(group.id())
    }

    /// Whether other members have heard from a leader of the control group, long after this node has lost it.
    fn is_cut_off(&self) -> bool {
        let control = self.control_group();
        let lasting = control.commit_status().outage.saturating_sub(election_time(control));
        let heard = self.store.since_others_heard_leader();
        !control.has_quorum() && heard.is_some_and(|ago| ago < lasting.min(MAX_NEWS_AGE))
    }
}

fn election_time(group: &GroupHandle) -> Duration {
    group.config().longest_election_timeout() + ELECTION_MARGIN
}

fn has_lasting_outage(group: &GroupHandle) -> bool {
    group.commit_status().outage > election_time(group)
}
