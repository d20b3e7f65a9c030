//! The state of scripting that the threads of a node share.
//!
//! With data groups, any leader may have to run a script that another leader has cached. So each node sends its changes
//! of the cache to all others, before it answers the request that has made them.

use std::collections::HashMap;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use bytes::Bytes;
use elastickv_store::{Call, Procedure, Router, Store, StoreError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::error::{CommandError, Result};
use crate::reply::Reply;

const GENERATION_BYTES: usize = 16 << 20;
/// The approximate memory of a cache entry, without the script.
const ENTRY_BYTES: usize = 128;

/// Further scripts are not sent to other nodes. These nodes read them from their rows, or answer `NOSCRIPT`.
const MAX_UNSHARED_BYTES: usize = 4 << 20;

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
    unshared: Mutex<Option<CacheChanges>>,
}

/// What one node tells the others.
#[derive(Default, Serialize, Deserialize, derive_more::Debug)]
#[debug("CacheChanges")]
pub struct CacheChanges {
    is_cleared: bool,
    added: Vec<Bytes>,
    added_bytes: usize,
    /// The name of a command that kills scripts.
    kill: Option<String>,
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

    /// Like [`Self::kill`], on all nodes.
    pub async fn kill_everywhere(&self, store: &Store, command: &str) -> Result<Reply> {
        let here = self.kill(command);
        let kill = Some(command.to_owned());
        let elsewhere = store.call_members::<Self>(&CacheChanges { kill, ..CacheChanges::default() }).await;
        if elsewhere.iter().any(|(_, has_killed)| *has_killed) { Ok(Reply::OK) } else { here }
    }

    pub fn has_unshared_changes(&self) -> bool {
        self.unshared.lock().is_some()
    }

    pub async fn share_changes(&self, router: &Router) {
        let changes = self.unshared.lock().take();
        if let Some(changes) = changes.filter(|changes| changes.is_cleared || router.is_distributed()) {
            router.call_members::<Self>(&changes).await;
        }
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

    pub fn get(&self, hash: Sha1) -> Option<Bytes> {
        let mut scripts = self.scripts.lock();
        if let Some(script) = scripts.young.get(&hash) {
            return Some(script.clone());
        }
        let script = scripts.old.remove(&hash)?;
        scripts.insert(hash, script.clone());
        Some(script)
    }

    pub fn insert(&self, hash: Sha1, script: &[u8]) {
        if self.get(hash).is_none() {
            // A slice would keep the whole buffer of the request alive.
            let script = Bytes::copy_from_slice(script);
            self.scripts.lock().insert(hash, script.clone());
            let mut unshared = self.unshared.lock();
            let changes = unshared.get_or_insert_default();
            changes.added_bytes += script.len() + ENTRY_BYTES;
            changes.added.extend((changes.added_bytes <= MAX_UNSHARED_BYTES).then_some(script));
        }
    }

    pub fn clear(&self) {
        *self.scripts.lock() = Generations::default();
        *self.unshared.lock() = Some(CacheChanges { is_cleared: true, ..CacheChanges::default() });
    }
}

impl Procedure for ScriptCache {
    const NAME: &'static str = "redis.scripts";
    type Request = CacheChanges;
    /// Whether a script was killed.
    type Response = bool;

    async fn execute(&self, _: Call<'_>, changes: &CacheChanges) -> Result<bool, StoreError> {
        if changes.is_cleared {
            *self.scripts.lock() = Generations::default();
        }
        for (hash, script) in changes.added.iter().map(|script| (Sha1::of(script), script)) {
            if self.get(hash).is_none() {
                self.scripts.lock().insert(hash, script.clone());
            }
        }
        Ok(changes.kill.as_ref().is_some_and(|command| self.kill(command).is_ok()))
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
