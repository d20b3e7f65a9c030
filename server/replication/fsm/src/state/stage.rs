//! The stages of enabling encryption in a cluster.
//!
//! ```text
//! Cleartext ── bootstrap ──▶ Bootstrapped ── encrypt storage ──▶ StorageEncrypted
//!                                 │                                     │
//!                           encrypt raft                          encrypt raft
//!                                 ▼                                     ▼
//!                           RaftEncrypted ── encrypt storage ──▶ FullyEncrypted
//! ```
//!
//! Each transition is called a *milestone* and cannot be undone. Repeating a transition changes nothing and returns the
//! log index of the original transition.

use elastickv_types::LogIndex;
use serde::{Deserialize, Serialize};

use super::Rejection;

/// The stage of a cluster. The fields are the indexes of the milestones in the control group's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum EncryptionStage {
    #[default]
    Cleartext,
    Bootstrapped {
        bootstrap: LogIndex,
    },
    /// Rows are encrypted, starting at index `storage`.
    StorageEncrypted {
        bootstrap: LogIndex,
        storage: LogIndex,
    },
    /// Entries of the control group after index `raft` are encrypted. Other groups start to encrypt at their own index.
    RaftEncrypted {
        bootstrap: LogIndex,
        raft: LogIndex,
    },
    FullyEncrypted {
        bootstrap: LogIndex,
        storage: LogIndex,
        raft: LogIndex,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EncryptionMilestone {
    Bootstrap,
    EncryptStorage,
    EncryptRaft,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MilestoneReached {
    Now(EncryptionStage),
    Before(LogIndex),
}

impl EncryptionStage {
    pub fn reach(self, milestone: EncryptionMilestone, at: LogIndex) -> Result<MilestoneReached, Rejection> {
        let (bootstrap, storage, raft) = (self.bootstrap(), self.storage(), self.raft());
        let (before, next) = match milestone {
            EncryptionMilestone::Bootstrap => (bootstrap, Self::of(Some(at), storage, raft)),
            EncryptionMilestone::EncryptStorage => (storage, Self::of(bootstrap, Some(at), raft)),
            EncryptionMilestone::EncryptRaft => (raft, Self::of(bootstrap, storage, Some(at))),
        };
        match before {
            Some(first) => Ok(MilestoneReached::Before(first)),
            None => next.map(MilestoneReached::Now).ok_or(Rejection::NotBootstrapped),
        }
    }

    pub fn bootstrap(self) -> Option<LogIndex> {
        match self {
            Self::Cleartext => None,
            Self::Bootstrapped { bootstrap }
            | Self::StorageEncrypted { bootstrap, .. }
            | Self::RaftEncrypted { bootstrap, .. }
            | Self::FullyEncrypted { bootstrap, .. } => Some(bootstrap),
        }
    }

    /// The index from which rows are encrypted.
    pub fn storage(self) -> Option<LogIndex> {
        match self {
            Self::StorageEncrypted { storage, .. } | Self::FullyEncrypted { storage, .. } => Some(storage),
            _ => None,
        }
    }

    /// The index after which entries of the control group are encrypted.
    pub fn raft(self) -> Option<LogIndex> {
        match self {
            Self::RaftEncrypted { raft, .. } | Self::FullyEncrypted { raft, .. } => Some(raft),
            _ => None,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cleartext => "cleartext",
            Self::Bootstrapped { .. } => "bootstrapped",
            Self::StorageEncrypted { .. } => "storage-encrypted",
            Self::RaftEncrypted { .. } => "raft-encrypted",
            Self::FullyEncrypted { .. } => "fully-encrypted",
        }
    }

    /// Builds a stage from the indexes of its milestones, or returns `None` for an invalid combination.
    pub fn of(
        bootstrap: Option<LogIndex>,
        storage: Option<LogIndex>,
        raft: Option<LogIndex>,
    ) -> Option<Self> {
        match (bootstrap, storage, raft) {
            (None, None, None) => Some(Self::Cleartext),
            (None, Some(_), _) | (None, None, Some(_)) => None,
            (Some(bootstrap), None, None) => Some(Self::Bootstrapped { bootstrap }),
            (Some(bootstrap), Some(storage), None) => Some(Self::StorageEncrypted { bootstrap, storage }),
            (Some(bootstrap), None, Some(raft)) => Some(Self::RaftEncrypted { bootstrap, raft }),
            (Some(bootstrap), Some(storage), Some(raft)) => {
                Some(Self::FullyEncrypted { bootstrap, storage, raft })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::at;

    const MILESTONES: [EncryptionMilestone; 3] = [
        EncryptionMilestone::Bootstrap,
        EncryptionMilestone::EncryptStorage,
        EncryptionMilestone::EncryptRaft,
    ];

    #[test]
    fn all_sequences_of_milestones_are_valid() {
        let mut ends = Vec::new();
        for first in MILESTONES {
            for second in MILESTONES {
                for third in MILESTONES {
                    let mut stage = EncryptionStage::Cleartext;
                    for (milestone, index) in [first, second, third].into_iter().zip([2, 4, 6]) {
                        stage = step(stage, milestone, at(index));
                    }
                    ends.push(stage.as_str());
                }
            }
        }
        assert_eq!(ends.iter().filter(|end| **end == "fully-encrypted").count(), 2);
        for end in ["cleartext", "bootstrapped", "storage-encrypted", "raft-encrypted"] {
            assert!(ends.contains(&end), "{end}");
        }
    }

    fn step(stage: EncryptionStage, milestone: EncryptionMilestone, index: LogIndex) -> EncryptionStage {
        let of = |stage: EncryptionStage| match milestone {
            EncryptionMilestone::Bootstrap => stage.bootstrap(),
            EncryptionMilestone::EncryptStorage => stage.storage(),
            EncryptionMilestone::EncryptRaft => stage.raft(),
        };
        assert_eq!(EncryptionStage::of(stage.bootstrap(), stage.storage(), stage.raft()), Some(stage));
        match stage.reach(milestone, index) {
            Err(rejection) => {
                assert_eq!(rejection, Rejection::NotBootstrapped);
                assert!(stage == EncryptionStage::Cleartext && milestone != EncryptionMilestone::Bootstrap);
                stage
            }
            Ok(MilestoneReached::Before(first)) => {
                assert_eq!(of(stage), Some(first));
                stage
            }
            Ok(MilestoneReached::Now(next)) => {
                assert_eq!((of(stage), of(next)), (None, Some(index)));
                let kept = [EncryptionStage::bootstrap, EncryptionStage::storage, EncryptionStage::raft];
                assert!(kept.iter().all(|of| of(stage).is_none() || of(stage) == of(next)));
                next
            }
        }
    }

    #[test]
    fn stages_without_bootstrap_are_invalid() {
        assert_eq!(EncryptionStage::of(None, Some(at(1)), None), None);
        assert_eq!(EncryptionStage::of(None, None, Some(at(1))), None);
        assert_eq!(EncryptionStage::of(None, Some(at(1)), Some(at(1))), None);
    }
}
