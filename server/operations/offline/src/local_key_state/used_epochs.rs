//! Finds the epochs that a node has used, by reading the headers of its encrypted data.
//!
//! An epoch is a restart counter that is part of every nonce. Neither the cluster nor the sidecar file reliably knows a
//! node's last epoch. The node may encrypt before it registers the epoch, and the sidecar may be lost or old. But the
//! header of each encrypted value names its node and epoch. So this module reads all rows and log entries.

use std::collections::BTreeMap;

use elastickv_crypto::{EnvelopeHeader, Raft, Storage, Usage};
use elastickv_engine::{Direction, KeyRange, LOST_VALUE, SharedEngine};
use elastickv_fsm::{Generation, GroupKeyspaces, Payload};
use elastickv_keyring::Sidecar;
use elastickv_log::{LogEnd, LogError};
use elastickv_mvcc::{RowHeader, RowState};
use elastickv_types::{GroupId, KeyId, LocalEpoch, LogIndex, ShortNodeId};

use super::LocalKeyStateError;
use crate::data_dir::DataDir;

/// Bytes of the log to read at once.
const READ_BYTES: usize = 4 << 20;

/// The epochs that appear in the files of a node.
#[derive(Debug)]
pub struct UsedEpochs {
    node: ShortNodeId,
    /// For each key, the highest epoch of this node that occurs in the node's files.
    pub epochs: BTreeMap<KeyId, LocalEpoch>,
    /// The index of the last log entry of the control group.
    pub last: LogIndex,
}

impl UsedEpochs {
    /// Reads the log of the control group, and its rows if the store is readable.
    pub fn read(
        dir: &DataDir,
        store: Option<(&SharedEngine, Generation)>,
    ) -> Result<Self, LocalKeyStateError> {
        let mut used = Self {
            node: dir.identity().node.full_id().short(),
            epochs: BTreeMap::new(),
            last: LogIndex::default(),
        };
        if let Some((engine, generation)) = store {
            used.scan_rows(engine, GroupId::CONTROL, generation)?;
        }
        used.last = used.scan_log(dir, GroupId::CONTROL)?;
        Ok(used)
    }

    /// Without the keys, only the load mark knows the last epochs.
    pub fn of_hints(dir: &DataDir, sidecar: Option<&Sidecar>) -> Self {
        let keys = sidecar.iter().flat_map(|sidecar| &sidecar.keys);
        Self {
            node: dir.identity().node.full_id().short(),
            epochs: keys.map(|(id, key)| (*id, key.epoch)).collect(),
            last: LogEnd::unverified_last(&*dir.files, &elastickv_datadir::log_dir(&dir.control_dir()))
                .map_or(LogIndex::new(u64::MAX), |last| last.index),
        }
    }

    pub fn scan_rows(
        &mut self,
        engine: &SharedEngine,
        group: GroupId,
        generation: Generation,
    ) -> Result<(), LocalKeyStateError> {
        let keyspaces = GroupKeyspaces::new(group);
        let (view, existing) = (engine.view()?, engine.keyspaces()?);
        for keyspace in [keyspaces.rows(generation), keyspaces.locks(generation)] {
            if !existing.contains(&keyspace) {
                continue;
            }
            for pair in view.range(&keyspace, KeyRange::ALL, Direction::Forward)? {
                let (_, value) = pair?;
                if value == LOST_VALUE {
                    continue;
                }
                let (header, body) = RowHeader::split(value)?;
                if header.state == RowState::Encrypted {
                    self.record::<Storage>(&body);
                }
            }
        }
        Ok(())
    }

    /// Returns the index of the last entry.
    pub fn scan_log(&mut self, dir: &DataDir, group: GroupId) -> Result<LogIndex, LogError> {
        if !dir.files.exists(&elastickv_datadir::log_dir(&dir.group_dir(group))).unwrap_or(false) {
            return Ok(LogIndex::default());
        }
        let log = dir.open_log(group)?;
        let last_index = LogIndex::of(log.last_id());
        let (mut next, end) = (log.first_index(), LogIndex::after(log.last_id()));
        while next < end {
            let entries = log.read(next, end, READ_BYTES)?;
            let Some(last) = entries.last().map(|entry| entry.id.index) else { break };
            for entry in entries {
                if let Ok(Payload::Encrypted(envelope)) = Payload::split(entry.payload) {
                    self.record::<Raft>(&envelope);
                }
            }
            next = last.next();
        }
        log.close().map(|()| last_index)
    }

    /// Invalid envelopes are ignored.
    fn record<U: Usage>(&mut self, bytes: &[u8]) {
        let Ok(header) = EnvelopeHeader::<U>::parse(bytes) else { return };
        let (node, epoch) = header.writer();
        if node == self.node {
            let latest = self.epochs.entry(header.key()).or_insert(epoch);
            *latest = epoch.max(*latest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use elastickv_consensus::NodeKeys;
    use elastickv_fsm::{Command, TimestampBounds};
    use elastickv_log::{Log, LogEntry, LogOptions};
    use elastickv_sys::files::SystemFiles;
    use elastickv_test_support::test_keys;
    use elastickv_types::{FullNodeId, LogId, Term};

    use super::*;
    use crate::data_dir_report::tests::StoppedNode;

    fn encrypted_by(node: &str, group: GroupId) -> LogEntry {
        let keystore = test_keys::keystore(node);
        test_keys::adopt(&keystore, &test_keys::table(keystore.load_token(), None));
        let keys =
            NodeKeys::held(keystore, FullNodeId::of_name(node), Arc::new(|| Some(test_keys::cluster())));
        let payload = keys.payload(group, &Command::Ceiling(TimestampBounds::default()), true);
        LogEntry::new(LogId::new(Term::new(1), LogIndex::default()), payload.unwrap())
    }

    /// The data directory has no store and no keys. The epoch must be read from the envelope header alone.
    #[test]
    fn an_encrypted_entry_reveals_the_epoch_of_its_node() {
        let raft_key = KeyId::from_u32(2).unwrap();
        for group in [GroupId::CONTROL, GroupId::CONTROL.next()] {
            for (node, epochs) in [("n1", [(raft_key, LocalEpoch::ZERO)].into()), ("n2", BTreeMap::new())] {
                let stopped = StoppedNode::new();
                let locked = stopped.lock();
                let dir = elastickv_datadir::log_dir(&locked.group_dir(group));
                SystemFiles.create_dir_all(&locked.group_dir(group)).unwrap();
                let log = Log::open(SystemFiles::shared(), &dir, group, LogOptions::default()).unwrap();
                log.append(vec![encrypted_by(node, group)], Box::new(drop)).unwrap();
                log.close().unwrap();
                let found = locked.local_key_state().unwrap().used_epochs.epochs;
                assert_eq!(found, epochs, "encrypted by {node} in group {group}");
            }
        }
    }
}
