//! The state of scripting that the threads of a node share.

use std::collections::HashMap;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::reply::Reply;

const GENERATION_BYTES: usize = 16 << 20;
/// The approximate memory of a cache entry, without the script.
const ENTRY_BYTES: usize = 128;

/// A SHA-1 hash. It is displayed in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, derive_more::Display)]
#[display("{}", hex::encode(_0))]
pub struct Sha1(pub [u8; 20]);

impl Sha1 {
    pub fn of(data: &[u8]) -> Self {
        Self(digest(&SHA1_FOR_LEGACY_USE_ONLY, data).as_ref().try_into().unwrap_or_default())
    }

    pub fn from_hex(text: &[u8]) -> Option<Self> {
        hex::FromHex::from_hex(text).ok().map(Self)
    }
}

/// The recently used scripts, and the state of the trial run.
#[derive(Default, derive_more::Debug)]
#[debug("ScriptCache")]
pub struct ScriptCache {
    scripts: Mutex<Generations>,
    pub(super) trial: TrialState,
}

/// An approximation of LRU. When the young generation is full, it replaces the old generation.
#[derive(Default)]
struct Generations {
    young: HashMap<Sha1, Bytes>,
    young_bytes: usize,
    old: HashMap<Sha1, Bytes>,
}

#[derive(Clone, Default)]
pub(super) struct TrialState(Arc<Mutex<TrialPhase>>);

#[derive(Default)]
enum TrialPhase {
    #[default]
    Idle,
    Running,
    /// Contains the error for the client of the script.
    Killed(&'static str),
}

impl ScriptCache {
    /// Executes a trial run. If the run is killed, also returns the error reply for the client that started the script.
    pub fn killable<T>(&self, work: impl FnOnce() -> T) -> (T, Option<Reply>) {
        *self.trial.0.lock() = TrialPhase::Running;
        let output = work();
        match std::mem::take(&mut *self.trial.0.lock()) {
            TrialPhase::Killed(error) => (output, Some(Reply::error(error))),
            TrialPhase::Idle | TrialPhase::Running => (output, None),
        }
    }

    pub fn count(&self) -> usize {
        let scripts = self.scripts.lock();
        scripts.young.len() + scripts.old.len()
    }

    pub(super) fn get(&self, hash: Sha1) -> Option<Bytes> {
        let mut scripts = self.scripts.lock();
        if let Some(script) = scripts.young.get(&hash) {
            return Some(script.clone());
        }
        let script = scripts.old.remove(&hash)?;
        scripts.insert(hash, script.clone());
        Some(script)
    }

    pub(super) fn insert(&self, hash: Sha1, script: &[u8]) {
        if self.get(hash).is_none() {
            // A slice would keep the whole buffer of the request alive.
            self.scripts.lock().insert(hash, Bytes::copy_from_slice(script));
        }
    }

    pub(super) fn clear(&self) {
        *self.scripts.lock() = Generations::default();
    }
}

impl Generations {
    fn insert(&mut self, hash: Sha1, script: Bytes) {
        if self.young_bytes >= GENERATION_BYTES {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += script.len() + ENTRY_BYTES;
        self.young.insert(hash, script);
    }
}

impl TrialState {
    /// Returns false if there is no trial run.
    pub fn kill(&self, error: &'static str) -> bool {
        let mut phase = self.0.lock();
        let is_running = !matches!(*phase, TrialPhase::Idle);
        if is_running {
            *phase = TrialPhase::Killed(error);
        }
        is_running
    }

    pub fn is_killed(&self) -> bool {
        matches!(*self.0.lock(), TrialPhase::Killed(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_scripts_are_evicted() {
        let (cache, script) = (ScriptCache::default(), vec![0; GENERATION_BYTES / 4]);
        for number in 0..20 {
            cache.insert(Sha1([number; 20]), &script);
            assert!(cache.get(Sha1([0; 20])).is_some());
        }
        assert!(cache.get(Sha1([1; 20])).is_none());
    }
}
