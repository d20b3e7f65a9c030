//! Recovery from a lost majority: creates a new cluster from the data of one stopped member.
//!
//! ```text
//! DIR/recovering/copy      a copy of the files of the stopped member (the survivor); the log is applied here
//! DIR/recovering/backup    a backup of the result
//! DIR                      the new data directory, restored from that backup
//! ```
//!
//! Applying the log encrypts rows with the keys of the lost cluster, so it needs fresh nonces. The recovery therefore
//! takes a new *epoch*, the restart counter in each nonce. It first records this epoch in the survivor's key file (the
//! sidecar). So no nonce repeats, even if the survivor starts again or is used for a second recovery. Nothing else in
//! the survivor's directory changes.
//!
//! The control group must own all keys. If data groups own keys, one member has only a part of the data.
//!
//! Each recovery generates a new cluster id. The new cluster therefore cannot communicate with members of the
//! lost cluster, or with the clusters of other recoveries.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{
    GroupReplay, GroupWaitReason, Membership, NodeKeys, OpenGroupError, ReplayError, ReplayParts,
    ReplayedState, StartProgress, StoredGroup,
};
use elastickv_crypto::WrapContext;
use elastickv_datadir::{StoreLoadMark, identity_path, log_dir, log_load_mark_path, state_dir};
use elastickv_engine::SharedEngine;
use elastickv_fsm::{EncryptionWriter, PerformError, Rejection, WriterRegistryRow};
use elastickv_kek::Kek;
use elastickv_keyring::{ExhaustedEpochPolicy, KeyringError, Keystore, NodeStart, SIDECAR_DIR, StoreAndLog};
use elastickv_log::LogError;
use elastickv_sys::clock::SystemClock;
use elastickv_sys::dir_tree;
use elastickv_sys::random::SharedRandom;
use elastickv_types::{ClusterId, GroupId, LogId, Timestamp};

use crate::backup::{
    Backup, BackupError, BackupPart, BackupPlan, EmptyDir, RekeyError, RestoreSummary, RestoredNode,
    UnfinishedBackup, io_at, kek_deadline,
};
use crate::data_dir::DataDir;
use crate::local_key_state::{LocalKeyStateError, StoreProblem, open_store};
use crate::{ProgressCounter, RateLimiter};

/// Directory of the snapshots in a group's directory.
const SNAPSHOTS_DIR: &str = "snapshots";
/// How long the log replay may wait for a key after all keys are unwrapped.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("cannot open the store of {}: {problem}", dir.display())]
    Store { dir: PathBuf, problem: StoreProblem },
    #[error(transparent)]
    LocalKeyState(#[from] LocalKeyStateError),
    #[error("log and store do not match: {0}")]
    Open(#[from] OpenGroupError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error(transparent)]
    Keyring(#[from] KeyringError),
    #[error(
        "the chosen member is not registered as a writer under the active storage key, so it cannot encrypt \
         rows"
    )]
    NotRegistered,
    /// The epochs that the member has used are unknown, so a recovery could reuse an epoch.
    #[error("{} has no sidecar, but its cluster has keys", dir.display())]
    SidecarMissing { dir: PathBuf },
    /// The sidecar is outdated, so a recovery would reuse an epoch.
    #[error("the log or the last snapshot contains a later start than the sidecar: {0}")]
    LaterStart(Rejection),
    #[error(
        "the data of this cluster is distributed over several Raft groups, and a recovery can use only the control \
         group"
    )]
    Distributed,
    #[error(transparent)]
    Rekey(#[from] RekeyError),
}

impl From<BackupError> for RecoverError {
    fn from(error: BackupError) -> Self {
        match error {
            // The log has moved ranges out of the control group.
            BackupError::RangesMissing { .. } => Self::Distributed,
            error => RekeyError::from(error).into(),
        }
    }
}

impl From<PerformError> for RecoverError {
    fn from(error: PerformError) -> Self {
        LocalKeyStateError::from(error).into()
    }
}

impl From<LogError> for RecoverError {
    fn from(error: LogError) -> Self {
        LocalKeyStateError::from(error).into()
    }
}

/// A stopped member of a cluster that has lost its majority.
#[derive(Debug)]
pub struct Survivor {
    pub dir: DataDir,
    /// The last log entry. Recover from the survivor with the highest value, because it misses the fewest commits.
    pub last: Option<LogId>,
    pub applied: Option<LogId>,
    /// Timestamp of the newest applied write.
    pub last_write: Timestamp,
    pub membership: Membership,
    /// Whether the cluster has data keys. If so, a recovery needs the KEK.
    pub has_keys: bool,
}

