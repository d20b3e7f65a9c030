//! Reads the records of the state and checks their consistency.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_types::{GroupId, Purpose};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{RangeRecordKey, StateRecordError, StateRecordKey};
use crate::command::{EncryptionWriter, MAX_KEY_CREATION_TIME, MAX_KEYS};
use crate::encoding;
use crate::state::{
    Catalog, ControlState, GroupState, KeyState, OperationRecord, Ownership, RangeDescriptor,
};

/// An error shows at most this much of a damaged key.
const MAX_SHOWN_KEY_BYTES: usize = 40;

fn error_at(key: StateRecordKey, reason: impl Into<String>) -> StateRecordError {
    StateRecordError { key: format!("{key:?}"), reason: reason.into() }
}

impl GroupState {
    pub fn from_records(
        group: GroupId,
        records: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) -> Result<Self, StateRecordError> {
        Self::default().with_records(group, records)
    }

    /// Completes a decoded state with the parts that have their own records.
    pub(crate) fn with_records(
        self,
        group: GroupId,
        records: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) -> Result<Self, StateRecordError> {
        let mut sorted = BTreeMap::new();
        for (raw, value) in records {
            let key = StateRecordKey::decode(&raw).ok_or_else(|| StateRecordError {
                key: raw.get(..MAX_SHOWN_KEY_BYTES).unwrap_or(&raw).escape_ascii().to_string(),
                reason: "is not supported by this build".to_owned(),
            })?;
            if sorted.insert(key, value).is_some() {
                return Err(error_at(key, "exists twice"));
            }
        }
        let mut loader = StateLoader { state: self, control: None, catalog: None, ranges: Vec::new() };
        loader.state.ownership = Arc::new(Ownership::initial(group));
        for (key, value) in sorted {
            loader.read_record(key, &value).map_err(|reason| error_at(key, reason))?;
        }
        loader.finish(group).map_err(|(key, reason)| error_at(key, reason))
    }
}

struct StateLoader {
    state: GroupState,
    control: Option<ControlState>,
    catalog: Option<Catalog>,
    ranges: Vec<RangeDescriptor>,
}

fn decode<T: Serialize + DeserializeOwned>(raw: &[u8]) -> Result<T, String> {
    encoding::decode(raw).map_err(|error| format!("cannot be decoded: {error}"))
}

/// Decodes a value that must meet a condition.
fn decode_if<T: Serialize + DeserializeOwned>(
    raw: &[u8],
    is_valid: impl FnOnce(&T) -> bool,
    reason: &str,
) -> Result<T, String> {
    Some(decode(raw)?).filter(is_valid).ok_or_else(|| reason.to_owned())
}

impl StateLoader {
    fn read_record(&mut self, key: StateRecordKey, raw: &[u8]) -> Result<(), String> {
        let control = self.control.as_mut().ok_or("exists without the record Control");
        match key {
            StateRecordKey::Cutover => self.state.raft_mut().cutover = Some(decode(raw)?),
            StateRecordKey::Floor(key) => _ = self.state.raft_mut().floor.insert(key, decode(raw)?),
            StateRecordKey::Encrypted(key) => {
                _ = self.state.raft_mut().last_encrypted.insert(key, decode(raw)?)
            }
            StateRecordKey::Control => self.control = Some(decode(raw)?),
            StateRecordKey::Key(key) => control?.keys.put(key, decode(raw)?),
            StateRecordKey::Writer(key, short) => {
                let is_own = |row: &EncryptionWriter| row.node.short() == short;
                control?.writers.put(key, decode_if(raw, is_own, "belongs to a node with another short id")?);
            }
            StateRecordKey::History(at) => {
                let history = &mut control?.history;
                let is_first = |record: &OperationRecord| history.record(record.operation).is_none();
                let record = decode_if(raw, is_first, "is a second record of its operation")?;
                history.put(at, record);
            }
            StateRecordKey::Job => control?.job = Some(decode(raw)?),
            StateRecordKey::Upkeep => control?.upkeep = decode(raw)?,
            StateRecordKey::ClusterVersion => control?.cluster_version = decode(raw)?,
            StateRecordKey::Ranges(key) => self.read_range_record(key, raw)?,
            StateRecordKey::FilesEncrypted => control?.files_encrypted = Some(decode(raw)?),
            StateRecordKey::Goals => control?.goals = decode(raw)?,
        }
        Ok(())
    }

