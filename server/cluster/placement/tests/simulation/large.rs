//! A hundred nodes in three zones that join, leave and die.

use elastickv_placement::{
    ClusterModel, GroupModel, NodeHealth, PlacementAction, PlacementChange, Reason, ReplicaState, plan,
};
use elastickv_types::FullNodeId;
use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::checks::check_waste;
use crate::world::{USUAL_SIZES, Violation, World};

const ZONES: usize = 3;
/// The steps from one event to the next one.
const EVENT_STEPS: usize = 200;
/// The steps until a silent node counts as dead.
const SUSPECT_STEPS: usize = 10;

#[derive(Clone, Copy)]
enum Event {
    Join(usize),
    Drain,
    Death,
    /// A node is silent, and returns before it counts as dead.
    Restart,
    /// A node dies while it and the others give replicas to a new node.
    DeathDuringJoin,
}

/// These events leave the number of nodes as it was.
const EVENTS: [Event; 8] = [
    Event::Join(1),
    Event::Death,
    Event::Drain,
    Event::Restart,
    Event::Join(3),
    Event::Death,
    Event::DeathDuringJoin,
    Event::Drain,
];

/// A cluster with ten replicas per node. Its groups differ in size by up to a half.
fn spread_cluster(nodes: usize, ranges: usize) -> World {
    let mut world = World::new(crate::seed(), nodes, ZONES, ranges, USUAL_SIZES);
    let zones = nodes_by_zone(&world);
    let groups = nodes * 10 / ZONES;
    let shares: Vec<usize> = (0..groups).map(|_| world.random.random_range(80..=120)).collect();
    let boundary = |group| ranges * shares[..group].iter().sum::<usize>() / shares.iter().sum::<usize>();
    for index in 0..groups {
        let id = world.cluster.next_group();
        let replicas = zones.iter().map(|zone| (zone[index % zone.len()], ReplicaState::Active)).collect();
        world.cluster.groups.insert(id, GroupModel { replicas, leader: None });
        world.cluster.ranges[boundary(index)..boundary(index + 1)]
            .iter_mut()
            .for_each(|range| range.group = id);
    }
    world
}

/// The live nodes of each zone, the smallest zone first.
fn nodes_by_zone(world: &World) -> Vec<Vec<FullNodeId>> {
    let zone = |node: &FullNodeId| &world.cluster.nodes[node].zone;
    let mut nodes = world.live_nodes();
    nodes.sort_by_key(zone);
    let mut zones: Vec<_> = nodes.chunk_by(|a, b| zone(a) == zone(b)).map(<[_]>::to_vec).collect();
    zones.sort_by_key(Vec::len);
    zones
}

/// Each zone holds one copy of all data. So nodes can only be even if the zones keep similar sizes.
fn cause(world: &mut World, event: Event) -> Result<(), Violation> {
    let victim = *nodes_by_zone(world)[ZONES - 1].choose(&mut world.random).unwrap();
    match event {
        Event::Join(count) => {
            for _ in 0..count {
                world.join(&world.cluster.nodes[&nodes_by_zone(world)[0][0]].zone.clone());
            }
        }
        Event::Drain => world.set_state(victim, NodeHealth::Draining),
        Event::Death | Event::Restart => {
            world.set_state(victim, NodeHealth::Suspect);
            world.run(SUSPECT_STEPS)?;
            world.set_state(
                victim,
                if matches!(event, Event::Death) { NodeHealth::Dead } else { NodeHealth::Live },
            );
        }
        Event::DeathDuringJoin => {
            cause(world, Event::Join(1))?;
            world.run(3)?;
            cause(world, Event::Death)?;
        }
    }
    Ok(())
}

