//! Why a caller that is already identified may not make a request.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::privilege::{Action, Role};

/// The request had no effect. The texts contain no keys and no values.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum AccessRefusal {
    #[error("permission denied: {identity} needs {}", .needs.requirement())]
    Denied { identity: String, needs: Role },
    #[error("permission denied: the user {user} has no grant to {action} {what}")]
    NotGranted { user: String, action: Action, what: String },
    #[error("the user {user} has reached its limit of {limit} {unit} on this node")]
    UserLimit { user: String, limit: NonZeroU32, unit: String },
    #[error(
        "the storage quota of {limit} bytes is used up; delete data, or ask an operator to raise the quota"
    )]
    QuotaExceeded { limit: u64 },
    #[error(
        "the resource has a quota, and has written too much recently; try again later, or write less at once. Overwritten \
         data uses disk space until garbage collection removes it"
    )]
    WriteBudgetExceeded,
}
