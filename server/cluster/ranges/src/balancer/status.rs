//! The state of placement, for operators. It contains no keys. The crate `health` judges whether the groups work.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_fsm::{PlacementSettings, ReplicaState};
use elastickv_placement as placement;
use elastickv_sys::task;
use elastickv_types::{FullNodeId, GroupId, LogIndex};

use super::survey::ObservedMember;
use super::{Activity, ControlLeader, NodeState, Survey};
use crate::statistics::RangeUsage;

const MAX_PLANNED_ACTIVITIES: usize = 1000;

#[derive(Clone, Debug)]
pub struct PlacementStatus {
    pub catalog_version: LogIndex,
    pub settings: Option<PlacementSettings>,
    pub ranges: usize,
    pub unmeasured_ranges: usize,
    pub nodes: Vec<NodePlacement>,
    pub groups: Vec<GroupPlacement>,
    pub running: Vec<Activity>,
    pub planned: Vec<Activity>,
    pub bytes_to_move: u64,
    pub is_balanced: bool,
}

#[derive(Clone, Debug)]
pub struct NodePlacement {
    pub name: String,
    pub zone: String,
    pub state: NodeState,
    pub bytes: u64,
    pub ranges: u64,
    pub replicas: usize,
    pub leaders: usize,
    pub free_bytes: u64,
    pub silent_for: Duration,
}

#[derive(Clone, Debug)]
pub struct GroupPlacement {
    pub id: GroupId,
    pub replicas: Vec<ReplicaPlacement>,
    pub leader: Option<String>,
    pub ranges: u64,
    pub usage: UsageTotals,
}

#[derive(Clone, Debug)]
pub struct ReplicaPlacement {
    pub node: String,
    pub state: ReplicaState,
    pub is_voter: bool,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct UsageTotals {
    pub bytes: u64,
    pub keys: u64,
    pub requests_per_second: f64,
}

impl UsageTotals {
    pub fn plus(self, range: &RangeUsage) -> Self {
        Self {
            bytes: self.bytes + range.bytes,
            keys: self.keys + range.keys,
            requests_per_second: self.requests_per_second + range.requests_per_second,
        }
    }
}

impl Survey {
    pub fn groups(&self) -> Vec<GroupPlacement> {
        let mut totals = BTreeMap::<GroupId, (u64, UsageTotals)>::new();
        for range in self.catalog.ranges() {
            let (ranges, usage) = totals.entry(range.group).or_default();
            *ranges += 1;
            *usage = self.usage(range).into_iter().fold(*usage, UsageTotals::plus);
        }
        let describe = |id| {
            let (ranges, usage) = totals.get(&id).copied().unwrap_or_default();
            let leader = self.leader(id).map(|(node, _)| self.name(node));
            GroupPlacement { id, replicas: self.replicas(id), leader, ranges, usage }
        };
        self.group_ids().map(describe).collect()
    }

    fn replicas(&self, id: GroupId) -> Vec<ReplicaPlacement> {
        let (states, voters) = (self.replica_states(id), self.voters(id));
        let describe = |(node, state)| ReplicaPlacement {
            node: self.name(node),
            state,
            is_voter: voters.contains(&node),
        };
        let mut replicas: Vec<_> = states.into_iter().map(describe).collect();
        replicas.sort_by(|one, other| one.node.cmp(&other.node));
        replicas
    }

    fn node(&self, id: FullNodeId, member: &ObservedMember, groups: &[GroupPlacement]) -> NodePlacement {
        let name = member.name.to_string();
        let is_hosted = |group: &&GroupPlacement| match group.id {
            GroupId::CONTROL => group.ranges > 0,
            _ => self.catalog.replica(group.id, id).is_some(),
        };
        let hosted = groups.iter().filter(is_hosted);
        NodePlacement {
            zone: member.zone(),
            state: self.state(id),
            bytes: hosted.clone().map(|group| group.usage.bytes).sum(),
            ranges: hosted.clone().map(|group| group.ranges).sum(),
            replicas: hosted.clone().count(),
            leaders: hosted.filter(|group| group.leader.as_ref() == Some(&name)).count(),
            free_bytes: member.report.as_ref().map_or(0, |report| report.node.free_bytes),
            silent_for: member.silence.map_or(Duration::ZERO, |since| self.taken - since),
            name,
        }
    }
}

impl ControlLeader {
    pub fn status(&self, survey: &Survey) -> PlacementStatus {
        let (groups, running) = (survey.groups(), self.running(survey));
        let mut nodes: Vec<_> =
            survey.members.iter().map(|(id, member)| survey.node(*id, member, &groups)).collect();
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        // A forecast is expensive, and it knows nothing about holds.
        let has_work = |cluster: &_| !running.is_empty() || !self.plan(survey, cluster).is_empty();
        let cluster = self.describe(survey).filter(has_work);
        let forecast = cluster.map(|cluster| task::in_place(|| placement::forecast(&cluster)));
        let actions = forecast.iter().flat_map(|forecast| &forecast.actions);
        let remaining = running.iter().map(|activity| activity.total_bytes - activity.done_bytes);
        let unmeasured_ranges = survey.unmeasured_ranges();
        PlacementStatus {
            catalog_version: survey.catalog.version,
            settings: survey.settings,
            ranges: survey.catalog.ranges().len(),
            unmeasured_ranges,
            planned: actions
                .clone()
                .take(MAX_PLANNED_ACTIVITIES)
                .map(|action| survey.planned(action))
                .collect(),
            bytes_to_move: actions.map(|action| action.bytes).chain(remaining).sum(),
            is_balanced: running.is_empty()
                && forecast.is_none()
                && unmeasured_ranges == 0
                && groups.iter().all(|group| group.leader.is_some())
                && nodes.iter().all(|node| node.state != NodeState::Unreachable),
            nodes,
            groups,
            running,
        }
    }
}