/// Causes events, and then runs without events for a fifth of the steps.
fn simulate(mut world: World, steps: usize) -> Result<(), Violation> {
    let events = steps * 4 / 5 / EVENT_STEPS;
    // Only the bytes that the events cause are counted.
    world.settle()?;
    world.written = 0;
    let mut necessary = 0.0;
    let (mut worst_spread, mut slowest) = (world.check_balance()?, 0);
    for event in EVENTS.into_iter().cycle().take(events) {
        let (before, began) = (world.true_node_bytes(), world.steps);
        cause(&mut world, event)?;
        world.settle()?;
        slowest = slowest.max(world.steps - began);
        worst_spread = worst_spread.max(world.check_balance()?);
        necessary += world.necessary_bytes(&before);
        world.run((began + EVENT_STEPS).saturating_sub(world.steps))?;
    }
    let actions = world.actions();
    world.run(steps / 5)?;
    if world.actions() > actions {
        return Err(Violation::NoConvergence);
    }
    let ClusterModel { groups, ranges, .. } = &world.cluster;
    let gib = |bytes: f64| bytes / f64::from(1 << 30);
    println!("{} nodes, {} groups, {} ranges", world.live_nodes().len(), groups.len(), ranges.len());
    println!("{} steps, {events} events, each settled within {slowest} steps", world.steps);
    println!("max/min bytes per node after an event: at most {worst_spread:.3}");
    println!("at most {} replicas per node; actions: {:?}", world.most_replicas_on_a_node(), world.reasons);
    println!("{:.0} GiB written, {:.0} GiB necessary", gib(world.written as f64), gib(necessary));
    println!("written/necessary: {:.3}", check_waste(world.written, necessary)?);
    Ok(())
}

#[test]
#[ignore = "release: slow"]
fn a_hundred_nodes_converge_with_few_moves_while_nodes_join_leave_and_die() {
    let (ranges, steps) = if crate::is_full_scale() { (100_000, 10_000) } else { (10_000, 2000) };
    assert_eq!(simulate(spread_cluster(100, ranges), steps), Ok(()));
}

/// Runs the same simulation with a faulty planner.
fn violation_of(planner: fn(&ClusterModel) -> Vec<PlacementAction>) -> Violation {
    let mut world = spread_cluster(30, 2000);
    world.planner = planner;
    simulate(world, 1000).unwrap_err()
}

fn only(change: PlacementChange) -> Vec<PlacementAction> {
    vec![PlacementAction { change, reason: Reason::UnevenBytes, bytes: 0 }]
}

#[test]
fn control_a_planner_that_ignores_new_nodes_is_detected() {
    let violation = violation_of(|cluster| {
        plan(cluster).into_iter().filter(|action| action.reason != Reason::UnevenBytes).collect()
    });
    assert!(matches!(violation, Violation::Uneven(_)), "{violation:?}");
}

#[test]
fn control_a_planner_that_removes_a_needed_replica_is_detected() {
    let violation = violation_of(|cluster| {
        let is_suspect = |node| cluster.nodes[node].state == NodeHealth::Suspect;
        let removal = cluster.groups.iter().find_map(|(id, group)| {
            let is_weak = group.replicas.keys().any(is_suspect);
            let is_whole = group.replicas.values().all(|state| *state == ReplicaState::Active);
            let follower =
                group.replicas.keys().find(|node| !is_suspect(node) && group.leader != Some(**node))?;
            (is_weak && is_whole).then_some(PlacementChange::RemoveReplica { group: *id, node: *follower })
        });
        removal.map_or_else(|| plan(cluster), only)
    });
    assert!(matches!(violation, Violation::NoQuorum(_)), "{violation:?}");
}

#[test]
fn control_leaders_that_flap_are_detected() {
    let violation = violation_of(|cluster| {
        let (id, group) = cluster.groups.first_key_value().unwrap();
        let to = *group.replicas.keys().find(|node| group.leader != Some(**node)).unwrap();
        only(PlacementChange::TransferLeader { group: *id, to })
    });
    assert!(matches!(violation, Violation::Oscillation(_)), "{violation:?}");
}

#[test]
fn control_a_planner_that_rebuilds_the_replicas_of_a_restarting_node_is_detected() {
    let violation = violation_of(|cluster| {
        let mut hasty = cluster.clone();
        let suspects = hasty.nodes.values_mut().filter(|node| node.state == NodeHealth::Suspect);
        suspects.for_each(|node| node.state = NodeHealth::Dead);
        plan(&hasty)
    });
    assert!(matches!(violation, Violation::Wasteful(_)), "{violation:?}");
}