impl Survivor {
    /// Reads how far the log and the store of a member have advanced.
    pub fn read(dir: DataDir) -> Result<Self, RecoverError> {
        let engine = require_store(&dir)?;
        let stored = StoredGroup::read(GroupId::CONTROL, &engine, &dir.files, &dir.control_dir())?;
        drop(engine);
        // Keys never return to the control group. The end of the log is checked after it has been applied.
        if !stored.applied.state.ownership.owned.is_all() {
            return Err(RecoverError::Distributed);
        }
        let log = dir.open_log(GroupId::CONTROL)?;
        let (applied, last_write) = (stored.applied.last, stored.applied.state.last_commit_ts);
        let snapshot = stored.snapshot.as_ref().and_then(|head| head.applied.last);
        // If the log contradicts a received snapshot, ignore the log. A recovery would discard its entries.
        let last = match applied.max(snapshot) {
            Some(known) if log.id_at(known.index) != Some(known) => Some(known),
            _ => log.last_id(),
        };
        // An empty store has no keys or members. In that case, read them from the log.
        let known = match applied {
            Some(_) => ReplayedState { control: stored.applied.state.control, membership: stored.membership },
            None => stored.replay_log(&log, &[])?,
        };
        log.close()?;
        let has_keys = dir.sidecar().load()?.is_some();
        let knows_keys = known.control.is_some_and(|control| control.stage.bootstrap().is_some());
        if knows_keys && !has_keys {
            return Err(RecoverError::SidecarMissing { dir: dir.path().to_owned() });
        }
        Ok(Self { dir, last, applied, last_write, membership: known.membership, has_keys })
    }

    /// Creates the data directory for the first node of a new cluster, with all data of this member. Blocks
    /// until the directory is complete. `taken_at` is the current time, formatted for the manifest.
    pub fn recover(
        &self,
        target: EmptyDir,
        node: &RestoredNode,
        kek: Option<&Kek>,
        taken_at: String,
        random: &SharedRandom,
        progress: &ProgressCounter,
    ) -> Result<RestoreSummary, RecoverError> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(LocalKeyStateError::from)?;
        let recovered: Result<RestoreSummary, RecoverError> = runtime.block_on(async {
            let work = target.begin_recovery(node, random)?;
            let copy = self.copy(&work.join("copy"), progress)?;
            let snapshot = self.replay(&copy, kek, random).await?;
            let backup = work.join("backup");
            let partial = UnfinishedBackup::create(self.dir.files.clone(), &backup, self.plan(taken_at))?;
            partial.adopt_snapshot(&snapshot)?;
            self.dir.files.remove_dir_all(copy.path()).map_err(io_at(copy.path()))?;
            let (_, counts) = partial.finish(RateLimiter::unlimited(), progress)?;
            let verified = Backup::open(self.dir.files.clone(), &backup)?.assume_verified(counts)?;
            let cluster = ClusterId::from_random(random.bytes16());
            let rekeyed = verified.rekey(kek, cluster, &**random).await?;
            Ok(target.restore(&verified, rekeyed, node, random, RateLimiter::unlimited(), progress)?)
        });
        // Do not wait for the threads of the runtime. After an error, a thread that installs a snapshot may wait for a
        // key forever.
        runtime.shutdown_background();
        recovered
    }

    fn plan(&self, taken_at: String) -> BackupPlan {
        let (cluster_id, cluster_name) = (self.dir.cluster(), self.dir.cluster_name().clone());
        // The snapshot is not transferred, so no checksum is needed.
        let part = BackupPart {
            group_id: GroupId::CONTROL,
            snapshot_id: [0; 16],
            bytes: 0,
            crc32c: 0,
            node_name: None,
        };
        let node_name = self.dir.identity().node.clone();
        BackupPlan { cluster_id, cluster_name, node_name, taken_at, read_ts: None, parts: vec![part] }
    }

    /// Copies the files that this member would use at startup.
    fn copy(&self, to: &Path, progress: &ProgressCounter) -> Result<DataDir, RecoverError> {
        let (from, group) = (self.dir.path(), self.dir.control_dir());
        let parts = [
            identity_path(from),
            from.join(SIDECAR_DIR),
            log_dir(&group),
            log_load_mark_path(&group),
            state_dir(&group),
            group.join(SNAPSHOTS_DIR),
        ];
        let parts: Vec<PathBuf> = parts.into_iter().filter(|part| part.exists()).collect();
        let failed = |dir_tree::TreeError { path, error }| BackupError::Io { path, error };
        for part in &parts {
            progress.add_total(dir_tree::size(part).map_err(failed)?);
        }
        for part in &parts {
            let to = to.join(part.strip_prefix(from).unwrap_or(part));
            dir_tree::copy(part, &to, &|bytes| progress.add_done(bytes)).map_err(failed)?;
        }
        Ok(DataDir::open(self.dir.files.clone(), to).map_err(BackupError::from)?)
    }

    /// Applies the whole log in the copy and returns the path of a snapshot of the result.
    async fn replay(
        &self,
        copy: &DataDir,
        kek: Option<&Kek>,
        random: &SharedRandom,
    ) -> Result<PathBuf, RecoverError> {
        let engine = require_store(copy)?;
        let Some(kek) = kek else {
            return Ok(open_replay(copy, engine, NodeKeys::none(), random)?.run().await?);
        };
        let replayed = replayed_state(copy, &engine, kek).await?;
        // Record the epoch in the survivor's own directory first, so that a later restart or recovery skips
        // this epoch. The copy then gets the same epoch.
        drop(begin_load(&self.dir, &require_store(&self.dir)?, &replayed, random)?);
        let keystore = begin_load(copy, &engine, &replayed, random)?;
        let (me, cluster) = (copy.identity().node.full_id(), copy.cluster());
        // The node may have run without compression, and its directory does not record that.
        let keys = NodeKeys::held(keystore.clone(), me, Arc::new(move || Some(cluster)))
            .with_compression(elastickv_crypto::Compression::Never);
        let replay = open_replay(copy, engine, keys, random)?;
        let progress = replay.progress();
        tokio::select! {
            snapshot = replay.run() => Ok(snapshot?),
            error = unwrap_keys(&keystore, kek, cluster, progress) => Err(error),
        }
    }
}

