//! Clusters of a few nodes, where one range or one replica is a large part of a node.

use std::collections::BTreeSet;

use elastickv_placement::{GroupModel, NodeHealth, RangeModel, Reason, forecast, plan};
use elastickv_types::{GroupId, RangeId};

use crate::world::{RANGE_BYTES, USUAL_SIZES, Violation, World};

fn seeds() -> std::ops::Range<u64> {
    crate::seed()..crate::seed() + if crate::is_full_scale() { 100 } else { 5 }
}

fn settled(nodes: usize, ranges: usize) -> World {
    let mut world = World::new(crate::seed(), nodes, 1, ranges, USUAL_SIZES);
    world.settle().unwrap();
    world
}

fn groups_in_use(world: &World) -> BTreeSet<GroupId> {
    world.cluster.ranges.iter().map(|range| range.group).collect()
}

/// Lets the noise in the estimates act for a while, and returns the ratio of the fullest to the emptiest node.
fn spread_at_rest(world: &mut World) -> Result<f64, Violation> {
    world.settle()?;
    world.run(100)?;
    world.settle()?;
    world.check_balance()
}

/// Returns the spread at the start, after a node has joined, and after a node has died.
fn join_and_die(world: &mut World) -> Result<[f64; 3], Violation> {
    let at_first = spread_at_rest(world)?;
    world.join("zone 0");
    let after_join = spread_at_rest(world)?;
    world.set_state(world.live_nodes()[0], NodeHealth::Dead);
    // Now there is one group too many, so some nodes have four replicas and the others have three.
    let after_death = match spread_at_rest(world) {
        Err(Violation::Uneven(spread)) if spread <= 1.4 => spread,
        other => other?,
    };
    Ok([at_first, after_join, after_death])
}

#[test]
fn few_nodes_are_even_at_first_and_after_a_join_and_after_a_death() {
    for nodes in [4, 5, 9, 10] {
        let (mut worst, mut replicas) = (0.0, 0);
        for (seed, ranges) in seeds().flat_map(|seed| [36, 50, 100].map(|ranges| (seed, ranges))) {
            let mut world = World::new(seed, nodes, 1, ranges, USUAL_SIZES);
            let spreads = join_and_die(&mut world);
            let spreads =
                spreads.unwrap_or_else(|e| panic!("{nodes} nodes, {ranges} ranges, seed {seed}: {e:?}"));
            worst = spreads.into_iter().fold(worst, f64::max);
            replicas = replicas.max(world.most_replicas_on_a_node());
            assert!(world.cluster.groups.len() <= nodes + 1);
        }
        println!("{nodes} nodes: max/min at most {worst:.3}, at most {replicas} replicas on a node");
    }
}

#[test]
fn a_cluster_that_grows_at_the_end_of_its_keys_becomes_even() {
    for seed in seeds() {
        let mut world = World::new(seed, 9, 3, 1, 0..=0);
        for _ in 0..800 {
            *world.sizes.last_mut().unwrap() += RANGE_BYTES / 20;
            world.forget_departures();
            world.run(1).unwrap();
        }
        spread_at_rest(&mut world).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
        let copies = world.written as f64 / world.sizes.iter().sum::<u64>() as f64;
        assert!(copies < 6.0, "seed {seed}: one move writes three copies, but the moves wrote {copies:.1}");
    }
}

#[test]
fn clusters_with_almost_no_data_do_not_oscillate() {
    for (nodes, ranges) in [4, 5, 9].into_iter().flat_map(|nodes| [1, 2, 3, 7].map(|ranges| (nodes, ranges)))
    {
        for (sizes, noise_percent) in [(0..=2000, 100), (USUAL_SIZES, 10)] {
            let mut world = World::new(crate::seed(), nodes, 1, ranges, sizes);
            world.noise_percent = noise_percent;
            assert_eq!(world.run(2000), Ok(()), "{nodes} nodes, {ranges} ranges");
            assert!(!groups_in_use(&world).contains(&GroupId::CONTROL));
            assert!(world.cluster.groups.len() <= ranges + 1);
        }
    }
}

#[test]
fn data_stays_in_the_control_group_until_there_are_more_members_than_replicas() {
    let mut world = settled(3, 20);
    assert_eq!(world.actions(), 0);
    world.join("zone 0");
    world.settle().unwrap();
    assert!(!groups_in_use(&world).contains(&GroupId::CONTROL));
}

#[test]
fn small_neighbours_are_merged_across_groups_if_that_is_allowed_and_they_are_idle() {
    let mut world = settled(5, 30);
    world.sizes.fill(1000);
    world.forget_departures();
    world.settle().unwrap();
    assert_eq!(world.cluster.ranges.len(), 30);

    world.cluster.ranges.iter_mut().for_each(|range| range.may_merge = true);
    world.cluster.ranges[0].requests_per_second = 1000;
    world.forget_departures();
    world.settle().unwrap();
    assert_eq!(world.sizes, [1000, 29_000]);
}

#[test]
fn a_busy_range_is_split_and_its_parts_go_to_different_groups() {
    let mut world = settled(5, 100);
    world.cluster.ranges[50].requests_per_second = 8000;
    world.forget_departures();
    world.settle().unwrap();
    let busy: Vec<_> = world.cluster.ranges.iter().filter(|range| range.requests_per_second > 0).collect();
    assert_eq!(busy.len(), 4);
    assert_eq!(busy.iter().map(|range| range.group).collect::<BTreeSet<_>>().len(), 4);
}

