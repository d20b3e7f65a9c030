//! Manages the DEKs of a node that was started with encryption. Unwraps the DEKs, and registers the node as a writer (a
//! node that may encrypt with them).

mod files;
mod peers;
mod settings;
mod unwrapper;
mod writers;

use std::sync::Arc;

use elastickv_consensus::{GroupHandle, Membership};
use elastickv_keyring::Keystore;
use elastickv_lifecycle::Keks;
use elastickv_sys::supervisor::Supervisor;
use elastickv_types::KekLabel;

use crate::peers::Peers;

pub use files::{FileKeyManager, hinted_membership};
pub use peers::KeyPeers;
pub use settings::{KekSettings, read_variables};
pub use unwrapper::KeyUnwrapper;
pub use writers::{WriterRegistrar, later_load, registration_rejected};

/// The DEKs, the KEKs that wrap them, and the background tasks for the keys.
#[derive(Clone, Debug)]
pub struct KeyManager {
    pub store: Arc<Keystore>,
    pub files: Arc<FileKeyManager>,
    pub settings: Arc<KekSettings>,
    pub unwrapper: Arc<KeyUnwrapper>,
    pub writers: Arc<WriterRegistrar>,
}

impl KeyManager {
    /// Starts the background tasks. `stored` is the membership in the store.
    pub fn start(
        store: Arc<Keystore>,
        files: Arc<FileKeyManager>,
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
        Self { store, files, settings, unwrapper, writers }
    }

    /// Starts the tasks that need the running control group.
    pub fn follow(&self, control: &GroupHandle) {
        self.writers.start(control.clone());
        control.supervisor().start("single node", self.files.clone().notice_if_alone(control.clone()));
        control
            .supervisor()
            .start("keys of files", self.files.clone().follow(self.store.clone(), control.clone()));
    }

    pub fn keks(&self) -> Keks {
        self.settings.keks.get()
    }
}

pub fn kek_name(label: &KekLabel) -> String {
    format!("{}:{} (version {})", label.provider, label.key, label.version)
}
