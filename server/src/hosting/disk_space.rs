//! Monitors the free disk space, and decides what is allowed:
//!
//! ```text
//! below the storage reserve     the node steps down or rejects puts; deletes and log purges continue
//! below the floor for deletes   deletes are rejected, too
//! below the store reserve       the store applies no entries, so that flushes and compactions have space
//! below the log reserve         the logs do not grow, so that the node can still exchange its rows for a copy
//! ```

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use elastickv_fsm::Mutation;
use elastickv_log::LogSpace;
use elastickv_sys::files::{DiskSpace, SharedFiles};
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerError;
use elastickv_txn::DiskUse;
use elastickv_types::key_spaces;

use crate::hosting::ballast::Ballast;
use crate::hosting::{Hosting, LeadershipObstacle};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// If this many bytes above the reserve are free, a check may wait for the next tick of [`periodic`].
const AMPLE_BYTES: u64 = 1 << 30;

/// Free space in bytes that the store never uses.
pub fn store_reserve(reserve: u64) -> u64 {
    reserve / 2
}

pub fn log_reserve(reserve: u64) -> u64 {
    reserve / 8 * 3
}

/// Deletes are rejected if fewer bytes than this are free. The limit is higher than the store's reserve, so the store
/// can apply every accepted delete. Otherwise, a delete that cannot be applied would block all later log entries.
pub fn delete_floor(reserve: u64) -> u64 {
    store_reserve(reserve) + reserve / 8
}

/// To delete data, an adapter must also write some rows of its own, such as the stored response to the request.
fn adds_no_data(mutation: Mutation<'_>) -> bool {
    match mutation {
        Mutation::Delete { .. } => true,
        Mutation::Put { key, .. } => {
            key_spaces::is_bookkeeping(key)
                || elastickv_dynamodb::is_bookkeeping(key)
                || elastickv_sqs::is_bookkeeping(key)
                || elastickv_s3::is_bookkeeping(key)
        }
    }
}

#[derive(Debug)]
pub struct DiskSpaceMonitor {
    files: SharedFiles,
    dir: PathBuf,
    pub reserve: u64,
    free: AtomicU64,
    total: AtomicU64,
    full: AtomicBool,
}

impl DiskSpaceMonitor {
    pub fn new(files: SharedFiles, dir: PathBuf, reserve: u64) -> std::io::Result<Arc<Self>> {
        let monitor = Self {
            files,
            dir,
            reserve,
            free: AtomicU64::new(0),
            total: AtomicU64::new(0),
            full: AtomicBool::new(false),
        };
        monitor.update(true)?;
        Ok(Arc::new(monitor))
    }

    /// Checks the space periodically until the node stops.
    pub fn start(self: &Arc<Self>, hosting: &Arc<Hosting>, ballast: Ballast) {
        hosting.store.supervisor().start("ballast", ballast.keep(hosting.clone()));
        super::held_versions::start(&hosting.store, self.clone(), hosting.services.retention);
        let (monitor, supervisor, hosting) = (self.clone(), hosting.store.supervisor(), hosting.clone());
        let worker = supervisor.worker("disk space");
        supervisor.start("disk space", async move {
            loop {
                let is_ample = monitor.room() >= AMPLE_BYTES;
                let sleep = if is_ample { periodic::sleep } else { tokio::time::sleep };
                sleep(POLL_INTERVAL).await;
                let mut replicas = hosting.replicas().into_iter();
                let has_log_space =
                    replicas.all(|replica| replica.handle().log_space() == LogSpace::Available);
                match worker.record_round(monitor.update(has_log_space).map_err(WorkerError::permanent)) {
                    None | Some(false) => {}
                    Some(true) if monitor.is_full() => {
                        tracing::warn!(
                            free = monitor.space().free,
                            reserve = monitor.reserve,
                            deletes_stop_at = delete_floor(monitor.reserve),
                            "the disk is nearly full: puts are rejected, deletes still work"
                        );
                    }
                    Some(true) => tracing::info!(free = monitor.space().free, "writes are accepted again"),
                }
                let steps_down = monitor.is_full() && !SafetyRule::FullDiskStepDown.is_disabled();
                hosting.set_obstacle(LeadershipObstacle::FullDisk, steps_down);
            }
        });
    }

    /// Returns whether [`Self::is_full`] has changed.
    fn update(&self, logs_have_space: bool) -> std::io::Result<bool> {
        let DiskSpace { free, total } = self.files.space(&self.dir)?;
        self.free.store(free, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
        let full = free < self.reserve || !logs_have_space;
        Ok(self.full.swap(full, Ordering::SeqCst) != full)
    }

    /// Whether puts are rejected.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::SeqCst)
    }

    pub fn admits(&self, disk_use: DiskUse<'_>) -> bool {
        match disk_use {
            DiskUse::Grows => !self.is_full(),
            DiskUse::Writes(mutations) => {
                !self.is_full() || (self.admits(DiskUse::Frees) && mutations.iter().all(adds_no_data))
            }
            DiskUse::Frees => self.free.load(Ordering::Relaxed) >= delete_floor(self.reserve),
        }
    }

    /// The free bytes above the reserve.
    pub fn room(&self) -> u64 {
        self.free.load(Ordering::Relaxed).saturating_sub(self.reserve)
    }

    pub fn space(&self) -> DiskSpace {
        DiskSpace { free: self.free.load(Ordering::Relaxed), total: self.total.load(Ordering::Relaxed) }
    }
}
