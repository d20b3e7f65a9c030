//! Registrations of nodes that encrypt with a key.

use elastickv_types::{FullNodeId, KeyId, LoadToken, LocalEpoch};
use serde::{Deserialize, Serialize};

use super::BoundedList;

/// A *writer* is one run of a server process that encrypts with a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EncryptionWriter {
    pub node: FullNodeId,
    pub epoch: LocalEpoch,
    pub token: LoadToken,
}

/// A row of the writer registry: this writer may encrypt with this key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriterRegistryRow {
    pub key: KeyId,
    pub writer: EncryptionWriter,
}

/// The writers that are registered when a new key is created.
pub type Cohort = BoundedList<EncryptionWriter, 1024>;
