//! The size and the load of the ranges in the groups that this node leads.
//!
//! The write path counts nothing per range. A background task estimates load and growth from a sample of the requests.
//! It measures sizes with a scan, which it repeats only if the range has changed (`tracked_range`).

mod hot_keys;
mod scan;
mod tracked_range;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::Catalog;
use elastickv_store::{Group, Store};
use elastickv_sys::periodic;
use elastickv_types::{GroupId, LogIndex, RangeId, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use hot_keys::HotKeys;
pub use hot_keys::{ClusterLoad, Load};
use scan::SizeScan;
use tracked_range::{ScanUrgency, TrackedRange};

const TICK: Duration = Duration::from_millis(400);
/// The time constant of the moving average of the load.
const LOAD_WINDOW: Duration = Duration::from_secs(10);
/// The time that scans may take between two ticks.
const SCAN_BUDGET: Duration = Duration::from_millis(100);
/// After a scan that was not urgent, the next such scan waits this many times longer than that scan took.
const ROUTINE_PAUSE_FACTOR: u32 = 100;
/// In a cluster that never had ranges, statistics are collected only for this time after they were requested.
const INTEREST_PERIOD: Duration = Duration::from_mins(1);
/// If a group has changed more keys during one tick, all its ranges count as changed.
const MAX_CHANGED_KEYS: usize = 256;

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("RangeUsage({id}: {bytes} bytes, {keys} keys, {requests_per_second} requests per second)")]
pub struct RangeUsage {
    pub id: RangeId,
    pub generation: u64,
    /// The size of the keys and their current values. Old versions do not count.
    pub bytes: u64,
    pub keys: u64,
    pub requests_per_second: f64,
    /// A split at this key halves the bytes.
    pub split_key: Option<Bytes>,
    /// A split at this key halves the requests. `None` if there are few requests, or if most of them use one key.
    pub load_split_key: Option<Bytes>,
}

#[derive(Clone, Debug, Default)]
pub struct RangeStatistics(Arc<Mutex<StatisticsState>>);

#[derive(Debug, Default)]
struct StatisticsState {
    ranges: BTreeMap<RangeId, TrackedRange>,
    requested_at: Option<Instant>,
    hot_keys: HotKeys,
}

impl RangeStatistics {
    pub fn start(store: &Store) -> Self {
        let statistics = Self::default();
        let collector = Collector {
            store: store.clone(),
            statistics: statistics.clone(),
            catalog_version: LogIndex::default(),
            last_commits: BTreeMap::new(),
            scan: None,
            next_routine_scan: Instant::now(),
        };
        store.register(Arc::new(statistics.clone()));
        store.supervisor().start("range statistics", collector.run());
        statistics
    }

    /// Omits the ranges that have not been measured yet.
    pub fn ranges(&self) -> Vec<RangeUsage> {
        let mut shared = self.0.lock();
        shared.requested_at = Some(Instant::now());
        shared.ranges.values().filter_map(TrackedRange::usage).collect()
    }
}

struct Collector {
    store: Store,
    statistics: RangeStatistics,
    /// The version from which the tracked ranges were chosen.
    catalog_version: LogIndex,
    /// The tracked groups, and their last commit timestamps at the previous tick.
    last_commits: BTreeMap<GroupId, Timestamp>,
    scan: Option<(SizeScan, ScanUrgency)>,
    next_routine_scan: Instant,
}

impl Collector {
    async fn run(mut self) {
        let mut last_tick = Instant::now();
        loop {
            periodic::sleep(TICK).await;
            let now = Instant::now();
            self.observe(now - std::mem::replace(&mut last_tick, now));
            while now.elapsed() < SCAN_BUDGET && self.scan_step() {
                tokio::task::yield_now().await;
            }
        }
    }

