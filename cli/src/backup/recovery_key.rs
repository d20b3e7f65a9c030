//! The private half of a recovery key. It stays in this program, which gives the nodes only the keys of single backups.

use std::path::Path;

use bytes::Bytes;
use elastickv_kek::Kek;
use elastickv_proto::v1;
use elastickv_repository::{Backup, BackupError, Description, Moment, RecoverySecret, Repository};
use zeroize::Zeroizing;

use super::args::RecoveryKeyArgs;
use crate::args::KekArgs;
use crate::error::{CliError, Code};
use crate::local_files;
use crate::runner::offline::open_kek;

/// Anybody can encrypt for a public key.
pub(super) const NO_PROOF_OF_ORIGIN: &str = "a recovery key does not show who wrote the backup: trust it only if nobody else could write to its target";

/// What opens a backup on this machine.
pub(super) enum BackupOpener {
    Kek(Option<Kek>),
    Recovery(RecoverySecret),
}

impl RecoveryKeyArgs {
    pub(super) fn read(&self) -> Result<Option<RecoverySecret>, CliError> {
        self.recovery_key.as_deref().map(read_secret).transpose()
    }
}

/// The errors omit the path, because an operator may have passed the key in its place.
fn read_secret(path: &Path) -> Result<RecoverySecret, CliError> {
    let invalid = |cause: &dyn std::fmt::Display| {
        CliError::new(Code::LocalFile, format!("cannot use the file of --recovery-key: {cause}"))
            .hint("pass the file with the private key, as `age-keygen` or `cluster init` has written it")
    };
    let bytes = Zeroizing::new(local_files::read_input(path).map_err(|error| invalid(&error.kind()))?);
    str::from_utf8(&bytes).unwrap_or_default().parse().map_err(|text| invalid(&text))
}

fn with_hint(error: BackupError, hint: &str) -> CliError {
    match CliError::from(error) {
        error if error.code() == Code::KekMismatch => error.hint(hint),
        error => error,
    }
}

async fn recover(
    repository: &Repository,
    description: &Description,
    secret: &RecoverySecret,
) -> Result<elastickv_repository::RecoveredKey, CliError> {
    let recovered = repository.recover_key(description, secret).await;
    recovered.map_err(|error| with_hint(error, "use another recovery key, or the KEK of the backup"))
}

impl BackupOpener {
    pub fn new(keks: &KekArgs, recovery: &RecoveryKeyArgs) -> Result<Self, CliError> {
        Ok(match recovery.read()? {
            Some(secret) => Self::Recovery(secret),
            None => Self::Kek(open_kek(keks)?),
        })
    }

    pub async fn open(&self, repository: Repository, description: Description) -> Result<Backup, CliError> {
        match self {
            Self::Kek(kek) => {
                let hint = if description.recovery_keys.is_empty() {
                    "pass that KEK as --kek or as --kek-previous"
                } else {
                    "pass that KEK as --kek or as --kek-previous, or use --recovery-key"
                };
                Backup::open(repository, description, kek.as_ref())
                    .await
                    .map_err(|error| with_hint(error, hint))
            }
            Self::Recovery(secret) => {
                let key = recover(&repository, &description, secret).await?;
                Ok(Backup::open_recovered(repository, description, &key)?)
            }
        }
    }
}

/// The keys that the nodes need to restore a backup. They also read the users of the newest backup, if they can.
pub(super) async fn keys_for_restore(
    repository: &Repository,
    chosen: &Description,
    secret: &RecoverySecret,
) -> Result<Vec<v1::RecoveredKey>, CliError> {
    let to_wire = async |backup: &Description| {
        let key = Bytes::copy_from_slice(recover(repository, backup, secret).await?.as_bytes());
        Ok::<_, CliError>(v1::RecoveredKey { backup_id: backup.header.id.clone(), key })
    };
    let mut keys = vec![to_wire(chosen).await?];
    if let Ok(newest) = repository.choose(None, Moment::Newest).await
        && newest.header.id != chosen.header.id
    {
        keys.extend(to_wire(&newest).await.ok());
    }
    Ok(keys)
}
