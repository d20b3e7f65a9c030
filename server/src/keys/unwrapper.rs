//! Unwraps data keys in the background, and retries until it succeeds.
//!
//! The code that applies log entries never uses a KEK itself. If an entry needs a key that is still wrapped, the entry
//! waits for this task. The task may have to wait for a KEK provider, such as a KMS.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_crypto::WrapContext;
use elastickv_keyring::{KeyringError, Keystore, PendingKey};
use elastickv_lifecycle::SharedKeks;
use elastickv_sys::backoff::Backoff;
use elastickv_sys::failpoint;
use elastickv_types::KeyId;
use parking_lot::Mutex;

use super::kek_name;
use super::peers::KeyPeers;

#[derive(Debug)]
pub struct KeyUnwrapper {
    store: Arc<Keystore>,
    keks: SharedKeks,
    key_peers: Arc<KeyPeers>,
    /// The last error for each key that is still wrapped.
    failures: Mutex<BTreeMap<KeyId, String>>,
}

impl KeyUnwrapper {
    pub fn new(store: Arc<Keystore>, keks: SharedKeks, key_peers: Arc<KeyPeers>) -> Arc<Self> {
        Arc::new(Self { store, keks, key_peers, failures: Mutex::default() })
    }

    /// The keys that are still wrapped, and the last error for each key.
    pub fn pending_keys(&self) -> Vec<(PendingKey, String)> {
        let pending = self.store.pending_keys().into_iter();
        let reason = |key| self.last_error(key).unwrap_or_else(|| "unwrapping is in progress".to_owned());
        pending.map(|key| (key.clone(), reason(key.key))).collect()
    }

    /// Why the last attempt to unwrap the key has failed.
    pub fn last_error(&self, key: KeyId) -> Option<String> {
        self.failures.lock().get(&key).cloned()
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let mut changes = self.store.changes();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        let mut delay = backoff.next_delay();
        loop {
            changes.mark_unchanged();
            let all_unwrapped = self.unwrap_pending_keys().await;
            if all_unwrapped {
                backoff.reset();
                delay = backoff.next_delay();
            }
            tokio::select! {
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
                () = tokio::time::sleep(delay), if !all_unwrapped => delay = backoff.next_delay(),
            }
        }
    }

    /// Tries to unwrap all missing keys. Returns whether it succeeded.
    async fn unwrap_pending_keys(&self) -> bool {
        let mut all_unwrapped = true;
        for key in &self.store.pending_keys() {
            if let Err(reason) = self.unwrap_key(key).await {
                all_unwrapped = false;
                self.record_failure(key, reason);
                continue;
            }
            self.failures.lock().remove(&key.key);
            failpoint!(PendingKeyUnwrapped);
            tracing::info!(key = %key.key, purpose = %key.purpose, "unwrapped a key");
        }
        all_unwrapped
    }

    async fn unwrap_key(&self, key: &PendingKey) -> Result<(), String> {
        let cluster =
            self.store.recorded().ok_or("the keys of this node are not recorded yet")?.sidecar().cluster;
        let context = WrapContext { cluster, key: key.key, purpose: key.purpose };
        let unwrapped = self.key_peers.unwrap(&self.keks.get(), context, &key.wrapped, key.commitment).await;
        let material = unwrapped.map_err(|error| error.to_string())?;
        failpoint!(KeyUnwrapped);
        match self.store.add_unwrapped(material) {
            // The key was retired in the meantime.
            Ok(()) | Err(KeyringError::Lookup(_)) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Records a failure. The failure is logged only if its reason has changed.
    fn record_failure(&self, key: &PendingKey, reason: String) {
        let previous = self.failures.lock().insert(key.key, reason.clone());
        if previous.as_ref() != Some(&reason) {
            tracing::warn!(
                key = %key.key, purpose = %key.purpose, wrapped_by = kek_name(&key.kek), reason,
                "cannot unwrap a key yet"
            );
        }
    }
}
