//! Installs a snapshot. The rows go into new keyspaces (a new *generation*), and the replica then switches to them.

use elastickv_engine::{Batch, KeyValue, KeyspaceName};
use elastickv_fsm::{
    AppliedState, SnapshotReader, SnapshotSection, StoredRequests, StoredTransactions, read_tables,
};
use elastickv_mvcc::RowError;
use elastickv_sys::{failpoint, task};
use elastickv_types::LogIndex;

use super::{SnapshotError, SnapshotFile, Snapshots};
use crate::replica::{GroupWaitReason, Replica};

/// Approximate size of a batch of rows.
const BATCH_BYTES: usize = 4 << 20;
const RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);

impl Snapshots {
    /// Replaces the state of the group with a snapshot. First copies the keys of the snapshot into the keystore, so
    /// that the rows can be stored encrypted.
    ///
    /// If the installation fails before the switch to the new generation, the old state is intact. The node removes the
    /// unfinished generation when it restarts. If the installation fails later, the store has either the new state or
    /// the old state. A node with the old state installs the snapshot again when it restarts.
    pub fn install(&self, replica: &Replica, file: SnapshotFile) -> Result<(), SnapshotError> {
        let key_version = if file.has_rows() {
            self.fill(replica, &file)?
        } else {
            file.filled_at.ok_or(SnapshotError::Replaced)?
        };
        wait_for_disk(replica, || replica.engine.persist())?;
        failpoint!(SnapshotFilled);
        self.switch(replica, file, key_version)
    }

    /// Writes the content of the file to the next generation. Returns the key version of the node before that.
    pub(super) fn fill(&self, replica: &Replica, file: &SnapshotFile) -> Result<LogIndex, SnapshotError> {
        // The next step may remove old keys from the sidecar. So rows that were re-encrypted must be durable first.
        wait_for_disk(replica, || replica.engine.persist())?;
        replica.adopt_keys(&file.head.applied.state)?;
        failpoint!(SnapshotKeysAdopted);
        if replica.is_data_group() {
            let lacks_key = || replica.can_write_rows(file.head.keyring_version).err()?.waits_for();
            wait_for_key(replica, || lacks_key().map_or(Ok(()), |key| Err(key.into())))?;
        }
        let key_version = replica.node_key_version();
        let next = replica.applied().generation.next();
        let (rows, locks) = (replica.keyspaces.rows(next), replica.keyspaces.locks(next));
        wait_for_disk(replica, || replica.drop_other_generations())?;
        for keyspace in [&rows, &locks] {
            wait_for_disk(replica, || replica.engine.create_keyspace(keyspace))?;
        }
        let mut reader = SnapshotReader::open(&*self.files, &file.path, self.group)?;
        let mut batch = Batch::default();
        let keyspaces = &replica.keyspaces;
        let requests = StoredRequests { keyspaces, generation: next };
        let transactions = StoredTransactions { keyspaces, generation: next };
        while let Some(section) = reader.next_section()? {
            match section {
                SnapshotSection::Requests(found) => {
                    found.iter().for_each(|(request, first)| requests.put(&mut batch, request, *first));
                }
                SnapshotSection::Transactions(found) => {
                    found.iter().for_each(|(start, outcome)| transactions.put(&mut batch, *start, *outcome));
                }
                SnapshotSection::Locks(found) => put_rows(replica, &locks, found, &mut batch)?,
                SnapshotSection::Rows(found) => put_rows(replica, &rows, found, &mut batch)?,
            }
            if batch.bytes() >= BATCH_BYTES {
                write(replica, std::mem::take(&mut batch))?;
            }
        }
        write(replica, batch)?;
        Ok(key_version)
    }

    fn switch(
        &self,
        replica: &Replica,
        file: SnapshotFile,
        key_version: LogIndex,
    ) -> Result<(), SnapshotError> {
        let next = replica.applied().generation.next();
        let tables =
            wait_for_disk(replica, || read_tables(&*replica.engine.view()?, &replica.keyspaces, next))?;
        let head = file.head.clone();
        let applied = AppliedState { generation: next, ..head.applied.clone() };
        // At startup, a store that is ahead of the log is accepted only if the snapshot exists. The switch below can
        // put the store ahead of the log. So the snapshot must be kept from now on, even if a later step fails.
        self.make_current(file)?;
        // Garbage collection and rewrites must not run during the switch.
        let latch = replica.latch.hold();
        wait_for_disk(replica, || replica.switch(applied.clone(), head.membership.clone(), tables.clone()))?;
        replica.begin_generation(key_version);
        failpoint!(SnapshotSwitched);
        wait_for_disk(replica, || replica.engine.persist())?;
        failpoint!(SnapshotDurable);
        wait_for_disk(replica, || replica.drop_other_generations())?;
        drop(latch);
        Ok(())
    }
}

/// Adds streamed rows to the next generation.
pub(super) fn add_rows(replica: &Replica, rows: Vec<KeyValue>) -> Result<(), SnapshotError> {
    let mut batch = Batch::default();
    put_rows(replica, &replica.keyspaces.rows(replica.applied().generation.next()), rows, &mut batch)?;
    Ok(replica.engine.write(batch)?)
}

fn put_rows(
    replica: &Replica,
    keyspace: &KeyspaceName,
    rows: impl IntoIterator<Item = KeyValue>,
    batch: &mut Batch,
) -> Result<(), RowError> {
    for (key, value) in rows {
        let value = replica.own_value_if_lost(&key, value);
        let value = wait_for_key(replica, || replica.cipher.prepare_incoming(&key, value.clone()))?;
        batch.put(keyspace, key, value);
    }
    Ok(())
}

/// Retries while a key is missing, and reports the wait in the status.
fn wait_for_key<T>(replica: &Replica, attempt: impl Fn() -> Result<T, RowError>) -> Result<T, RowError> {
    let mut waited = false;
    loop {
        let done = attempt();
        match done.as_ref().err().and_then(RowError::waits_for) {
            Some(key) => replica.set_waiting(Some(GroupWaitReason::Key(key))),
            None if waited => {
                replica.set_waiting(None);
                return done;
            }
            None => return done,
        }
        waited = true;
        task::sleep_blocking(RETRY_INTERVAL);
    }
}

fn write(replica: &Replica, batch: Batch) -> Result<(), SnapshotError> {
    wait_for_disk(replica, || replica.engine.write(batch.clone()))
}

/// Retries while the disk is full or the store is unreadable, and reports the wait in the status. Blocks the thread.
fn wait_for_disk<T, E: Into<SnapshotError>>(
    replica: &Replica,
    attempt: impl Fn() -> Result<T, E>,
) -> Result<T, SnapshotError> {
    loop {
        let result = attempt().map_err(E::into);
        let reason = match &result {
            Err(SnapshotError::Engine(error)) => GroupWaitReason::of_engine(error),
            Err(SnapshotError::Perform(error)) => GroupWaitReason::of(error),
            _ => None,
        };
        replica.set_waiting(reason);
        let Some(reason) = reason else { return result };
        task::sleep_blocking(reason.retry_interval());
    }
}
