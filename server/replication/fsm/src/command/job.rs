//! Jobs: long-running work on all rows.
//!
//! Unlike a key operation, a job has no deadline and does not block operations. Each member works on its own
//! rows and stores its own progress. The progress is not replicated. The log contains only the commands that
//! start, change and end the job.

use elastickv_types::{ByteRate, KeyId, LogId};
use serde::{Deserialize, Serialize};

use super::CommandOrigin;

/// A command for a job. `origin.operation` is the id of the job.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JobCommand {
    pub origin: CommandOrigin,
    pub change: JobChange,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JobChange {
    /// Re-encrypts every row that is in cleartext or encrypted with a replaced key.
    StartRewrite {
        rate: Option<ByteRate>,
    },
    Pause,
    Resume,
    SetRate {
        rate: Option<ByteRate>,
    },
    Cancel,
    /// Every member of `membership` has finished its part of the job.
    Finish {
        /// Whether all user data in the Raft logs is encrypted.
        log_encrypted: bool,
        membership: LogId,
        /// The storage key with which all members have encrypted their rows. If this key has been replaced in
        /// the meantime, the command is rejected.
        under: KeyId,
    },
    /// No member of `membership` has a file without encryption.
    ConfirmFiles {
        membership: LogId,
    },
}
