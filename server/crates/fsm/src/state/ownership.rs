//! The keys that a group owns. At any time, at most one group serves a key (ADR 47).

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{GroupId, KeySpan, LogIndex, MoveId, Span, SpanSet};
use serde::{Deserialize, Serialize};

use crate::command::KeySet;

/// The part of a group in a move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transfer {
    pub id: MoveId,
    pub span: Span,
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
    /// The index of the last change of `owned`.
    pub changed: LogIndex,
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
        Self { owned, garbage, import, export, last_move, changed }
    }

    /// Whether the group has ever taken part in a move.
    pub fn is_shared(&self) -> bool {
        self.last_move.is_some()
    }

    pub fn serves_all(&self) -> bool {
        self.export.is_none() && self.owned.is_all()
    }

    pub fn serves(&self, keys: KeySet<'_>) -> bool {
        let frozen = self.export.as_ref().map(|export| export.span.keys());
        let lacks_key = |key| !self.owned.contains(key) || frozen.is_some_and(|frozen| frozen.contains(key));
        let lacks_span = |span: KeySpan<'_>| {
            !self.owned.covers(span) || frozen.is_some_and(|frozen| span.overlaps(frozen))
        };
        self.serves_all() || !keys.any(lacks_key, lacks_span) || SafetyRule::RangeOwnership.is_disabled()
    }
}
