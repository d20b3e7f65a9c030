//! Keeps disk space in reserve.
//!
//! fjall stops working when a write finds the disk full. So only flushes and compactions may use the reserve. A write
//! that would need the reserve is rejected before it reaches fjall.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::files::SharedFiles;
use parking_lot::Mutex;

use super::error_context::ErrorContext;
use super::options::{DiskShortageCounter, FjallOptions};
use crate::{EngineError, Result};

/// The disk has *ample* space if at least this many bytes are free in addition to the reserve. With less free space,
/// the engine records a *shortage*, because a background task may already have found the disk full.
const MIN_AMPLE: u64 = 64 * 1024 * 1024;
/// A measurement of the free space is reused for this time, or until `CACHE_BYTES` bytes have been written.
const CACHE_TIME: Duration = Duration::from_millis(20);
const REOPEN_INTERVAL: Duration = Duration::from_secs(1);
const CACHE_BYTES: u64 = 4 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct DiskReserve {
    dir: PathBuf,
    context: ErrorContext,
    reserve: u64,
    files: SharedFiles,
    clock: SharedClock,
    sample: Mutex<Option<SpaceSample>>,
    ample: u64,
    shortage: AtomicBool,
    shortages: DiskShortageCounter,
    /// The value of `shortages` at the last moment when the disk had ample space.
    resolved_shortages: AtomicU64,
    last_reopen: Mutex<Option<MonotonicTime>>,
}

#[derive(Clone, Copy, Debug)]
struct SpaceSample {
    at: MonotonicTime,
    free: u64,
    taken: u64,
}

impl DiskReserve {
    pub(super) fn new(dir: PathBuf, context: ErrorContext, options: &FjallOptions) -> Self {
        Self {
            dir,
            context,
            reserve: options.reserve_bytes,
            files: options.files.clone(),
            clock: options.clock.clone(),
            sample: Mutex::new(None),
            ample: options.reserve_bytes.saturating_add(options.reserve_bytes.max(MIN_AMPLE)),
            shortage: AtomicBool::new(false),
            resolved_shortages: AtomicU64::new(options.shortages.count()),
            shortages: options.shortages.clone(),
            last_reopen: Mutex::new(None),
        }
    }

    /// Subtracts `bytes` from the known free space. Fails if the remaining space would be less than the reserve.
    pub(super) fn take(&self, bytes: u64) -> Result<()> {
        let mut sample = self.sample.lock();
        let cached = sample.filter(|sample| self.is_fresh(*sample, bytes) && self.has_space(*sample, bytes));
        let now = match cached {
            Some(sample) => sample,
            None => self.measure()?,
        };
        if !self.has_space(now, bytes) {
            *sample = None;
            let (free, reserve) = (now.free, self.reserve);
            return Err(self.context.full(format!("{free} bytes are free, {reserve} are kept in reserve")));
        }
        *sample = Some(SpaceSample { taken: now.taken + bytes, ..now });
        Ok(())
    }

    fn has_space(&self, sample: SpaceSample, bytes: u64) -> bool {
        sample.free.saturating_sub(sample.taken) >= self.reserve.saturating_add(bytes)
    }

    /// Whether the store may be reopened now, although the disk is almost full. Reopening frees the space that failed
    /// background tasks have used. Reopening is allowed once per `REOPEN_INTERVAL`.
    pub(super) fn may_reopen(&self) -> bool {
        let (mut last_reopen, now) = (self.last_reopen.lock(), self.clock.now());
        let due = last_reopen.is_none_or(|before| now.since(before) >= REOPEN_INTERVAL);
        if due {
            *last_reopen = Some(now);
        }
        due
    }

    /// Whether a shortage was recorded and has not been resolved yet.
    pub(super) fn had_shortage(&self) -> bool {
        self.shortage.load(Ordering::Relaxed)
            || self.shortages.count() > self.resolved_shortages.load(Ordering::Relaxed)
    }

    pub(super) fn resolve_shortage(&self) {
        let shortages = self.shortages.count();
        if self.sample.lock().is_some_and(|sample| sample.free >= self.ample) {
            self.resolved_shortages.store(shortages, Ordering::Relaxed);
            self.shortage.store(false, Ordering::Relaxed);
        }
    }

    /// Records a shortage if the error was caused by a full disk.
    pub(super) fn note(&self, error: EngineError) -> EngineError {
        if matches!(error, EngineError::Full { .. }) {
            self.shortage.store(true, Ordering::Relaxed);
        }
        error
    }

    fn is_fresh(&self, sample: SpaceSample, bytes: u64) -> bool {
        sample.taken.saturating_add(bytes) <= CACHE_BYTES && self.clock.now().since(sample.at) < CACHE_TIME
    }

    fn measure(&self) -> Result<SpaceSample> {
        let space = self.files.space(&self.dir);
        let space = space.map_err(|error| self.context.system("reading its free space", &error))?;
        if space.free < self.ample {
            self.shortage.store(true, Ordering::Relaxed);
        }
        Ok(SpaceSample { at: self.clock.now(), free: space.free, taken: 0 })
    }
}
