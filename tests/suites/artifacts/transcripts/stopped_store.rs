//! Access to the store of a stopped node.

use std::sync::Arc;

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_engine::{Batch, Engine, LsmEngine, LsmOptions};
use elastickv_fsm::{AppliedState, GroupKeyspaces, StateRecordKey, StoredRequests, read_applied};
use elastickv_mvcc::RowKey;
use elastickv_tests::cluster::{Cluster, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::wait::TIMEOUT;
use elastickv_types::{GroupId, Timestamp};

pub type RowId = (&'static str, u64);

pub struct StoppedStore {
    pub engine: Arc<dyn Engine>,
    pub keyspaces: GroupKeyspaces,
    pub applied: AppliedState,
}

impl StoppedStore {
    pub fn get(&self, (key, ts): RowId) -> Result<Option<Bytes>> {
        let key = RowKey::encode(key.as_bytes(), Timestamp::from_u64(ts));
        Ok(self.engine.view()?.get(&self.rows(), &key)?)
    }

    pub fn put(&self, (key, ts): RowId, value: Option<Bytes>) -> Result<()> {
        let (rows, key) = (self.rows(), RowKey::encode(key.as_bytes(), Timestamp::from_u64(ts)));
        ensure!(self.engine.view()?.get(&rows, &key)?.is_some(), "no such row");
        let mut batch = Batch::default();
        match value {
            Some(value) => batch.put(&rows, key, value),
            None => batch.delete(&rows, key),
        }
        self.write(batch)
    }

    /// Replace a record of the group's state. Returns the previous record.
    pub fn replace_record(&self, key: StateRecordKey, record: Bytes) -> Result<Option<Bytes>> {
        let before = self.engine.view()?.get(self.keyspaces.meta(), &key.encode())?;
        let mut batch = Batch::default();
        batch.put(self.keyspaces.meta(), key.encode(), record);
        self.write(batch)?;
        Ok(before)
    }

    pub fn requests(&self) -> StoredRequests<'_> {
        StoredRequests { keyspaces: &self.keyspaces, generation: self.applied.generation }
    }

    pub fn write(&self, batch: Batch) -> Result<()> {
        self.engine.write(batch)?;
        Ok(self.engine.persist()?)
    }

    fn rows(&self) -> elastickv_engine::KeyspaceName {
        self.keyspaces.rows(self.applied.generation)
    }
}

/// Stop a node, run `action` on its store, and start the node again.
pub async fn while_stopped<T>(
    cluster: &Cluster,
    index: NodeIndex,
    action: impl FnOnce(&StoppedStore) -> Result<T>,
) -> Result<T> {
    cluster.settle(TIMEOUT).await?;
    ensure!(cluster.terminate(index).await?.success());
    let result = {
        let dir = &cluster.node(index).data_dir;
        let options = LsmOptions { files: kek::files_of(dir)?, ..LsmOptions::default() };
        let engine: Arc<dyn Engine> = Arc::new(LsmEngine::open(&dir.join("groups/1/state"), options)?);
        let keyspaces = GroupKeyspaces::new(GroupId::CONTROL);
        let applied = read_applied(&*engine.view()?, &keyspaces)?;
        action(&StoppedStore { engine, keyspaces, applied })?
    };
    cluster.start(index)?;
    cluster.settle(TIMEOUT).await?;
    Ok(result)
}
