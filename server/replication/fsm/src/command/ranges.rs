//! Commands that change the catalog of ranges, and commands that change which keys a group owns (ADR 47).

use bytes::Bytes;
use elastickv_types::{FullNodeId, GroupId, LogIndex, MoveId, RangeId, ReplicaId, Span, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Mutations, UnixMillis, Writes};
use crate::state::{PlacementSettings, ReplicaState};

/// Only for the control group.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub enum CatalogCommand {
    Configure(PlacementSettings),
    /// Starts a new range at `key`. `at` is the time of a manual split, or zero for an automatic split.
    #[debug("Split(at {at})")]
    Split {
        key: Bytes,
        at: Timestamp,
        expected_version: Option<LogIndex>,
    },
    Merge {
        left: RangeId,
        right: RangeId,
    },
    /// `group` must be the next unused id. So a repeated command cannot create a second group.
    CreateGroup {
        group: GroupId,
        nodes: Vec<FullNodeId>,
    },
    AddReplica {
        group: GroupId,
        node: FullNodeId,
    },
    SetReplicaState {
        group: GroupId,
        node: FullNodeId,
        replica: ReplicaId,
        state: ReplicaState,
    },
    /// The replica must already have left the Raft group, because its node now deletes it.
    RemoveReplica {
        group: GroupId,
        node: FullNodeId,
        replica: ReplicaId,
    },
    /// `span` must consist of whole ranges of one group. The index of this entry becomes the id of the move.
    BeginMove {
        span: Span,
        to: GroupId,
    },
    EndMove {
        id: MoveId,
        moved: bool,
    },
    /// During a recovery: records that a group owns the whole ranges in `span`.
    Assign {
        span: Span,
        group: GroupId,
    },
    /// Replaces the state of backups, if the entry `expected` has written its current value.
    #[debug("SaveBackups({} bytes)", state.len())]
    SaveBackups {
        expected: Option<LogIndex>,
        state: Bytes,
    },
}

/// The source group of a move *exports* keys, and the target group *imports* them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OwnershipCommand {
    BeginImport {
        id: MoveId,
        span: Span,
    },
    /// Stores versions with their original timestamps, and the results of the requests that `writes` name.
    Import {
        id: MoveId,
        writes: Writes,
    },
    /// The group begins to serve the imported keys. It has all their versions from `oldest` to `up_to`, and the results
    /// of the requests that were created after `horizon`.
    Adopt {
        id: MoveId,
        up_to: Timestamp,
        oldest: Timestamp,
        horizon: Option<UnixMillis>,
    },
    /// Ensures that the group never adopts the keys of this move. Rejected if the group has already adopted them.
    CancelImport {
        id: MoveId,
        span: Span,
    },
    /// The group stops serving the keys. Transactions that already hold locks can still end.
    Freeze {
        id: MoveId,
        span: Span,
    },
    /// The group gives the frozen keys up, or serves them again.
    EndExport {
        id: MoveId,
        span: Span,
        moved: bool,
    },
    /// Deletes all rows of keys that the group has given up.
    Clear {
        span: Span,
    },
    /// Ensures that the group never freezes the keys of this move. Rejected if they are frozen or have moved.
    CancelExport {
        id: MoveId,
        span: Span,
    },
    /// During a recovery: the group takes keys without a move, or gives them up. `last_move` must be unchanged.
    Reassign {
        span: Span,
        is_owned: bool,
        last_move: Option<MoveId>,
    },
    /// The group stops serving the keys. Transactions that already hold locks can still end.
    BeginRestore {
        id: Timestamp,
        spans: SpanSet,
    },
    /// Writes the rows of a restore, or undoes them in a later step. Both steps use the same commit timestamp.
    Restore {
        id: Timestamp,
        step: u64,
        commit_ts: Timestamp,
        mutations: Mutations,
    },
    /// The group serves the keys again.
    EndRestore {
        id: Timestamp,
        commit_ts: Timestamp,
    },
    /// During a recovery: takes frozen keys back as stale keys, because a lost group may have adopted them.
    ReclaimExport {
        id: MoveId,
    },
    /// The group serves its stale keys again, unless a backup that ends at this timestamp is newer.
    ReleaseStale {
        backup_until: Timestamp,
    },
}
