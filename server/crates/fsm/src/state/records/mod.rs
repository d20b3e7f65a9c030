//! Encodes the state as key-value records. The store and the first section of a snapshot contain these records.
//!
//! ```text
//! e/cutover                              index u64
//! e/floor/   ‖ key id u32                index u64
//! e/sealed/  ‖ key id u32                index u64
//!
//! e/control                              Control      stage, indexes, the running operation
//! e/key/     ‖ key id u32                Key
//! e/writer/  ‖ key id u32 ‖ short id u16 full id u64 ‖ epoch u16 ‖ token u64
//! e/history/ ‖ index u64                 HistoryRecord
//! e/job                                  JobRecord    the running or the last job
//! e/version                              the cluster version, once it has been raised
//! ```
//!
//! Each key, writer and operation has its own record, so only the changed records have to be written. The last six
//! kinds of records in the table exist only in the control group. The records under `e/x/` are described in [`ranges`].

mod key;
mod load;
mod message;
mod ranges;
mod rejection;
mod wire;

use bytes::{BufMut, Bytes, BytesMut};
use elastickv_types::LogIndex;

use super::{ClusterVersion, GroupState};
use crate::command::EncryptionWriter;
pub use key::StateRecordKey;
pub use ranges::RangeRecordKey;

/// A record that is invalid or contradicts another record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the record {key} {reason}")]
pub struct StateRecordError {
    pub key: String,
    pub reason: &'static str,
}

impl StateRecordError {
    /// Creates the error for a record. A damaged key can be very long, so it is truncated to the maximum valid length.
    fn at(key: &[u8], reason: &'static str) -> Self {
        let prefix = key.get(..StateRecordKey::MAX_LEN).unwrap_or(key);
        let more = if prefix.len() < key.len() { "..." } else { "" };
        Self { key: format!("{}{more}", prefix.escape_ascii()), reason }
    }
}

impl GroupState {
    /// All records of the state, ordered by key. The iterator encodes them lazily.
    pub fn records(&self) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        self.record_keys().filter_map(|key| Some((key.encode(), self.record(key)?)))
    }

    /// The keys of all records, sorted by their encoded bytes.
    pub fn record_keys(&self) -> impl Iterator<Item = StateRecordKey> + '_ {
        let (raft, control) = (&self.raft, self.control.as_deref());
        let keys = control.into_iter().flat_map(|control| control.keys.iter());
        let writers = control.into_iter().flat_map(|control| control.writers.iter());
        let history = control.into_iter().flat_map(|control| control.history.iter());
        control
            .map(|_| StateRecordKey::Control)
            .into_iter()
            .chain(raft.cutover.map(|_| StateRecordKey::Cutover))
            .chain(raft.floor.keys().map(|key| StateRecordKey::Floor(*key)))
            .chain(history.map(|(index, _)| StateRecordKey::History(index)))
            .chain(control.and_then(|control| control.job.as_ref()).map(|_| StateRecordKey::Job))
            .chain(keys.map(|(key, _)| StateRecordKey::Key(key)))
            .chain(raft.last_sealed.keys().map(|key| StateRecordKey::Sealed(*key)))
            .chain(self.raised_version().map(|_| StateRecordKey::ClusterVersion))
            .chain(writers.map(|(key, row)| StateRecordKey::Writer(key, row.node.short())))
            .chain(self.range_record_keys().map(StateRecordKey::Ranges))
    }

    pub fn record(&self, key: StateRecordKey) -> Option<Bytes> {
        let control = self.control.as_deref();
        match key {
            StateRecordKey::Cutover => self.raft.cutover.map(index_bytes),
            StateRecordKey::Floor(key) => self.raft.floor.get(&key).copied().map(index_bytes),
            StateRecordKey::Sealed(key) => self.raft.last_sealed.get(&key).copied().map(index_bytes),
            StateRecordKey::Control => control.map(message::control),
            StateRecordKey::Key(key) => control?.keys.get(key).map(message::key_row),
            StateRecordKey::Writer(key, short) => control?.writers.at(key, short).map(writer_bytes),
            StateRecordKey::History(index) => control?.history.at(index).map(message::record),
            StateRecordKey::Job => control?.job.as_ref().map(message::job),
            StateRecordKey::Ranges(key) => self.range_record(key),
            StateRecordKey::ClusterVersion => self.raised_version().as_ref().map(crate::serialized::encode),
        }
    }

    fn raised_version(&self) -> Option<ClusterVersion> {
        Some(self.cluster_version()).filter(|version| *version != ClusterVersion::FIRST)
    }
}

fn index_bytes(index: LogIndex) -> Bytes {
    Bytes::copy_from_slice(&index.get().to_be_bytes())
}

fn writer_bytes(row: &EncryptionWriter) -> Bytes {
    let mut out = BytesMut::with_capacity(18);
    out.put_u64(row.node.get());
    out.put_u16(row.epoch.get());
    out.put_u64(row.token.get());
    out.freeze()
}

#[cfg(test)]
mod tests;
