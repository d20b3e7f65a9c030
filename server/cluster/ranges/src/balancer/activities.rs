//! Describes running and planned work, and detects work that makes no progress.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_fsm::{CatalogReplica, RangeMove, ReplicaState};
use elastickv_placement::{PlacementAction, PlacementChange};
use elastickv_types::{FullNodeId, GroupId, MoveId, RangeId, ReplicaId};
use tokio::time::Instant;

use super::planning::span_of;
use super::tasks::Task;
use super::{ControlLeader, Survey};

const STUCK_AFTER: Duration = Duration::from_mins(1);

/// Building and installing a snapshot show no progress. They are assumed to be at least this fast.
const MIN_SNAPSHOT_BYTES_PER_SECOND: u64 = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum ActivityKind {
    #[default]
    Split,
    Merge,
    CreateGroup,
    MoveRanges,
    AddReplica,
    RemoveReplica,
    TransferLeadership,
}

/// The fields are those of the message `Activity` in ranges.proto.
#[derive(Clone, Default, Debug)]
pub struct Activity {
    pub kind: ActivityKind,
    pub group: Option<GroupId>,
    pub to_group: Option<GroupId>,
    pub range: Option<RangeId>,
    pub ranges: usize,
    pub from_nodes: Vec<String>,
    pub to_nodes: Vec<String>,
    /// The bytes that the work writes on all nodes together.
    pub total_bytes: u64,
    pub done_bytes: u64,
    pub running_for: Duration,
    pub is_stuck: bool,
    pub error: Option<String>,
    pub reason: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ActivityId {
    Move(MoveId),
    Replica(GroupId, FullNodeId, ReplicaId, ActivityKind),
}

#[derive(Clone, Copy)]
struct ActivityProgress {
    first_seen: Instant,
    last_advance: Instant,
    bytes: u64,
}

#[derive(Default)]
pub(super) struct ProgressTable(BTreeMap<ActivityId, ActivityProgress>);

impl Survey {
    /// The names of the nodes that store a group.
    pub fn nodes_of(&self, group: GroupId) -> Vec<String> {
        let mut names: Vec<_> = self.replica_states(group).into_keys().map(|node| self.name(node)).collect();
        names.sort();
        names
    }

    /// The work in the catalog. `done_bytes` can exceed `total_bytes`, which is an estimate.
    fn recorded_work(&self) -> Vec<(ActivityId, Activity)> {
        let moves = self
            .catalog
            .moves
            .iter()
            .map(|(id, recorded)| (ActivityId::Move(*id), self.moving(*id, recorded)));
        let replicas = self.catalog.groups.iter().flat_map(|(&id, group)| {
            group.replicas.iter().filter_map(move |(&node, &replica)| {
                let activity = self.changing(id, node, replica)?;
                Some((ActivityId::Replica(id, node, replica.id, activity.kind), activity))
            })
        });
        moves.chain(replicas).collect()
    }

    fn moving(&self, id: MoveId, recorded: &RangeMove) -> Activity {
        let ranges = || self.catalog.ranges_in(recorded.span.keys());
        let reports = self.members.values().filter_map(|member| member.report.as_ref());
        let copied = reports.filter_map(|report| report.moved_bytes.get(&id).copied()).max().unwrap_or(0);
        let copies = self.replica_states(recorded.to).len() as u64;
        Activity {
            range: ranges().next().map(|range| range.id),
            ranges: ranges().count(),
            total_bytes: self.bytes(ranges()) * copies,
            done_bytes: copied * copies,
            ..self.move_between(recorded.from, recorded.to)
        }
    }

    fn move_between(&self, from: GroupId, to: GroupId) -> Activity {
        let (from_nodes, to_nodes) = (self.nodes_of(from), self.nodes_of(to));
        Activity { to_group: Some(to), from_nodes, to_nodes, ..Activity::new(ActivityKind::MoveRanges, from) }
    }

    fn changing(&self, group: GroupId, node: FullNodeId, replica: CatalogReplica) -> Option<Activity> {
        match replica.state {
            ReplicaState::Active => None,
            ReplicaState::Leaving => Some(self.removal(group, node)),
            ReplicaState::Joining => {
                let total_bytes = self.bytes(self.catalog.ranges().filter(|range| range.group == group));
                let received = self.report(node).and_then(|report| report.learner_bytes.get(&group).copied());
                let done_bytes =
                    if self.voters(group).contains(&node) { total_bytes } else { received.unwrap_or(0) };
                Some(Activity {
                    total_bytes,
                    done_bytes,
                    ..self.towards(ActivityKind::AddReplica, group, &[node])
                })
            }
        }
    }

