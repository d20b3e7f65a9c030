//! Answers requests while the node is starting.
//!
//! Startup can take a long time: the store applies missing entries from the log, and waits if the disk is full.
//! Meanwhile, `/healthz` and `/readyz` work. Other members can ask for this node's identity, and they are told that
//! this node is not the leader. All other calls are rejected with `NotReady`.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use elastickv_consensus::GroupWaitReason;
use elastickv_fsm::SupportedVersions;
use elastickv_store::MemoryBudget;
use elastickv_sys::files::{Files, SystemFiles};
use http::{Request, Response};
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::access::{AccessClass, class_of};
use crate::audit;
use crate::config::Config;
use crate::error_response::ErrorResponse;
use crate::identity::LocalIdentity;
use crate::keys::KeyManager;
use crate::listener::{Authorizer, CallMemory, Caller, Listener};
use crate::net;
use crate::node::{Node, NotReadyReason};
use crate::rpc::startup::{self, StartInfo, StartingNode};

#[derive(Debug)]
pub struct Startup {
    pub authorizer: Arc<Authorizer>,
    pub memory: MemoryBudget,
    data_dir: PathBuf,
    storage_reserve: u64,
    versions: SupportedVersions,
    keys: OnceLock<KeyManager>,
    node: OnceLock<Arc<Node>>,
    /// The information that this node gives to other members during its startup.
    starting: Mutex<Option<StartingNode>>,
    waiting: Mutex<Option<GroupWaitReason>>,
}

impl Startup {
    pub fn new(authorizer: Arc<Authorizer>, config: &Config) -> Self {
        let (data_dir, storage_reserve) = (config.data_dir.clone(), config.storage_reserve);
        Self {
            authorizer,
            memory: MemoryBudget::new(config.memory_budget),
            data_dir,
            storage_reserve,
            versions: config.testing.versions(),
            keys: OnceLock::new(),
            node: OnceLock::new(),
            starting: Mutex::default(),
            waiting: Mutex::default(),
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
        let (identity, versions) = (identity.clone(), self.versions);
        *self.starting.lock() = Some(StartingNode { identity, encryption, versions, start_info: None });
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

    /// Why the process is not ready. Empty if it is ready.
    pub fn reasons(&self) -> Vec<NotReadyReason> {
        self.reasons_with(self.keys.get())
    }

    fn reasons_with(&self, keys: Option<&KeyManager>) -> Vec<NotReadyReason> {
        match self.node() {
            Some(node) => node.reasons(),
            None => {
                let waiting = self.waiting.lock().map(|what| NotReadyReason::waiting(what, keys));
                std::iter::once(NotReadyReason::starting()).chain(waiting).collect()
            }
        }
    }

    fn refusal(&self, class: AccessClass) -> ErrorResponse {
        // The error of a KMS can name accounts and files, so anonymous calls do not get it.
        let reasons = self.reasons_with(self.keys.get().filter(|_| class != AccessClass::Open));
        let why = reasons.last().map_or("Starting", |reason| reason.name);
        let messages: Vec<_> = reasons.iter().map(|reason| reason.message.as_str()).collect();
        let mut text = format!("this node is not ready: {}", messages.join("; "));
        // Add the disk space to the error, because `cluster status` cannot show it for a starting node.
        if *self.waiting.lock() == Some(GroupWaitReason::DiskSpace)
            && let Ok(space) = SystemFiles.space(&self.data_dir)
        {
            let (free, reserve) = (space.free >> 20, self.storage_reserve >> 20);
            text +=
                &format!(" ({free} MiB are free on its data disk, and its storage reserve is {reserve} MiB)");
        }
        ErrorResponse::new(Code::Unavailable, "NotReady", text).with("why", why)
    }

    /// Answers the few member calls that are available during startup. Rejects all other calls.
    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let class = class_of(request.uri().path()).unwrap_or(AccessClass::Known);
        // Request ids are only assigned by a running node.
        let actor = match audit::authorize(&self.authorizer, class, &request, "") {
            Ok(actor) => actor,
            Err(refusal) => return Status::from(refusal).into_http(),
        };
        let caller = Caller::new(actor, &request, String::new());
        if class.is_privileged() {
            audit::log_rejected(&self.authorizer, &caller, &self.refusal(class));
        }
        let starting = self.starting.lock().clone();
        let answer = match starting {
            Some(node) => {
                let memory = CallMemory::new(&request, class, &caller);
                startup::answer(node, caller.actor, memory.bound_request(request)).await
            }
            None => None,
        };
        answer.unwrap_or_else(|| Status::from(self.refusal(class)).into_http())
    }

    /// Answers calls until this future is dropped. Then its connections end, and the listener can be used
    /// again.
    pub async fn answer_calls(self: &Arc<Self>, listener: &Listener) -> Infallible {
        let startup = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let startup = startup.clone();
            async move { Ok::<_, Infallible>(startup.answer(request).await) }
        });
        let incoming = Box::pin(listener.connections());
        let served = net::server().serve_with_incoming_shutdown(service, incoming, std::future::pending());
        if let Err(error) = served.await {
            tracing::warn!(%error, "cannot answer requests during startup");
        }
        std::future::pending().await
    }
}
