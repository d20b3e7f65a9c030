//! Splits, merges and moves ranges and replicas (ADR 47).
//!
//! Every node measures the ranges that it leads ([`statistics`]) and can copy ranges to another group ([`mover`]). The
//! [`Balancer`] works only on the leader of the control group. It executes the decisions of the placement crate and the
//! requests of operators.

mod balancer;
mod error;
pub mod mover;
mod report;
pub mod statistics;
mod stored_rows;

pub use balancer::{
    Activity, ActivityKind, Assessment, Balancer, BalancerMetrics, ControlLeader, DEFAULT_SETTINGS,
    DamagedGroup, DoubtfulTransaction, GroupPlacement, LostWrites, MoveTarget, NodePlacement, NodeState,
    PlacementStatus, ReplicaPlacement, Survey, UsageTotals,
};
pub use error::RangesError;
pub use report::{LocalNode, NodeFacts};
pub use stored_rows::{StoredRows, StoredRowsError};
