//! Manages the DEKs of a node that was started with encryption. Unwraps the DEKs, and registers the node as a writer (a
//! node that may encrypt with them).

mod peers;
mod settings;
mod unwrapper;
mod writers;

use std::sync::Arc;

use elastickv_consensus::Membership;
use elastickv_keyring::Keystore;
use elastickv_lifecycle::Keks;
use elastickv_sys::supervisor::Supervisor;
use elastickv_types::KekLabel;

use crate::peers::Peers;

pub use peers::KeyPeers;
pub use settings::{KekSettings, read_variables};
pub use unwrapper::KeyUnwrapper;
pub use writers::{WriterRegistrar, later_load, registration_rejected};

/// The DEKs, the KEKs that wrap them, and the background tasks for the keys.
#[derive(Clone, Debug)]
pub struct KeyManager {
    pub store: Arc<Keystore>,
    pub settings: Arc<KekSettings>,
    pub unwrapper: Arc<KeyUnwrapper>,
    pub writers: Arc<WriterRegistrar>,
}

impl KeyManager {
    /// Starts the background tasks. `stored` is the membership in the store.
    pub fn start(
        store: Arc<Keystore>,
        settings: Arc<KekSettings>,
        peers: Arc<Peers>,
        stored: Membership,
        supervisor: &Supervisor,
    ) -> Self {
        let key_peers = KeyPeers::with_keystore(peers, stored, store.clone());
        settings.keystore.get_or_init(|| store.clone());
        let unwrapper = KeyUnwrapper::new(store.clone(), settings.keks.clone(), key_peers.clone());
        supervisor.start("key unwrapping", unwrapper.clone().run());
        let writers = WriterRegistrar::new(store.clone(), key_peers);
        Self { store, settings, unwrapper, writers }
    }

    pub fn keks(&self) -> Keks {
        self.settings.keks.get()
    }
}

pub fn kek_name(label: &KekLabel) -> String {
    format!("{}:{} (version {})", label.provider, label.key, label.version)
}
