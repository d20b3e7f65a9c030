//! A simulated cluster. It shares no code with the planner's forecast, and it checks each action that it executes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use elastickv_placement::{
    ClusterModel, GroupModel, NodeHealth, NodeModel, PlacementAction, PlacementChange, PlannerSettings,
    RangeModel, Reason, ReplicaState, plan,
};
use elastickv_types::{FullNodeId, GroupId, RangeId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub const RANGE_BYTES: u64 = 64 << 20;
/// The sizes that splits leave behind.
pub const USUAL_SIZES: RangeInclusive<u64> = RANGE_BYTES / 2..=RANGE_BYTES * 9 / 10;
const MAX_STEPS_TO_SETTLE: usize = 3000;

#[derive(Debug, PartialEq)]
pub enum Violation {
    NoQuorum(GroupId),
    TooFewReplicas(GroupId),
    /// The change is not possible now, or it exceeds a limit.
    Illegal(PlacementChange),
    /// The change repeats an earlier one, although nothing happened to the cluster in between.
    Oscillation(PlacementChange),
    NoConvergence,
    Uneven(f64),
    SameZone(GroupId),
    ReplicaOnLostNode(GroupId),
    Wasteful(f64),
}

/// A place that something has left since the last event.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Departure {
    Replica(GroupId, FullNodeId),
    Leader(GroupId, FullNodeId),
    Range(RangeId, GroupId),
}

pub struct World {
    /// What the planner sees. The sizes of the ranges are estimates.
    pub cluster: ClusterModel,
    /// The true size of each range.
    pub sizes: Vec<u64>,
    /// The largest error of an estimate.
    pub noise_percent: u64,
    pub planner: fn(&ClusterModel) -> Vec<PlacementAction>,
    pub random: StdRng,
    pub steps: usize,
    /// The bytes of all copies that were started, including those that were cancelled.
    pub written: u64,
    pub reasons: BTreeMap<Reason, usize>,
    /// The changes in progress, each with the step in which it ends.
    running: Vec<(usize, PlacementChange)>,
    departures: BTreeSet<Departure>,
    next_id: u64,
}

