//! The state of scripting that the threads of a node share.

use std::collections::HashMap;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::{CommandError, Result};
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

/// The recently used scripts, and the signal that kills slow scripts.
#[derive(Default, derive_more::Debug)]
#[debug("ScriptCache")]
pub struct ScriptCache {
    scripts: Mutex<Generations>,
    /// Contains the error for the clients of the killed scripts.
    kills: watch::Sender<&'static str>,
}

/// An approximation of LRU. When the young generation is full, it replaces the old generation.
#[derive(Default)]
struct Generations {
    young: HashMap<Sha1, Bytes>,
    young_bytes: usize,
    old: HashMap<Sha1, Bytes>,
}

impl ScriptCache {
    /// Executes the command `script|kill` or `function|kill`. Both end all slow scripts and functions.
    pub fn kill(&self, command: &str) -> Result<Reply> {
        let error = match command {
            "script|kill" => "ERR Script killed by user with SCRIPT KILL...",
            _ => "ERR Script killed by user with FUNCTION KILL...",
        };
        let not_busy = CommandError::fixed("NOTBUSY No scripts in execution right now.");
        self.kills.send(error).map(|()| Reply::OK).or(Err(not_busy))
    }

    /// Waits for the next kill, and returns the error for the client of the script.
    pub async fn killed(&self) -> &'static str {
        let mut kills = self.kills.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = kills.changed().await;
        *kills.borrow()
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
