//! The running operation.

use elastickv_types::{KeyId, LogIndex, Purpose};
use serde::{Deserialize, Serialize};

use crate::command::{BoundedList, CommandOrigin, MAX_KEYS, OperationKind, StepId, StepKind, UnixMillis};

/// The result of a step or an operation. For a retry, `first` is the log index of the first attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeResult {
    pub changed: bool,
    pub first: LogIndex,
    /// The new key of a rotation. An earlier operation may have installed it.
    pub key: Option<KeyId>,
}

/// The completed steps of an operation. The limit allows one step for each key of the cluster.
pub type CompletedSteps = BoundedList<(StepId, ChangeResult), MAX_KEYS>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunningOperation {
    /// The origin of the entry that began the operation.
    pub origin: CommandOrigin,
    pub kind: OperationKind,
    /// The purpose of the rotated key. It is `None` for other operations.
    pub purpose: Option<Purpose>,
    pub since: UnixMillis,
    pub deadline: UnixMillis,
    pub begun: LogIndex,
    pub steps: CompletedSteps,
}

impl RunningOperation {
    pub fn allows(&self, step: StepKind) -> bool {
        self.kind.allows(step) && self.steps.len() < CompletedSteps::MAX_LEN
    }

    pub fn result_of(&self, step: StepId) -> Option<ChangeResult> {
        self.steps.iter().find(|(taken, _)| *taken == step).map(|(_, done)| *done)
    }
}
