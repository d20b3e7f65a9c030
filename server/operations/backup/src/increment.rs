//! Which versions an increment has.
//!
//! Usually, these are all versions since the previous increment. But a restore writes its rows for a long time, all with
//! a commit timestamp from its start. Meanwhile, the increments *defer* its keys: they show the state before the
//! restore. The first increment after the restore has all versions that they have omitted.

use elastickv_mvcc::Selection;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{SpanSet, Timestamp};

use crate::state::{BackupState, DeferredKeys, GrowingBackup, RestorePhase};

/// Some keys of a copy, and the versions that it has of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CopyPart {
    pub spans: SpanSet,
    pub selection: Selection,
    /// The end of the copy. The groups close this timestamp.
    pub up_to: Timestamp,
    /// The restore that must still block the keys after that. Otherwise, a transaction could be in the copy in part.
    pub restore: Option<Timestamp>,
}

impl CopyPart {
    pub fn values(at: Timestamp, unexpired_at: Timestamp) -> Self {
        Self {
            spans: SpanSet::all(),
            selection: Selection::Values { at, unexpired_at },
            up_to: at,
            restore: None,
        }
    }
}

/// What the running restore means for an increment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RestoredKeys {
    None,
    Blocked {
        id: Timestamp,
        keys: DeferredKeys,
    },
    /// Only some groups block their keys. The increment must wait.
    Changing,
}

impl RestoredKeys {
    pub fn of(state: &BackupState) -> Self {
        let Some(restore) = state.restore.as_ref().filter(|restore| !restore.groups.is_empty()) else {
            return Self::None;
        };
        match (&restore.phase, restore.outcome.commit_ts) {
            (RestorePhase::Writing, Some(commit_ts)) => Self::Blocked {
                id: restore.id,
                keys: DeferredKeys { spans: restore.spans.clone(), after: commit_ts.previous() },
            },
            _ => Self::Changing,
        }
    }

    /// The keys that an increment up to a timestamp leaves for a later one.
    pub fn deferred(&self, up_to: Timestamp) -> Option<DeferredKeys> {
        let Self::Blocked { keys, .. } = self else { return None };
        Some(DeferredKeys { spans: keys.spans.clone(), after: keys.after.min(up_to) })
    }

    pub fn parts(&self, backup: &GrowingBackup, up_to: Timestamp) -> Vec<CopyPart> {
        let earlier = backup
            .deferred
            .clone()
            .filter(|_| !SafetyRule::DeferredBackupKeys.is_disabled())
            .unwrap_or_default();
        let later = self.deferred(up_to).unwrap_or_default();
        let restore = if let Self::Blocked { id, .. } = self { Some(*id) } else { None };
        let starts = [
            (SpanSet::all().without(&earlier.spans), backup.known.summary.until),
            (earlier.spans, earlier.after),
        ];
        let ends = [(SpanSet::all().without(&later.spans), up_to, None), (later.spans, later.after, restore)];
        let mut parts = Vec::new();
        for (starting, after) in starts {
            parts.extend(ends.iter().map(|(ending, end, restore)| CopyPart {
                spans: starting.intersection(ending),
                selection: Selection::Changes { after, up_to: *end },
                up_to,
                restore: *restore,
            }));
        }
        parts.retain(|part| !part.spans.is_empty());
        parts
    }
}
