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

pub use action::{Action, Change, Reason};
pub use cluster::{Cluster, Group, Node, NodeState, Range, ReplicaState, Settings};
pub use forecast::{Forecast, forecast};
use projection::Projection;

/// The maximum length of a plan.
pub const MAX_ACTIONS: usize = 64;

/// Returns the actions that can start now, the most urgent one first. They do not depend on each other.
pub fn plan(cluster: &Cluster) -> Vec<Action> {
    let mut projection = Projection::new(cluster);
    projection.repair_groups();
    if !cluster.settings.repair_only {
        projection.spread_over_zones();
        projection.split_and_merge();
        projection.even_out_groups();
        projection.spread_load();
        projection.gather_small_ranges();
        projection.balance_bytes();
    }
    projection.transfer_leaders();
    projection.actions.truncate(MAX_ACTIONS);
    projection.actions
}
