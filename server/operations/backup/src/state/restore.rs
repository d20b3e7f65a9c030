//! The records of a restore.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use elastickv_repository::BackupError;
use elastickv_types::{GroupId, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::target::{BackupRef, JobId};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreOutcome {
    pub backup_id: String,
    /// The timestamp of the data in the backup.
    pub at: Timestamp,
    /// The timestamp of the restored rows in this cluster. `None` until it is chosen.
    pub commit_ts: Option<Timestamp>,
    /// The size of the objects that have rows of the keys.
    pub bytes: u64,
    pub groups: u64,
    pub restores_users: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct RunningRestore {
    pub job: JobId,
    /// Identifies the restore in the logs of the groups.
    pub id: Timestamp,
    pub source: BackupRef,
    pub spans: SpanSet,
    pub rate: Option<NonZeroU64>,
    /// Whether rows must not depend on rows outside of `spans`.
    pub checks_references: bool,
    /// Whether members may have loaded another secret for the hashes of names.
    pub replaces_secret: bool,
    /// The group that takes the keys, if no group owns them.
    pub new_group: Option<GroupId>,
    /// The groups that may have stopped serving the keys.
    pub groups: BTreeSet<GroupId>,
    pub outcome: RestoreOutcome,
    pub phase: RestorePhase,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum RestorePhase {
    /// The groups stop serving the keys, and write the rows of the backup.
    Writing,
    /// After an error or a cancellation, the groups write the previous values back.
    Undoing(BackupError),
    /// The groups serve the keys again. The restore has succeeded if there is no error.
    Ending(Option<BackupError>),
}

/// Lets a client learn the outcome of its restore after a change of the leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct EndedRestore {
    pub job: JobId,
    pub outcome: Result<RestoreOutcome, BackupError>,
}
