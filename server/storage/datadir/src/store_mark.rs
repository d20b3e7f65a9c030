//! The load mark of the state store: the record that identifies the last start of the node. The mark has its own
//! keyspace. So snapshots do not contain the mark, and installing a snapshot does not replace it.

use std::io;

use bytes::Bytes;
use elastickv_engine::{Batch, EngineError, KeyspaceName, SharedEngine};
use elastickv_keyring::{DataDirPart, DataDirPartError, LoadRecord};

const KEYSPACE: &str = "node.load";
const KEY: &[u8] = b"load";

#[derive(Debug)]
pub struct StoreLoadMark {
    engine: SharedEngine,
    keyspace: KeyspaceName,
}

impl StoreLoadMark {
    pub fn of(engine: SharedEngine) -> Self {
        let keyspace = KeyspaceName::new(KEYSPACE).expect("the keyspace name is valid");
        Self { engine, keyspace }
    }

    /// A store without a mark fits any start. Call this for a store whose replacement has received the later marks.
    pub fn clear(&self) -> Result<(), EngineError> {
        self.engine.drop_keyspace(&self.keyspace)
    }

    fn get_record(&self) -> Result<Option<Bytes>, EngineError> {
        if !self.engine.keyspaces()?.contains(&self.keyspace) {
            return Ok(None);
        }
        self.engine.view()?.get(&self.keyspace, KEY)
    }

    fn put_record(&self, record: LoadRecord) -> Result<(), EngineError> {
        self.engine.create_keyspace(&self.keyspace)?;
        let mut batch = Batch::default();
        batch.put(&self.keyspace, KEY, record.encode().to_vec());
        self.engine.write(batch)?;
        self.engine.persist()
    }
}

fn part_error(error: EngineError) -> DataDirPartError {
    match error {
        EngineError::Full { .. } => io::Error::new(io::ErrorKind::StorageFull, error).into(),
        other => other.into(),
    }
}

impl DataDirPart for StoreLoadMark {
    fn read(&self) -> Result<Option<LoadRecord>, DataDirPartError> {
        let stored = self.get_record().map_err(part_error)?;
        Ok(stored.map(|bytes| LoadRecord::decode(&bytes)).transpose()?)
    }

    fn write(&self, record: LoadRecord) -> Result<(), DataDirPartError> {
        self.put_record(record).map_err(part_error)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use elastickv_engine::{LsmEngine, LsmOptions};
    use elastickv_keyring::LoadMark;
    use elastickv_types::{LoadToken, LocalEpoch};

    use super::*;

    #[test]
    fn the_load_mark_survives_reopening_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let mark = LoadMark::Starting { token: LoadToken::new(2), previous: Some(LoadToken::new(1)) };
        let record = LoadRecord { mark, reached: Some(LocalEpoch::new(9)) };
        let open = || {
            let engine = LsmEngine::open(dir.path(), LsmOptions::default()).unwrap();
            StoreLoadMark::of(Arc::new(engine))
        };
        let store = open();
        assert_eq!(store.read().unwrap(), None);
        store.write(record).unwrap();
        assert_eq!(store.read().unwrap(), Some(record));
        drop(store);
        assert_eq!(open().read().unwrap(), Some(record));
    }
}
