//! Recreates a node's key file (the sidecar).

use std::collections::BTreeMap;

use elastickv_datadir::StoreLoadMark;
use elastickv_keyring::{
    DataDirPart, DataDirPartError, KeyringError, LoadRecord, ResyncedSidecar, SidecarResync, StoreAndLog,
};
use elastickv_sys::random::SharedRandom;
use elastickv_types::{KeyId, LocalEpoch};

use crate::data_dir::DataDir;
use crate::local_key_state::{LocalKeyState, LocalKeyStateError, ReplicatedKeyTable};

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

    /// Recreates the sidecar from the node's own key table. If the node has no table, this method uses the leader's
    /// table. If `leader` is given, the new epochs are at least as high as the epochs that the leader knows.
    pub fn resync(
        &self,
        own: &LocalKeyState,
        leader: Option<(ReplicatedKeyTable, BTreeMap<KeyId, LocalEpoch>)>,
        random: SharedRandom,
    ) -> Result<ResyncedSidecar, ResyncError> {
        let (of_leader, registered) = leader.unzip();
        let replicated = own.key_table().map(|(found, _)| found.clone()).or(of_leader);
        let Some(ReplicatedKeyTable { table, cutovers }) = replicated else {
            let reason = own.store_problem.as_ref().map(ToString::to_string).unwrap_or_default();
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
        Ok(SidecarResync { file, store_and_log, random, table, cutovers, until, used, registered }.run()?)
    }
}
