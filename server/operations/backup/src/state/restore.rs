//! The records of a restore.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use bytes::Bytes;
use elastickv_repository::BackupError;
use elastickv_types::{ClusterId, GroupId, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::target::{BackupRef, JobId};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreOutcome {
    pub backup_id: String,
    /// The timestamp of the data in the backup.
    pub at: Timestamp,
    /// The timestamp of the restored rows in this cluster. `None` until it is chosen.
    pub commit_ts: Option<Timestamp>,
    /// The size of the blocks that have rows of the keys.
    pub bytes: u64,
    pub groups: u64,
    /// `None` if a plan has not counted them.
    pub changes: Option<KeyChanges>,
}

/// Counts the keys, items, messages and objects of users.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct KeyChanges {
    pub added: u64,
    pub changed: u64,
    pub deleted: u64,
    pub unchanged: u64,
    /// The versions of objects that are restored without their public ACL.
    pub kept_private: u64,
    /// All rows that differ, including the internal ones.
    pub rows: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct ComparedKeys {
    pub finished: SpanSet,
    pub changes: KeyChanges,
}

impl ComparedKeys {
    pub fn add(&mut self, finished: &SpanSet, changes: KeyChanges) {
        self.finished = self.finished.union(finished);
        self.changes.added += changes.added;
        self.changes.changed += changes.changed;
        self.changes.deleted += changes.deleted;
        self.changes.unchanged += changes.unchanged;
        self.changes.kept_private += changes.kept_private;
        self.changes.rows += changes.rows;
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct RunningRestore {
    pub job: JobId,
    /// Identifies the restore in the logs of the groups.
    pub id: Timestamp,
    pub source: BackupRef,
    pub spans: SpanSet,
    pub rate: Option<NonZeroU64>,
    /// Whether the restore is a part of a recovery.
    pub is_recovery: bool,
    /// Whether members may have loaded another secret for the hashes of names.
    pub replaces_secret: bool,
    /// The group that takes the keys without an owner, and these keys.
    pub new_group: Option<(GroupId, SpanSet)>,
    /// The groups that may have stopped serving the keys.
    pub groups: BTreeSet<GroupId>,
    pub outcome: RestoreOutcome,
    pub phase: RestorePhase,
    /// The job whose downloads the restore uses.
    pub plan: JobId,
    /// Encrypted with the key of the backup, because it contains names.
    pub scope: Bytes,
    /// The cluster of the backup, if all its data is restored.
    pub origin: Option<ClusterId>,
    /// A new leader continues from here.
    pub written: ComparedKeys,
    /// When the first group may have stopped serving the keys. `None` until then.
    pub blocked_at: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum RestorePhase {
    /// The groups download the rows of the backup, stop serving the keys, and write the differences.
    Writing,
    /// After an error or a cancellation, the groups write the previous values back.
    Undoing(BackupError),
    /// The groups serve the keys again. The restore has succeeded if there is no error.
    Ending(Option<BackupError>),
}

impl RestorePhase {
    /// All rows are written, so it is too late to cancel the restore.
    pub const COMMITTED: Self = Self::Ending(None);
}

/// Lets a client learn the outcome of its restore after a change of the leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct EndedRestore {
    pub job: JobId,
    pub outcome: Result<RestoreOutcome, BackupError>,
    pub plan: JobId,
    pub at: Timestamp,
}
