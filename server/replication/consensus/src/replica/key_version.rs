//! Relates the work of a replica to the changes of keys (ADR 50).
//!
//! The control group orders its own rows and the changes of keys in one log. A data group has no such order, and its
//! log indexes say nothing about keys. So it labels row counts and snapshots with the *key version* of its node, which
//! is an index of the control group.

use elastickv_keyring::KeyLookupError;
use elastickv_types::{GroupId, LogIndex, Purpose};

use super::Replica;
use crate::node_keys::NodeKeysError;

/// The key versions of the node at two moments. Zero means that the node had no keys, or that the moment is unknown.
#[derive(Debug, Default)]
pub(super) struct KeyVersions {
    /// When the unwritten batch began. `None` if there is no such batch.
    pub batch: Option<LogIndex>,
    /// When the first row of the current generation was written, or earlier.
    pub generation: LogIndex,
}

impl Replica {
    pub(crate) fn is_data_group(&self) -> bool {
        self.group != GroupId::CONTROL
    }

    /// The key version of the node.
    pub fn node_key_version(&self) -> LogIndex {
        self.keys.version().unwrap_or_default()
    }

    /// An index of the control group. All rows that this replica writes from now on obey the changes of keys up to it.
    pub(crate) fn control_position(&self) -> LogIndex {
        if !self.is_data_group() {
            return LogIndex::of(self.applied().last);
        }
        let current = self.node_key_version();
        self.key_versions.lock().batch.map_or(current, |batch| batch.min(current))
    }

    /// Whether all rows that this replica writes from now on obey all changes of keys that the node has ever known.
    pub fn follows_node_keys(&self) -> bool {
        !self.is_behind_sidecar()
            && (!self.is_data_group() || self.node_key_version() <= self.control_position())
    }

    /// No row of the current generation is encrypted with a key that was closed up to this key version.
    pub fn generation_key_version(&self) -> LogIndex {
        self.key_versions.lock().generation
    }

    /// Called after a snapshot has replaced the rows. `version` is the key version before the installation.
    pub(crate) fn begin_generation(&self, version: LogIndex) {
        if self.is_data_group() {
            // Open views may still show the replaced rows.
            self.open_reads.start_era();
            self.key_versions.lock().generation = version;
        }
    }

    /// Fails while rows cannot be written, because the node lacks a key or has not reached the key version `required`.
    pub(crate) fn can_write_rows(&self, required: Option<LogIndex>) -> Result<(), NodeKeysError> {
        if self.is_behind_sidecar() || (self.is_data_group() && self.keys.version() < required) {
            return Err(KeyLookupError::NoEncryptingKey { purpose: Purpose::Storage }.into());
        }
        self.keys.can_encrypt_rows()
    }

    /// While the control group is rebuilt, it goes through old stages again. A data group must not follow them.
    fn is_behind_sidecar(&self) -> bool {
        self.is_data_group() && self.keys.store().is_some_and(|store| store.is_behind_sidecar())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use elastickv_engine::model::ModelEngine;
    use elastickv_fsm::{Command, Payload, TimestampBounds};
    use elastickv_keyring::{KeyTable, Keystore};
    use elastickv_test_support::test_keys;

    use super::*;
    use crate::tests::{node_keys, open_replica};

    fn adopt(keys: &Keystore, version: u64) {
        let table = test_keys::table(keys.load_token(), Some(LogIndex::new(10)));
        test_keys::adopt(keys, &KeyTable { index: LogIndex::new(version), ..table });
    }

    fn data_replica(keys: &Arc<Keystore>, node: &str) -> Replica {
        open_replica(GroupId::CONTROL.next(), Arc::new(ModelEngine::default()), node_keys(keys.clone(), node))
    }

    #[test]
    fn a_count_does_not_claim_a_change_of_keys_while_an_older_batch_is_unwritten() {
        let keys = test_keys::keystore("n1");
        adopt(&keys, 100);
        let replica = data_replica(&keys, "n1");
        let batch = replica.begin_batch().unwrap();
        adopt(&keys, 200);
        assert_eq!((replica.begin_key_scan().begun.get(), replica.follows_node_keys()), (100, false));
        replica.return_tables(batch.finish().tables);
        assert_eq!((replica.begin_key_scan().begun.get(), replica.follows_node_keys()), (200, true));
        assert_eq!(replica.generation_key_version().get(), 100);
    }

    #[test]
    fn a_data_group_that_is_ahead_of_the_control_group_waits() {
        let (ahead, behind) = (test_keys::keystore("n1"), test_keys::keystore("n2"));
        adopt(&ahead, 100);
        let (leader, follower) = (data_replica(&ahead, "n1"), data_replica(&behind, "n2"));
        let payload = leader.keys.payload(leader.group, &Command::Ceiling(TimestampBounds::default()), true);
        let Ok(Payload::Encrypted(entry)) = Payload::split(payload.unwrap()) else { panic!("not encrypted") };
        let open = |group| follower.keys.decrypt(group, &entry);
        let install = || follower.can_write_rows(leader.keys.version());

        assert!(open(follower.group).unwrap_err().waits_for().is_some());
        assert!(
            open(GroupId::CONTROL).unwrap_err().waits_for().is_none(),
            "the control group knows its keys"
        );
        assert!(install().unwrap_err().waits_for().is_some());
        adopt(&behind, 100);
        assert!(open(follower.group).is_ok() && install().is_ok());
    }
}
