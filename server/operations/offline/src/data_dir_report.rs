//! Examines the directory of a stopped node: its key file (sidecar), store, log and free space. Also checks whether the
//! sidecar, the store or the log was restored from an older copy.
//!
//! The store and the log are opened in the same way as when the server starts. This truncates an incomplete entry at
//! the end of the log, and returns the store to its last checkpoint. Nothing else is written.

use std::collections::BTreeSet;
use std::io;

use elastickv_datadir::{OldCopy, StoreLoadMark, new_state_dir};
use elastickv_keyring::{
    DataDirPart, DurableSidecar, ExhaustedEpochPolicy, KeyringError, NodeStart, StoreAndLog,
};
use elastickv_sys::files::DiskSpace;
use elastickv_sys::random::SystemRandom;

use crate::data_dir::DataDir;
use crate::local_key_state::{LocalKeyState, LocalKeyStateError};
use crate::resync::NoStore;

#[derive(Debug)]
pub struct DataDirReport {
    /// `None` if there is no sidecar.
    pub sidecar: Result<Option<DurableSidecar>, KeyringError>,
    /// Backup copies of earlier sidecars.
    pub asides: Vec<String>,
    pub old_copies: io::Result<Vec<OldCopy>>,
    pub own: Result<LocalKeyState, LocalKeyStateError>,
    /// The result of the startup checks on the sidecar, the store and the log. `None` if one of them is unreadable.
    pub start: Option<Result<(), KeyringError>>,
    pub space: io::Result<DiskSpace>,
}

impl DataDir {
    pub fn examine(&self) -> DataDirReport {
        let file = self.sidecar();
        let (sidecar, own) = (file.load(), LocalKeyState::read(self));
        let start = match (&sidecar, &own) {
            (Ok(sidecar), Ok(own)) => Some(self.may_start(sidecar.clone(), own)),
            _ => None,
        };
        let asides = file.asides().unwrap_or_default();
        let old_copies = elastickv_datadir::old_copies(&*self.files, self.path());
        DataDirReport { sidecar, asides, old_copies, own, start, space: self.files.space(self.path()) }
    }

    /// Runs the startup checks of the server, without writing anything.
    fn may_start(&self, sidecar: Option<DurableSidecar>, own: &LocalKeyState) -> Result<(), KeyringError> {
        let log = self.log_load_mark();
        // A store that is readable again has missed the marks that its replacement has received.
        let is_being_replaced = self.files.exists(&new_state_dir(&self.control_dir())).unwrap_or(false);
        let store = own.engine.clone().filter(|_| !is_being_replaced).map(StoreLoadMark::of);
        let store: &dyn DataDirPart = store.as_ref().map_or(&NoStore, |store| store);
        let (store_and_log, random) = (StoreAndLog { store, log: &log }, SystemRandom::shared());
        let (file, exhausted) = (self.sidecar(), ExhaustedEpochPolicy::Refuse);
        NodeStart { file, store_and_log, random, exhausted, replaced: BTreeSet::new() }
            .check(sidecar)
            .map(drop)
    }
}

#[cfg(test)]
pub mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use elastickv_datadir::{Identity, group_dir, log_load_mark_path, state_dir, write_identity};
    use elastickv_engine::{Batch, LsmEngine, LsmOptions, SharedEngine};
    use elastickv_fsm::GroupKeyspaces;
    use elastickv_keyring::{LoadMark, LoadMarkFile, MismatchedParts};
    use elastickv_sys::files::SystemFiles;
    use elastickv_types::{ClusterId, GroupId, LoadToken, StoreId};

    use super::*;
    use crate::StoreProblem;

    /// The data directory of a stopped node.
    pub struct StoppedNode(tempfile::TempDir);

    impl StoppedNode {
        pub fn new() -> Self {
            let stopped = Self(tempfile::tempdir().unwrap());
            let mut identity = Identity::new("n1".parse().unwrap(), StoreId::from_bytes([1; 16]));
            identity.cluster = Some((ClusterId::from_bytes([2; 16]), "demo".parse().unwrap()));
            write_identity(&SystemFiles, stopped.0.path(), &identity).unwrap();
            SystemFiles.create_dir_all(&stopped.group()).unwrap();
            stopped
        }

        pub fn group(&self) -> PathBuf {
            group_dir(self.0.path(), GroupId::CONTROL)
        }

        fn store(&self) -> SharedEngine {
            Arc::new(LsmEngine::open(&state_dir(&self.group()), LsmOptions::default()).unwrap())
        }

        pub fn lock(&self) -> DataDir {
            DataDir::open(SystemFiles::shared(), self.0.path()).unwrap()
        }

        fn store_problem(&self) -> Option<StoreProblem> {
            self.lock().examine().own.unwrap().store_problem
        }
    }

    #[test]
    fn a_damaged_store_is_distinguished_from_one_without_keys() {
        let stopped = StoppedNode::new();
        assert!(matches!(stopped.store_problem(), Some(StoreProblem::Missing { .. })));
        drop(stopped.store());
        assert!(matches!(stopped.store_problem(), Some(StoreProblem::NoKeys)));
        let (store, keyspaces) = (stopped.store(), GroupKeyspaces::new(GroupId::CONTROL));
        store.create_keyspace(keyspaces.meta()).unwrap();
        let mut batch = Batch::default();
        batch.put(keyspaces.meta(), &b"applied"[..], b"nonsense".to_vec());
        store.write(batch).unwrap();
        store.persist().unwrap();
        drop(store);
        assert!(matches!(stopped.store_problem(), Some(StoreProblem::Unreadable(_))));
    }

    #[test]
    fn mismatched_load_marks_give_the_same_error_as_at_startup() {
        let stopped = StoppedNode::new();
        let mark = |token| LoadMark::Settled { token: LoadToken::new(token) }.into();
        let log = LoadMarkFile::at(SystemFiles::shared(), log_load_mark_path(&stopped.group()));
        StoreLoadMark::of(stopped.store()).write(mark(7)).unwrap();
        log.write(mark(7)).unwrap();
        assert_eq!(stopped.lock().examine().start, Some(Ok(())));
        log.write(mark(6)).unwrap();
        let rolled_back = KeyringError::PartsRolledBack { parts: MismatchedParts::StoreAndLog };
        assert_eq!(stopped.lock().examine().start, Some(Err(rolled_back)));
    }
}
