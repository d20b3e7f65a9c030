//! Reads the keys of a cluster from the files of one node. The keys come from the store. If the store has no keys, they
//! come from the last snapshot. If these files are encrypted and the KEK is missing, they come from the key hints.

mod used_epochs;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use elastickv_consensus::{NodeKeysError, StoredGroup, differing_cutovers, key_table};
use elastickv_datadir::{new_state_dir, state_dir};
use elastickv_engine::{EngineError, LsmEngine, LsmOptions, SharedEngine};
use elastickv_fsm::{GroupState, PerformError};
use elastickv_keyring::{KeyTable, Sidecar};
use elastickv_log::LogError;
use elastickv_mvcc::RowError;
use elastickv_types::{ClusterId, FullNodeId, GroupId, LogIndex};

use crate::data_dir::DataDir;
use used_epochs::UsedEpochs;

/// The part of a sidecar that comes from the replicated state.
#[derive(Clone, Debug)]
pub struct ReplicatedKeyTable {
    pub table: KeyTable,
    /// For each group with an encrypted log, the index at which encryption began.
    pub cutovers: BTreeMap<GroupId, LogIndex>,
}

impl ReplicatedKeyTable {
    /// Returns the cluster's keys, with the epochs that `node` has registered. `None` if the cluster has no keys yet.
    pub(crate) fn of(
        state: &GroupState,
        cluster: ClusterId,
        node: FullNodeId,
    ) -> Result<Option<Self>, NodeKeysError> {
        let cutovers = state.raft.cutover.map(|at| (GroupId::CONTROL, at)).into_iter().collect();
        Ok(key_table(state, cluster, node)?.map(|table| Self { table, cutovers }))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyTableSource {
    Store,
    Snapshot,
    Hints,
    Leader,
}

/// The key state that could be read from a data directory.
#[derive(Debug)]
pub struct LocalKeyState {
    pub(crate) engine: Option<SharedEngine>,
    replicated: Option<(ReplicatedKeyTable, KeyTableSource)>,
    /// Why no keys were found.
    pub store_problem: Option<StoreProblem>,
    pub(crate) used_epochs: UsedEpochs,
    /// Describes how the store contradicts the rest of the directory. The server does not start if this is set.
    pub contradiction: Option<String>,
    /// The data groups whose stores cannot be read.
    pub data_group_problems: BTreeMap<GroupId, StoreProblem>,
    /// One file of each store that has damaged files.
    pub damaged_files: Vec<PathBuf>,
}

/// Why a store does not provide keys.
#[derive(Debug, thiserror::Error)]
pub enum StoreProblem {
    /// The store is intact, but the cluster never had keys.
    #[error("it contains no keys")]
    NoKeys,
    #[error("it is encrypted, and its keys are not unwrapped")]
    Encrypted,
    #[error("{} does not exist", dir.display())]
    Missing { dir: PathBuf },
    /// The store cannot be opened. At its next start, the server builds a new store beside it.
    #[error(transparent)]
    Unopenable(EngineError),
    /// The store opens, but its data is damaged. The server does not start with this store.
    #[error(transparent)]
    Unreadable(PerformError),
}

#[derive(Debug, thiserror::Error)]
pub enum LocalKeyStateError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Stored(#[from] PerformError),
    #[error(transparent)]
    Key(#[from] NodeKeysError),
    #[error(transparent)]
    Row(#[from] RowError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

impl LocalKeyStateError {
    /// Whether the cause is damaged data. The other causes are a full disk or an inaccessible file.
    pub fn is_damage(&self) -> bool {
        match self {
            LocalKeyStateError::Log(error) => !matches!(error, LogError::Io { .. } | LogError::Full { .. }),
            LocalKeyStateError::Engine(error)
            | LocalKeyStateError::Stored(PerformError::Engine(error))
            | LocalKeyStateError::Row(RowError::Engine(error)) => matches!(error, EngineError::Fault { .. }),
            LocalKeyStateError::Stored(_) | LocalKeyStateError::Row(_) | LocalKeyStateError::Key(_) => true,
            LocalKeyStateError::Io(_) => false,
        }
    }
}

impl From<&Sidecar> for ReplicatedKeyTable {
    fn from(sidecar: &Sidecar) -> Self {
        Self { table: sidecar.key_table(), cutovers: sidecar.raft_cutovers.clone() }
    }
}

impl LocalKeyState {
    /// Reads the state. A store that cannot be opened is not an error, because the server rebuilds it at startup.
    pub(crate) fn read(dir: &DataDir) -> Result<Self, LocalKeyStateError> {
        if let Some(encrypted) = dir.unreadable() {
            return Ok(Self::of_hints(dir, encrypted.hints.sidecar.as_ref()));
        }
        let mut state = Self::read_control_group(dir)?;
        state.damaged_files.extend(state.engine.as_ref().and_then(|engine| engine.damage().last_file));
        for group in dir.data_groups()? {
            state.used_epochs.scan_log(dir, group)?;
            let problem = state.read_data_group(dir, group)?;
            state.data_group_problems.extend(problem.map(|problem| (group, problem)));
        }
        Ok(state)
    }

    fn of_hints(dir: &DataDir, sidecar: Option<&Sidecar>) -> Self {
        Self {
            engine: None,
            replicated: sidecar.map(|sidecar| (sidecar.into(), KeyTableSource::Hints)),
            store_problem: Some(StoreProblem::Encrypted),
            used_epochs: UsedEpochs::of_hints(dir, sidecar),
            contradiction: None,
            data_group_problems: BTreeMap::new(),
            damaged_files: Vec::new(),
        }
    }

    fn read_data_group(
        &mut self,
        dir: &DataDir,
        group: GroupId,
    ) -> Result<Option<StoreProblem>, LocalKeyStateError> {
        let (engine, problem) = open_store_or_replacement(dir, group)?;
        let Some(engine) = engine else { return Ok(problem) };
        let applied = match StoredGroup::read(group, &engine, &dir.files, &dir.group_dir(group)) {
            Ok(stored) => stored.applied,
            Err(error @ PerformError::Engine(_)) => return Err(error.into()),
            Err(error) => return Ok(Some(StoreProblem::Unreadable(error))),
        };
        self.used_epochs.scan_rows(&engine, group, applied.generation)?;
        self.damaged_files.extend(engine.damage().last_file);
        Ok(problem)
    }

    fn read_control_group(dir: &DataDir) -> Result<Self, LocalKeyStateError> {
        let without_store = |engine, store_problem| {
            let used_epochs = UsedEpochs::read(dir, None)?;
            Ok(Self {
                engine,
                replicated: Default::default(),
                store_problem,
                used_epochs,
                contradiction: Default::default(),
                data_group_problems: Default::default(),
                damaged_files: Vec::new(),
            })
        };
        let (engine, problem) = open_store_or_replacement(dir, GroupId::CONTROL)?;
        let Some(engine) = engine else { return without_store(None, problem) };
        let stored = match StoredGroup::read(GroupId::CONTROL, &engine, &dir.files, &dir.control_dir()) {
            Ok(stored) => stored,
            Err(error @ PerformError::Engine(_)) => return Err(error.into()),
            Err(error) => return without_store(Some(engine), Some(StoreProblem::Unreadable(error))),
        };
        let keys_in = |state| ReplicatedKeyTable::of(state, dir.cluster(), dir.identity().node.full_id());
        let replicated = match (keys_in(&stored.applied.state)?, &stored.snapshot) {
            (Some(keys), _) => Some((keys, KeyTableSource::Store)),
            (None, Some(head)) => keys_in(&head.applied.state)?.map(|keys| (keys, KeyTableSource::Snapshot)),
            (None, None) => None,
        };
        let store_problem = problem.or(replicated.is_none().then_some(StoreProblem::NoKeys));
        let used_epochs = UsedEpochs::read(dir, Some((&engine, stored.applied.generation)))?;
        let (contradiction, data_group_problems) = (contradiction(dir, &stored), BTreeMap::new());
        Ok(Self {
            engine: Some(engine),
            replicated,
            store_problem,
            used_epochs,
            contradiction,
            data_group_problems,
            damaged_files: Vec::new(),
        })
    }

    pub fn key_table(&self) -> Option<&(ReplicatedKeyTable, KeyTableSource)> {
        self.replicated.as_ref()
    }
}

fn contradiction(dir: &DataDir, stored: &StoredGroup) -> Option<String> {
    let (name, own) = (&dir.identity().node, dir.identity().store);
    match stored.membership.by_name(name).map(|member| member.store_id) {
        Some(listed) if listed != own => Some(format!(
            "the membership lists {name} with store {listed}, but this directory is store {own}"
        )),
        _ => differing_cutovers(&stored.applied.state, &stored.snapshot.as_ref()?.applied.state),
    }
}

/// Opens the store that the server would use. If that is an unfinished replacement or none, the problem says why.
fn open_store_or_replacement(
    dir: &DataDir,
    group: GroupId,
) -> Result<(Option<SharedEngine>, Option<StoreProblem>), LocalKeyStateError> {
    let group_dir = dir.group_dir(group);
    Ok(match open_store(dir, state_dir(&group_dir))? {
        Ok(engine) => (Some(engine), None),
        Err(problem) => (open_store(dir, new_state_dir(&group_dir))?.ok(), Some(problem)),
    })
}

fn open_store(
    dir: &DataDir,
    state: PathBuf,
) -> Result<Result<SharedEngine, StoreProblem>, LocalKeyStateError> {
    if !dir.files.exists(&state)? {
        return Ok(Err(StoreProblem::Missing { dir: state }));
    }
    let options = LsmOptions { files: dir.files.clone(), ..LsmOptions::default() };
    match LsmEngine::open(&state, options) {
        Ok(engine) => Ok(Ok(Arc::new(engine))),
        Err(error @ EngineError::Unopenable { .. }) => Ok(Err(StoreProblem::Unopenable(error))),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_does_not_count_as_damage() {
        let full = LogError::Full { dir: PathBuf::new(), needed: 1 };
        assert!(!LocalKeyStateError::from(full).is_damage());
        assert!(LocalKeyStateError::from(RowError::ShortRow { len: 8 }).is_damage());
    }
}
