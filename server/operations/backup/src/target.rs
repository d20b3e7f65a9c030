//! Where a backup is, and how the nodes name it to each other.

use elastickv_repository::{Description, ErrorKind, Location, Result, WrappedBackupKey};
use serde::{Deserialize, Serialize};

/// Identifies a backup by hand or a restore. The client chooses it, which makes the start of a job idempotent.
pub type JobId = [u8; 16];

#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
pub enum BackupTarget {
    /// Each node uses this URL, with its own credentials.
    #[display("{_0}")]
    Shared(String),
    /// A directory on the machine of the client that follows the job.
    #[display("{directory}")]
    Client { job: JobId, directory: String },
}

/// Names a backup. The checksum covers its key, so a forged header cannot make the nodes use another key, or none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct BackupRef {
    pub target: BackupTarget,
    pub id: String,
    pub header_checksum: [u8; 32],
    /// For a restore with a recovery key: the keys of backups in the target, wrapped by the KEK of this cluster.
    pub recovered_keys: Vec<WrappedBackupKey>,
}

impl BackupTarget {
    pub(crate) fn location(url: &str) -> Result<Location> {
        match url.parse()? {
            Location::Directory(_) => Err(ErrorKind::BadTarget
                .with("the nodes need a URL; for a directory that all nodes have mounted, use file:///PATH")),
            shared => Ok(shared),
        }
    }
}

impl BackupRef {
    pub fn new(target: &BackupTarget, description: &Description) -> Self {
        Self {
            target: target.clone(),
            id: description.header.id.clone(),
            header_checksum: description.header_checksum,
            recovered_keys: Vec::new(),
        }
    }

    pub fn add_recovered_key_to(&self, description: &mut Description) {
        if let Some(key) = self.recovered_keys.iter().find(|key| key.id == description.header.id) {
            description.add_key(key.clone());
        }
    }
}
