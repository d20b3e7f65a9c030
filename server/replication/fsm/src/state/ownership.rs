//! The keys that a group owns. At any time, at most one group serves a key (ADR 47).

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{GroupId, KeySpan, LogIndex, MoveId, Span, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::command::KeySet;

/// The part of a group in a move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transfer {
    pub id: MoveId,
    pub span: Span,
}

/// The part of a group in a restore (ADR 84).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restoring {
    /// The time at which the restore began.
    pub id: Timestamp,
    /// No client uses these keys, and they do not move. The group may own only some of them.
    pub spans: SpanSet,
    /// The last step that has written rows. A delayed command of an earlier step is rejected.
    pub step: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ownership {
    pub owned: SpanSet,
    /// Keys that the group does not own, but whose rows it may still store.
    pub garbage: SpanSet,
    pub import: Option<Transfer>,
    /// Owned keys that are frozen. The group neither reads nor writes them.
    pub export: Option<Transfer>,
    /// The latest move that the group has seen. A delayed command cannot begin this move or an earlier one.
    pub last_move: Option<MoveId>,
    /// The index of the last change of `owned`, or of the last step of a restore.
    pub changed: LogIndex,
    /// The last move that has brought keys to this group. If two groups own a key after a recovery, the later wins.
    pub last_adopted: Option<MoveId>,
    /// The last commit before the last freeze. The target of that move has written only above it.
    pub frozen_after: Timestamp,
    pub restore: Option<Restoring>,
    /// The last restore that has ended. A delayed command cannot begin it again.
    pub last_restore: Timestamp,
}

/// The initial state of the control group, which owns all keys.
impl Default for Ownership {
    fn default() -> Self {
        Self::initial(GroupId::CONTROL)
    }
}

impl Ownership {
    pub fn initial(group: GroupId) -> Self {
        let owned = if group == GroupId::CONTROL { SpanSet::all() } else { SpanSet::default() };
        let (garbage, import, export, last_move, changed) = Default::default();
        let (last_adopted, frozen_after, restore, last_restore) = Default::default();
        Self {
            owned,
            garbage,
            import,
            export,
            last_move,
            changed,
            last_adopted,
            frozen_after,
            restore,
            last_restore,
        }
    }

    /// Whether the group has ever taken part in a move, a restore or a recovery.
    pub fn is_shared(&self) -> bool {
        self.last_move.is_some() || self.changed != LogIndex::default()
    }

    pub fn serves_all(&self) -> bool {
        self.export.is_none() && self.restore.is_none() && self.owned.is_all()
    }

    pub fn is_restoring(&self, keys: KeySpan<'_>) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.spans.overlaps(keys))
    }

    pub fn serves(&self, keys: KeySet<'_>) -> bool {
        let frozen = self.export.as_ref().map(|export| export.span.keys());
        let lacks_key = |key| {
            !self.owned.contains(key)
                || frozen.is_some_and(|frozen| frozen.contains(key))
                || self.restore.as_ref().is_some_and(|restore| restore.spans.contains(key))
        };
        let lacks_span = |span: KeySpan<'_>| {
            !self.owned.covers(span)
                || frozen.is_some_and(|frozen| span.overlaps(frozen))
                || self.is_restoring(span)
        };
        self.serves_all() || !keys.any(lacks_key, lacks_span) || SafetyRule::RangeOwnership.is_disabled()
    }
}
