//! Decides where data belongs (ADR 49).
//!
//! [`plan`] is a pure function from a description of the cluster to the next actions. It has no memory: the caller
//! starts the actions, describes them as in progress, and asks again. The caller may also drop any action.

mod action;
mod balance;
mod cluster;
mod forecast;
mod groups;
mod leaders;
mod projection;
mod repair;
mod resize;

pub use action::{PlacementAction, PlacementChange, Reason};
pub use cluster::{
    ClusterModel, GroupModel, NodeHealth, NodeModel, PlannerSettings, RangeModel, ReplicaState,
};
pub use forecast::{Forecast, forecast};
use projection::Projection;

/// The maximum length of a plan.
pub const MAX_ACTIONS: usize = 64;

/// The nodes of up to `count` further groups, for data that does not come from another group. The cluster gets no
/// more groups than it would get by itself, but at least one. The result is empty if too few nodes have room.
pub fn new_groups(cluster: &ClusterModel, count: usize) -> Vec<Vec<elastickv_types::FullNodeId>> {
    let (mut projection, mut id, mut groups) = (Projection::new(cluster), cluster.next_group(), Vec::new());
    let missing = projection.wanted_groups().saturating_sub(projection.data_groups().count());
    while groups.len() < count.min(missing.max(1))
        && let Some(nodes) = projection.nodes_for_new_group()
    {
        projection.group_mut(id).weight = cluster.settings.range_bytes;
        nodes.iter().for_each(|node| projection.add_replica(id, *node));
        groups.push(nodes);
        id = id.next();
    }
    groups
}

/// Returns the actions that can start now, the most urgent one first. They do not depend on each other.
pub fn plan(cluster: &ClusterModel) -> Vec<PlacementAction> {
    let mut projection = Projection::new(cluster);
    projection.repair_groups();
    if !cluster.settings.repair_only {
        projection.spread_over_zones();
        projection.split_and_merge();
        projection.even_out_groups();
        projection.fill_light_group();
        projection.spread_load();
        projection.gather_small_ranges();
        projection.balance_bytes();
    }
    projection.transfer_leaders();
    projection.actions.truncate(MAX_ACTIONS);
    projection.actions
}