fn require_store(dir: &DataDir) -> Result<SharedEngine, RecoverError> {
    open_store(dir, GroupId::CONTROL)?
        .map_err(|problem| RecoverError::Store { dir: dir.path().to_owned(), problem })
}

fn open_replay(
    copy: &DataDir,
    engine: SharedEngine,
    keys: NodeKeys,
    random: &SharedRandom,
) -> Result<GroupReplay, OpenGroupError> {
    let (files, random, clock) = (copy.files.clone(), random.clone(), SystemClock::shared());
    let (group, dir) = (GroupId::CONTROL, copy.control_dir());
    GroupReplay::open(ReplayParts { group, dir, engine, keys, files, clock, random })
}

/// Reads the registered epochs and the membership from the member's store, last snapshot and log.
async fn replayed_state(
    dir: &DataDir,
    engine: &SharedEngine,
    kek: &Kek,
) -> Result<ReplayedState, RecoverError> {
    let (found, mut open) = (dir.sidecar().load()?, Vec::new());
    for (&key, entry) in found.iter().flat_map(|found| &found.sidecar().keys) {
        let context = WrapContext { cluster: dir.cluster(), key, purpose: entry.purpose };
        open.push(
            kek.unwrap(context, &entry.wrapped, entry.commitment, kek_deadline())
                .await
                .map_err(RekeyError::Kek)?,
        );
    }
    let stored = StoredGroup::read(GroupId::CONTROL, engine, &dir.files, &dir.control_dir())?;
    let log = dir.open_log(GroupId::CONTROL)?;
    let replayed = stored.replay_log(&log, &open)?;
    log.close()?;
    Ok(replayed)
}

/// Takes new epochs, as the node does at startup. The epochs are durable before they are used for encryption. Fails if
/// the sidecar is outdated and the node has already used these epochs.
fn begin_load(
    dir: &DataDir,
    engine: &SharedEngine,
    replayed: &ReplayedState,
    random: &SharedRandom,
) -> Result<Arc<Keystore>, RecoverError> {
    let store = StoreLoadMark::of(engine.clone());
    let log = dir.log_load_mark();
    let (file, store_and_log) = (dir.sidecar(), StoreAndLog { store: &store, log: &log });
    let found = file.load()?;
    // Mark all keys as replaced, which allows their reserved epochs. The new cluster gets its own keys.
    let replaced = found.iter().flat_map(|found| found.sidecar().keys.keys().copied()).collect();
    let (random, exhausted) = (random.clone(), ExhaustedEpochPolicy::Refuse);
    let checked = NodeStart { file, store_and_log, random, exhausted, replaced }.check(found)?;
    let node = dir.identity().node.full_id();
    let rows = checked.registrations().into_iter().map(|row| {
        let writer = EncryptionWriter { node, epoch: row.epoch, token: row.token };
        WriterRegistryRow { key: row.key, writer }
    });
    match replayed.control.as_deref().and_then(|control| control.later_start(rows)) {
        Some(rejection) => Err(RecoverError::LaterStart(rejection)),
        None => Ok(checked.run()?),
    }
}

/// Unwraps keys when the replay needs them. This function returns only if it fails. It also fails if the replay keeps
/// waiting for a key after all keys are unwrapped.
async fn unwrap_keys(
    keystore: &Keystore,
    kek: &Kek,
    cluster: ClusterId,
    replay: StartProgress,
) -> RecoverError {
    let mut changes = keystore.changes();
    loop {
        changes.mark_unchanged();
        for key in keystore.pending_keys() {
            let context = WrapContext { cluster, key: key.key, purpose: key.purpose };
            let opened = kek.unwrap(context, &key.wrapped, key.commitment, kek_deadline()).await;
            match opened.map(|material| keystore.add_unwrapped(material)) {
                // An applied entry may have retired the key in the meantime.
                Ok(Ok(()) | Err(KeyringError::Lookup(_))) => {}
                Ok(Err(error)) => return error.into(),
                Err(error) => return RekeyError::Kek(error).into(),
            }
        }
        let changed = tokio::time::timeout(STALL_TIMEOUT, changes.changed()).await;
        let waits = matches!(replay.waiting(), Some(GroupWaitReason::Key(_)));
        if changed.is_err() && waits && keystore.pending_keys().is_empty() {
            return RecoverError::NotRegistered;
        }
    }
}
