//! The state of a cluster that was restored from a backup of another cluster.
//!
//! Both clusters may run at the same time. If they encrypted with the same keys, they would use the same nonces. So the
//! restored cluster uses its own data keys from the beginning. The keys from the backup are closed: they only decrypt
//! existing data. New log entries are rejected if they are encrypted with a raft key from the backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use elastickv_types::{Commitment, KeyId, LogId, LogIndex, Purpose};

use super::{GroupState, KeyRow, KeyState, WriterRegistry};
use crate::command::{EncryptionWriter, KeyWrapping, UnixMillis};

/// A new data key of the restored cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FreshKey {
    pub id: KeyId,
    pub purpose: Purpose,
    pub commitment: Commitment,
    pub wrapping: KeyWrapping,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreParameters {
    /// The log id of the last entry in the backup. The new cluster also uses this id for its membership.
    pub last: LogId,
    /// The keys from the backup, wrapped with the new cluster's KEK.
    pub wrapped: BTreeMap<KeyId, KeyWrapping>,
    /// One new key for each purpose. The list is empty if the backup has no keys.
    pub fresh: Vec<FreshKey>,
    pub made_at: UnixMillis,
    /// The only member of the new cluster. It is registered to encrypt with the new keys.
    pub writer: EncryptionWriter,
    /// Whether a value in the backup is not encrypted.
    pub has_plaintext: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("key {0} is missing")]
    KeyMissing(KeyId),
    #[error("key {0} already exists")]
    KeyKnown(KeyId),
    #[error("the new {0} key is missing or unexpected")]
    Fresh(Purpose),
}

impl GroupState {
    /// Converts the control group's state from a backup into the initial state of the new cluster.
    pub fn restored(mut self, restoring: &RestoreParameters) -> Result<Self, RestoreError> {
        let RestoreParameters { last, fresh, .. } = restoring;
        self.membership = Some(*last);
        self.catalog = Arc::new(self.catalog.restored());
        (self.ownership, self.transactions) = Default::default();
        let mut control = self.control.as_deref().cloned().unwrap_or_default();
        control.running = None;
        // An unfinished job refers to members that do not exist in the new cluster. A finished one is the record that no
        // plaintext is left.
        if restoring.has_plaintext || control.rewritten().is_none() {
            control.job = None;
        }
        control.writers = WriterRegistry::default();
        let has_keys = control.stage.bootstrap().is_some();
        for purpose in Purpose::ALL {
            if fresh.iter().filter(|key| key.purpose == purpose).count() != usize::from(has_keys) {
                return Err(RestoreError::Fresh(purpose));
            }
        }
        if has_keys {
            control.keys = closed(&control.keys, last.index, &restoring.wrapped)?;
            for key in fresh {
                if control.keys.get(key.id).is_some() {
                    return Err(RestoreError::KeyKnown(key.id));
                }
                control.keys.put(key.id, key.row(last.index, restoring.made_at));
                control.writers.put(key.id, restoring.writer);
            }
            (control.control_index, control.keyring_version) = (Some(last.index), Some(last.index));
        }
        let raft = Arc::make_mut(&mut self.raft);
        raft.last_encrypted.clear();
        let inherited = control
            .keys
            .iter()
            .filter(|(id, row)| row.purpose == Purpose::Raft && fresh.iter().all(|key| key.id != *id));
        raft.floor.extend(inherited.map(|(id, _)| (id, last.index)));
        self.control = Some(Arc::new(control));
        Ok(self)
    }
}

fn closed(
    keys: &super::KeyRows,
    at: LogIndex,
    wrapped: &BTreeMap<KeyId, KeyWrapping>,
) -> Result<super::KeyRows, RestoreError> {
    let close = |(id, row): (KeyId, &KeyRow)| {
        let state = match row.state {
            KeyState::Retired { .. } => return Ok((id, row.clone())),
            closed @ KeyState::Closed { .. } => closed,
            KeyState::Installed | KeyState::Active | KeyState::Retiring => KeyState::Closed { at },
        };
        let wrapping = wrapped.get(&id).cloned().ok_or(RestoreError::KeyMissing(id))?;
        Ok((id, KeyRow { state, wrapping: Some(wrapping), ..row.clone() }))
    };
    keys.iter().map(close).collect()
}

