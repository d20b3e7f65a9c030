//! The settings of connections that `CONFIG SET` can change.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;

pub struct Parameters {
    pub slow_log_micros: AtomicI64,
    pub slow_log_entries: AtomicI64,
    pub idle_seconds: AtomicI64,
    pub ignored: Mutex<BTreeMap<&'static [&'static str], i64>>,
}

impl Default for Parameters {
    fn default() -> Self {
        Self {
            slow_log_micros: AtomicI64::new(10_000),
            slow_log_entries: AtomicI64::new(128),
            idle_seconds: AtomicI64::new(0),
            ignored: Mutex::default(),
        }
    }
}

impl Parameters {
    pub fn slow_log_threshold(&self) -> Option<Duration> {
        self.slow_log_micros.load(Relaxed).try_into().ok().map(Duration::from_micros)
    }

    pub fn slow_log_entries(&self) -> usize {
        self.slow_log_entries.load(Relaxed).try_into().unwrap_or(usize::MAX)
    }

    pub fn idle_timeout(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.idle_seconds.load(Relaxed).unsigned_abs()))
            .filter(|idle| !idle.is_zero())
    }
}
