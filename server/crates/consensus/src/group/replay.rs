//! Applies the whole log of a stopped member.
//!
//! A running member applies an entry once it is committed. After the loss of a majority, it is unknown which
//! of the last entries were committed. Any of them may have been acknowledged to a client, so a recovery
//! applies all of them.
//!
//! The replay works on a copy of the member's files, because the lost members may come back. In that case, the member
//! continues with its original files, and can still discard entries that were never committed.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use elastickv_engine::SharedEngine;
use elastickv_log::{Log, LogOptions};
use elastickv_sys::clock::SharedClock;
use elastickv_sys::files::SharedFiles;
use elastickv_sys::random::SharedRandom;
use elastickv_sys::task;
use elastickv_types::{GroupId, LogIndex};
use futures_util::stream;
use openraft::storage::{RaftLogReader, RaftStateMachine};

use super::open::{OpenGroupError, StartProgress, check_consistency, log_dir, truncate_conflicting};
use crate::config::GroupConfig;
use crate::log_store::LogStore;
use crate::node_keys::NodeKeys;
use crate::replica::Replica;
use crate::snapshots::{self, Snapshots, SnapshotsError};
use crate::state_machine::StateMachine;

/// The files of one group on a stopped member, and the objects that are needed to open them.
#[derive(Debug)]
pub struct ReplayParts {
    pub group: GroupId,
    /// The directory that contains the log and `snapshots/`.
    pub dir: PathBuf,
    pub engine: SharedEngine,
    pub keys: NodeKeys,
    pub files: SharedFiles,
    pub clock: SharedClock,
    pub random: SharedRandom,
}

#[derive(Debug)]
pub struct GroupReplay {
    log: Log,
    replica: Arc<Replica>,
    snapshots: Arc<Snapshots>,
}

#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error("cannot apply a log entry: {0}")]
    Apply(#[from] io::Error),
    #[error("cannot write the result: {0}")]
    Snapshot(#[from] SnapshotsError),
}

impl GroupReplay {
    pub fn open(parts: ReplayParts) -> Result<Self, OpenGroupError> {
        let ReplayParts { group, dir, engine, keys, files, clock, random } = parts;
        let log_dir = log_dir(&dir);
        let log = Log::open(files.clone(), &log_dir, group, LogOptions::default())?;
        let replica = Arc::new(Replica::open(group, engine, keys, clock)?);
        let snapshots = Snapshots::open(group, &snapshots::dir(&dir), files, random, 0)?;
        check_consistency(&log_dir, &log, &replica, &snapshots)?;
        truncate_conflicting(&log, &replica, &snapshots)?;
        Ok(Self { log, replica, snapshots: Arc::new(snapshots) })
    }

    pub fn progress(&self) -> StartProgress {
        StartProgress(self.replica.clone())
    }

    /// Applies every entry that is missing in the store, and returns the path of a snapshot of the result.
    pub async fn run(self) -> Result<PathBuf, ReplayError> {
        let Self { log, replica, snapshots } = self;
        if let Some(newer) = snapshots.current().filter(|file| file.last() > replica.applied().last) {
            let (from, to) = (snapshots.clone(), replica.clone());
            task::blocking(move || from.install(&to, newer)).await.map_err(io::Error::other)??;
        }
        let mut log_store = LogStore::new(log.clone());
        let mut machine =
            StateMachine::new(replica.clone(), snapshots.clone(), &log_store, &GroupConfig::default());
        let end = LogIndex::after(log.last_id());
        loop {
            let next = LogIndex::after(replica.applied().last);
            let entries = log_store.limited_get_log_entries(next.get(), end.get()).await?;
            if entries.is_empty() {
                break;
            }
            machine.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await?;
        }
        let built =
            task::blocking(move || snapshots.build(&replica, 0)).await.map_err(io::Error::other)??;
        drop(machine);
        log.close().map_err(io::Error::other)?;
        Ok(built.path)
    }
}
