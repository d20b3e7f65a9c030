//! State that only the control group has.

use elastickv_types::{FullNodeId, KeyId, LocalEpoch, LogIndex, OperationId, Purpose};

use super::{
    EncryptionStage, JobPhase, KeyRows, OperationHistory, Rejection, RewriteJob, RunningOperation,
    WriterRegistry,
};
use crate::command::WriterRegistryRow;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ControlState {
    pub stage: EncryptionStage,
    pub keys: KeyRows,
    pub writers: WriterRegistry,
    pub running: Option<RunningOperation>,
    pub job: Option<RewriteJob>,
    pub history: OperationHistory,
    /// Index of the last entry that changed keys or the stage. A node compares this index with the index of
    /// its own copy of the keys and the stage. The index does not change when an operation begins or ends,
    /// when a writer registers, or when a command is rejected or repeated.
    pub control_index: Option<LogIndex>,
    /// Index of the last entry that changed the table of keys.
    pub keyring_version: Option<LogIndex>,
}

impl ControlState {
    pub fn running(&self, operation: OperationId) -> Option<&RunningOperation> {
        self.running.as_ref().filter(|running| running.origin.operation == operation)
    }

    /// Index of the entry that finished the last rewrite, if that rewrite removed all plaintext user data
    /// from the files of all members. Only a rewrite that finished after both cutovers guarantees this.
    /// Returns `None` if there was no such rewrite, or if a later rewrite is unfinished.
    pub fn rewritten(&self) -> Option<LogIndex> {
        let cutover = self.stage.storage()?.max(self.stage.raft()?);
        let job = self.job.as_ref().filter(|job| job.changed > cutover)?;
        matches!(job.phase, JobPhase::Finished { log_sealed: true, .. }).then_some(job.changed)
    }

    /// The stage as operators see it: a cluster is fully sealed only after a rewrite has encrypted the data
    /// from before the cutovers.
    pub fn stage_name(&self) -> &'static str {
        match self.stage {
            EncryptionStage::FullySealed { .. } if self.rewritten().is_none() => "new-data-sealed",
            stage => stage.as_str(),
        }
    }

    /// Checks the registrations that a node would propose when it starts. Returns a rejection if they
    /// conflict with the registry, for example with a later start of the same node. The node must then not
    /// start.
    pub fn later_start(&self, rows: impl IntoIterator<Item = WriterRegistryRow>) -> Option<Rejection> {
        let is_unretired =
            |row: &WriterRegistryRow| self.keys.get(row.key).is_some_and(|key| !key.state.is_retired());
        rows.into_iter().filter(is_unretired).find_map(|row| self.writers.check(&row).err())
    }

    /// The key that a node encrypts with. This is the newest usable key that the node has loaded and is
    /// registered for. A registration from an earlier start of the node also counts. So a new key takes
    /// effect at once on the nodes of its cohort. Other nodes use the previous key until they have
    /// registered.
    ///
    /// `local_epoch` returns the local epoch of the current start for a loaded key.
    pub fn seal_key(
        &self,
        purpose: Purpose,
        node: FullNodeId,
        local_epoch: impl Fn(KeyId) -> Option<LocalEpoch>,
    ) -> Option<KeyId> {
        let sealing = self.keys.iter().filter(|(_, row)| row.purpose == purpose && row.state.seals());
        let covered = sealing.filter(|(key, _)| {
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
    fn a_cluster_is_fully_sealed_after_a_rewrite_that_ended_after_both_cutovers() {
        let finished = |log_sealed| JobPhase::Finished { log_sealed, under: key(1) };
        let (storage, raft) = (at(5), at(9));
        let sealed = EncryptionStage::FullySealed { bootstrap: at(2), storage, raft };
        let storage_sealed = EncryptionStage::StorageSealed { bootstrap: at(2), storage };
        for (stage, phase, changed, name) in [
            (sealed, finished(true), 12, "fully-sealed"),
            (sealed, finished(true), 8, "new-data-sealed"),
            (sealed, finished(false), 12, "new-data-sealed"),
            (sealed, JobPhase::Running, 12, "new-data-sealed"),
            (sealed, JobPhase::Cancelled, 12, "new-data-sealed"),
            (storage_sealed, finished(true), 12, "storage-sealed"),
        ] {
            let job = RewriteJob { origin: origin(7), begun: at(6), rate: None, phase, changed: at(changed) };
            let control = ControlState { stage, job: Some(job), ..ControlState::default() };
            assert_eq!(control.stage_name(), name, "{control:?}");
            assert_eq!(control.rewritten().is_some(), name == "fully-sealed");
        }
        assert_eq!(ControlState { stage: sealed, ..ControlState::default() }.stage_name(), "new-data-sealed");
    }

    #[test]
    fn newest_registered_key_encrypts() {
        let open = |_| Some(LocalEpoch::new(3));
        let states = [CLOSED, KeyState::Retiring, KeyState::Active, KeyState::Installed];
        let control = control(states);
        assert_eq!(control.seal_key(Purpose::Storage, n1(), open), Some(key(3)));
        // If the newest key is not loaded, or registered only for a later start, the previous key is used.
        let closed_3 = |id| (id != key(3)).then_some(LocalEpoch::new(3));
        assert_eq!(control.seal_key(Purpose::Storage, n1(), closed_3), Some(key(2)));
        let late = |id| Some(LocalEpoch::new(if id == key(3) { 2 } else { 4 }));
        assert_eq!(control.seal_key(Purpose::Storage, n1(), late), Some(key(2)));
    }

    #[test]
    fn a_node_never_encrypts_with_a_closed_or_unregistered_key() {
        let open = |_| Some(LocalEpoch::new(3));
        let without = control([CLOSED, CLOSED, KeyState::Installed, KeyState::Installed]);
        assert_eq!(without.seal_key(Purpose::Storage, n1(), open), None);
        let with = control([KeyState::Retiring, KeyState::Active, CLOSED, CLOSED]);
        assert_eq!(with.seal_key(Purpose::Raft, n1(), open), None);
        let same_short_id = FullNodeId::from_u64(0x1_0000 | u64::from(n1().short().get())).unwrap();
        assert_eq!(same_short_id.short(), n1().short());
        assert_eq!(with.seal_key(Purpose::Storage, same_short_id, open), None);
    }
}
