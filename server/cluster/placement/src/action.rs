//! The output of the planner.

use elastickv_types::{FullNodeId, GroupId, RangeId};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlacementAction {
    pub change: PlacementChange,
    pub reason: Reason,
    /// The bytes that the change writes, on all nodes together. A new replica writes one copy of its group. A move
    /// of ranges writes one copy for each replica of the target group.
    pub bytes: u64,
}

/// A change of the cluster. To move a replica, the planner adds one. A later plan removes the extra replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementChange {
    Split {
        range: RangeId,
    },
    /// Merges two adjacent ranges of the same group.
    Merge {
        left: RangeId,
        right: RangeId,
    },
    /// Creates an empty data group.
    CreateGroup {
        group: GroupId,
        nodes: Vec<FullNodeId>,
    },
    /// Moves the ranges from `first` to `last` (inclusive, in key order) to another group.
    MoveRanges {
        first: RangeId,
        last: RangeId,
        from: GroupId,
        to: GroupId,
    },
    AddReplica {
        group: GroupId,
        node: FullNodeId,
    },
    /// Removes an active or a joining replica. It is never the leader.
    RemoveReplica {
        group: GroupId,
        node: FullNodeId,
    },
    TransferLeader {
        group: GroupId,
        to: FullNodeId,
    },
}

/// Why a change is needed. The text is for operators.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display)]
pub enum Reason {
    #[display("the range is too large")]
    LargeRange,
    #[display("the range gets too many requests")]
    BusyRange,
    #[display("two adjacent ranges are small and idle")]
    SmallRanges,
    #[display("the data is still in the control group, which every node stores")]
    ControlGroup,
    #[display("a group holds much more data than the others")]
    LargeGroup,
    #[display("a group gets many more requests than the others")]
    BusyGroup,
    #[display("a replica is on a dead node")]
    DeadNode,
    #[display("a replica is on a draining node")]
    DrainingNode,
    #[display("the group has too few replicas")]
    UnderReplicated,
    #[display("the group has an extra replica")]
    OverReplicated,
    #[display("too many replicas of the group are in one zone")]
    SameZone,
    #[display("some nodes store more data than others")]
    UnevenBytes,
    #[display("some nodes lead more groups than others")]
    UnevenLeaders,
}
