//! The errors of backups and restores. Their texts contain no keys of users, no values and no credentials.

use elastickv_kek::KekError;
use elastickv_sys::worker::WorkerError;
use elastickv_types::ErrorReason;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
pub enum ErrorKind {
    BadTarget,
    TargetDenied,
    /// The bucket or the directory does not exist, or contains no complete backup.
    TargetMissing,
    TargetUnavailable,
    BackupIncomplete,
    BackupCutShort,
    BackupAltered,
    BackupFormat,
    BackupOfAnother,
    BackupNotEncrypted,
    OutsideWindow,
    KekMismatch,
    KekUnavailable,
    KekRefused,
    RestoreRefused,
    /// A group cannot do its part now.
    GroupUnavailable,
    /// The cluster no longer has the old versions that the work needs.
    VersionsCollected,
    BackupCancelled,
    BackupInUse,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct BackupError {
    pub kind: ErrorKind,
    pub message: String,
}

pub type Result<T, E = BackupError> = std::result::Result<T, E>;

impl ErrorKind {
    /// The reason that clients see.
    pub fn reason(self) -> ErrorReason {
        match self {
            Self::BadTarget => ErrorReason::BadTarget,
            Self::TargetDenied => ErrorReason::TargetDenied,
            Self::TargetMissing => ErrorReason::TargetMissing,
            Self::TargetUnavailable => ErrorReason::TargetUnavailable,
            Self::BackupIncomplete => ErrorReason::BackupIncomplete,
            Self::BackupCutShort => ErrorReason::BackupCutShort,
            Self::BackupAltered => ErrorReason::BackupAltered,
            Self::BackupFormat => ErrorReason::BackupFormat,
            Self::BackupOfAnother => ErrorReason::BackupOfAnother,
            Self::BackupNotEncrypted => ErrorReason::BackupNotEncrypted,
            Self::OutsideWindow => ErrorReason::OutsideWindow,
            Self::KekMismatch => ErrorReason::KekMismatch,
            Self::KekUnavailable => ErrorReason::KekUnavailable,
            Self::KekRefused => ErrorReason::KekRefused,
            Self::RestoreRefused => ErrorReason::RestoreRefused,
            Self::GroupUnavailable => ErrorReason::GroupUnavailable,
            Self::VersionsCollected => ErrorReason::VersionsCollected,
            Self::BackupInUse => ErrorReason::BackupInUse,
            Self::BackupCancelled => ErrorReason::BackupCancelled,
        }
    }

    pub fn with(self, message: impl ToString) -> BackupError {
        BackupError { kind: self, message: message.to_string() }
    }
}

impl BackupError {
    /// Whether a retry may succeed without any change by an operator.
    pub fn is_transient(&self) -> bool {
        matches!(
            self.kind,
            ErrorKind::TargetUnavailable | ErrorKind::KekUnavailable | ErrorKind::GroupUnavailable
        )
    }

    /// Whether the error proves that objects of a backup are missing or damaged.
    pub fn is_damage(&self) -> bool {
        matches!(
            self.kind,
            ErrorKind::BackupIncomplete | ErrorKind::BackupCutShort | ErrorKind::BackupAltered
        )
    }

    pub fn context(self, context: impl std::fmt::Display) -> Self {
        self.kind.with(format!("{context}: {}", self.message))
    }
}

impl From<KekError> for BackupError {
    fn from(error: KekError) -> Self {
        match error {
            KekError::Mismatch { .. } => ErrorKind::KekMismatch.with(error),
            _ if error.is_transient() => ErrorKind::KekUnavailable.with(error),
            _ => ErrorKind::KekRefused.with(error),
        }
    }
}

/// An unavailable target or KEK counts as permanent, because the cluster cannot repair it.
impl From<BackupError> for WorkerError {
    fn from(error: BackupError) -> Self {
        Self { message: error.message, is_transient: error.kind == ErrorKind::GroupUnavailable }
    }
}
