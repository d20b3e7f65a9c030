//! The estimates for one range, and the decision when to scan it again.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::RangeDescriptor;
use elastickv_store::{SAMPLE_EVERY, Sample};
use tokio::time::Instant;

use super::scan::{RangeSize, SizeScan};
use super::{LOAD_WINDOW, RangeUsage};

/// The number of sampled keys from which a split key is chosen.
const SAMPLED_KEYS: usize = 64;
/// A change is sizeable if it exceeds the size of the range divided by this number.
const SIZEABLE_DIVISOR: u64 = 4;
const MIN_SIZEABLE_BYTES: u64 = 64 << 10;
/// Writes count as stopped after a pause that is this many times longer than a scan. So rare writes cause few scans.
const QUIET_FACTOR: u32 = 20;
const MIN_QUIET_TIME: Duration = Duration::from_secs(1);
const MIN_SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The reason for a scan. The most urgent reason comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum ScanUrgency {
    Unmeasured,
    /// The range has grown, and may have to be split.
    Oversized,
    WritesStopped,
    /// A sizeable part of the range has changed, and writes continue.
    Routine,
}

/// Estimated totals of the writes to a range.
#[derive(Clone, Copy, Debug, Default)]
struct WriteVolume {
    keys: u64,
    bytes: u64,
}

#[derive(derive_more::Debug)]
#[debug("TrackedRange({:?})", self.usage())]
pub(super) struct TrackedRange {
    pub descriptor: RangeDescriptor,
    pub scanned_at: Option<Instant>,
    size: Option<RangeSize>,
    scan_time: Duration,
    /// The writes since the start of the last complete scan.
    written: WriteVolume,
    /// The part of `written` that came before the running scan.
    written_before_scan: WriteVolume,
    /// The share of the written bytes that made the range larger, between the last two scans.
    growth_share: f64,
    /// The time of the last change that the size may not include.
    changed_at: Option<Instant>,
    samples_in_tick: u32,
    requests_per_second: f64,
    sampled_keys: VecDeque<Bytes>,
}

impl TrackedRange {
    pub fn new(descriptor: RangeDescriptor) -> Self {
        Self {
            descriptor,
            scanned_at: None,
            size: None,
            scan_time: Duration::ZERO,
            written: WriteVolume::default(),
            written_before_scan: WriteVolume::default(),
            growth_share: 1.0,
            changed_at: None,
            samples_in_tick: 0,
            requests_per_second: 0.0,
            sampled_keys: VecDeque::new(),
        }
    }

    pub fn add_sample(&mut self, sample: &Sample) {
        self.samples_in_tick += 1;
        if sample.written_bytes > 0 {
            self.written.keys += SAMPLE_EVERY;
            self.written.bytes += SAMPLE_EVERY * sample.written_bytes as u64;
        }
        self.sampled_keys.truncate(SAMPLED_KEYS - 1);
        self.sampled_keys.push_front(sample.key.clone());
    }

    pub fn mark_changed(&mut self) {
        self.changed_at = Some(Instant::now());
    }

    pub fn end_tick(&mut self, elapsed: Duration) {
        let rate = f64::from(std::mem::take(&mut self.samples_in_tick)) * SAMPLE_EVERY as f64
            / elapsed.as_secs_f64();
        let weight = elapsed.div_duration_f64(LOAD_WINDOW).min(1.0);
        self.requests_per_second += weight * (rate - self.requests_per_second);
        if self.requests_per_second < 1.0 {
            (self.requests_per_second, self.sampled_keys) = (0.0, VecDeque::new());
        }
    }

    fn growth(&self) -> u64 {
        (self.written.bytes as f64 * self.growth_share) as u64
    }

    /// Returns `None` if the range needs no scan. `range_bytes` is the size at which ranges are split.
    pub fn urgency(&self, now: Instant, range_bytes: u64) -> Option<ScanUrgency> {
        if self.scanned_at.is_some_and(|at| now < at + MIN_SCAN_INTERVAL) {
            return None;
        }
        let Some(size) = &self.size else { return Some(ScanUrgency::Unmeasured) };
        let quiet_time = MIN_QUIET_TIME.max(self.scan_time * QUIET_FACTOR);
        let has_grown = self.growth() > MIN_SIZEABLE_BYTES.max(size.bytes / SIZEABLE_DIVISOR);
        if has_grown && size.bytes + self.growth() > range_bytes {
            Some(ScanUrgency::Oversized)
        } else if self.changed_at.is_some_and(|at| now >= at + quiet_time) {
            Some(ScanUrgency::WritesStopped)
        } else {
            (has_grown || self.written.keys > size.keys / SIZEABLE_DIVISOR).then_some(ScanUrgency::Routine)
        }
    }

