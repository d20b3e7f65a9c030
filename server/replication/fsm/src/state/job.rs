//! The current or most recent job.

use elastickv_types::{ByteRate, KeyId, LogIndex, OperationId};
use serde::{Deserialize, Serialize};

use crate::command::CommandOrigin;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JobPhase {
    Running,
    Paused,
    Cancelled,
    /// Every member has done its part.
    Finished {
        /// Whether all user data in the Raft logs was encrypted when the job finished.
        log_encrypted: bool,
        /// The active storage key when the job finished. All rows were encrypted with this key.
        under: KeyId,
    },
}

impl JobPhase {
    pub fn is_over(self) -> bool {
        matches!(self, JobPhase::Cancelled | JobPhase::Finished { .. })
    }

    pub fn under(self) -> Option<KeyId> {
        match self {
            JobPhase::Finished { under, .. } => Some(under),
            _ => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RewriteJob {
    /// The origin of the entry that started the job.
    pub origin: CommandOrigin,
    pub begun: LogIndex,
    pub rate: Option<ByteRate>,
    pub phase: JobPhase,
    /// The index of the entry that set the current phase.
    pub changed: LogIndex,
}

impl RewriteJob {
    pub fn id(&self) -> OperationId {
        self.origin.operation
    }
}
