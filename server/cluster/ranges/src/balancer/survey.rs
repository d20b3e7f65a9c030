//! The cluster as the leader of the control group sees it at one moment.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{Catalog, CatalogReplica, PlacementSettings, RangeDescriptor, ReplicaState};
use elastickv_types::{FullNodeId, GroupId, NodeName, RangeId, ReplicaId, Span};
use tokio::time::Instant;

use crate::report::{LeaderReport, NodeReport};
use crate::statistics::RangeUsage;

#[derive(Clone, derive_more::Debug)]
#[debug("Survey(catalog {})", catalog.version)]
pub struct Survey {
    pub catalog: Arc<Catalog>,
    /// The settings in the catalog, except in a dry run.
    pub settings: Option<PlacementSettings>,
    pub(super) members: BTreeMap<FullNodeId, ObservedMember>,
    pub(super) usage: Arc<HashMap<RangeId, MeasuredRange>>,
    pub(super) taken: Instant,
}

#[derive(Clone)]
pub(super) struct ObservedMember {
    pub name: NodeName,
    /// When the last call began that has ended.
    pub asked: Instant,
    /// The last report, however old it is.
    pub report: Option<Arc<NodeReport>>,
    /// Since when calls to the member have failed without interruption.
    pub silence: Option<Instant>,
    pub problems_since: BTreeMap<(GroupId, ReplicaId), Instant>,
}

#[derive(Clone)]
pub(super) struct MeasuredRange {
    /// A move changes the generation of a range but not its content. So the span decides whether `usage` is current.
    pub span: Span,
    pub usage: RangeUsage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeState {
    Live,
    Draining,
    /// The node does not answer, but the dead-node timeout has not passed.
    Unreachable,
    Dead,
}

impl ObservedMember {
    pub fn new(name: NodeName) -> Self {
        Self { name, asked: Instant::now(), report: None, silence: None, problems_since: BTreeMap::new() }
    }

    pub fn current_report(&self) -> Option<&NodeReport> {
        self.report.as_deref().filter(|_| self.silence.is_none())
    }

    /// New data also needs space for its log and its garbage.
    pub fn room_bytes(&self) -> u64 {
        self.report
            .as_ref()
            .map_or(0, |report| report.node.free_bytes.saturating_sub(report.node.reserved_bytes) / 5 * 4)
    }

    pub fn zone(&self) -> String {
        self.report.as_ref().map_or_default(|report| report.node.zone.clone())
    }
}

impl Survey {
    /// `None` if the range has not been measured since its last split or merge.
    pub fn usage(&self, range: &RangeDescriptor) -> Option<&RangeUsage> {
        self.usage
            .get(&range.id)
            .filter(|measured| measured.span == range.span)
            .map(|measured| &measured.usage)
    }

    pub(super) fn bytes<'a>(&self, ranges: impl Iterator<Item = &'a RangeDescriptor>) -> u64 {
        ranges.filter_map(|range| self.usage(range)).map(|usage| usage.bytes).sum()
    }

    pub(super) fn unmeasured_ranges(&self) -> usize {
        self.catalog.ranges().filter(|range| self.usage(range).is_none()).count()
    }

    /// The control group and all data groups that have replicas or ranges. After a recovery, a group can lack replicas.
    pub(super) fn group_ids(&self) -> impl Iterator<Item = GroupId> {
        let groups =
            self.catalog.groups.iter().filter(|(_, group)| !group.replicas.is_empty() || group.ranges > 0);
        [GroupId::CONTROL].into_iter().chain(groups.map(|(id, _)| *id))
    }

    /// A removed member has no name any more, so its id is used.
    pub(super) fn name(&self, node: FullNodeId) -> String {
        self.members.get(&node).map_or_else(|| node.to_string(), |member| member.name.to_string())
    }

    pub(super) fn report(&self, node: FullNodeId) -> Option<&NodeReport> {
        self.members.get(&node)?.current_report()
    }

    pub(super) fn leader(&self, group: GroupId) -> Option<(FullNodeId, &LeaderReport)> {
        let claim = |node: FullNodeId| Some((node, self.report(node)?.leads.get(&group)?));
        let claims: Vec<_> = match self.catalog.groups.get(&group) {
            Some(group) => group.replicas.keys().copied().filter_map(claim).collect(),
            None => self.members.keys().copied().filter_map(claim).collect(),
        };
        claims.into_iter().max_by_key(|(_, leader)| leader.term)
    }

    pub(super) fn state(&self, node: FullNodeId) -> NodeState {
        let Some(member) = self.members.get(&node) else { return NodeState::Dead };
        match (member.current_report(), &member.silence) {
            (Some(report), _) if report.node.drains_replicas => NodeState::Draining,
            (Some(_), _) => NodeState::Live,
            (None, Some(since)) if self.has_timed_out(*since) => NodeState::Dead,
            (None, _) => NodeState::Unreachable,
        }
    }

    pub(super) fn has_timed_out(&self, since: Instant) -> bool {
        let timeout = self.settings.map(|settings| Duration::from_millis(settings.dead_after_ms));
        timeout.is_some_and(|timeout| self.taken - since >= timeout)
    }

    /// The members that have answered.
    pub fn answering_members(&self) -> Vec<FullNodeId> {
        self.members.keys().copied().filter(|node| self.report(*node).is_some()).collect()
    }

    /// Whether a replica will never work again, although the planner cannot know that from the state of its node.
    pub(super) fn is_lost(&self, group: GroupId, node: FullNodeId, replica: CatalogReplica) -> bool {
        self.members.get(&node).is_none_or(|member| {
            let since = member.problems_since.get(&(group, replica.id));
            member.silence.is_none() && since.is_some_and(|since| self.has_timed_out(*since))
        })
    }

    /// The data groups in which a node votes, and that must keep their quorum. An empty group that has already failed
    /// is not among them.
    pub fn groups_that_count_on(&self, node: FullNodeId) -> BTreeSet<GroupId> {
        let working = self.catalog.groups.keys().copied().filter(|group| self.leader(*group).is_some());
        // A working source ends its move to such a group, and keeps the keys.
        let is_dispensable = |group: &GroupId| {
            let is_empty = self.catalog.groups.get(group).is_some_and(|it| it.ranges == 0);
            is_empty
                && self.catalog.moves.values().any(|it| it.to == *group && self.leader(it.from).is_some())
        };
        let needed = self.catalog.groups_in_use().filter(|group| !is_dispensable(group)).chain(working);
        needed.filter(|group| self.voters(*group).contains(&node)).collect()
    }

    /// Without a leader, the catalog gives an estimate.
    pub(super) fn voters(&self, group: GroupId) -> Vec<FullNodeId> {
        let leader = self.leader(group);
        let is_voter = |(node, state): &(FullNodeId, ReplicaState)| match leader {
            Some((_, leader)) => leader.members.get(node).is_some_and(|member| member.is_voter),
            None => *state != ReplicaState::Joining,
        };
        self.replica_states(group).into_iter().filter(is_voter).map(|(node, _)| node).collect()
    }

    pub(super) fn replica_states(&self, group: GroupId) -> BTreeMap<FullNodeId, ReplicaState> {
        match self.catalog.groups.get(&group) {
            Some(group) => group.replicas.iter().map(|(node, replica)| (*node, replica.state)).collect(),
            None if group == GroupId::CONTROL => {
                self.members.keys().map(|node| (*node, ReplicaState::Active)).collect()
            }
            None => BTreeMap::new(),
        }
    }
}