impl World {
    /// A cluster that has all its ranges in the control group.
    pub fn new(seed: u64, nodes: usize, zones: usize, ranges: usize, sizes: RangeInclusive<u64>) -> Self {
        let settings = PlannerSettings::new(3, RANGE_BYTES);
        let mut world = Self {
            cluster: ClusterModel {
                settings,
                nodes: BTreeMap::new(),
                groups: BTreeMap::new(),
                ranges: Vec::new(),
            },
            sizes: Vec::new(),
            noise_percent: 10,
            planner: plan,
            random: StdRng::seed_from_u64(seed),
            steps: 0,
            written: 0,
            reasons: BTreeMap::new(),
            running: Vec::new(),
            departures: BTreeSet::new(),
            next_id: 0,
        };
        for node in 0..nodes {
            world.join(&format!("zone {}", node % zones));
        }
        for _ in 0..ranges {
            let bytes = world.random.random_range(sizes.clone());
            let id = RangeId::new(world.new_id());
            world.sizes.push(bytes);
            world.cluster.ranges.push(RangeModel {
                id,
                group: GroupId::CONTROL,
                moving_to: None,
                bytes,
                requests_per_second: 0,
                can_split: true,
                may_merge: false,
            });
        }
        world
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    pub fn join(&mut self, zone: &str) -> FullNodeId {
        let id = FullNodeId::of_name(&format!("n{}", self.new_id()));
        self.cluster
            .nodes
            .insert(id, NodeModel { zone: zone.to_owned(), state: NodeHealth::Live, room_bytes: u64::MAX });
        self.forget_departures();
        id
    }

    pub fn set_state(&mut self, node: FullNodeId, state: NodeHealth) {
        self.cluster.nodes.get_mut(&node).unwrap().state = state;
        self.forget_departures();
    }

    /// Call this after a change of the cluster, which can justify moving something back.
    pub fn forget_departures(&mut self) {
        self.departures.clear();
    }

    pub fn live_nodes(&self) -> Vec<FullNodeId> {
        self.cluster
            .nodes
            .iter()
            .filter(|(_, node)| node.state == NodeHealth::Live)
            .map(|(id, _)| *id)
            .collect()
    }

    pub fn actions(&self) -> usize {
        self.reasons.values().sum()
    }

    pub fn run(&mut self, steps: usize) -> Result<(), Violation> {
        (0..steps).try_for_each(|_| self.step())
    }

    /// Runs until the planner has nothing more to do.
    pub fn settle(&mut self) -> Result<(), Violation> {
        for _ in 0..MAX_STEPS_TO_SETTLE {
            self.step()?;
            if self.running.is_empty() {
                return Ok(());
            }
        }
        Err(Violation::NoConvergence)
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.steps += 1;
        let now = self.steps;
        for (_, change) in self.running.extract_if(.., |(end, _)| *end <= now).collect::<Vec<_>>() {
            self.finish(&change);
        }
        self.elect_leaders()?;
        self.estimate_sizes();
        for action in (self.planner)(&self.cluster) {
            if !self.is_legal(&action.change) {
                return Err(Violation::Illegal(action.change));
            }
            if !self.is_progress(&action.change) {
                return Err(Violation::Oscillation(action.change));
            }
            *self.reasons.entry(action.reason).or_default() += 1;
            let steps = self.start(&action.change);
            self.running.push((now + steps, action.change));
        }
        Ok(())
    }

    fn elect_leaders(&mut self) -> Result<(), Violation> {
        let ClusterModel { groups, nodes, settings, .. } = &mut self.cluster;
        for (id, group) in groups {
            let voters = group.replicas.iter().filter(|(_, state)| **state != ReplicaState::Joining);
            let is_up =
                |node: &FullNodeId| matches!(nodes[node].state, NodeHealth::Live | NodeHealth::Draining);
            let mut up = voters.clone().map(|(node, _)| *node).filter(is_up);
            if up.clone().count() * 2 <= voters.clone().count() {
                return Err(Violation::NoQuorum(*id));
            }
            if voters.count() < settings.replicas {
                return Err(Violation::TooFewReplicas(*id));
            }
            group.leader = group.leader.filter(is_up).or_else(|| up.next());
        }
        Ok(())
    }

    /// Gives up to a thousand ranges a new error.
    fn estimate_sizes(&mut self) {
        for offset in 0..self.sizes.len().min(1000) {
            let index = (self.steps * 1000 + offset) % self.sizes.len();
            let percent = self.random.random_range(100 - self.noise_percent..=100 + self.noise_percent);
            self.cluster.ranges[index].bytes = self.sizes[index] * percent / 100;
        }
    }

    fn index(&self, id: RangeId) -> usize {
        self.cluster.ranges.iter().position(|range| range.id == id).unwrap()
    }

    fn is_legal(&self, change: &PlacementChange) -> bool {
        let ClusterModel { groups, nodes, ranges, settings } = &self.cluster;
        let running = || self.running.iter().map(|(_, change)| change);
        let copies = running().filter(|change| {
            matches!(change, PlacementChange::AddReplica { .. } | PlacementChange::MoveRanges { .. })
        });
        let may_copy = copies.count() < settings.max_copies;
        let is_live = |node| nodes[node].state == NodeHealth::Live;
        let is_stable = |group| groups[group].replicas.values().all(|state| *state == ReplicaState::Active);
        let is_at_rest = |id| ranges[self.index(id)].moving_to.is_none();
        match change {
            PlacementChange::Split { range } => is_at_rest(*range) && ranges[self.index(*range)].can_split,
            PlacementChange::Merge { left, right } => {
                let (first, second) = (ranges[self.index(*left)], ranges[self.index(*left) + 1]);
                let are_neighbours = second.id == *right && first.group == second.group;
                are_neighbours && second.may_merge && is_at_rest(*left) && is_at_rest(*right)
            }
            PlacementChange::CreateGroup { group, nodes } => {
                !groups.contains_key(group) && nodes.iter().all(is_live)
            }
            PlacementChange::MoveRanges { first, last, from, to } => {
                let shares_group = |other: &PlacementChange| matches!(other, PlacementChange::MoveRanges { from: a, to: b, .. } if [a, b].iter().any(|g| [from, to].contains(g)));
                let is_in_source =
                    ranges[self.index(*first)..=self.index(*last)].iter().all(|r| r.group == *from);
                may_copy
                    && is_in_source
                    && from != to
                    && groups.contains_key(to)
                    && !running().any(shares_group)
            }
            PlacementChange::AddReplica { group, node } => {
                may_copy && is_live(node) && is_stable(group) && !groups[group].replicas.contains_key(node)
            }
            PlacementChange::RemoveReplica { group, node } => groups[group].leader != Some(*node),
            PlacementChange::TransferLeader { group, to } => {
                is_live(to) && groups[group].replicas.get(to) == Some(&ReplicaState::Active)
            }
        }
    }

    /// Returns false if a replica, a leader or a range leaves the same place a second time.
    fn is_progress(&mut self, change: &PlacementChange) -> bool {
        match *change {
            PlacementChange::RemoveReplica { group, node } => {
                self.departures.insert(Departure::Replica(group, node))
            }
            PlacementChange::TransferLeader { group, .. } => {
                self.departures.insert(Departure::Leader(group, self.cluster.groups[&group].leader.unwrap()))
            }
            PlacementChange::MoveRanges { first, from, .. } => {
                self.departures.insert(Departure::Range(first, from))
            }
            _ => true,
        }
    }

    /// Starts a change, and returns how many steps it takes.
    fn start(&mut self, change: &PlacementChange) -> usize {
        match *change {
            PlacementChange::Split { range } => self.split(self.index(range)),
            PlacementChange::Merge { right, .. } => {
                let index = self.index(right);
                self.cluster.ranges.remove(index);
                self.sizes[index - 1] += self.sizes.remove(index);
            }
            PlacementChange::CreateGroup { group, ref nodes } => {
                let replicas = nodes.iter().map(|node| (*node, ReplicaState::Active)).collect();
                self.cluster.groups.insert(group, GroupModel { replicas, leader: None });
            }
            PlacementChange::TransferLeader { group, to } => self.group(group).leader = Some(to),
            PlacementChange::RemoveReplica { group, node } => {
                self.running.retain(|(_, other)| *other != PlacementChange::AddReplica { group, node });
                if self.group(group).replicas.remove(&node) == Some(ReplicaState::Active) {
                    self.group(group).replicas.insert(node, ReplicaState::Leaving);
                }
                return 2;
            }
            PlacementChange::AddReplica { group, node } => {
                self.group(group).replicas.insert(node, ReplicaState::Joining);
                self.written += self.true_group_bytes().get(&group).unwrap_or(&0);
                return self.random.random_range(3..10);
            }
            PlacementChange::MoveRanges { first, last, to, .. } => {
                for index in self.index(first)..=self.index(last) {
                    self.cluster.ranges[index].moving_to = Some(to);
                    self.written += self.sizes[index] * self.cluster.groups[&to].replicas.len() as u64;
                }
                return self.random.random_range(3..10);
            }
        }
        1
    }

    fn finish(&mut self, change: &PlacementChange) {
        match *change {
            PlacementChange::AddReplica { group, node } => {
                self.group(group).replicas.insert(node, ReplicaState::Active);
            }
            PlacementChange::RemoveReplica { group, node } => {
                self.group(group).replicas.remove(&node);
            }
            PlacementChange::MoveRanges { first, last, to, .. } => {
                for index in self.index(first)..=self.index(last) {
                    self.cluster.ranges[index].moving_to = None;
                    self.cluster.ranges[index].group = to;
                }
            }
            _ => {}
        }
    }

    /// Splits a range near its middle. The halves may be merged at once, so only the limits prevent that.
    fn split(&mut self, index: usize) {
        let bytes = self.sizes[index] * self.random.random_range(45..=55) / 100;
        self.sizes[index] -= bytes;
        self.sizes.insert(index + 1, bytes);
        self.cluster.ranges[index].bytes /= 2;
        self.cluster.ranges[index].requests_per_second /= 2;
        let id = RangeId::new(self.new_id());
        self.cluster
            .ranges
            .insert(index + 1, RangeModel { id, may_merge: true, ..self.cluster.ranges[index] });
    }

    fn group(&mut self, id: GroupId) -> &mut GroupModel {
        self.cluster.groups.get_mut(&id).unwrap()
    }
}
