//! The keys that a group owns. At any time, at most one group serves a key (ADR 47).

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::key_spaces::directory_of;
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
    /// The timestamp of the written rows. With it, the group can undo a restore whose record is lost.
    pub commit_ts: Option<Timestamp>,
}

/// Keys that may lack acknowledged writes after a recovery (ADR 85). A backup may have these writes. Until that is
/// decided, the keys do not move, and no client uses them: a restore would undo its writes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StaleKeys {
    /// The group may own only some of these keys.
    pub span: Span,
    /// The group has all writes up to this timestamp.
    pub complete_up_to: Timestamp,
    /// A backup that reaches beyond this timestamp is newer than the group.
    pub newest: Timestamp,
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
    pub stale: Vec<StaleKeys>,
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
        Self {
            owned,
            garbage: Default::default(),
            import: Default::default(),
            export: Default::default(),
            last_move: Default::default(),
            changed: Default::default(),
            last_adopted: Default::default(),
            frozen_after: Default::default(),
            restore: Default::default(),
            last_restore: Default::default(),
            stale: Vec::new(),
        }
    }

    /// Whether the group has ever taken part in a move, a restore or a recovery.
    pub fn is_shared(&self) -> bool {
        self.last_move.is_some() || self.changed != LogIndex::default()
    }

    pub fn serves_all(&self) -> bool {
        self.export.is_none() && self.restore.is_none() && self.stale.is_empty() && self.owned.is_all()
    }

    /// Whether some of the keys are being restored, or may need a restore.
    pub fn is_restoring(&self, keys: KeySpan<'_>) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.spans.overlaps(keys))
            || self.stale.iter().any(|stale| stale.span.keys().overlaps(keys))
    }

    /// The owned keys that wait for the end of a recovery.
    pub fn stale_keys(&self) -> SpanSet {
        self.owned.intersection(&self.stale.iter().map(|stale| stale.span.clone()).collect())
    }

    /// The restore of one table, queue or bucket must not stop the listing of the others. A listing may therefore show
    /// a restored definition early. Each use of the definition reads its key, and waits.
    fn is_listing(&self, span: KeySpan<'_>) -> bool {
        let Some((directory, restore)) = directory_of(span.start).zip(self.restore.as_ref()) else {
            return false;
        };
        span.end.starts_with(directory) && !restore.spans.contains(directory) && self.stale.is_empty()
    }

    pub fn serves(&self, keys: KeySet<'_>) -> bool {
        let frozen = self.export.as_ref().map(|export| export.span.keys());
        let lacks_key = |key| {
            !self.owned.contains(key)
                || frozen.is_some_and(|frozen| frozen.contains(key))
                || self.restore.as_ref().is_some_and(|restore| restore.spans.contains(key))
                || self.stale.iter().any(|stale| stale.span.keys().contains(key))
        };
        let lacks_span = |span: KeySpan<'_>| {
            !self.owned.covers(span)
                || frozen.is_some_and(|frozen| span.overlaps(frozen))
                || (self.is_restoring(span) && !self.is_listing(span))
        };
        self.serves_all() || !keys.any(lacks_key, lacks_span) || SafetyRule::RangeOwnership.is_disabled()
    }
}
