//! Keeps disk space in reserve. Background flushes do not start if they would need the reserve.

use std::path::PathBuf;
use std::time::Duration;

use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::files::SharedFiles;
use parking_lot::Mutex;

use super::error_context::ErrorContext;
use super::options::LsmOptions;
use crate::Result;

/// How long `spare_bytes` reuses a measurement of the free space.
const CACHE_TIME: Duration = Duration::from_millis(20);
/// Compactions leave the reserve divided by this number for small files, such as manifests.
const UNTOUCHED_DIVISOR: u64 = 8;

pub(super) struct DiskReserve {
    dir: PathBuf,
    context: ErrorContext,
    reserve: u64,
    files: SharedFiles,
    clock: SharedClock,
    /// The time and the result of the last measurement.
    sample: Mutex<Option<(MonotonicTime, u64)>>,
}

impl DiskReserve {
    pub(super) fn new(dir: PathBuf, context: ErrorContext, options: &LsmOptions) -> Self {
        let (files, clock) = (options.files.clone(), options.clock.clone());
        Self { dir, context, reserve: options.reserve_bytes, files, clock, sample: Mutex::default() }
    }

    /// Fails if a part of the reserve is used.
    pub(super) fn require_unused(&self) -> Result<()> {
        self.require(0, self.reserve)
    }

    /// A compaction returns its space after each step, so it may borrow most of the reserve. It must be able to run
    /// after a flush has used a part of the reserve, because nothing else can free space.
    pub(super) fn require_for_compaction(&self, bytes: u64) -> Result<()> {
        if bytes == 0 { Ok(()) } else { self.require(bytes, self.reserve / UNTOUCHED_DIVISOR) }
    }

    pub(super) fn room_for_compaction(&self) -> Result<u64> {
        Ok(self.measure()?.saturating_sub(self.reserve / UNTOUCHED_DIVISOR))
    }

    fn require(&self, bytes: u64, reserve: u64) -> Result<()> {
        let free = self.measure()?;
        if free < reserve.saturating_add(bytes) {
            return Err(self.context.full(format!("{free} bytes are free, {reserve} are kept in reserve")));
        }
        Ok(())
    }

    /// The free space in addition to the reserve, or `None` if a part of the reserve is used.
    pub(super) fn spare_bytes(&self) -> Result<Option<u64>> {
        let fresh = self.sample.lock().filter(|(at, _)| self.clock.now().since(*at) < CACHE_TIME);
        Ok(fresh.map_or_else(|| self.measure(), |(_, free)| Ok(free))?.checked_sub(self.reserve))
    }

    fn measure(&self) -> Result<u64> {
        let space = self.files.space(&self.dir);
        let free = space.map_err(|error| self.context.unreadable(format!("its free space: {error}")))?.free;
        *self.sample.lock() = Some((self.clock.now(), free));
        Ok(free)
    }
}
