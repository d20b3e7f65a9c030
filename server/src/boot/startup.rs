//! The progress of a starting node. Startup can take a long time: the store applies missing entries from the log, and
//! waits if the disk is full.

use std::sync::{Arc, OnceLock};

use elastickv_consensus::{GroupWaitReason, Membership};
use elastickv_fsm::ControlState;
use elastickv_keyring::KeyLookupError;
use elastickv_store::MemoryBudget;
use elastickv_sys::supervisor::Supervisor;
use elastickv_types::LoadToken;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::Config;
use crate::exit::{ServerExitCode, StopReason};
use crate::hosting::Retries;
use crate::identity::LocalIdentity;
use crate::keys::KeyManager;
use crate::listener::Authorizer;
use crate::node::{Node, NotReadyKind, NotReadyReason};
use crate::peers::Peers;
use crate::refusal;

const WAITING_FOR_FILES: &str = "waiting for files that are unreadable or missing";
pub const LOCKED: &str = "the data is locked, because its KEK is revoked";

/// The token that identifies this process, and the stored information about other members.
#[derive(Debug)]
pub struct StartInfo {
    pub token: LoadToken,
    pub control: Option<Arc<ControlState>>,
    pub members: Membership,
}

#[derive(Clone, Debug)]
pub struct StartingNode {
    pub identity: Arc<LocalIdentity>,
    pub encryption: bool,
    pub peers: Option<Arc<Peers>>,
    pub start_info: Option<Arc<StartInfo>>,
}

#[derive(Debug)]
pub struct Startup {
    pub authorizer: Arc<Authorizer>,
    pub memory: MemoryBudget,
    /// Runs the background tasks of the node.
    pub supervisor: Supervisor,
    pub config: Config,
    keys: OnceLock<KeyManager>,
    node: OnceLock<Arc<Node>>,
    /// The information that this node gives to other members during its startup.
    pub starting: Mutex<Option<StartingNode>>,
    pub waiting: Mutex<Option<GroupWaitReason>>,
    /// Why the keys of the files cannot be unwrapped.
    key_error: Mutex<Option<String>>,
    /// The error of the last attempt to start, if it may pass.
    disk_error: Mutex<Option<String>>,
    /// While the KEK is revoked: the answer of the KMS.
    pub locked: watch::Sender<Option<String>>,
}

impl Startup {
    pub fn new(authorizer: Arc<Authorizer>, config: &Config) -> Self {
        Self {
            authorizer,
            memory: MemoryBudget::new(config.memory.budget),
            supervisor: Supervisor::default(),
            config: config.clone(),
            keys: OnceLock::new(),
            node: OnceLock::new(),
            starting: Mutex::default(),
            waiting: Mutex::default(),
            key_error: Mutex::default(),
            disk_error: Mutex::default(),
            locked: watch::Sender::default(),
        }
    }

    /// From now on, a wait for a key is reported with its cause.
    pub fn set_keys(&self, keys: &KeyManager) {
        self.keys.get_or_init(|| keys.clone());
    }

    pub fn set_node(&self, node: &Arc<Node>) {
        self.node.get_or_init(|| node.clone());
    }

    /// From now on, members can identify this node.
    pub fn set_identity(&self, identity: &Arc<LocalIdentity>, encryption: bool) {
        let identity = identity.clone();
        *self.starting.lock() = Some(StartingNode { identity, encryption, peers: None, start_info: None });
    }

    /// From now on, members can copy the entries of a log that is being repaired.
    pub fn set_peers(&self, peers: &Arc<Peers>) {
        if let Some(node) = &mut *self.starting.lock() {
            node.peers = Some(peers.clone());
        }
    }

    /// From now on, this node reports the token that identifies its process. It also checks the writer registrations of
    /// other members against its store.
    pub fn set_start_info(&self, start_info: StartInfo) {
        if let Some(node) = &mut *self.starting.lock() {
            node.start_info = Some(Arc::new(start_info));
        }
    }

    pub fn node(&self) -> Option<&Arc<Node>> {
        self.node.get()
    }

    /// Records what the startup is waiting for, and logs each change.
    pub fn set_waiting(&self, waiting: Option<GroupWaitReason>) {
        let before = std::mem::replace(&mut *self.waiting.lock(), waiting);
        match waiting {
            Some(what) if before != waiting => {
                tracing::warn!("startup is {what}; it continues automatically");
            }
            None if before.is_some() => tracing::info!("startup continues"),
            _ => {}
        }
    }

    /// The startup cannot continue without this key. Logs each new cause.
    pub fn set_key_error(&self, key: KeyLookupError, cause: String) {
        self.set_waiting(Some(GroupWaitReason::Key(key)));
        if self.key_error.lock().replace(cause.clone()).as_ref() != Some(&cause) {
            tracing::warn!(reason = cause, "cannot unwrap a key yet");
        }
    }

    /// Returns the error if it is final. Otherwise returns when the next attempt may begin.
    pub(crate) async fn wait_for_retry(
        &self,
        retries: &mut Retries,
        stop: StopReason,
    ) -> Result<(), StopReason> {
        let is_repeated = retries.is_repeated(&stop);
        if !retries.may_pass(&stop) {
            return if is_repeated || stop.exit != ServerExitCode::Refused { Err(stop) } else { Ok(()) };
        }
        let is_full = stop.name == refusal::DISK_FULL;
        self.waiting.lock().take_if(|_| !is_full);
        if is_full {
            self.set_waiting(Some(GroupWaitReason::DiskSpace));
        } else if self.disk_error.lock().replace(stop.to_string()) != Some(stop.to_string()) {
            tracing::error!(error = %stop, "startup is {WAITING_FOR_FILES}; it tries again until they can be used");
        }
        retries.pause(&stop).await;
        Ok(())
    }

    pub fn set_locked(&self, cause: Option<String>) {
        match (self.locked.send_replace(cause.clone()), cause) {
            (None, Some(cause)) => {
                tracing::error!(cause, "the data is locked until the KEK is enabled again")
            }
            (Some(_), None) => tracing::info!("the KEK is back; startup continues"),
            _ => {}
        }
    }

    /// Why the process is not ready. Empty if it is ready.
    pub fn reasons(&self) -> Vec<NotReadyReason> {
        self.reasons_for(true)
    }

    /// The error of a KMS can name accounts and files, so anonymous callers do not get it.
    pub fn reasons_for(&self, is_authenticated: bool) -> Vec<NotReadyReason> {
        if let Some(cause) = &*self.locked.borrow() {
            let cause = if is_authenticated { format!(": {cause}") } else { String::new() };
            return vec![NotReadyReason::new(NotReadyKind::Locked, format!("{LOCKED}{cause}"))];
        }
        let keys = self.keys.get().filter(|_| is_authenticated);
        match self.node() {
            Some(node) => node.reasons(),
            None => {
                let cause = self.key_error.lock().clone().filter(|_| is_authenticated && keys.is_none());
                let waiting = self.waiting.lock().map(|what| match (what, cause) {
                    (GroupWaitReason::Key(_), Some(cause)) => {
                        NotReadyReason::new(NotReadyKind::Waiting, format!("{what}: {cause}"))
                    }
                    _ => NotReadyReason::waiting(what, keys),
                });
                let retrying = self.disk_error.lock().as_ref().map(|error| {
                    let cause = if is_authenticated { format!(": {error}") } else { String::new() };
                    NotReadyReason::new(NotReadyKind::Waiting, format!("{WAITING_FOR_FILES}{cause}"))
                });
                std::iter::once(NotReadyReason::starting()).chain(waiting.or(retrying)).collect()
            }
        }
    }
}
