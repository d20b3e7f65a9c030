//! Opens the log and the store of a group with the settings of this node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{
    GroupConfig, GroupHandle, GroupParts, GroupWaitReason, NodeKeys, OpenGroupError, OpenedLog,
    PreparedGroup, SharedTransport, StartProgress, StoredGroup,
};
use elastickv_datadir::{StoreLoadMark, log_dir, new_state_dir, set_store_aside, state_dir};
use elastickv_engine::{EngineError, LsmEngine, LsmOptions, SharedEngine, StoreCaches};
use elastickv_fsm::GroupKeyspaces;
use elastickv_log::{Log, LogError, LogOptions};
use elastickv_sys::backoff::Backoff;
use elastickv_sys::latency::Stopwatch;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::in_place;
use elastickv_sys::watched_files::WatchedFiles;
use elastickv_types::GroupId;
use parking_lot::Mutex;

use crate::config::Config;
use crate::environment::Environment;
use crate::exit::StopReason;
use crate::hosting::disk_space;
use crate::keys::FileKeyManager;
use crate::peers::Peers;
use crate::refusal;

/// A node has several data groups. So their memtables, and the segments and caches of their logs, are smaller.
const DATA_GROUP_DIVISOR: u64 = 4;
/// Each log has up to two unfilled segments. To limit this waste on a small disk, a segment is at most this fraction
/// of the disk.
const SEGMENTS_PER_DISK: u64 = 256;
/// With larger flushes, compactions copy each row less often (ADR 97).
const MEMTABLES_PER_MEMORY: u64 = 16;
/// All unflushed rows must fit into the space that the logs leave free.
const MEMTABLES_PER_RESERVE: u64 = 8;
const MAX_MEMTABLE_BYTES: u64 = 64 << 20;
/// A store that has room for memtables of this size also collects twice as many flushed runs.
const LARGE_MEMTABLE_BYTES: u64 = 32 << 20;
/// A step of a compaction writes a few tables, which must fit into the reserve.
const TABLES_PER_RESERVE: u64 = 32;
const TABLES_PER_DISK: u64 = 1024;
const MIN_TABLE_BYTES: u64 = 256 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const FIRST_READ_INTERVAL: Duration = Duration::from_millis(500);
/// Each attempt to open a store can read hundreds of megabytes.
const MAX_READ_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct GroupOpener {
    pub config: Config,
    /// Its file system encrypts with `file_keys`.
    pub environment: Environment,
    /// The file system below the encryption.
    pub disk: WatchedFiles,
    pub file_keys: Arc<FileKeyManager>,
    pub peers: Arc<Peers>,
    pub stopwatch: Stopwatch,
    /// Shared by the stores of all groups.
    pub caches: StoreCaches,
    /// The groups that have not started since their store was replaced, and the last damaged file that was found then.
    pub replaced: Mutex<BTreeMap<GroupId, Option<PathBuf>>>,
}

#[derive(Debug)]
pub struct OpenedStore {
    pub engine: SharedEngine,
    is_replacement: bool,
}

impl OpenedStore {
    fn refusal(&self, error: OpenGroupError) -> StopReason {
        let lacks_directory = matches!(&error, OpenGroupError::Log(LogError::SegmentMissing { path }) if path.extension().is_none());
        if self.is_replacement || lacks_directory { may_pass(error) } else { error.into() }
    }
}

/// The files that would make the replica complete may still become readable.
fn may_pass(error: OpenGroupError) -> StopReason {
    StopReason::from(error).temporary()
}

#[derive(Debug)]
pub struct OpenedReplica {
    id: GroupId,
    pub group: PreparedGroup,
    is_replacement: bool,
}

impl GroupOpener {
    pub fn dir(&self, group: GroupId) -> PathBuf {
        elastickv_datadir::group_dir(&self.config.data_dir, group)
    }

