//! Stores the state as key-value records. The store and the first section of a snapshot contain these records.
//!
//! Each key, writer, operation, range and transaction has its own record, so only the changed records have to be
//! written. If a record is missing, its part of the state has the initial value.

mod load;

use bytes::Bytes;
use elastickv_types::{KeyId, LogIndex, RangeId, ShortNodeId, TransactionId};
use serde::{Deserialize, Serialize};

use super::{ClusterVersion, GroupState};
use super::{KeyGoals, KeyUpkeep};
use crate::encoding::{self, encode};

/// Records are loaded in the order of the variants. The variants from `Control` to `ClusterVersion`, and
/// those after `Ranges`, exist only in the control group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum StateRecordKey {
    Cutover,
    Floor(KeyId),
    Encrypted(KeyId),
    Control,
    Key(KeyId),
    Writer(KeyId, ShortNodeId),
    History(LogIndex),
    Job,
    Upkeep,
    ClusterVersion,
    Ranges(RangeRecordKey),
    FilesEncrypted,
    Goals,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum RangeRecordKey {
    Catalog,
    Ownership,
    Prepared(TransactionId),
    Range(RangeId),
    Staged(TransactionId),
    Transaction(TransactionId),
    Backups,
}

impl StateRecordKey {
    /// Common prefix of the keys of all records. No other key has this prefix.
    pub const PREFIX: &'static [u8] = b"e/";
    /// The first key after all records.
    pub const END: &'static [u8] = b"e0";

    pub fn encode(self) -> Bytes {
        [Self::PREFIX, &encode(&self)].concat().into()
    }

    /// Returns `None` if this is not the key of a record.
    pub fn decode(raw: &[u8]) -> Option<Self> {
        encoding::decode(raw.strip_prefix(Self::PREFIX)?).ok()
    }
}

/// A record that is invalid or contradicts another record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the record {key} {reason}")]
pub struct StateRecordError {
    pub key: String,
    pub reason: String,
}

impl GroupState {
    /// All records of the state. The iterator encodes them lazily.
    pub fn records(&self) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        self.record_keys().filter_map(|key| Some((key.encode(), self.record(key)?)))
    }

    /// The keys of all records. The state has no value for some of them.
    pub fn record_keys(&self) -> impl Iterator<Item = StateRecordKey> + '_ {
        use StateRecordKey::{
            ClusterVersion, Control, Cutover, Encrypted, Floor, History, Job, Key, Upkeep, Writer,
        };
        let control = self.control.iter().flat_map(|control| {
            [Control, Job, Upkeep, ClusterVersion]
                .into_iter()
                .chain(control.keys.iter().map(|(key, _)| Key(key)))
                .chain(control.writers.iter().map(|(key, row)| Writer(key, row.node.short())))
                .chain(control.history.iter().map(|(index, _)| History(index)))
        });
        let ranges = [RangeRecordKey::Catalog, RangeRecordKey::Ownership, RangeRecordKey::Backups]
            .into_iter()
            .chain(self.catalog.ranges().map(|range| RangeRecordKey::Range(range.id)))
            .chain(self.transactions.prepared.keys().copied().map(RangeRecordKey::Prepared))
            .chain(self.transactions.staged.keys().copied().map(RangeRecordKey::Staged))
            .chain(self.transactions.records.keys().copied().map(RangeRecordKey::Transaction));
        std::iter::once(Cutover)
            .chain(self.raft.floor.keys().copied().map(Floor))
            .chain(self.raft.last_encrypted.keys().copied().map(Encrypted))
            .chain(control)
            .chain(ranges.map(StateRecordKey::Ranges))
            .chain(self.control.iter().flat_map(|_| [StateRecordKey::FilesEncrypted, StateRecordKey::Goals]))
    }

    pub fn record(&self, key: StateRecordKey) -> Option<Bytes> {
        let control = self.control.as_deref();
        match key {
            StateRecordKey::Cutover => self.raft.cutover.as_ref().map(encode),
            StateRecordKey::Floor(key) => self.raft.floor.get(&key).map(encode),
            StateRecordKey::Encrypted(key) => self.raft.last_encrypted.get(&key).map(encode),
            StateRecordKey::Control => control.map(encode),
            StateRecordKey::Key(key) => control?.keys.get(key).map(encode),
            StateRecordKey::Writer(key, short) => control?.writers.at(key, short).map(encode),
            StateRecordKey::History(index) => control?.history.at(index).map(encode),
            StateRecordKey::Job => control?.job.as_ref().map(encode),
            StateRecordKey::Upkeep => {
                Some(&control?.upkeep).filter(|it| **it != KeyUpkeep::default()).map(encode)
            }
            StateRecordKey::ClusterVersion => {
                let version = self.cluster_version();
                (version != ClusterVersion::FIRST).then(|| encode(&version))
            }
            StateRecordKey::Ranges(key) => self.range_record(key),
            StateRecordKey::FilesEncrypted => control?.files_encrypted.as_ref().map(encode),
            StateRecordKey::Goals => {
                Some(&control?.goals).filter(|it| **it != KeyGoals::default()).map(encode)
            }
        }
    }

    fn range_record(&self, key: RangeRecordKey) -> Option<Bytes> {
        let catalog = Some(&*self.catalog).filter(|catalog| catalog.is_changed());
        match key {
            RangeRecordKey::Backups => self.backups.as_ref().map(encode),
            RangeRecordKey::Catalog => catalog.map(encode),
            RangeRecordKey::Range(id) => catalog?.range(id).map(encode),
            RangeRecordKey::Ownership => self.ownership.is_shared().then(|| encode(&*self.ownership)),
            RangeRecordKey::Prepared(id) => Some(encode(&**self.transactions.prepared.get(&id)?)),
            RangeRecordKey::Staged(id) => Some(encode(&**self.transactions.staged.get(&id)?)),
            RangeRecordKey::Transaction(id) => Some(encode(&**self.transactions.records.get(&id)?)),
        }
    }
}

#[cfg(test)]
mod tests;
