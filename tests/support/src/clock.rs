//! Clocks that tests control.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use elastickv_sys::clock::{Clock, MonotonicTime, SharedClock};

/// A clock that only moves when a test advances it.
#[derive(Debug, Default)]
pub struct ManualClock {
    now_ms: AtomicU64,
    unix_ms: AtomicU64,
}

impl ManualClock {
    pub fn at_unix_ms(unix_ms: u64) -> Arc<Self> {
        Arc::new(Self { now_ms: AtomicU64::new(0), unix_ms: AtomicU64::new(unix_ms) })
    }

    pub fn advance(&self, by: Duration) {
        let ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
        self.now_ms.fetch_add(ms, Ordering::SeqCst);
        self.unix_ms.fetch_add(ms, Ordering::SeqCst);
    }

    /// Changes the wall clock but not the monotonic clock, as an administrator or a time server would do.
    pub fn jump_to_unix_ms(&self, unix_ms: u64) {
        self.unix_ms.store(unix_ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> MonotonicTime {
        MonotonicTime::default().after(Duration::from_millis(self.now_ms.load(Ordering::SeqCst)))
    }

    fn unix_ms(&self) -> u64 {
        self.unix_ms.load(Ordering::SeqCst)
    }
}

/// A wall clock that tests can shift in a running process.
///
/// The clock adds an offset in milliseconds to the wall clock. Each call reads the offset from a text file. If the file
/// is missing or invalid, the clock uses the last valid offset.
#[derive(Debug)]
pub struct ShiftedClock {
    inner: SharedClock,
    file: PathBuf,
    offset_ms: AtomicI64,
}

impl ShiftedClock {
    pub fn over(inner: SharedClock, file: &Path) -> SharedClock {
        Arc::new(Self { inner, file: file.to_owned(), offset_ms: AtomicI64::new(0) })
    }

    fn offset_ms(&self) -> i64 {
        let written = std::fs::read_to_string(&self.file).ok();
        if let Some(offset) = written.and_then(|text| text.trim().parse().ok()) {
            self.offset_ms.store(offset, Ordering::SeqCst);
        }
        self.offset_ms.load(Ordering::SeqCst)
    }
}

impl Clock for ShiftedClock {
    fn now(&self) -> MonotonicTime {
        self.inner.now()
    }

    fn unix_ms(&self) -> u64 {
        self.inner.unix_ms().saturating_add_signed(self.offset_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offset_file_affects_only_the_wall_clock() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("offset");
        let clock = ShiftedClock::over(ManualClock::at_unix_ms(10_000), &file);
        let now = clock.now();
        assert_eq!(clock.unix_ms(), 10_000, "no offset without a file");
        for (text, expected) in
            [("-9000\n", 1_000), ("", 1_000), ("-", 1_000), ("5", 10_005), ("-20000\n", 0)]
        {
            std::fs::write(&file, text).unwrap();
            assert_eq!(clock.unix_ms(), expected, "{text:?}");
        }
        assert_eq!(clock.now(), now);
    }
}