    /// If the store cannot be opened, this returns its replacement. The old store stays where it is.
    pub fn open_store(&self, group: GroupId) -> Result<OpenedStore, StopReason> {
        let files = &self.environment.files;
        let dir = self.dir(group);
        let state = state_dir(&dir);
        let unusable = |error| refusal::data_dir(&dir, &error);

        if !files.exists(&state).map_err(unusable)? && files.exists(&log_dir(&dir)).map_err(unusable)? {
            return self.open_replacement(group, "it is missing");
        }
        let opened = match self.open_engine(group, &state) {
            // One failed read is not worth a copy of the store.
            Err(EngineError::Unopenable { .. }) => self.open_engine(group, &state),
            opened => opened,
        };
        match opened {
            Ok(engine) => {
                self.discard_replacement(group, &engine)?;
                Ok(OpenedStore { engine, is_replacement: false })
            }
            Err(EngineError::Unopenable { reason, .. }) => self.open_replacement(group, &reason),
            Err(error) => Err(refusal::store(&state, &error)),
        }
    }

    /// The only member of a group can repair its lost values only from its own snapshot and log.
    pub fn rebuild_if_only_copy(
        &self,
        group: GroupId,
        store: OpenedStore,
        log: &Log,
    ) -> Result<OpenedStore, StopReason> {
        let files = &self.environment.files;
        let dir = self.dir(group);
        let needs_rebuild = |stored: StoredGroup| stored.needs_local_rebuild(&store.engine, log, files, &dir);
        if store.is_replacement
            || !StoredGroup::read(group, &store.engine, files, &dir).is_ok_and(needs_rebuild)
        {
            return Ok(store);
        }
        drop(store);
        self.open_replacement(group, "it has damaged values")
    }

    fn open_replacement(&self, group: GroupId, reason: &str) -> Result<OpenedStore, StopReason> {
        let files = &*self.environment.files;
        let dir = self.dir(group);
        let (old, new) = (state_dir(&dir), new_state_dir(&dir));
        let unusable = |error| refusal::store_dir(&old, &error);
        // A disk that cannot read what it has just written would otherwise fill up with stores.
        if self.replaced.lock().contains_key(&group) {
            let what = format!("cannot use the store in {}, which was just rebuilt: {reason}", old.display());
            let remedy = "check the disk; a restart builds another store";
            return Err(StopReason::refused("StoreUnusable", what, remedy).temporary());
        }
        tracing::error!(
            store = %old.display(), reason,
            "cannot use the store; it stays, and is tried again, until a new one has all its data"
        );
        let opened = match self.open_engine(group, &new) {
            // Without the old store, the new one may be complete already.
            Err(EngineError::Unopenable { .. }) if files.exists(&old).map_err(unusable)? => {
                files.remove_dir_all(&new).map_err(unusable)?;
                self.open_engine(group, &new)
            }
            opened => opened,
        };
        let engine = opened.map_err(|error| refusal::store(&new, &error).temporary())?;
        if SafetyRule::KeptStores.is_disabled() {
            set_store_aside(files, &dir).map_err(unusable)?;
        }
        Ok(OpenedStore { engine, is_replacement: true })
    }

    fn discard_replacement(&self, group: GroupId, old: &SharedEngine) -> Result<(), StopReason> {
        let files = &*self.environment.files;
        let new = new_state_dir(&self.dir(group));
        let unusable = |error| refusal::store_dir(&new, &error);
        if !files.exists(&new).map_err(unusable)? {
            return Ok(());
        }
        if LsmEngine::is_in_use(files, &new).map_err(unusable)? {
            return Err(refusal::store(&new, &EngineError::Locked { dir: new.display().to_string() }));
        }
        StoreLoadMark::of(old.clone()).clear().map_err(|error| refusal::store(&new, &error))?;
        tracing::warn!(%group, "the store is readable again, so its unfinished replacement is removed");
        files.remove_dir_all(&new).and_then(|()| files.sync_dir(&self.dir(group))).map_err(unusable)
    }

