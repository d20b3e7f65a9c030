//! Describes the cluster to the planner, and starts the actions of the planner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{Catalog, CatalogCommand, DataGroup, RangeDescriptor, RangeMove, ReplicaState};
use elastickv_placement::{self as placement, ClusterModel, PlacementAction, PlacementChange, Reason};
use elastickv_sys::task;
use elastickv_types::{FullNodeId, GroupId, RangeId, Span, Timestamp};
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use super::replicas::MembershipStep;
use super::tasks::{Task, TaskResult};
use super::{Activity, ControlLeader, NodeState, Survey};

const HOLD_TIME: Duration = Duration::from_mins(10);

/// The maximum number of actions that a round starts at the same time. The planner limits the copies in progress.
const CONCURRENT_STARTS: usize = 16;

/// A recent change that the planner must not undo.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Hold {
    /// An operator has merged the ranges of these keys.
    Merged(Span),
    /// An operator moves these keys to this group.
    Moved(Span, GroupId),
    /// A busy range was split at this key. The halves may look idle until their load has been measured for a while.
    SplitForLoad(Bytes),
    /// A new replica has failed on this node, so the node gets no data.
    FailedJoin(FullNodeId),
}

#[derive(Default)]
pub(super) struct Holds {
    recent: Vec<(Instant, Hold)>,
    /// The groups of a running restore. An election or a new replica would make it repeat work.
    pub restoring: BTreeSet<GroupId>,
}

impl Holds {
    pub fn add(&mut self, hold: Hold) {
        self.recent.retain(|(since, other)| since.elapsed() < HOLD_TIME && *other != hold);
        self.recent.push((Instant::now(), hold));
    }

    fn current(&self) -> impl Iterator<Item = &Hold> {
        self.recent.iter().filter(|(since, _)| since.elapsed() < HOLD_TIME).map(|(_, hold)| hold)
    }

    fn forbid(&self, catalog: &Catalog, action: &PlacementAction) -> bool {
        let touches = |held: &Span, first, last| {
            span_of(catalog, first, last).is_some_and(|span| span.keys().overlaps(held.keys()))
        };
        if let PlacementChange::TransferLeader { group, .. } | PlacementChange::AddReplica { group, .. } =
            action.change
            && self.restoring.contains(&group)
            && matches!(action.reason, Reason::UnevenLeaders | Reason::UnevenBytes | Reason::SameZone)
        {
            return true;
        }
        self.current().any(|hold| match (hold, &action.change) {
            (Hold::Merged(span), &PlacementChange::Split { range }) => touches(span, range, range),
            (Hold::Moved(span, _), &PlacementChange::MoveRanges { first, last, from, .. }) => {
                from != GroupId::CONTROL && touches(span, first, last)
            }
            (Hold::Moved(_, held), PlacementChange::AddReplica { group, .. }) => {
                held == group && matches!(action.reason, Reason::UnevenBytes | Reason::SameZone)
            }
            _ => false,
        })
    }
}

/// The keys from the start of one range to the end of another.
pub(super) fn span_of(catalog: &Catalog, first: RangeId, last: RangeId) -> Option<Span> {
    Some(Span { start: catalog.range(first)?.span.start.clone(), end: catalog.range(last)?.span.end.clone() })
}

impl Survey {
    fn describe_node(&self, node: FullNodeId) -> placement::NodeHealth {
        match self.state(node) {
            NodeState::Live if self.report(node).is_some_and(|report| report.node.accepts_work) => {
                placement::NodeHealth::Live
            }
            NodeState::Live | NodeState::Unreachable => placement::NodeHealth::Suspect,
            NodeState::Draining => placement::NodeHealth::Draining,
            NodeState::Dead => placement::NodeHealth::Dead,
        }
    }

    fn describe_group(&self, id: GroupId, group: &DataGroup) -> placement::GroupModel {
        let state = |state| match state {
            ReplicaState::Joining => placement::ReplicaState::Joining,
            ReplicaState::Active => placement::ReplicaState::Active,
            ReplicaState::Leaving => placement::ReplicaState::Leaving,
        };
        let replicas = group.replicas.iter().map(|(node, replica)| (*node, state(replica.state))).collect();
        placement::GroupModel { replicas, leader: self.leader(id).map(|(node, _)| node) }
    }

    fn describe_range(
        &self,
        range: &RangeDescriptor,
        held_starts: &BTreeSet<Bytes>,
    ) -> placement::RangeModel {
        let usage = self.usage(range);
        // After a split or a merge, the old size is a better estimate than zero.
        let last_known = self.usage.get(&range.id).map(|measured| &measured.usage);
        placement::RangeModel {
            id: range.id,
            group: range.group,
            moving_to: self.move_of(range).map(|recorded| recorded.to),
            bytes: last_known.map_or(0, |usage| usage.bytes),
            requests_per_second: usage.map_or(0, |usage| usage.requests_per_second as u64),
            can_split: self.split_key(range).is_some() && self.catalog.ranges().len() < Catalog::MAX_RANGES,
            may_merge: range.split_at == Timestamp::ZERO && !held_starts.contains(&range.span.start),
        }
    }

    pub fn move_of(&self, range: &RangeDescriptor) -> Option<&RangeMove> {
        self.catalog.moves.values().find(|recorded| recorded.span.keys().contains(&range.span.start))
    }

