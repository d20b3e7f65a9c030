//! Opens the log and the store of a group with the settings of this node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_consensus::{GroupConfig, GroupParts, NodeKeys, PreparedGroup, open_log};
use elastickv_engine::{EngineError, LsmOptions, SharedEngine, StoreCaches};
use elastickv_log::{Log, LogOptions};
use elastickv_sys::files::SharedFiles;
use elastickv_sys::latency::Stopwatch;
use elastickv_types::GroupId;

use crate::config::Config;
use crate::environment::Environment;
use crate::exit::StopReason;
use crate::hosting::disk_space;
use crate::peers::Peers;
use crate::refusal;

/// A node has several data groups. So the segments and the cache of their logs are smaller by this factor.
const DATA_LOG_DIVISOR: u64 = 4;
/// Each log has up to two unfilled segments. To limit this waste on a small disk, a segment is at most this fraction
/// of the disk.
const SEGMENTS_PER_DISK: u64 = 256;
/// With larger flushes, compactions copy each row less often (ADR 77). Data groups use the default size, because a node
/// has several of them.
const CONTROL_MEMTABLE_BYTES: u64 = 32 << 20;

#[derive(Debug)]
pub struct GroupOpener {
    pub config: Config,
    pub environment: Environment,
    pub peers: Arc<Peers>,
    pub stopwatch: Stopwatch,
    /// Shared by the stores of all groups.
    pub caches: StoreCaches,
}

impl GroupOpener {
    pub fn dir(&self, group: GroupId) -> PathBuf {
        elastickv_datadir::group_dir(&self.config.data_dir, group)
    }

    /// A store that cannot be opened is renamed, and a new store is built from a snapshot and the log. If the
    /// last snapshot has no rows, the caller must [repair](Self::repair) the replica.
    pub fn open_store(&self, group: GroupId) -> Result<SharedEngine, StopReason> {
        let Self { config, environment: Environment { files, machine, .. }, .. } = self;
        let group_dir = self.dir(group);
        files.create_dir_all(&group_dir).map_err(|error| refusal::data_dir(&config.data_dir, &error))?;
        let (dir, options) = (elastickv_datadir::state_dir(&group_dir), self.store_options(group));
        let opened = match machine.open_store(&dir, options.clone()) {
            Err(EngineError::Unopenable { reason, .. }) => {
                let aside = set_aside(files, &group_dir, &dir);
                let aside = aside.map_err(|error| refusal::cannot_set_aside(&dir, &error))?;
                tracing::error!(
                    store = %dir.display(), aside = %aside.display(), reason,
                    "cannot open the store; it was set aside and is rebuilt from a snapshot and the log"
                );
                machine.open_store(&dir, options)
            }
            other => other,
        };
        opened.map_err(|error| refusal::store(&dir, &error))
    }

    pub fn open_log(&self, group: GroupId) -> Result<Log, StopReason> {
        Ok(open_log(&self.environment.files, &self.dir(group), group, &self.group_config(group))?)
    }

    pub fn prepare(
        &self,
        group: GroupId,
        engine: SharedEngine,
        log: Log,
        keys: NodeKeys,
    ) -> Result<PreparedGroup, StopReason> {
        Ok(PreparedGroup::open(GroupParts {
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
        })?)
    }

    fn store_options(&self, group: GroupId) -> LsmOptions {
        let defaults = LsmOptions::default();
        let memtable_bytes =
            if group == GroupId::CONTROL { CONTROL_MEMTABLE_BYTES } else { defaults.memtable_bytes };
        self.config.testing.store_options(LsmOptions {
            memtable_bytes,
            reserve_bytes: disk_space::store_reserve(self.config.storage_reserve),
            caches: self.caches.clone(),
            files: self.environment.files.clone(),
            clock: self.environment.clock.clone(),
            ..defaults
        })
    }

    fn group_config(&self, group: GroupId) -> GroupConfig {
        let defaults = GroupConfig::default();
        let divisor = if group == GroupId::CONTROL { 1 } else { DATA_LOG_DIVISOR };
        let disk_bytes =
            self.environment.files.space(&self.config.data_dir).map_or(u64::MAX, |space| space.total);
        let max_segment_bytes = defaults.log.max_segment_bytes / divisor;
        GroupConfig {
            log: LogOptions {
                first_segment_bytes: defaults.log.first_segment_bytes / divisor,
                max_segment_bytes: max_segment_bytes.min(disk_bytes / SEGMENTS_PER_DISK),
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
            versions: self.config.testing.versions(),
            ..defaults
        }
    }
}

fn set_aside(files: &SharedFiles, group_dir: &Path, dir: &Path) -> std::io::Result<PathBuf> {
    let existing = files.list(group_dir)?;
    let unused = (1..).map(|n| format!("state.aside-{n}")).find(|name| !existing.contains(name));
    let aside = group_dir.join(unused.unwrap_or_default());
    files.rename(dir, &aside)?;
    files.sync_dir(group_dir)?;
    Ok(aside)
}
