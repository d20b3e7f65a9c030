//! A simple model of the rows: a map of maps without garbage collection.

use std::collections::BTreeMap;

use elastickv_engine::Direction;
use elastickv_types::Timestamp;

use crate::{ScanRequest, ScannedPair};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ModelVersion {
    /// The value, or `None` for a tombstone.
    pub(super) value: Option<Vec<u8>>,
    pub(super) expire_at: u64,
}

impl ModelVersion {
    pub(super) fn visible_value(&self, at: Timestamp) -> Option<&Vec<u8>> {
        let expired = self.expire_at != 0 && self.expire_at <= at.unix_ms();
        self.value.as_ref().filter(|_| !expired)
    }
}

#[derive(Clone, Default, Debug)]
pub(super) struct Model(pub(super) BTreeMap<Vec<u8>, BTreeMap<Timestamp, ModelVersion>>);

impl Model {
    pub(super) fn put(&mut self, key: &[u8], at: Timestamp, written: ModelVersion) {
        self.0.entry(key.to_vec()).or_default().insert(at, written);
    }

    pub(super) fn get(&self, key: &[u8], at: Timestamp) -> Option<ScannedPair> {
        let (&commit_ts, newest) = self.0.get(key)?.range(..=at).next_back()?;
        let value = newest.visible_value(at)?.clone().into();
        Some(ScannedPair { key: key.to_vec().into(), value, commit_ts, expire_at: newest.expire_at })
    }

    pub(super) fn scan(&self, request: &ScanRequest) -> Vec<ScannedPair> {
        let ScanRequest { start, end, at, .. } = request;
        let keys = self.0.keys().filter(|key| start[..] <= key[..] && (end.is_empty() || key[..] < end[..]));
        let mut pairs: Vec<_> = keys.filter_map(|key| self.get(key, *at)).collect();
        if request.direction == Direction::Backward {
            pairs.reverse();
        }
        if request.keys_only {
            pairs.iter_mut().for_each(|pair| pair.value.clear());
        }
        pairs
    }

    /// The versions that must remain after garbage collection up to `watermark`, in row order.
    pub(super) fn retained(&self, watermark: Timestamp) -> Vec<(Vec<u8>, Timestamp, ModelVersion)> {
        let mut left = Vec::new();
        for (key, versions) in &self.0 {
            let newer = versions.iter().rev().filter(|(at, _)| **at > watermark);
            let anchor = versions.range(..=watermark).next_back();
            let anchor = anchor.filter(|(_, written)| written.visible_value(watermark).is_some());
            left.extend(newer.chain(anchor).map(|(at, written)| (key.clone(), *at, written.clone())));
        }
        left
    }
}
