//! Converts errors about local files and KEKs to `CliError`.

use elastickv_datadir::{IdentityError, LockError};
use elastickv_fsm::SnapshotError;
use elastickv_kek::KekError;
use elastickv_keyring::{KeyringError, Remedy};
use elastickv_offline::DataDirError;
use elastickv_offline::backup::{BackupError, RekeyError};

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
    fn from(error: BackupError) -> Self {
        let text = error.to_string();
        let code = match error {
            BackupError::NoManifest { dir } if dir.extension().is_some_and(|end| end == "partial") => {
                let hint = format!("{{cli}} backup create {} --resume", dir.with_extension("").display());
                return CliError::new(Code::BackupIncomplete, text).hint(hint);
            }
            BackupError::InProgress { .. } => {
                return CliError::new(Code::DataDirInUse, text)
                    .hint("wait until that process has ended, or use another directory");
            }
            BackupError::DataDir(error) => return error.into(),
            BackupError::Keyring(error) => return CliError::from(&error),
            BackupError::NoManifest { .. }
            | BackupError::Missing { .. }
            | BackupError::RangesMissing { .. } => Code::BackupIncomplete,
            BackupError::Truncated { .. } => Code::BackupCutShort,
            BackupError::ChecksumMismatch { .. }
            | BackupError::Snapshot(SnapshotError::Damaged { .. })
            | BackupError::Unreadable { .. }
            | BackupError::Row(_)
            | BackupError::Crypto(_) => Code::BackupAltered,
            BackupError::Schema { .. } => Code::OtherBuild,
            BackupError::OtherBackup { .. } | BackupError::State(_) => Code::BackupForeign,
            BackupError::MissingSidecar { .. } => Code::BackupMissingSidecar,
            BackupError::KeyMissing { .. } => Code::BackupKeyMissing,
            BackupError::Exists { .. } => Code::BackupThere,
            BackupError::NothingToResume { .. } => Code::NothingToResume,
            BackupError::NotEmpty { .. } => Code::DirectoryNotEmpty,
            BackupError::Io { .. } | BackupError::Snapshot(_) | BackupError::Log(_) => Code::LocalFile,
        };
        CliError::new(code, text)
    }
}

impl From<RekeyError> for CliError {
    fn from(error: RekeyError) -> Self {
        match error {
            RekeyError::Kek(error) => error.into(),
            RekeyError::Backup(error) => error.into(),
            RekeyError::Label => CliError::new(Code::KekUnusable, error.to_string()),
        }
    }
}
