//! State that only the control group has.

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{FullNodeId, KeyId, LocalEpoch, LogIndex, OperationId, Purpose};
use serde::{Deserialize, Serialize};

use super::{
    ClusterVersion, EncryptionStage, JobPhase, KeyRows, OperationHistory, Rejection, RewriteJob,
    RunningOperation, WriterRegistry,
};
use super::{KeyGoals, KeyUpkeep};
use crate::command::WriterRegistryRow;

/// The skipped fields are stored in records of their own.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ControlState {
    #[serde(skip)]
    pub cluster_version: ClusterVersion,
    pub stage: EncryptionStage,
    #[serde(skip)]
    pub keys: KeyRows,
    #[serde(skip)]
    pub writers: WriterRegistry,
    pub running: Option<RunningOperation>,
    #[serde(skip)]
    pub job: Option<RewriteJob>,
    #[serde(skip)]
    pub upkeep: KeyUpkeep,
    #[serde(skip)]
    pub goals: KeyGoals,
    /// The index from which no member has a file without encryption (ADR 110).
    #[serde(skip)]
    pub files_encrypted: Option<LogIndex>,
    pub history: OperationHistory,
    /// The index of the last entry that changed the keys or the encryption stage. A node uses this index to
    /// check whether its local key file is up to date. Other entries, such as registrations and rejected
    /// commands, do not change the index.
    pub control_index: Option<LogIndex>,
    /// Index of the last entry that changed the table of keys.
    pub keyring_version: Option<LogIndex>,
}

impl ControlState {
    pub fn running(&self, operation: OperationId) -> Option<&RunningOperation> {
        self.running.as_ref().filter(|running| running.origin.operation == operation)
    }

    /// The log index at which a rewrite (re-encryption of old data) has last confirmed that no member has plaintext user
    /// data. A rewrite does not confirm that if it finishes before both rows and log entries are encrypted.
    pub fn rewritten(&self) -> Option<LogIndex> {
        let cutover = self.stage.storage()?.max(self.stage.raft()?);
        let job = self.job.as_ref().filter(|job| job.changed > cutover)?;
        match job.phase {
            JobPhase::Finished { log_encrypted, .. } => log_encrypted.then_some(job.changed),
            _ => self.upkeep.rewritten,
        }
    }

    /// Whether the members encrypt their new files.
    pub fn encrypts_files(&self) -> bool {
        self.stage.storage().is_some() && !SafetyRule::FileEncryption.is_disabled()
    }

    /// Whether a rewrite has confirmed that all values, log entries and files are encrypted.
    pub fn is_encryption_complete(&self) -> bool {
        self.rewritten().is_some() && (!self.encrypts_files() || self.files_encrypted.is_some())
    }