    fn observe(&mut self, elapsed: Duration) {
        let (catalog, statistics) = (self.store.groups().catalog(), self.statistics.clone());
        let mut shared = statistics.0.lock();
        let is_wanted =
            catalog.is_changed() || shared.requested_at.is_some_and(|at| at.elapsed() < INTEREST_PERIOD);
        let groups = self.store.groups().all();
        let is_tracked = |group: &&Arc<Group>| is_wanted && group.handle().leading_term().is_some();
        let last_commit = |group: &Arc<Group>| (group.id(), group.handle().timestamps().last_commit_ts);
        let current = groups.iter().filter(is_tracked).map(last_commit).collect();
        let previous = std::mem::replace(&mut self.last_commits, current);
        if catalog.version != self.catalog_version || !previous.keys().eq(self.last_commits.keys()) {
            self.choose_ranges(&mut shared.ranges, &catalog);
        }
        shared.hot_keys.decay(elapsed);
        for group in &groups {
            let id = group.id();
            for sample in group.take_samples() {
                let range = catalog.range_of(&sample.key).id;
                shared.ranges.entry(range).and_modify(|range| range.add_sample(&sample));
            }
            for access in group.take_accesses() {
                shared.hot_keys.add(catalog.range_of(&access.key).id, &access);
            }
            if let Some(after) = previous.get(&id).filter(|after| self.last_commits.get(&id) > Some(after)) {
                mark_changed(&mut shared.ranges, &catalog, group, *after);
            }
        }
        shared.ranges.values_mut().for_each(|range| range.end_tick(elapsed));
    }

    fn choose_ranges(&mut self, ranges: &mut BTreeMap<RangeId, TrackedRange>, catalog: &Catalog) {
        let mut known = std::mem::take(ranges);
        for range in catalog.ranges().filter(|range| self.last_commits.contains_key(&range.group)) {
            let unchanged = known.remove(&range.id).filter(|known| known.descriptor == *range);
            ranges.insert(range.id, unchanged.unwrap_or_else(|| TrackedRange::new(range.clone())));
        }
        self.scan.take_if(|(scan, _)| {
            ranges.get(&scan.range.id).is_none_or(|range| range.descriptor != scan.range)
        });
        self.catalog_version = catalog.version;
    }

    /// Returns false if there is nothing to scan.
    fn scan_step(&mut self) -> bool {
        let Some((mut scan, urgency)) = self.scan.take().or_else(|| self.next_scan()) else { return false };
        let stepped = self.store.groups().by_id(scan.range.group).map(|group| scan.step(&group));
        let size = match stepped {
            Some(Ok(None)) => {
                self.scan = Some((scan, urgency));
                return true;
            }
            Some(Ok(size)) => size,
            Some(Err(error)) => {
                tracing::debug!(range = scan.range.id.get(), %error, "cannot measure a range");
                None
            }
            None => None,
        };
        if urgency == ScanUrgency::Routine {
            self.next_routine_scan = Instant::now() + scan.busy * ROUTINE_PAUSE_FACTOR;
        }
        self.statistics
            .0
            .lock()
            .ranges
            .entry(scan.range.id)
            .and_modify(|range| range.end_scan(size, scan.busy));
        true
    }

    fn next_scan(&self) -> Option<(SizeScan, ScanUrgency)> {
        let range_bytes =
            self.store.groups().catalog().placement.map_or(u64::MAX, |settings| settings.range_bytes);
        let (now, mut shared) = (Instant::now(), self.statistics.0.lock());
        let due =
            shared.ranges.values_mut().filter_map(|range| Some((range.urgency(now, range_bytes)?, range)));
        let allowed =
            due.filter(|(urgency, _)| *urgency != ScanUrgency::Routine || now >= self.next_routine_scan);
        let (urgency, range) = allowed.min_by_key(|(urgency, range)| (*urgency, range.scanned_at))?;
        Some((range.begin_scan(), urgency))
    }
}

/// Samples miss most writes. So the index of recent changes tells which ranges have changed at all.
fn mark_changed(
    ranges: &mut BTreeMap<RangeId, TrackedRange>,
    catalog: &Catalog,
    group: &Group,
    after: Timestamp,
) {
    let Some(keys) = group.handle().recent_changes().keys_after(after, MAX_CHANGED_KEYS) else {
        let in_group = ranges.values_mut().filter(|range| range.descriptor.group == group.id());
        return in_group.for_each(TrackedRange::mark_changed);
    };
    for key in keys {
        ranges.entry(catalog.range_of(&key).id).and_modify(TrackedRange::mark_changed);
    }
}