#[test]
fn replicas_spread_over_new_zones_even_if_the_zones_differ_in_size() {
    let mut world = settled(5, 50);
    world.join("zone 1");
    world.join("zone 2");
    world.run(1000).unwrap();
    world.check_replicas().unwrap();
    assert_eq!(plan(&world.cluster), []);
}

#[test]
fn the_number_of_replicas_follows_the_setting() {
    let mut world = settled(7, 50);
    world.cluster.settings.replicas = 5;
    let mut cluster = forecast(&world.cluster).outcome;
    assert!(cluster.groups.values().all(|group| group.replicas.len() == 5));
    cluster.settings.replicas = 3;
    assert!(forecast(&cluster).outcome.groups.values().all(|group| group.replicas.len() == 3));
}

#[test]
fn a_paused_planner_only_repairs_and_drains() {
    let mut world = settled(6, 50);
    world.cluster.settings.repair_only = true;
    world.reasons.clear();
    world.sizes[0] = 3 * RANGE_BYTES;
    let nodes = world.live_nodes();
    world.set_state(nodes[0], NodeHealth::Dead);
    world.set_state(nodes[1], NodeHealth::Draining);
    world.settle().unwrap();
    world.check_replicas().unwrap();
    assert!(world.reasons.into_keys().eq([Reason::DeadNode, Reason::DrainingNode]));
}

#[test]
fn a_replica_is_kept_if_no_node_can_replace_it() {
    let mut world = settled(4, 20);
    let nodes = world.live_nodes();
    world.set_state(nodes[0], NodeHealth::Dead);
    world.settle().unwrap();
    world.set_state(nodes[1], NodeHealth::Draining);
    world.settle().unwrap();
    assert!(world.cluster.groups.values().all(|group| group.replicas.contains_key(&nodes[1])));
    assert!(world.cluster.groups.values().all(|group| group.leader != Some(nodes[1])));
}

#[test]
fn a_replica_that_is_joining_on_a_dead_node_is_rebuilt_elsewhere() {
    let mut world = settled(5, 50);
    let new = world.join("zone 0");
    world.run(1).unwrap();
    assert!(world.cluster.groups.values().any(|group| group.replicas.contains_key(&new)));
    world.set_state(new, NodeHealth::Dead);
    spread_at_rest(&mut world).unwrap();
}

#[test]
fn a_node_without_room_gets_no_data() {
    let mut world = settled(5, 50);
    let (dead, full) = (world.live_nodes()[0], world.join("zone 0"));
    world.cluster.nodes.get_mut(&full).unwrap().room_bytes = RANGE_BYTES / 4;
    world.set_state(dead, NodeHealth::Dead);
    world.settle().unwrap();
    world.check_replicas().unwrap();
    assert_eq!(world.cluster.node_bytes()[&full], 0);

    // The groups that already have a replica on a full node get no further ranges.
    let full = world.live_nodes().into_iter().find(|node| *node != full).unwrap();
    world.cluster.nodes.get_mut(&full).unwrap().room_bytes = 0;
    let before = world.cluster.node_bytes()[&full];
    world.cluster.ranges.extend((0..20).map(|at| RangeModel {
        id: RangeId::new(1000 + at),
        group: GroupId::CONTROL,
        moving_to: None,
        bytes: RANGE_BYTES,
        requests_per_second: 0,
        can_split: false,
        may_merge: false,
    }));
    let outcome = forecast(&world.cluster).outcome;
    assert!(outcome.ranges.iter().all(|range| range.group != GroupId::CONTROL));
    assert!(outcome.node_bytes()[&full] <= before);
}

#[test]
fn groups_without_replicas_are_not_used_and_do_not_count() {
    let mut cluster = World::new(crate::seed(), 4, 1, 50, USUAL_SIZES).cluster;
    let expected = forecast(&cluster).outcome.node_bytes();
    for _ in 0..10 {
        cluster.groups.insert(cluster.next_group(), GroupModel { replicas: [].into(), leader: None });
    }
    let outcome = forecast(&cluster).outcome;
    assert!(outcome.ranges.iter().all(|range| range.group >= cluster.next_group()));
    assert_eq!(outcome.node_bytes(), expected);
}

#[test]
fn the_forecast_is_close_to_what_happens() {
    let mut world = World::new(crate::seed(), 9, 1, 1, 40 * RANGE_BYTES..=40 * RANGE_BYTES);
    world.noise_percent = 0;
    for _ in 0..2 {
        let written = world.written;
        world.run(1).unwrap();
        let expected = forecast(&world.cluster);
        assert_eq!(plan(&expected.outcome), []);
        world.settle().unwrap();
        let actual = world.written - written;
        assert!(
            expected.bytes.abs_diff(actual) <= actual / 4,
            "{} expected, {actual} written",
            expected.bytes
        );
        world.join("zone 0");
    }
}

#[test]
fn a_large_store_gets_larger_ranges_and_more_groups() {
    let mut world = World::new(crate::seed(), 4, 1, 1, 1000 * RANGE_BYTES..=1000 * RANGE_BYTES);
    world.cluster.settings.max_full_ranges = 50;
    world.cluster.settings.group_bytes = 87 * RANGE_BYTES;
    spread_at_rest(&mut world).unwrap();
    assert!((50..=150).contains(&world.cluster.ranges.len()), "{}", world.cluster.ranges.len());
    assert_eq!(groups_in_use(&world).len(), 12);
}

#[test]
fn a_new_node_gets_a_group_although_all_ranges_are_busy() {
    let mut world = settled(4, 40);
    world.cluster.ranges.iter_mut().for_each(|range| range.requests_per_second = 1000);
    world.join("zone 0");
    world.settle().unwrap();
    assert_eq!(groups_in_use(&world).len(), 5);
}