    /// A large range is split into halves of equal size, and any other range into halves of equal load.
    fn split_key(&self, range: &RangeDescriptor) -> Option<&Bytes> {
        let usage = self.usage(range)?;
        let is_large = usage.bytes > self.settings?.range_bytes;
        let key = if is_large { usage.split_key.as_ref()? } else { usage.load_split_key.as_ref()? };
        (*key > range.span.start && range.span.keys().contains(key)).then_some(key)
    }
}

impl ControlLeader {
    /// The input of the planner, as if placement were not paused. `None` unless placement is enabled.
    pub(super) fn describe(&self, survey: &Survey) -> Option<ClusterModel> {
        let configured = survey.settings?;
        let settings = placement::PlannerSettings {
            repair_only: survey.unmeasured_ranges() > 0,
            ..placement::PlannerSettings::new(configured.replicas.into(), configured.range_bytes)
        };
        let held_start =
            |hold: &Hold| if let Hold::SplitForLoad(key) = hold { Some(key.clone()) } else { None };
        let held_starts = self.holds.lock().current().filter_map(held_start).collect();
        let nodes = survey.members.iter().map(|(&id, member)| {
            let has_failed = self.holds.lock().current().any(|hold| *hold == Hold::FailedJoin(id));
            let room_bytes = if has_failed { 0 } else { member.room_bytes() };
            (id, placement::NodeModel { zone: member.zone(), state: survey.describe_node(id), room_bytes })
        });
        let groups = survey.catalog.groups.iter().map(|(&id, group)| (id, survey.describe_group(id, group)));
        let ranges = survey.catalog.ranges().map(|range| survey.describe_range(range, &held_starts));
        Some(ClusterModel {
            settings,
            nodes: nodes.collect(),
            groups: groups.collect(),
            ranges: ranges.collect(),
        })
    }

    pub(super) fn plan(&self, survey: &Survey, cluster: &ClusterModel) -> Vec<PlacementAction> {
        let mut actions = task::in_place(|| placement::plan(cluster));
        let holds = self.holds.lock();
        actions.retain(|action| !holds.forbid(&survey.catalog, action));
        actions
    }

    /// Returns when the catalog shows the actions, so that the next round does not plan them again.
    pub(super) async fn start_planned_actions(self: &Arc<Self>, survey: &Survey) {
        let Some(mut cluster) = self.describe(survey) else { return };
        cluster.settings.repair_only |= survey.settings.is_some_and(|settings| settings.paused);
        let is_creation =
            |action: &PlacementAction| matches!(action.change, PlacementChange::CreateGroup { .. });
        let (creations, others): (Vec<_>, Vec<_>) =
            self.plan(survey, &cluster).into_iter().partition(is_creation);
        // The catalog accepts new groups only in the order of their ids.
        for action in creations {
            self.start(survey, action).await;
        }
        stream::iter(others)
            .for_each_concurrent(CONCURRENT_STARTS, |action| self.start(survey, action))
            .await;
    }

    async fn start(self: &Arc<Self>, survey: &Survey, action: PlacementAction) {
        let task = match action.change {
            PlacementChange::Split { range } | PlacementChange::Merge { left: range, .. } => {
                Task::Resize(range)
            }
            PlacementChange::MoveRanges { from, .. } => Task::Move(from),
            PlacementChange::CreateGroup { group, .. }
            | PlacementChange::AddReplica { group, .. }
            | PlacementChange::RemoveReplica { group, .. }
            | PlacementChange::TransferLeader { group, .. } => Task::Placement(group),
        };
        let Some(claim) = self.claim_after_backoff(task) else { return };
        let Activity { kind, group, range, from_nodes, to_nodes, .. } = survey.planned(&action);
        let (group, range) = (group.map(GroupId::get), range.map(RangeId::get));
        let (from, to, reason) = (from_nodes.join(","), to_nodes.join(","), action.reason);
        tracing::info!(?kind, group, range, from, to, %reason, "the balancer starts a change");
        let PlacementChange::MoveRanges { first, last, from, to } = action.change else {
            return claim.finish(&self.execute(survey, action).await);
        };
        if let Some(span) = span_of(&survey.catalog, first, last)
            && let Err(error) = self.start_move(claim, RangeMove { span, from, to }).await
        {
            tracing::info!(%error, %from, %to, "a planned move has not started");
        }
    }

    async fn execute(
        &self,
        survey: &Survey,
        PlacementAction { change, reason, .. }: PlacementAction,
    ) -> TaskResult {
        let command = match change {
            PlacementChange::Split { range } => {
                let key = survey.catalog.range(range).and_then(|range| survey.split_key(range));
                let Some(key) = key.cloned() else { return Ok(false) };
                if reason == Reason::BusyRange {
                    self.holds.lock().add(Hold::SplitForLoad(key.clone()));
                }
                CatalogCommand::Split { key, at: Timestamp::ZERO, expected_version: None }
            }
            PlacementChange::Merge { left, right } => CatalogCommand::Merge { left, right },
            PlacementChange::CreateGroup { group, nodes } => CatalogCommand::CreateGroup { group, nodes },
            PlacementChange::AddReplica { group, node } => CatalogCommand::AddReplica { group, node },
            PlacementChange::RemoveReplica { group, node } => {
                let Some(replica) = survey.catalog.replica(group, node) else { return Ok(false) };
                return self.remove_replica(group, node, replica.id).await;
            }
            PlacementChange::TransferLeader { group, to } => {
                let Some((_, raft)) = survey.leader(group) else { return Ok(false) };
                return self.take_step(group, raft.membership, MembershipStep::TransferLeadership(to)).await;
            }
            PlacementChange::MoveRanges { .. } => return Ok(false),
        };
        Ok(self.propose(command).await?.changed)
    }
}
