//! The records of one backup.

use elastickv_repository::{
    BackupError, Description, ErrorKind, MAX_RECOVERY_KEYS, RecoveryKeyName, Summary,
};
use elastickv_types::{KekLabel, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::target::{BackupRef, BackupTarget};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KnownBackup {
    pub target: String,
    pub id: String,
    /// The timestamp of the full copy.
    pub from: Timestamp,
    pub summary: Summary,
    pub kek: Option<KekLabel>,
    pub is_scheduled: bool,
    /// `None` if the target is a directory of a client. The nodes cannot read such a backup.
    pub header_checksum: Option<[u8; 32]>,
    pub check: BackupCheck,
    /// The keys for which the backup was also wrapped.
    pub recovery_keys: Vec<RecoveryKeyName>,
}

/// What the cluster knows about the objects of a backup.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupCheck {
    pub verified: Option<Verified>,
    /// Set if the last verification has failed.
    pub failure: Option<FailedCheck>,
    /// The deletion has begun.
    pub is_deleted: bool,
}

/// At the time `at`, the cluster began to read all objects up to `until`, and found them intact.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Verified {
    pub at: Timestamp,
    pub until: Timestamp,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailedCheck {
    pub at: Timestamp,
    pub error: BackupError,
}

/// A backup that is being written or extended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct GrowingBackup {
    pub known: KnownBackup,
    pub reference: BackupRef,
    /// False while the target may lack the summary.
    pub is_published: bool,
    pub deferred: Option<DeferredKeys>,
    /// The KEK of the cluster's DEKs when the backup began.
    pub cluster_kek: Option<KekLabel>,
}

/// Because of a restore, a backup lacks the versions of these keys after a timestamp.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct DeferredKeys {
    pub spans: SpanSet,
    pub after: Timestamp,
}

/// The limit leaves room for keys that the settings no longer name.
pub(crate) fn recorded_keys(description: &Description) -> Vec<RecoveryKeyName> {
    description.recovery_keys.iter().take(4 * MAX_RECOVERY_KEYS).cloned().collect()
}

impl KnownBackup {
    pub(crate) fn new(target: &BackupTarget, description: &Description) -> Self {
        Self {
            target: target.to_string(),
            id: description.header.id.clone(),
            from: description.header.from,
            summary: description.summary().unwrap_or_default(),
            kek: description.kek().cloned(),
            is_scheduled: description.header.scheduled,
            header_checksum: matches!(target, BackupTarget::Shared(_)).then_some(description.header_checksum),
            check: BackupCheck::default(),
            recovery_keys: recorded_keys(description),
        }
    }

    /// `None` if the nodes cannot read the backup.
    pub(crate) fn reference(&self) -> Option<BackupRef> {
        let target = BackupTarget::Shared(self.target.clone());
        Some(BackupRef {
            target,
            id: self.id.clone(),
            header_checksum: self.header_checksum?,
            recovered_keys: Vec::new(),
        })
    }

    /// Whether the last verification has found that objects, or the whole target, are missing or damaged.
    pub fn is_damaged(&self) -> bool {
        let error = self.check.failure.as_ref().map(|failure| &failure.error);
        error.is_some_and(|error| error.is_damage() || error.kind == ErrorKind::TargetMissing)
    }

    pub(crate) fn is_restorable(&self) -> bool {
        !self.is_damaged() && !self.check.is_deleted
    }
}

impl GrowingBackup {
    /// The backup with a further manifest.
    pub fn extended(&self, summary: Summary, deferred: Option<DeferredKeys>) -> Self {
        let known = KnownBackup { summary, ..self.known.clone() };
        Self { known, is_published: false, deferred, ..self.clone() }
    }
}
