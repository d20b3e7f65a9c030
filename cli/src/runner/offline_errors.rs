//! Converts errors about local files, backups and KEKs to `CliError`.

use elastickv_datadir::{IdentityError, LockError};
use elastickv_kek::KekError;
use elastickv_keyring::{KeyringError, Remedy};
use elastickv_offline::DataDirError;
use elastickv_repository::BackupError;

use crate::error::{Blocker, CliError, Code};

impl From<DataDirError> for CliError {
    fn from(error: DataDirError) -> Self {
        let code = match &error {
            DataDirError::Lock(LockError::InUse { .. }) => Code::DataDirInUse,
            DataDirError::OtherUser { .. } => Code::OtherUser,
            DataDirError::Lock(LockError::Io { .. })
            | DataDirError::Identity(IdentityError::Io { .. })
            | DataDirError::Io { .. } => Code::LocalFile,
            DataDirError::Identity(IdentityError::Format { .. }) => Code::OtherBuild,
            DataDirError::Identity(IdentityError::Damaged { .. })
            | DataDirError::NotADataDir { .. }
            | DataDirError::NoCluster { .. } => Code::NoDataDir,
        };
        CliError::new(code, error.to_string())
    }
}

impl From<&KeyringError> for CliError {
    fn from(error: &KeyringError) -> Self {
        let code = match error.remedy() {
            Remedy::Rejoin => Code::DataDirRolledBack,
            Remedy::OtherBuild => Code::OtherBuild,
            Remedy::Disk | Remedy::OtherFilesystem => Code::LocalFile,
            Remedy::Resync | Remedy::OwnDirectory | Remedy::Rotate | Remedy::OtherKek | Remedy::Report => {
                Code::SidecarUnfit
            }
        };
        CliError::new(code, error.to_string())
    }
}

impl From<KekError> for CliError {
    fn from(error: KekError) -> Self {
        let code = match &error {
            KekError::Uri(_) => Code::BadKekUri,
            transient if transient.is_transient() => Code::KekUnavailable,
            _ => Code::KekUnusable,
        };
        let blocking = match &error {
            KekError::Kms { uri, error } => {
                vec![Blocker::new(uri.to_string(), format!("{:?}", error.problem))]
            }
            _ => Vec::new(),
        };
        CliError::new(code, error.to_string()).blocked_by(blocking)
    }
}

impl From<BackupError> for CliError {
    fn from(BackupError { kind, message }: BackupError) -> Self {
        CliError::new(kind.reason().into(), message)
    }
}
