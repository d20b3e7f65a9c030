//! The JSON documents of a backup.

use elastickv_types::{ClusterId, KekLabel, KeyId, Timestamp};
use serde::{Deserialize, Serialize};

pub(crate) const FORMAT: u32 = 3;

/// Not encrypted, but every other object is bound to its checksum. It never changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupHeader {
    pub format: u32,
    pub id: String,
    pub cluster_id: ClusterId,
    /// The timestamp of the full copy.
    pub from: Timestamp,
    /// Whether the schedule of the cluster has created the backup.
    pub scheduled: bool,
    /// `None` if the backup is not encrypted.
    pub key: Option<KeyIdentity>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyIdentity {
    pub id: KeyId,
    #[serde(with = "hex")]
    pub check: [u8; 16],
}

/// The key of a backup under one KEK. No other object depends on this one, so another KEK can get its own.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[debug("WrappedBackupKey({kek:?})")]
pub struct WrappedBackupKey {
    /// The id of the backup.
    pub id: String,
    #[serde(with = "hex")]
    pub wrapped: Vec<u8>,
    pub kek: KekLabel,
}

/// How far a backup reaches. Not encrypted, but authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Summary {
    pub until: Timestamp,
    pub manifests: u64,
    /// The size of the data objects and the manifests of the full copy, and of all increments.
    pub full_bytes: u64,
    pub increment_bytes: u64,
    /// The random part in the name of the last manifest.
    pub token: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SignedSummary {
    pub id: String,
    pub summary: Summary,
    #[serde(with = "hex")]
    pub proof: Vec<u8>,
}
