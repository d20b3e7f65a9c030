//! The key changes that an operator has asked for (ADR 114).

use elastickv_types::{ByteRate, KekLabel, LogIndex};
use serde::{Deserialize, Serialize};

use super::{Erasure, KeyRow, KeyRows, MAX_ERASURES};
use crate::command::CommandOrigin;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyGoals {
    /// The current or the last goal.
    pub goal: Option<KeyGoal>,
    pub exposed_kek: Option<ExposedKek>,
    /// The last erasure of each resource, in the order of their last changes.
    pub erasures: Vec<Erasure>,
}

/// A state of the keys that the leader works towards. A later request joins a goal that has not ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyGoal {
    /// The origin of the latest request.
    pub origin: CommandOrigin,
    /// The applied index at the first request.
    pub begun: LogIndex,
    /// The applied index at the latest request.
    pub requested: LogIndex,
    pub rate: Option<ByteRate>,
    pub phase: GoalPhase,
    /// No plaintext may remain.
    pub encrypts: bool,
    /// All DEKs that were created up to this index must be retired.
    pub replaces_deks_until: Option<LogIndex>,
    pub kek: Option<KekGoal>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GoalPhase {
    Running,
    Paused,
    Cancelled,
    Finished,
}

/// No DEK, file or backup may need another KEK than the successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KekGoal {
    /// The fingerprint of the new KEK.
    pub successor: u64,
    pub is_leaked: bool,
    /// The DEKs that the old KEK has wrapped must be retired.
    pub replaces_deks: bool,
    /// The members have erased the old wrapped DEKs from their files.
    pub has_erased_wrappings: bool,
    /// The number of backups that the new KEK alone has opened, and whether the cluster may have forgotten older ones.
    pub backups: Option<(u64, bool)>,
}

/// The last KEK that a member has kept on the disk of its data. Its file may stay in the free blocks of that disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExposedKek {
    pub kek: KekLabel,
    /// The KEK may have wrapped the DEKs that were created up to this index.
    pub newest_dek: LogIndex,
}

impl GoalPhase {
    pub fn is_over(self) -> bool {
        matches!(self, Self::Cancelled | Self::Finished)
    }
}

impl KeyGoals {
    /// The exposed KEK, while a DEK that it has wrapped is not retired.
    pub fn harmful_kek(&self, keys: &KeyRows) -> Option<&KekLabel> {
        let exposed = self.exposed_kek.as_ref()?;
        keys.unretired().any(|(_, row)| row.created <= exposed.newest_dek).then_some(&exposed.kek)
    }

    pub fn erasure_of(&self, resource: &str) -> Option<&Erasure> {
        self.erasures.iter().find(|erasure| erasure.resource == resource)
    }

    pub fn erasures_of(&self, goal: &KeyGoal) -> impl Iterator<Item = &Erasure> {
        self.erasures.iter().filter(|erasure| erasure.requested >= goal.begun)
    }

    pub(super) fn put_erasure(&mut self, erasure: &Erasure) {
        self.erasures.retain(|other| other.resource != erasure.resource);
        if self.erasures.len() == MAX_ERASURES {
            self.erasures.remove(0);
        }
        self.erasures.push(erasure.clone());
    }

    pub(super) fn expose(&mut self, kek: &KekLabel, keys: &KeyRows) {
        let newest_dek = keys.iter().map(|(_, row)| row.created).max().unwrap_or_default();
        self.exposed_kek = Some(ExposedKek { kek: kek.clone(), newest_dek });
    }

    /// Returns whether the exposed KEK wraps the DEK.
    pub(super) fn observe_key(&mut self, row: &KeyRow) -> bool {
        let (Some(exposed), Some(wrapping)) = (&mut self.exposed_kek, &row.wrapping) else { return false };
        let is_exposed = wrapping.kek().identity() == exposed.kek.identity();
        if is_exposed {
            exposed.newest_dek = exposed.newest_dek.max(row.created);
        }
        is_exposed
    }
}
