//! The erasure of one resource (ADR 116). Its steps belong to the [goal](super::KeyGoal).

use elastickv_types::{KekLabel, KeyId, LogIndex, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::command::{CommandOrigin, UnixMillis};

/// Beyond this number, the cluster forgets the oldest erasure.
pub const MAX_ERASURES: usize = 64;

/// The debug output omits the names.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Erasure({requested})")]
pub struct Erasure {
    /// Such as `table:orders`.
    pub resource: String,
    pub origin: CommandOrigin,
    /// The applied index at the request. A goal that began later does not continue the erasure.
    pub requested: LogIndex,
    pub has_existed: bool,
    /// The copies in the cluster that were known at the request.
    pub copies: Vec<String>,
    pub stage: ErasureStage,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub enum ErasureStage {
    Requested,
    /// A protection of the resource has ended the erasure.
    #[debug("Refused")]
    Refused(String),
    Deleted(Deletion),
    /// No file has a row of the resource, except in free blocks.
    Purged(Deletion, Purge),
    /// The DEKs of the purge are retired, and no file has them. `kek` has wrapped them last.
    Erased {
        deletion: Deletion,
        purge: Purge,
        kek: KekLabel,
        at: UnixMillis,
    },
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Deletion({at})")]
pub struct Deletion {
    /// Clients could no longer read the resource at this timestamp.
    pub at: Timestamp,
    /// The keys in which the protocol may still have had to delete rows.
    pub spans: SpanSet,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Purge {
    /// A DEK from after this index has never encrypted the resource.
    pub index: LogIndex,
    /// The DEKs that were not retired at that index.
    pub keys: Vec<KeyId>,
}

impl Erasure {
    pub fn is_over(&self) -> bool {
        matches!(self.stage, ErasureStage::Refused(_) | ErasureStage::Erased { .. })
    }
}
