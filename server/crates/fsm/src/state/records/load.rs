//! Reads the records of the state and checks their consistency.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use elastickv_types::{FullNodeId, GroupId, LoadToken, LocalEpoch, LogIndex, Purpose};

use super::ranges::RangeLoader;
use super::{RangeRecordKey, StateRecordError, StateRecordKey, message};
use crate::codec::fields::FieldResult;
use crate::command::{EncryptionWriter, MAX_KEY_CREATION_TIME, MAX_KEYS};
use crate::state::{ControlState, GroupState, KeyState, LogEncryption};

impl GroupState {
    /// Builds a group's state from its records, which have to be ordered by key. If a record is missing, its
    /// part of the state keeps the initial value.
    pub fn from_records(
        group: GroupId,
        records: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) -> Result<Self, StateRecordError> {
        let mut loader = StateLoader::default();
        let mut last = Bytes::new();
        for (key, value) in records {
            let at = |reason| StateRecordError::at(&key, reason);
            if key <= last {
                return Err(at("is out of order"));
            }
            let record_key =
                StateRecordKey::decode(&key).ok_or_else(|| at("is not supported by this build"))?;
            loader.read_record(record_key, value).map_err(at)?;
            last = key;
        }
        loader.finish(group)
    }
}

#[derive(Default)]
struct StateLoader {
    raft: LogEncryption,
    control: ControlState,
    /// The content of the control record.
    head: Option<ControlState>,
    ranges: RangeLoader,
}

impl StateLoader {
    fn read_record(&mut self, key: StateRecordKey, value: Bytes) -> FieldResult<()> {
        match key {
            StateRecordKey::Cutover => self.raft.cutover = Some(index(&value)?),
            StateRecordKey::Floor(key) => {
                self.raft.floor.insert(key, index(&value)?);
            }
            StateRecordKey::Sealed(key) => {
                self.raft.last_sealed.insert(key, index(&value)?);
            }
            StateRecordKey::Control => self.head = Some(message::read_control(value)?),
            StateRecordKey::Ranges(key) => self.ranges.read_record(key, &value)?,
            StateRecordKey::ClusterVersion => {
                self.control.cluster_version =
                    crate::serialized::decode(&value).ok_or("cannot be decoded")?;
            }
            StateRecordKey::Job => self.control.job = Some(message::read_job(value)?),
            StateRecordKey::Key(key) => self.control.keys.put(key, message::read_key_row(value)?),
            StateRecordKey::Writer(key, short) => {
                let row = writer(&value)?;
                if row.node.short() != short {
                    return Err("belongs to a node with another short id");
                }
                self.control.writers.put(key, row);
            }
            StateRecordKey::History(at) => {
                let record = message::read_record(value)?;
                if self.control.history.record(record.operation).is_some() {
                    return Err("is a second record of its operation");
                }
                self.control.history.put(at, record);
            }
        }
        Ok(())
    }

    fn finish(self, group: GroupId) -> Result<GroupState, StateRecordError> {
        let StateLoader { raft, mut control, head, ranges } = self;
        let at = |key: StateRecordKey, reason| StateRecordError::at(&key.encode(), reason);
        let mut state = GroupState::new(group);
        state.raft = Arc::new(raft);
        ranges
            .finish(&mut state)
            .map_err(|reason| at(StateRecordKey::Ranges(RangeRecordKey::Catalog), reason))?;
        match head {
            None if control != ControlState::default() => {
                return Err(at(StateRecordKey::Control, "is missing, although there are keys"));
            }
            None if group != GroupId::CONTROL => return Ok(state),
            // No entry has changed the state of the control group yet.
            None => {}
            Some(_) if group != GroupId::CONTROL => {
                return Err(at(StateRecordKey::Control, "is only allowed in the control group"));
            }
            Some(head) => {
                let ControlState { cluster_version, keys, writers, job, mut history, .. } = control;
                history.restore(head.history.newest(), head.history.forgotten());
                control = ControlState { cluster_version, keys, writers, job, history, ..head };
            }
        }
        if control.stage.raft() != state.raft.cutover {
            return Err(at(StateRecordKey::Cutover, "contradicts the encryption stage"));
        }
        check(&control).map_err(|(key, reason)| at(key, reason))?;
        state.control = Some(Arc::new(control));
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

fn index(raw: &[u8]) -> FieldResult<LogIndex> {
    let raw = raw.try_into().map_err(|_| "does not have 8 bytes")?;
    Ok(LogIndex::new(u64::from_be_bytes(raw)))
}

fn writer(mut raw: &[u8]) -> FieldResult<EncryptionWriter> {
    if raw.len() != 18 {
        return Err("does not have 18 bytes");
    }
    Ok(EncryptionWriter {
        node: FullNodeId::from_u64(raw.get_u64()).ok_or("has node id 0")?,
        epoch: LocalEpoch::new(raw.get_u16()),
        token: LoadToken::new(raw.get_u64()),
    })
}
