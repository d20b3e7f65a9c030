//! The busiest keys and ranges, estimated from the samples of the requests.
//!
//! Each sample raises a rate, and all rates decay exponentially. If a table is full, its slower half is forgotten. So
//! the memory is bounded, and a key that is sampled often enough never leaves the table.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{Call, KeyAccess, Procedure, SAMPLE_EVERY, Store, StoreError, entry_of};
use elastickv_types::{NodeName, RangeId};
use serde::{Deserialize, Serialize};

use super::{LOAD_WINDOW, RangeStatistics};

const MAX_ENTRIES: usize = 2000;
const REPORTED_KEYS: usize = 256;
const SAMPLE_RATE: f64 = SAMPLE_EVERY as f64 / LOAD_WINDOW.as_secs_f64();
/// Among many keys, some get one or two samples by chance.
const MIN_HOT_RATE: f64 = 2.5 * SAMPLE_RATE;
const MIN_KEPT_RATE: f64 = 0.5;

/// Requests per second. A request with several keys counts for each of them.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct Load {
    pub reads: f64,
    pub writes: f64,
}

#[derive(derive_more::Debug)]
#[debug("ClusterLoad")]
pub struct ClusterLoad {
    /// The busiest first. The key of a queue is the common prefix of its rows.
    pub keys: Vec<(Bytes, Load)>,
    pub ranges: Vec<(RangeId, Load)>,
    pub silent_members: Vec<NodeName>,
}

#[derive(Default, derive_more::Debug)]
#[debug("HotKeys")]
pub(super) struct HotKeys {
    keys: Rates<Bytes>,
    ranges: Rates<RangeId>,
}

type Busiest = (Vec<(Bytes, Load)>, Vec<(RangeId, Load)>);

struct Rates<K>(BTreeMap<K, Load>);

impl Load {
    fn total(self) -> f64 {
        self.reads + self.writes
    }
}

impl<K> Default for Rates<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Rates<K> {
    fn add(&mut self, key: K, load: Load) {
        if self.0.len() == MAX_ENTRIES {
            self.0 = self.busiest(MAX_ENTRIES / 2).into_iter().collect();
        }
        let sum = self.0.entry(key).or_default();
        sum.reads += load.reads;
        sum.writes += load.writes;
    }

    fn scale(&mut self, factor: f64) {
        self.0.retain(|_, load| {
            load.reads *= factor;
            load.writes *= factor;
            load.total() >= MIN_KEPT_RATE
        });
    }

    fn busiest(&self, count: usize) -> Vec<(K, Load)> {
        let mut all: Vec<_> = self.0.iter().collect();
        all.sort_by(|(_, left), (_, right)| right.total().total_cmp(&left.total()));
        all.into_iter().take(count).map(|(key, load)| (key.clone(), *load)).collect()
    }
}

impl HotKeys {
    pub fn add(&mut self, range: RangeId, access: &KeyAccess) {
        let load = if access.is_write {
            Load { reads: 0.0, writes: SAMPLE_RATE }
        } else {
            Load { reads: SAMPLE_RATE, writes: 0.0 }
        };
        self.ranges.add(range, load);
        if let Some(entry) = entry_of(&access.key) {
            self.keys.add(access.key.slice_ref(entry), load);
        }
    }

    pub fn decay(&mut self, elapsed: Duration) {
        let factor = (-elapsed.div_duration_f64(LOAD_WINDOW)).exp();
        self.keys.scale(factor);
        self.ranges.scale(factor);
    }

    fn busiest(&self) -> Busiest {
        (self.keys.busiest(REPORTED_KEYS), self.ranges.busiest(MAX_ENTRIES / 2))
    }
}

impl Procedure for RangeStatistics {
    const NAME: &'static str = "ranges.hot-keys";
    type Request = ();
    type Response = Busiest;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<Self::Response, StoreError> {
        Ok(self.0.lock().hot_keys.busiest())
    }
}

impl RangeStatistics {
    /// Adds up the estimates of all members. Followers count too, because they serve stale reads.
    pub async fn cluster_load(&self, store: &Store) -> ClusterLoad {
        let answers = store.call_members::<Self>(&()).await;
        let others = store.members().into_iter().filter(|member| !member.is_me).map(|member| member.name);
        let silent_members = others.filter(|name| answers.iter().all(|(from, _)| from != name)).collect();
        let own = self.0.lock().hot_keys.busiest();
        let mut sum = HotKeys::default();
        for (keys, ranges) in answers.into_iter().map(|(_, answer)| answer).chain([own]) {
            keys.into_iter().for_each(|(key, load)| sum.keys.add(key, load));
            ranges.into_iter().for_each(|(range, load)| sum.ranges.add(range, load));
        }
        let (mut keys, ranges) = sum.busiest();
        keys.retain(|(_, load)| load.total() >= MIN_HOT_RATE);
        ClusterLoad { keys, ranges, silent_members }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_is_found_among_many_others_with_bounded_memory() {
        let mut hot_keys = HotKeys::default();
        let sample = |key: String, is_write| KeyAccess { key: key.into(), is_write };
        // Per second, 640 writes of one key, and 64,000 reads of keys that never repeat.
        for tenth in 0..600 {
            hot_keys.decay(Duration::from_millis(100));
            hot_keys.add(RangeId::new(1), &sample("hot".into(), true));
            (0..100).for_each(|n| hot_keys.add(RangeId::new(2), &sample(format!("{tenth}/{n}"), false)));
            assert!(hot_keys.keys.0.len() <= MAX_ENTRIES);
        }
        let (keys, ranges) = hot_keys.busiest();
        let is_near = |rate: f64, real: f64| (rate / real - 1.0).abs() < 0.05;
        assert!(keys[0].0 == "hot" && is_near(keys[0].1.writes, 640.0) && keys[1].1.total() < MIN_HOT_RATE);
        assert!(is_near(ranges[0].1.reads, 64_000.0) && ranges[0].1.writes == 0.0, "{ranges:?}");
        hot_keys.decay(Duration::from_secs(180));
        assert!(hot_keys.keys.0.is_empty() && hot_keys.ranges.0.is_empty());
    }
}