    fn removal(&self, group: GroupId, node: FullNodeId) -> Activity {
        Activity { from_nodes: vec![self.name(node)], ..Activity::new(ActivityKind::RemoveReplica, group) }
    }

    fn towards(&self, kind: ActivityKind, group: GroupId, nodes: &[FullNodeId]) -> Activity {
        Activity {
            to_nodes: nodes.iter().map(|node| self.name(*node)).collect(),
            ..Activity::new(kind, group)
        }
    }

    pub(super) fn planned(&self, action: &PlacementAction) -> Activity {
        let resize = |kind, id, ranges| {
            let group = self.catalog.range(id).map(|range| range.group);
            Activity { kind, group, range: Some(id), ranges, ..Activity::default() }
        };
        let activity = match action.change {
            PlacementChange::Split { range } => resize(ActivityKind::Split, range, 1),
            PlacementChange::Merge { left, .. } => resize(ActivityKind::Merge, left, 2),
            PlacementChange::CreateGroup { group, ref nodes } => {
                self.towards(ActivityKind::CreateGroup, group, nodes)
            }
            PlacementChange::MoveRanges { first, last, from, to } => {
                let span = span_of(&self.catalog, first, last);
                let ranges = span.map_or(0, |span| self.catalog.ranges_in(span.keys()).count());
                Activity { range: Some(first), ranges, ..self.move_between(from, to) }
            }
            PlacementChange::AddReplica { group, node } => {
                self.towards(ActivityKind::AddReplica, group, &[node])
            }
            PlacementChange::RemoveReplica { group, node } => self.removal(group, node),
            PlacementChange::TransferLeader { group, to } => {
                self.towards(ActivityKind::TransferLeadership, group, &[to])
            }
        };
        Activity { total_bytes: action.bytes, reason: Some(action.reason.to_string()), ..activity }
    }
}

impl Activity {
    fn new(kind: ActivityKind, group: GroupId) -> Self {
        Self { kind, group: Some(group), ..Self::default() }
    }
}

impl ControlLeader {
    pub(super) fn track_progress(&self, survey: &Survey) {
        let (now, work) = (survey.taken, survey.recorded_work());
        let table = &mut self.progress.lock().0;
        let advance = |(work, Activity { done_bytes: bytes, .. })| match table.get(&work) {
            Some(&known) if bytes <= known.bytes => (work, known),
            Some(&known) => (work, ActivityProgress { last_advance: now, bytes, ..known }),
            None => (work, ActivityProgress { first_seen: now, last_advance: now, bytes }),
        };
        *table = work.into_iter().map(advance).collect();
    }

    /// Whether a joining replica that does not vote yet has made no progress for so long that it is given up.
    pub(super) fn cannot_join(
        &self,
        survey: &Survey,
        group: GroupId,
        node: FullNodeId,
        replica: CatalogReplica,
    ) -> bool {
        let work = ActivityId::Replica(group, node, replica.id, ActivityKind::AddReplica);
        let Some(since) = self.progress.lock().0.get(&work).map(|progress| progress.last_advance) else {
            return false;
        };
        let bytes = survey.bytes(survey.catalog.ranges().filter(|range| range.group == group));
        let timeout = STUCK_AFTER + Duration::from_secs(bytes / MIN_SNAPSHOT_BYTES_PER_SECOND);
        survey.has_timed_out(since + timeout) && !survey.voters(group).contains(&node)
    }

    pub fn running(&self, survey: &Survey) -> Vec<Activity> {
        let complete = |(work, activity): (ActivityId, Activity)| {
            let progress = self.progress.lock().0.get(&work).copied();
            let task = match work {
                ActivityId::Move(_) => Task::Move,
                ActivityId::Replica(..) => Task::Membership,
            };
            Activity {
                done_bytes: activity.done_bytes.min(activity.total_bytes),
                running_for: progress.map_or(Duration::ZERO, |progress| progress.first_seen.elapsed()),
                is_stuck: progress.is_some_and(|progress| progress.last_advance.elapsed() >= STUCK_AFTER),
                error: activity.group.and_then(|group| self.last_error(task(group))),
                ..activity
            }
        };
        survey.recorded_work().into_iter().map(complete).collect()
    }
}