impl FreshKey {
    fn row(&self, created: LogIndex, created_at: UnixMillis) -> KeyRow {
        KeyRow {
            purpose: self.purpose,
            state: KeyState::Active,
            commitment: self.commitment,
            created,
            created_at,
            wrapping: Some(self.wrapping.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use elastickv_types::{GroupId, LoadToken, LocalEpoch};

    use super::*;
    use crate::state::{ClusterVersion, ControlState, EncryptionStage, JobPhase, RewriteJob};
    use crate::tests::fixtures::{at, key, key_row, log_id, origin, wrapping, writer};

    /// Storage key 1 is active, 2 is retiring and 3 is retired. Raft key 4 is active and 5 is closed.
    fn source() -> GroupState {
        let stage = EncryptionStage::of(Some(at(1)), Some(at(2)), Some(at(4))).unwrap();
        let mut control =
            ControlState { stage, cluster_version: ClusterVersion(2), ..ControlState::default() };
        let closed = KeyState::Closed { at: at(6) };
        let retired = KeyState::Retired { closed: at(5), at: at(6) };
        let rows = [
            (1, Purpose::Storage, KeyState::Active),
            (2, Purpose::Storage, KeyState::Retiring),
            (3, Purpose::Storage, retired),
            (4, Purpose::Raft, KeyState::Active),
            (5, Purpose::Raft, closed),
        ];
        for (id, purpose, state) in rows {
            control.keys.put(key(id), key_row(purpose, state, 3));
            control.writers.put(key(id), EncryptionWriter { token: LoadToken::new(1), ..writer("n1", 0) });
        }
        let mut state = GroupState::new(GroupId::CONTROL);
        let raft = Arc::make_mut(&mut state.raft);
        raft.cutover = Some(at(4));
        raft.last_encrypted.insert(key(4), at(8));
        state.control = Some(Arc::new(control));
        state
    }

    fn restoring() -> RestoreParameters {
        let commitment = Commitment::new([9; 32]);
        let fresh = |id, purpose| FreshKey { id: key(id), purpose, commitment, wrapping: wrapping(2) };
        RestoreParameters {
            last: log_id(2, 9),
            wrapped: [1, 2, 4, 5].map(|id| (key(id), wrapping(2))).into(),
            fresh: vec![fresh(6, Purpose::Storage), fresh(7, Purpose::Raft)],
            made_at: UnixMillis::new(8),
            writer: writer("n1", 0),
            has_plaintext: false,
        }
    }

    #[test]
    fn a_restored_cluster_is_fully_encrypted_only_if_its_source_and_the_backup_were() {
        let stage = |phase, has_plaintext| {
            let job = RewriteJob { origin: origin(1), begun: at(7), rate: None, phase, changed: at(8) };
            let mut source = source();
            Arc::make_mut(source.control.as_mut().unwrap()).job = Some(job);
            let state = source.restored(&RestoreParameters { has_plaintext, ..restoring() }).unwrap();
            let control = state.control.unwrap();
            (control.stage_name(), control.job.is_some())
        };
        let finished = JobPhase::Finished { log_encrypted: true, under: key(1) };
        assert_eq!(stage(finished, false), ("fully-encrypted", true));
        assert_eq!(stage(finished, true), ("new-data-encrypted", false));
        assert_eq!(stage(JobPhase::Running, false), ("new-data-encrypted", false));
    }

    #[test]
    fn only_new_keys_encrypt_after_a_restore() {
        let state = source().restored(&restoring()).unwrap();
        let control = state.control.as_deref().unwrap();
        let encrypting: Vec<_> = control.keys.iter().filter(|(_, row)| row.state.encrypts()).collect();
        assert_eq!(encrypting.iter().map(|(id, _)| id.get()).collect::<Vec<_>>(), [6, 7]);
        assert_eq!(control.keys.get(key(1)).unwrap().state, KeyState::Closed { at: at(9) });
        assert_eq!(control.keys.get(key(5)).unwrap().state, KeyState::Closed { at: at(6) });
        assert!(control.keys.get(key(3)).unwrap().state.is_retired(), "its id stays reserved");
        let encrypt =
            |purpose| control.encrypting_key(purpose, writer("n1", 0).node, |_| Some(LocalEpoch::new(1)));
        assert_eq!((encrypt(Purpose::Storage), encrypt(Purpose::Raft)), (Some(key(6)), Some(key(7))));
        assert_eq!(control.writers.iter().count(), 2, "only the new writer for the new keys");
        assert_eq!(state.raft.floor.keys().map(|id| id.get()).collect::<Vec<_>>(), [4, 5]);
        assert!(state.raft.last_encrypted.is_empty() && state.raft.cutover == Some(at(4)));
        assert_eq!(control.stage, source().control.unwrap().stage);
        assert_eq!(control.cluster_version, ClusterVersion(2));
        let records: Vec<_> = state.records().collect();
        let read = GroupState::from_records(GroupId::CONTROL, records).unwrap();
        assert_eq!((read.raft, read.control), (state.raft, state.control));
    }

    #[test]
    fn invalid_restores_are_rejected() {
        let mut one_missing = restoring();
        one_missing.wrapped.remove(&key(2));
        assert_eq!(source().restored(&one_missing), Err(RestoreError::KeyMissing(key(2))));
        let mut known = restoring();
        known.fresh[0].id = key(3);
        assert_eq!(source().restored(&known), Err(RestoreError::KeyKnown(key(3))));
        let mut unencrypted = restoring();
        unencrypted.fresh.pop();
        assert_eq!(source().restored(&unencrypted), Err(RestoreError::Fresh(Purpose::Raft)));
        let clear = GroupState::new(GroupId::CONTROL);
        assert_eq!(clear.clone().restored(&restoring()), Err(RestoreError::Fresh(Purpose::Storage)));
        let none = RestoreParameters { fresh: Vec::new(), ..restoring() };
        assert_eq!(clear.restored(&none).unwrap().control.unwrap().keys.iter().count(), 0);
    }
}