    /// Starts the group. It first applies the log entries that its store lacks, and tells `report` what it waits for.
    /// Returns `None` if the store was a replacement. The caller must then open the group again.
    pub(crate) async fn start(
        &self,
        OpenedReplica { id, group, is_replacement }: OpenedReplica,
        report: impl Fn(Option<GroupWaitReason>),
    ) -> Result<Option<GroupHandle>, StopReason> {
        let progress = group.progress();
        if !is_replacement {
            if let Some(file) = self.replaced.lock().remove(&id).flatten() {
                group.replica().record_damage(&file, &"it was found while the store was rebuilt");
            }
            return Ok(Some(report_waits(group.start(), progress, report).await?));
        }
        let completed = Box::pin(group.complete_store(self.wait_for_old_store(id)));
        let outcome = report_waits(completed, progress, report).await.map_err(may_pass)?;
        let files = &*self.environment.files;
        let dir = self.dir(id);
        let (old, new) = (state_dir(&dir), new_state_dir(&dir));
        let unusable = |error| refusal::store_dir(&old, &error);
        while in_place(|| LsmEngine::is_in_use(files, &new)).map_err(unusable)? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if let Some(damage) = outcome {
            let aside = in_place(|| set_store_aside(files, &dir)).map_err(unusable)?;
            in_place(|| files.rename(&new, &old).and_then(|()| files.sync_dir(&dir))).map_err(unusable)?;
            self.replaced.lock().insert(id, damage.last_file);
            tracing::warn!(group = %id, ?aside, "a new store has replaced the old one, which was set aside");
        }
        Ok(None)
    }

    async fn wait_for_old_store(&self, group: GroupId) {
        let files = &self.environment.files;
        let state = state_dir(&self.dir(group));
        let opens = || {
            let _confirmed = files.confirm_reads(&state);
            files.exists(&state).unwrap_or(false) && self.open_engine(group, &state).is_ok()
        };
        let mut backoff = Backoff::new(FIRST_READ_INTERVAL, MAX_READ_INTERVAL);
        loop {
            backoff.sleep().await;
            if in_place(opens) {
                return;
            }
        }
    }

    fn open_engine(&self, group: GroupId, dir: &Path) -> Result<SharedEngine, EngineError> {
        Ok(Arc::new(LsmEngine::open(dir, self.store_options(group))?))
    }

    fn disk_bytes(&self) -> u64 {
        self.environment.files.space(&self.config.data_dir).map_or(u64::MAX, |space| space.total)
    }

    /// Also returns the damage, if the log had to be repaired. A repair may wait for other members.
    pub(crate) async fn open_log(
        &self,
        group: GroupId,
        store: &OpenedStore,
        before_repair: impl FnOnce(),
    ) -> Result<(Log, Option<LogError>), StopReason> {
        let files = &self.environment.files;
        let config = self.group_config(group);
        let refusal = |error| store.refusal(error);
        let opened = in_place(|| OpenedLog::open(files, &self.dir(group), group, &store.engine, &config));
        let repair = match opened.map_err(refusal)? {
            OpenedLog::Intact(log) => return Ok((log, None)),
            OpenedLog::Damaged(repair) => repair,
        };
        tracing::error!(%group, damage = %repair.damage, "repairing the log");
        before_repair();
        self.peers.log_repairs.lock().insert(group, Arc::downgrade(&repair));
        let transport: SharedTransport = self.peers.clone();
        let log = repair.run(self.config.node_name.full_id(), &transport).await.map_err(refusal)?;
        Ok((log, Some(repair.damage.clone())))
    }

    pub fn prepare(
        &self,
        group: GroupId,
        store: OpenedStore,
        log: Log,
        log_damage: Option<LogError>,
        keys: NodeKeys,
    ) -> Result<OpenedReplica, StopReason> {
        let prepared = PreparedGroup::open(GroupParts {
            group,
            me: self.config.node_name.full_id(),
            dir: self.dir(group),
            engine: store.engine.clone(),
            log,
            keys,
            files: self.environment.files.clone(),
            clock: self.environment.clock.clone(),
            random: self.environment.random.clone(),
            transport: self.peers.clone(),
            config: self.group_config(group),
        })
        .map_err(|error| store.refusal(error))?;
        if let Some(damage) = log_damage {
            damage.damaged_file().inspect(|file| prepared.replica().record_damage(file, &damage));
        }
        Ok(OpenedReplica { id: group, group: prepared, is_replacement: store.is_replacement })
    }

