//! Starts the parts of this crate, and connects them.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use elastickv_access::{AccessControl, Authenticator, Author, Identity, Payer, Permissions, Quotas};
use elastickv_fsm::KeyState;
use elastickv_sys::random::SharedRandom;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::supervisor::Supervisor;
use elastickv_txn::MemoryBudget;
use elastickv_types::KekLabel;

use crate::calls::{Router, Transport};
use crate::executor::Executors;
use crate::groups::{Group, Groups};
use crate::journal::Journal;
use crate::kv::KeyValues;
use crate::names::NameSecret;
use crate::node::HostNode;
use crate::users::UserRegistry;

/// What a [`Store`] needs from the server.
#[derive(Debug)]
pub struct StoreParts {
    pub groups: Groups,
    /// Runs the background tasks of the node.
    pub supervisor: Supervisor,
    pub node: Arc<dyn HostNode>,
    pub transport: Arc<dyn Transport>,
    pub authenticator: Arc<dyn Authenticator>,
    pub random: SharedRandom,
    /// The time limit for a read or a write, and for the search for a leader.
    pub request_timeout: Duration,
    /// How long old versions stay readable.
    pub retention: Duration,
}

/// The handle through which a protocol reaches the data of the cluster. Clones share their state.
///
/// It dereferences to its [`Router`], because nearly every user registers and calls procedures.
#[derive(Clone, derive_more::Debug)]
#[debug("Store({:?})", _0.router.groups())]
pub struct Store(Arc<StoreState>);

struct StoreState {
    node: Arc<dyn HostNode>,
    router: Router,
    access: AccessControl,
    kv: KeyValues,
    names: Arc<NameSecret>,
    users: UserRegistry,
    journal: Journal,
    executors: Arc<Executors>,
}

impl Deref for Store {
    type Target = Router;

    fn deref(&self) -> &Router {
        &self.0.router
    }
}

impl Store {
    /// Registers the procedures of this crate, and starts its background tasks.
    pub fn new(parts: StoreParts) -> Self {
        let router = Router::start(parts.groups, parts.supervisor, parts.transport, parts.request_timeout);
        let access = AccessControl::new(parts.authenticator.clone());
        let node = parts.node.clone();
        let kv = KeyValues::start(
            &router,
            parts.node.clone(),
            access.clone(),
            Quotas::new(parts.authenticator.clone(), move || node.disk_room(), parts.retention),
            parts.retention,
        );
        let names = NameSecret::start(&kv, parts.random.clone());
        let backlog = parts.authenticator.backlog().cloned();
        let users = UserRegistry::start(&kv, parts.authenticator, parts.random);
        let journal = Journal::start(&kv, &users, parts.node.clone(), backlog);
        let executors = Executors::start(&kv, names.clone());
        Self(Arc::new(StoreState { node: parts.node, router, access, kv, names, users, journal, executors }))
    }

    pub fn access(&self) -> &AccessControl {
        &self.0.access
    }

    pub fn kv(&self) -> &KeyValues {
        &self.0.kv
    }

    pub fn quotas(&self) -> &Quotas {
        self.0.kv.quotas()
    }

    /// A user with grants has its own write budget for new resources, so that it cannot use up that of others.
    pub fn payer(&self, permissions: &Permissions) -> Option<Payer> {
        let user = permissions.user().filter(|_| !SafetyRule::BudgetsByUser.is_disabled())?;
        self.quotas().are_in_use().then(|| Payer::named(user))
    }

    /// What to store with a setting that delivers data later. `None` for a caller that is no user.
    pub fn author<'a>(&self, identity: &'a Identity) -> Option<&'a Author> {
        let Identity::User(user) = identity else { return None };
        Some(&user.author)
    }

    pub fn names(&self) -> &NameSecret {
        &self.0.names
    }

    pub fn users(&self) -> &UserRegistry {
        &self.0.users
    }

    pub fn journal(&self) -> &Journal {
        &self.0.journal
    }

    pub fn executors(&self) -> &Arc<Executors> {
        &self.0.executors
    }

    /// Starts the background work for a replica on this node. It ends when the replica stops.
    pub fn start_tasks(&self, group: &Arc<Group>) {
        self.groups().start_tasks(group, self.request_timeout());
    }

    /// Starts `work` each time this node becomes the leader of any group, and cancels it when that term ends.
    pub fn while_leading<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        work: impl Fn(Arc<Group>) -> F + Send + Sync + 'static,
    ) {
        self.groups().while_leading(name, work);
    }

    /// The memory budget of this node.
    pub fn memory(&self) -> &MemoryBudget {
        self.groups().control().memory()
    }

    pub fn is_stopping(&self) -> bool {
        self.0.node.is_stopping()
    }

    pub fn cluster_name(&self) -> Option<String> {
        self.0.node.cluster_name()
    }

    /// Whether new values and new log entries are encrypted, as far as this node knows.
    pub fn encrypts_new_data(&self) -> bool {
        let control = self.groups().control().handle().applied().state.control.clone();
        control.is_some_and(|control| control.stage.storage().is_some() && control.stage.raft().is_some())
    }

    /// The KEK that wraps the DEKs. `None` until the cluster has DEKs.
    pub fn kek(&self) -> Option<KekLabel> {
        let control = self.groups().control().handle().applied().state.control?;
        let (_, active) = control.keys.iter().find(|(_, key)| key.state == KeyState::Active)?;
        Some(active.wrapping.as_ref()?.kek().clone())
    }
}
