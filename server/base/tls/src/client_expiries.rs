//! When the certificates of clients expire. A node stores none of them, so it knows only those that it has seen.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::CertificateNames;

/// Further clients are not recorded.
const MAX_CLIENTS: usize = 1000;

/// The latest expiry that each client has presented since the start of the node, by its common name.
#[derive(Default, Debug)]
pub struct ClientExpiries(Mutex<BTreeMap<String, u64>>);

impl ClientExpiries {
    /// Call this only for a verified certificate.
    pub fn record(&self, names: &CertificateNames) {
        let (None, Some(name)) = (&names.node, &names.common) else { return };
        let mut clients = self.0.lock();
        if clients.len() < MAX_CLIENTS || clients.contains_key(name) {
            let latest = clients.entry(name.clone()).or_default();
            *latest = names.not_after_ms.max(*latest);
        }
    }

    pub fn all(&self) -> BTreeMap<String, u64> {
        self.0.lock().clone()
    }
}
