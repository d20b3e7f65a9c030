//! The current or most recent job.

use elastickv_types::{ByteRate, KeyId, LogIndex, OperationId};

use crate::command::CommandOrigin;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobPhase {
    Running,
    Paused,
    Cancelled,
    /// Every member has done its part.
    Finished {
        /// Whether all user data in the Raft logs was encrypted when the job finished.
        log_sealed: bool,
        /// The active storage key when the job finished. All rows were encrypted with this key.
        under: KeyId,
    },
}

impl JobPhase {
    pub fn is_over(self) -> bool {
        matches!(self, JobPhase::Cancelled | JobPhase::Finished { .. })
    }

    pub(crate) fn as_u32(self) -> u32 {
        match self {
            JobPhase::Running => 1,
            JobPhase::Paused => 2,
            JobPhase::Cancelled => 3,
            JobPhase::Finished { log_sealed: true, .. } => 4,
            JobPhase::Finished { log_sealed: false, .. } => 5,
        }
    }

    pub fn under(self) -> Option<KeyId> {
        match self {
            JobPhase::Finished { under, .. } => Some(under),
            _ => None,
        }
    }

    /// Decodes a phase. Returns `None` for an invalid combination.
    pub(crate) fn of(phase: u32, under: Option<KeyId>) -> Option<Self> {
        match (phase, under) {
            (1, None) => Some(JobPhase::Running),
            (2, None) => Some(JobPhase::Paused),
            (3, None) => Some(JobPhase::Cancelled),
            (4, Some(under)) => Some(JobPhase::Finished { log_sealed: true, under }),
            (5, Some(under)) => Some(JobPhase::Finished { log_sealed: false, under }),
            _ => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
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