    pub fn begin_scan(&mut self) -> SizeScan {
        (self.written_before_scan, self.changed_at) = (self.written, None);
        SizeScan::new(self.descriptor.clone())
    }

    /// `size` is `None` if the scan has failed.
    pub fn end_scan(&mut self, size: Option<RangeSize>, scan_time: Duration) {
        self.scanned_at = Some(Instant::now());
        let Some(size) = size else { return self.mark_changed() };
        let covered = self.written_before_scan;
        if let Some(previous) = self.size.as_ref().filter(|_| covered.bytes > 0) {
            self.growth_share =
                (size.bytes.saturating_sub(previous.bytes) as f64 / covered.bytes as f64).min(1.0);
        }
        self.written =
            WriteVolume { keys: self.written.keys - covered.keys, bytes: self.written.bytes - covered.bytes };
        (self.size, self.scan_time) = (Some(size), scan_time);
    }

    /// The reported size is the measured one. An estimate could trigger a split of a range that is still small.
    pub fn usage(&self) -> Option<RangeUsage> {
        let size = self.size.as_ref()?;
        Some(RangeUsage {
            id: self.descriptor.id,
            generation: self.descriptor.generation,
            bytes: size.bytes,
            keys: size.keys,
            requests_per_second: self.requests_per_second,
            split_key: size.median.clone(),
            load_split_key: self.load_split_key(),
        })
    }

    /// A key that leaves at least a quarter of the sampled requests on each side.
    fn load_split_key(&self) -> Option<Bytes> {
        let mut keys: Vec<_> = self.sampled_keys.iter().collect();
        keys.sort_unstable();
        let boundaries =
            keys.iter().zip(keys.iter().skip(1)).zip(1_usize..).filter(|((left, right), _)| left != right);
        let ((_, key), on_left) = boundaries.min_by_key(|(_, on_left)| on_left.abs_diff(SAMPLED_KEYS / 2))?;
        let is_even = keys.len() == SAMPLED_KEYS && on_left.abs_diff(SAMPLED_KEYS / 2) <= SAMPLED_KEYS / 4;
        is_even.then(|| Bytes::clone(key))
    }
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::Catalog;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn scan(range: &mut TrackedRange, bytes: u64) {
        range.begin_scan();
        range.end_scan(Some(RangeSize { bytes, keys: bytes / 1024, median: None }), Duration::ZERO);
    }

    fn measured(bytes: u64) -> TrackedRange {
        let mut range = TrackedRange::new(Catalog::default().range_of(b"").clone());
        assert_eq!(range.urgency(Instant::now(), u64::MAX), Some(ScanUrgency::Unmeasured));
        scan(&mut range, bytes);
        range
    }

    fn write(range: &mut TrackedRange, bytes: u64) {
        let sample = Sample { key: Bytes::new(), written_bytes: 1024 };
        (0..bytes / 1024 / SAMPLE_EVERY).for_each(|_| range.add_sample(&sample));
    }

    #[test]
    fn only_changes_cause_a_scan_and_overwrites_are_not_urgent() {
        let urgency =
            |range: &TrackedRange| range.urgency(Instant::now() + Duration::from_secs(3600), 100 * MIB);
        let mut range = measured(64 * MIB);
        write(&mut range, MIB);
        assert_eq!(urgency(&range), None);
        write(&mut range, 32 * MIB);
        assert_eq!(urgency(&range), Some(ScanUrgency::Routine));
        write(&mut range, 32 * MIB);
        assert_eq!(urgency(&range), Some(ScanUrgency::Oversized));
        scan(&mut range, 64 * MIB);
        write(&mut range, 500 * MIB);
        assert_eq!(urgency(&range), Some(ScanUrgency::Routine));
        range.mark_changed();
        assert_eq!(urgency(&range), Some(ScanUrgency::WritesStopped));
        scan(&mut range, 64 * MIB);
        assert_eq!(urgency(&range), None);
    }

    #[test]
    fn a_range_is_not_split_by_load_if_one_key_takes_the_load() {
        let split_key = |key_of: fn(u8) -> u8| {
            let mut range = measured(0);
            (0..64).for_each(|n| range.add_sample(&Sample { key: vec![key_of(n)].into(), written_bytes: 0 }));
            range.load_split_key().map(|key| key[0])
        };
        assert_eq!(split_key(|n| n), Some(32));
        assert_eq!(split_key(|n| if n < 40 { 0 } else { n }), Some(40));
        assert_eq!(split_key(|n| if n % 10 == 0 { n } else { 33 }), None);
    }
}
