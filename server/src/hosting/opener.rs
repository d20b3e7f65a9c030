//! Opens the log and the store of a group with the settings of this node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_consensus::{
    GroupConfig, GroupParts, NodeKeys, OpenedLog, PreparedGroup, SharedTransport, StoredGroup,
};
use elastickv_engine::{EngineError, LsmEngine, LsmOptions, SharedEngine, StoreCaches};
use elastickv_fsm::GroupKeyspaces;
use elastickv_log::{Log, LogError, LogOptions};
use elastickv_sys::files::SharedFiles;
use elastickv_sys::latency::Stopwatch;
use elastickv_sys::task::in_place;
use elastickv_types::GroupId;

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

#[derive(Debug)]
pub struct GroupOpener {
    pub config: Config,
    /// Its file system encrypts with `file_keys`.
    pub environment: Environment,
    pub file_keys: Arc<FileKeyManager>,
    pub peers: Arc<Peers>,
    pub stopwatch: Stopwatch,
    /// Shared by the stores of all groups.
    pub caches: StoreCaches,
}

impl GroupOpener {
    pub fn dir(&self, group: GroupId) -> PathBuf {
        elastickv_datadir::group_dir(&self.config.data_dir, group)
    }

    /// A store that cannot be opened is renamed. The group then builds a new store when it starts.
    pub fn open_store(&self, group: GroupId) -> Result<SharedEngine, StopReason> {
        let Self { config, environment: Environment { files, .. }, .. } = self;
        files
            .create_dir_all(&self.dir(group))
            .map_err(|error| refusal::data_dir(&config.data_dir, &error))?;
        let dir = elastickv_datadir::state_dir(&self.dir(group));
        match self.open_engine(group) {
            Err(EngineError::Unopenable { reason, .. }) => self.replace_store(group, &reason),
            opened => opened.map_err(|error| refusal::store(&dir, &error)),
        }
    }

    /// The only member of a group can repair its lost values only from its own snapshot and log.
    pub fn rebuild_if_only_copy(
        &self,
        group: GroupId,
        engine: SharedEngine,
        log: &Log,
    ) -> Result<SharedEngine, StopReason> {
        let files = &self.environment.files;
        let dir = self.dir(group);
        if !StoredGroup::read(group, &engine, files, &dir)
            .is_ok_and(|stored| stored.needs_local_rebuild(&engine, log, files, &dir))
        {
            return Ok(engine);
        }
        drop(engine);
        self.replace_store(group, "it has damaged values")
    }

    fn replace_store(&self, group: GroupId, reason: &str) -> Result<SharedEngine, StopReason> {
        let dir = elastickv_datadir::state_dir(&self.dir(group));
        let aside = set_aside(&self.environment.files, &self.dir(group), &dir)
            .map_err(|error| refusal::cannot_set_aside(&dir, &error))?;
        tracing::error!(
            store = %dir.display(), aside = %aside.display(), reason,
            "cannot open the store; it was set aside and is rebuilt from a snapshot and the log"
        );
        self.open_engine(group).map_err(|error| refusal::store(&dir, &error))
    }

    fn open_engine(&self, group: GroupId) -> Result<SharedEngine, EngineError> {
        Ok(Arc::new(LsmEngine::open(
            &elastickv_datadir::state_dir(&self.dir(group)),
            self.store_options(group),
        )?))
    }

    fn disk_bytes(&self) -> u64 {
        self.environment.files.space(&self.config.data_dir).map_or(u64::MAX, |space| space.total)
    }

    /// Also returns the damage, if the log had to be repaired. A repair may wait for other members.
    pub(crate) async fn open_log(
        &self,
        group: GroupId,
        engine: &SharedEngine,
        before_repair: impl FnOnce(),
    ) -> Result<(Log, Option<LogError>), StopReason> {
        let files = &self.environment.files;
        let config = self.group_config(group);
        let repair = match in_place(|| OpenedLog::open(files, &self.dir(group), group, engine, &config))? {
            OpenedLog::Intact(log) => return Ok((log, None)),
            OpenedLog::Damaged(repair) => repair,
        };
        tracing::error!(%group, damage = %repair.damage, "repairing the log");
        before_repair();
        self.peers.log_repairs.lock().insert(group, Arc::downgrade(&repair));
        let transport: SharedTransport = self.peers.clone();
        Ok((repair.run(self.config.node_name.full_id(), &transport).await?, Some(repair.damage.clone())))
    }

    pub fn prepare(
        &self,
        group: GroupId,
        engine: SharedEngine,
        log: Log,
        log_damage: Option<LogError>,
        keys: NodeKeys,
    ) -> Result<PreparedGroup, StopReason> {
        let prepared = PreparedGroup::open(GroupParts {
            group,
            me: self.config.node_name.full_id(),
            dir: self.dir(group),
            engine,
            log,
            keys,
            files: self.environment.files.clone(),
            clock: self.environment.clock.clone(),
            random: self.environment.random.clone(),
            transport: self.peers.clone(),
            config: self.group_config(group),
        })?;
        if let Some(damage) = log_damage {
            damage.damaged_file().inspect(|file| prepared.replica().record_damage(file, &damage));
        }
        Ok(prepared)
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

fn set_aside(files: &SharedFiles, group_dir: &Path, dir: &Path) -> std::io::Result<PathBuf> {
    let existing = files.list(group_dir)?;
    let unused = (1..).map(|n| format!("state.aside-{n}")).find(|name| !existing.contains(name));
    let aside = group_dir.join(unused.unwrap_or_default());
    files.rename(dir, &aside)?;
    files.sync_dir(group_dir)?;
    Ok(aside)
}