    /// The stage name for operators. A cluster is shown as `fully-encrypted` only after a rewrite has encrypted
    /// all older plaintext.
    pub fn stage_name(&self) -> &'static str {
        match self.stage {
            EncryptionStage::FullyEncrypted { .. } if self.rewritten().is_none() => "new-data-encrypted",
            stage => stage.as_str(),
        }
    }

    /// Checks the registrations that a node would propose at startup. Returns a rejection if they conflict
    /// with the registry. For example, a copy of the node may already have registered a higher epoch. After a
    /// rejection, the node must not start.
    pub fn later_start(&self, rows: impl IntoIterator<Item = WriterRegistryRow>) -> Option<Rejection> {
        let is_unretired =
            |row: &WriterRegistryRow| self.keys.get(row.key).is_some_and(|key| !key.state.is_retired());
        rows.into_iter().filter(is_unretired).find_map(|row| self.writers.check(&row).err())
    }

    /// Returns the key that a node encrypts with: the newest usable key. The node must have loaded the key and must be
    /// registered for it. A registration from before the node's last restart is sufficient. After a rotation, a node
    /// uses the previous key until it is registered for the new key.
    ///
    /// `local_epoch` returns the node's current epoch for a key, or `None` if the key is not loaded.
    pub fn encrypting_key(
        &self,
        purpose: Purpose,
        node: FullNodeId,
        local_epoch: impl Fn(KeyId) -> Option<LocalEpoch>,
    ) -> Option<KeyId> {
        let encrypting = self.keys.iter().filter(|(_, row)| row.purpose == purpose && row.state.encrypts());
        let covered = encrypting.filter(|(key, _)| {
            let registered = self.writers.of(*key, node).map(|row| row.epoch);
            registered.zip(local_epoch(*key)).is_some_and(|(registered, own)| registered <= own)
        });
        covered.max_by_key(|(_, row)| row.created).map(|(key, _)| key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::KeyState;
    use crate::tests::fixtures::{at, key, key_row, origin, writer};

    /// Creates keys 1 to 4 in these states. Node n1 is registered for all of them with epoch 3.
    fn control(states: [KeyState; 4]) -> ControlState {
        let mut control = ControlState::default();
        for (id, state) in (1..).zip(states) {
            control.keys.put(key(id), key_row(Purpose::Storage, state, id.into()));
            control.writers.put(key(id), writer("n1", 3));
        }
        control
    }

    fn n1() -> FullNodeId {
        FullNodeId::of_name("n1")
    }

    const CLOSED: KeyState = KeyState::Closed { at: LogIndex::new(9) };

    #[test]
    fn a_cluster_is_fully_encrypted_after_a_rewrite_that_ended_after_both_cutovers() {
        let finished = |log_encrypted| JobPhase::Finished { log_encrypted, under: key(1) };
        let (storage, raft) = (at(5), at(9));
        let encrypted = EncryptionStage::FullyEncrypted { bootstrap: at(2), storage, raft };
        let storage_encrypted = EncryptionStage::StorageEncrypted { bootstrap: at(2), storage };
        for (stage, phase, changed, name) in [
            (encrypted, finished(true), 12, "fully-encrypted"),
            (encrypted, finished(true), 8, "new-data-encrypted"),
            (encrypted, finished(false), 12, "new-data-encrypted"),
            (encrypted, JobPhase::Running, 12, "new-data-encrypted"),
            (encrypted, JobPhase::Cancelled, 12, "new-data-encrypted"),
            (storage_encrypted, finished(true), 12, "storage-encrypted"),
        ] {
            let job = RewriteJob { origin: origin(7), begun: at(6), rate: None, phase, changed: at(changed) };
            let control = ControlState { stage, job: Some(job), ..ControlState::default() };
            assert_eq!(control.stage_name(), name, "{control:?}");
            assert_eq!(control.rewritten().is_some(), name == "fully-encrypted");
        }
        assert_eq!(
            ControlState { stage: encrypted, ..ControlState::default() }.stage_name(),
            "new-data-encrypted"
        );
    }

    #[test]
    fn newest_registered_key_encrypts() {
        let open = |_| Some(LocalEpoch::new(3));
        let states = [CLOSED, KeyState::Retiring, KeyState::Active, KeyState::Installed];
        let control = control(states);
        assert_eq!(control.encrypting_key(Purpose::Storage, n1(), open), Some(key(3)));
        // The node falls back to key 2 if key 3 is not loaded, or if its epoch for key 3 is below the registered epoch.
        let closed_3 = |id| (id != key(3)).then_some(LocalEpoch::new(3));
        assert_eq!(control.encrypting_key(Purpose::Storage, n1(), closed_3), Some(key(2)));
        let late = |id| Some(LocalEpoch::new(if id == key(3) { 2 } else { 4 }));
        assert_eq!(control.encrypting_key(Purpose::Storage, n1(), late), Some(key(2)));
    }

    #[test]
    fn a_node_never_encrypts_with_a_closed_or_unregistered_key() {
        let open = |_| Some(LocalEpoch::new(3));
        let without = control([CLOSED, CLOSED, KeyState::Installed, KeyState::Installed]);
        assert_eq!(without.encrypting_key(Purpose::Storage, n1(), open), None);
        let with = control([KeyState::Retiring, KeyState::Active, CLOSED, CLOSED]);
        assert_eq!(with.encrypting_key(Purpose::Raft, n1(), open), None);
        let same_short_id = FullNodeId::from_u64(0x1_0000 | u64::from(n1().short().get())).unwrap();
        assert_eq!(same_short_id.short(), n1().short());
        assert_eq!(with.encrypting_key(Purpose::Storage, same_short_id, open), None);
    }
}
