//! Recreates a node's key file (the sidecar).

use std::collections::BTreeMap;

use elastickv_datadir::StoreLoadMark;
use elastickv_keyring::{
    DataDirPart, DataDirPartError, KeyHints, KeyringError, LoadRecord, ResyncedSidecar, SidecarResync,
    StoreAndLog,
};
use elastickv_sys::random::SharedRandom;
use elastickv_types::{KeyId, LocalEpoch};

use crate::data_dir::DataDir;
use crate::local_key_state::{KeyTableSource, LocalKeyState, LocalKeyStateError, ReplicatedKeyTable};

#[derive(Debug, thiserror::Error)]
pub enum ResyncError {
    /// Neither the node's files nor a leader could provide the list of keys.
    #[error("cannot read the local state of the node: {reason}")]
    NoKeyTable { reason: String },
    #[error(transparent)]
    LocalKeyState(#[from] LocalKeyStateError),
    #[error(transparent)]
    Keyring(#[from] KeyringError),
}

/// A placeholder for a missing store. The server rebuilds the store at startup.
pub(crate) struct NoStore;

impl DataDirPart for NoStore {
    fn read(&self) -> Result<Option<LoadRecord>, DataDirPartError> {
        Ok(None)
    }

    fn write(&self, _: LoadRecord) -> Result<(), DataDirPartError> {
        Err("there is no store".into())
    }
}

impl DataDir {
    pub fn local_key_state(&self) -> Result<LocalKeyState, ResyncError> {
        Ok(LocalKeyState::read(self)?)
    }

    /// Recreates the sidecar from the node's own key table, and returns the source of that table. If the node cannot read
    /// its table, this method uses the leader's. If `leader` is given, the new epochs are at least as high as the epochs
    /// that the leader knows.
    pub fn resync(
        &self,
        own: &LocalKeyState,
        leader: Option<(ReplicatedKeyTable, BTreeMap<KeyId, LocalEpoch>)>,
        random: SharedRandom,
    ) -> Result<(ResyncedSidecar, KeyTableSource), ResyncError> {
        let (of_leader, registered) = leader.unzip();
        // After a crash, the store may be behind the hints. Without the store, the hints may lack the last change.
        let hints = KeyHints::read(&*self.files, self.path()).map_err(LocalKeyStateError::from)?;
        let hinted =
            hints.and_then(|hints| hints.sidecar).map(|sidecar| ((&sidecar).into(), KeyTableSource::Hints));
        let stored = own.key_table().filter(|(_, source)| *source != KeyTableSource::Hints).cloned();
        let of_leader = of_leader.filter(|_| stored.is_none()).map(|table| (table, KeyTableSource::Leader));
        let newest =
            [of_leader, hinted, stored].into_iter().flatten().max_by_key(|(found, _)| found.table.index);
        let Some((ReplicatedKeyTable { table, cutovers }, source)) = newest else {
            let reason = own.store_problem.as_ref().map_or_default(ToString::to_string);
            return Err(ResyncError::NoKeyTable { reason });
        };
        let (used, registered) = (own.used_epochs.epochs.clone(), registered.unwrap_or_default());
        let until = own.used_epochs.last.max(table.index);
        let log = self.log_load_mark();
        let store = own.engine.clone().map(StoreLoadMark::of);
        let store: &dyn DataDirPart = store.as_ref().map_or(&NoStore, |store| store);
        let store_and_log = StoreAndLog { store, log: &log };
        let file = self.sidecar();
        file.probe()?;
        Ok((
            SidecarResync { file, store_and_log, random, table, cutovers, until, used, registered }.run()?,
            source,
        ))
    }
}
