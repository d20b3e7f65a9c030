//! The results of commands that change the catalog or the ownership of keys.

use elastickv_types::{GroupId, LogIndex, MoveId, RangeId, ReplicaId};
use serde::{Deserialize, Serialize};

use super::{CommandAnswer, Decision};
use crate::state::PlannedAction;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeChange {
    /// False if the command was not needed, for example because it was repeated.
    pub changed: bool,
    /// The index of the entry.
    pub index: LogIndex,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum RangeRejection {
    #[error("only the control group has the catalog")]
    NotControlGroup,
    #[error("the catalog has version {found}, not {expected}")]
    CatalogChanged { expected: LogIndex, found: LogIndex },
    #[error("there is no range {0}")]
    UnknownRange(RangeId),
    #[error("there is no data group {0}")]
    UnknownGroup(GroupId),
    #[error("the group has no replica {0}")]
    UnknownReplica(ReplicaId),
    #[error("cannot create group {0}: it needs the next unused id and at least one node")]
    InvalidNewGroup(GroupId),
    #[error("the catalog is full")]
    TooManyRanges,
    #[error("range {right} does not start where range {left} ends")]
    NotAdjacent { left: RangeId, right: RangeId },
    #[error("ranges {left} and {right} belong to different groups")]
    DifferentGroups { left: RangeId, right: RangeId },
    #[error("range {0} is being moved")]
    RangeMoving(RangeId),
    #[error("group {0} already takes part in a move")]
    GroupBusy(GroupId),
    #[error("a move must take whole ranges from one group to another group")]
    InvalidMove,
    #[error("move {0} is not running in this group")]
    MoveNotRunning(MoveId),
    #[error("the keys of the command do not match the keys that the group owns")]
    WrongKeys,
    #[error("the group has not yet deleted its old rows of these keys")]
    NotCleared,
    #[error("the group has already adopted the keys")]
    Adopted,
    #[error("the keys are frozen, so only the target group can decide the move")]
    Frozen,
    #[error("the keys are being moved")]
    Moving,
    #[error("the keys are being restored from a backup")]
    Restoring,
    #[error("this step of the restore has already ended")]
    RestoreNotRunning,
    #[error("the state of backups has changed in the meantime")]
    BackupsChanged,
}

pub(super) fn decision(index: LogIndex, planned: Result<Vec<PlannedAction>, RangeRejection>) -> Decision {
    let answer = planned.as_ref().map(|actions| RangeChange { changed: !actions.is_empty(), index });
    Decision {
        answer: CommandAnswer::Ranges(answer.map_err(|rejection| *rejection)),
        actions: planned.unwrap_or_default(),
    }
}