    fn store_options(&self, group: GroupId) -> LsmOptions {
        let defaults = LsmOptions::default();
        let memtable_bytes = (self.config.memory.total / MEMTABLES_PER_MEMORY / size_divisor(group))
            .min(self.config.storage_reserve / MEMTABLES_PER_RESERVE)
            .clamp(defaults.memtable_bytes, MAX_MEMTABLE_BYTES);
        let scale = (self.config.storage_reserve / TABLES_PER_RESERVE)
            .max(self.disk_bytes() / TABLES_PER_DISK)
            .clamp(MIN_TABLE_BYTES / 2, defaults.table_bytes);
        // With a small reserve on a small disk, all sizes shrink together, so that a flush fits into the reserve.
        let scaled = |bytes: u64| bytes * scale / defaults.table_bytes;
        self.config.testing.store_options(LsmOptions {
            table_bytes: scale.max(MIN_TABLE_BYTES),
            memtable_bytes: scaled(memtable_bytes),
            max_memtable_bytes: scaled(defaults.max_memtable_bytes.max(memtable_bytes / 2 * 5)),
            flushed_runs: defaults.flushed_runs * if memtable_bytes >= LARGE_MEMTABLE_BYTES { 2 } else { 1 },
            // Other replicas have the rows under the same keys, but not the other records.
            is_mirrored: |keyspace| !GroupKeyspaces::holds_rows(keyspace),
            reserve_bytes: disk_space::store_reserve(self.config.storage_reserve),
            caches: self.caches.clone(),
            files: self.environment.files.clone(),
            clock: self.environment.clock.clone(),
            ..defaults
        })
    }

    fn group_config(&self, group: GroupId) -> GroupConfig {
        let defaults = GroupConfig::default();
        let divisor = size_divisor(group);
        let max_segment_bytes = defaults.log.max_segment_bytes / divisor;
        GroupConfig {
            log: LogOptions {
                first_segment_bytes: (defaults.log.first_segment_bytes / divisor)
                    .min(self.disk_bytes() / SEGMENTS_PER_DISK),
                max_segment_bytes: max_segment_bytes.min(self.disk_bytes() / SEGMENTS_PER_DISK),
                reserve_bytes: disk_space::log_reserve(self.config.storage_reserve),
                cache_bytes: defaults.log.cache_bytes / divisor,
                stopwatch: self.stopwatch.clone(),
                ..defaults.log
            },
            stopwatch: self.stopwatch.clone(),
            heartbeat: self.config.heartbeat_interval,
            election_timeout: self.config.election_timeout,
            read_lease: self.config.read_lease.unwrap_or_default(),
            snapshot_entries: self.config.snapshot_entries,
            snapshot_bytes: self.config.snapshot_log_size,
            snapshot_copy_limit: self.config.snapshot_copy_limit,
            keep_log_entries: self.config.keep_log_entries,
            storage_reserve: self.config.storage_reserve,
            rules: self.config.testing.planning_rules(),
            ..defaults
        }
    }
}

fn size_divisor(group: GroupId) -> u64 {
    if group == GroupId::CONTROL { 1 } else { DATA_GROUP_DIVISOR }
}

async fn report_waits<T>(
    mut work: impl Future<Output = T> + Unpin,
    progress: StartProgress,
    report: impl Fn(Option<GroupWaitReason>),
) -> T {
    loop {
        if let Ok(done) = tokio::time::timeout(POLL_INTERVAL, &mut work).await {
            report(None);
            return done;
        }
        report(progress.waiting());
    }
}
