//! Sizes and limits of a log.

use std::time::Duration;

use elastickv_sys::latency::Stopwatch;
use elastickv_sys::random::{SharedRandom, SystemRandom};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// A smaller segment has no space for the records that every segment needs.
const MIN_SEGMENT_BYTES: u64 = 2 * KIB;
/// Offsets in a segment are 32 bits wide.
const MAX_PAYLOAD_BYTES: u64 = 1024 * MIB;

#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Size of the first segment. The size doubles with each segment, up to `max_segment_bytes`.
    pub first_segment_bytes: u64,
    pub max_segment_bytes: u64,
    /// The size of the cache for the newest payloads. The cache may exceed this size, because it never evicts unwritten
    /// entries.
    pub cache_bytes: u64,
    pub max_payload_bytes: u64,
    /// How long the log must be idle before it writes a mark. A mark is an unsynced record that states how far the log
    /// is durable.
    pub mark_after_idle: Duration,
    /// How long to wait before the next attempt to allocate space on a full disk.
    pub retry_allocation_after: Duration,
    /// If true, an append waits for free space on a full disk, and later calls wait behind it. If false, the append
    /// fails.
    pub wait_when_full: bool,
    /// The log reports a full disk if its next segment would leave less space than this.
    pub reserve_bytes: u64,
    /// The source of segment ids.
    pub random: SharedRandom,
    /// Measures how long syncs take.
    pub stopwatch: Stopwatch,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            first_segment_bytes: MIB,
            max_segment_bytes: 64 * MIB,
            cache_bytes: 32 * MIB,
            max_payload_bytes: 64 * MIB,
            mark_after_idle: Duration::from_millis(10),
            retry_allocation_after: Duration::from_millis(500),
            wait_when_full: false,
            reserve_bytes: 0,
            random: SystemRandom::shared(),
            stopwatch: Stopwatch::disabled(),
        }
    }
}

impl LogOptions {
    /// Returns the options with every size limited to what the format can represent.
    pub(crate) fn within_bounds(mut self) -> Self {
        let aligned = |bytes: u64| bytes.clamp(MIN_SEGMENT_BYTES, MAX_PAYLOAD_BYTES).next_multiple_of(8);
        self.first_segment_bytes = aligned(self.first_segment_bytes);
        self.max_segment_bytes = aligned(self.max_segment_bytes).max(self.first_segment_bytes);
        self.retry_allocation_after = self.retry_allocation_after.max(Duration::from_millis(1));
        self.max_payload_bytes = self.max_payload_bytes.min(MAX_PAYLOAD_BYTES);
        self
    }
}