    fn read_range_record(&mut self, key: RangeRecordKey, raw: &[u8]) -> Result<(), String> {
        let transactions = Arc::make_mut(&mut self.state.transactions);
        match key {
            RangeRecordKey::Catalog => {
                self.catalog = Some(decode_if(raw, Catalog::is_changed, "has no version")?)
            }
            RangeRecordKey::Backups => self.state.backups = Some(decode(raw)?),
            RangeRecordKey::Ownership => {
                self.state.ownership = Arc::new(decode_if(raw, Ownership::is_shared, "names no move")?);
            }
            RangeRecordKey::Prepared(id) => _ = transactions.prepared.insert(id, Arc::new(decode(raw)?)),
            RangeRecordKey::Staged(id) => _ = transactions.staged.insert(id, Arc::new(decode(raw)?)),
            RangeRecordKey::Transaction(id) => _ = transactions.records.insert(id, Arc::new(decode(raw)?)),
            RangeRecordKey::Range(id) => {
                let is_own = |range: &RangeDescriptor| range.id == id;
                self.ranges.push(decode_if(raw, is_own, "belongs to another range")?);
            }
        }
        Ok(())
    }

    fn finish(self, group: GroupId) -> Result<GroupState, (StateRecordKey, &'static str)> {
        let StateLoader { mut state, control, catalog, ranges } = self;
        let catalog_key = StateRecordKey::Ranges(RangeRecordKey::Catalog);
        if let Some(catalog) = catalog {
            let catalog = catalog.with_ranges(ranges);
            state.catalog =
                Arc::new(catalog.ok_or((catalog_key, "has ranges that do not cover each key once"))?);
        } else if !ranges.is_empty() {
            return Err((catalog_key, "is missing, although there are ranges"));
        }
        if group == GroupId::CONTROL {
            let control = control.unwrap_or_default();
            if control.stage.raft() != state.raft.cutover {
                return Err((StateRecordKey::Cutover, "contradicts the encryption stage"));
            }
            check(&control)?;
            state.control = Some(Arc::new(control));
        } else if control.is_some() {
            return Err((StateRecordKey::Control, "is only allowed in the control group"));
        }
        Ok(state)
    }
}

/// Checks invariants that every log entry preserves.
fn check(control: &ControlState) -> Result<(), (StateRecordKey, &'static str)> {
    for purpose in Purpose::ALL {
        let mut active = control.keys.in_state(purpose, KeyState::Active);
        let bootstrapped = control.stage.bootstrap().is_some();
        if active.next().is_some() != bootstrapped {
            return Err((StateRecordKey::Control, "contradicts the active keys"));
        }
        if let Some(second) = active.next() {
            return Err((StateRecordKey::Key(second), "is a second active key of its purpose"));
        }
        if let Some(second) = control.keys.in_state(purpose, KeyState::Installed).nth(1) {
            return Err((StateRecordKey::Key(second), "is a second installed key of its purpose"));
        }
    }
    if let Some((key, _)) = control.keys.unretired().nth(MAX_KEYS) {
        return Err((StateRecordKey::Key(key), "exceeds the maximum number of keys"));
    }
    if let Some((key, _)) = control.keys.iter().find(|(_, row)| row.created_at > MAX_KEY_CREATION_TIME) {
        return Err((StateRecordKey::Key(key), "has a creation time that is too late"));
    }
    if let Some((key, _)) =
        control.keys.iter().find(|(_, row)| row.state.is_retired() != row.wrapping.is_none())
    {
        return Err((StateRecordKey::Key(key), "must have a wrapped key, unless the key is retired"));
    }
    if control.job.is_some() && control.stage.storage().is_none() {
        return Err((StateRecordKey::Job, "exists, although no rows are encrypted"));
    }
    let is_gone = |key| control.keys.get(key).is_none_or(|row| row.state.is_retired());
    if let Some((key, row)) = control.writers.iter().find(|(key, _)| is_gone(*key)) {
        let record = StateRecordKey::Writer(key, row.node.short());
        return Err((record, "belongs to a key that is retired or does not exist"));
    }
    Ok(())
}
