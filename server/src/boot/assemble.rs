//! Creates the parts of a node and connects them.

use std::sync::{Arc, OnceLock};

use elastickv_consensus::{GroupHandle, GroupWaitReason, NodeKeys};
use elastickv_datadir::EncryptedFiles;
use elastickv_engine::StoreCaches;
use elastickv_lifecycle::NodeRewrite;
use elastickv_ranges::Balancer;
use elastickv_store::{Groups, Store, StoreParts};
use elastickv_sys::files::{Files, SharedFiles};
use elastickv_sys::latency::Stopwatch;
use elastickv_sys::random::{SharedRandom, SystemRandom};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::in_place;
use elastickv_sys::watched_files::WatchedFiles;
use elastickv_txn::ReadPool;
use elastickv_types::{GroupId, StoreId};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::keys::{KeyStartup, StartedKeys};
use super::{BootContext, StartInfo, Startup, checks};
use crate::config::Config;
use crate::environment::{Environment, RealMachine};
use crate::exit::StopReason;
use crate::hosting::ballast::Ballast;
use crate::hosting::disk_space::DiskSpaceMonitor;
use crate::hosting::{FoundFiles, GroupOpener, Hosting, OpenedReplica, ReplicaServices, Retries};
use crate::identity::LocalIdentity;
use crate::keys::{FileKeyManager, KekSettings, KeyManager};
use crate::logging::LogLimit;
use crate::node::ranges::BalancerHost;
use crate::node::{Node, ServingState, StoreHost};
use crate::peers::{PeerConnections, Peers};
use crate::quotas::QuotaAccounting;
use crate::recorder::MetricsRecorder;
use crate::refusal;

/// The lock is held until the process ends, because background threads may write to the directory until then.
pub(crate) async fn lock_data_dir(config: &Config, startup: &Startup) -> Result<Environment, StopReason> {
    let unusable = |error| refusal::data_dir(&config.data_dir, &error);
    let files = config.testing.files().map_err(unusable)?;
    let clock = config.testing.clock();
    config.testing.activate().map_err(unusable)?;
    // The layer sees none of these calls, so the error alone decides whether it may pass.
    let mut retries = Retries::new(&WatchedFiles::new(files.clone(), clock.clone()));
    while let Err(stop) = in_place(|| checks::lock(&files, &config.data_dir)).map(std::mem::forget) {
        startup.wait_for_retry(&mut retries, stop).await?;
    }
    Ok(Environment { files, clock, random: SystemRandom::shared(), machine: Arc::new(RealMachine) })
}

/// Repeats a step of the start while its errors may pass.
async fn retry<T>(
    startup: &Startup,
    disk: &WatchedFiles,
    step: impl Fn() -> Result<T, StopReason>,
) -> Result<T, StopReason> {
    let mut retries = Retries::new(disk);
    loop {
        let confirmed = disk.confirm_reads(&startup.config.data_dir);
        match in_place(&step) {
            Ok(done) => return Ok(done),
            Err(stop) => {
                drop(confirmed);
                startup.wait_for_retry(&mut retries, stop).await?;
            }
        }
    }
}

/// What the attempts to start the control group have done already. A process does each of these once.
#[derive(Default)]
struct StartedOnce {
    keys: OnceCell<Option<StartedKeys>>,
    key_manager: OnceLock<KeyManager>,
    registration: OnceCell<()>,
}

impl BootContext<'_> {
    async fn start_group(&self, once: &StartedOnce) -> Result<GroupHandle, StopReason> {
        let mut retries = Retries::new(&self.opener.disk);
        loop {
            match self.try_start_group(once).await {
                Ok(Some(group)) => return Ok(group),
                Ok(None) => {}
                Err(stop) => self.startup.wait_for_retry(&mut retries, stop).await?,
            }
        }
    }

    /// Returns `None` if the store has been exchanged, so that the group must be opened again.
    async fn try_start_group(&self, once: &StartedOnce) -> Result<Option<GroupHandle>, StopReason> {
        let opened = self.open_group(&once.keys).await?;
        if let Some(Some(keys)) = once.keys.get() {
            let manager = once.key_manager.get_or_init(|| self.start_key_manager(keys));
            let rebuilds = keys.rebuilds && !SafetyRule::MembersBeforeRebuild.is_disabled();
            let register = || {
                self.startup.set_waiting(rebuilds.then_some(GroupWaitReason::Majority));
                manager.writers.register_before_start(opened.group.last_log(), rebuilds)
            };
            once.registration.get_or_try_init(register).await?;
        }
        self.opener.start(opened, |reason| self.startup.set_waiting(reason)).await
    }

    /// Opens the store and the log, prepares the keys, and opens the group. A retry reuses the prepared keys. If one
    /// step fails, everything that was opened is closed again.
    async fn open_group(&self, keys: &OnceCell<Option<StartedKeys>>) -> Result<OpenedReplica, StopReason> {
        let (opener, group) = (self.opener, GroupId::CONTROL);
        let _confirmed = self.files.confirm_reads(&self.config.data_dir);
        let unwrapped = if keys.initialized() { None } else { self.unlock_files().await? };
        in_place(|| checks::check_has_data(self.files, &self.config.data_dir, self.identity))?;
        in_place(|| checks::probe_file_system(self.files, &self.config.data_dir))?;
        in_place(|| checks::create_first_group_dir(self.files, &self.config.data_dir, self.identity))?;
        let store = in_place(|| opener.open_store(group))?;
        in_place(|| checks::check_cluster_version(&*store.engine))?;
        let report_wait = || self.startup.set_waiting(Some(GroupWaitReason::LogEntries));
        let (log, log_damage) = opener.open_log(group, &store, report_wait).await?;
        if log_damage.is_some() {
            self.startup.set_waiting(None);
        }
        let store = in_place(|| opener.rebuild_if_only_copy(group, store, &log))?;
        let dir = opener.dir(group);
        let key_startup = KeyStartup { context: self, group_dir: &dir, engine: &store.engine, log: &log };
        let keys = keys.get_or_try_init(|| key_startup.start(unwrapped)).await?;
        in_place(|| opener.prepare(group, store, log, log_damage, self.node_keys(keys.as_ref())))
    }

    fn start_key_manager(&self, keys: &StartedKeys) -> KeyManager {
        let StartedKeys { store, keks, members, control, .. } = keys.clone();
        let startup = self.startup;
        startup.set_start_info(StartInfo { token: store.load_token(), control, members: members.clone() });
        let file_keys = self.opener.file_keys.clone();
        let manager =
            KeyManager::start(store, file_keys, keks, self.peers.clone(), members, &startup.supervisor);
        startup.set_keys(&manager);
        manager
    }

    fn node_keys(&self, keys: Option<&StartedKeys>) -> NodeKeys {
        let Some(keys) = keys else { return NodeKeys::none() };
        let (me, identity) = (self.config.node_name.full_id(), self.identity.clone());
        NodeKeys::held(keys.store.clone(), me, Arc::new(move || identity.cluster_id()))
            .with_compression(self.config.encryption.compression)
            .with_file_keys(self.opener.file_keys.keys.clone())
    }
}

/// The first checks of the data directory. Creates the identity of a new node.
fn load_identity(
    startup: &Startup,
    files: &SharedFiles,
    random: &SharedRandom,
) -> Result<LocalIdentity, StopReason> {
    let config = &startup.config;
    let new_store_id = || StoreId::from_random(random.bytes16());
    let identity = LocalIdentity::load(files, &config.data_dir, &config.node_name, new_store_id)?;
    checks::check_cluster_name(config, &identity)?;
    if let Some(certificates) = startup.authorizer.certificates() {
        checks::check_certificate(config, &identity, certificates.me())?;
    }
    Ok(identity)
}

/// Creates a node with a running group.
pub(crate) async fn assemble(
    environment: Environment,
    startup: Arc<Startup>,
) -> Result<Arc<Node>, StopReason> {
    let Environment { files, clock, random, machine } = environment.clone();
    let config = startup.config.clone();
    let dir = config.data_dir.clone();
    let unusable = |error| refusal::data_dir(&dir, &error);
    let disk = WatchedFiles::new(files, clock.clone());
    let files: SharedFiles = Arc::new(disk.clone());
    let ballast = Ballast::new(files.clone(), &dir, config.storage_reserve);
    retry(&startup, &disk, || ballast.drop_if_disk_is_full().map_err(unusable)).await?;
    let identity = Arc::new(retry(&startup, &disk, || load_identity(&startup, &files, &random)).await?);

    config.encryption.check()?;
    let metrics = Arc::new(MetricsRecorder::new(clock.clone(), config.slow_request));
    let keks = KekSettings::load(&config, &random, metrics.clone())?;
    if let Some(keks) = keks.clone().filter(|_| !elastickv_sys::task::is_simulated()) {
        startup.supervisor.start("KEK settings", keks.reload_regularly());
    }
    startup.set_identity(&identity, config.encryption.enabled);
    let monitor =
        || DiskSpaceMonitor::new(files.clone(), dir.clone(), config.storage_reserve).map_err(unusable);
    let space = retry(&startup, &disk, monitor).await?;
    let file_keys = Arc::new(FileKeyManager::new(files.clone(), &dir, identity.clone()));

    let files =
        EncryptedFiles::shared(files, &dir, identity.store_id(), file_keys.keys.clone(), random.clone());
    let peers = Arc::new(Peers {
        file_keys: file_keys.keys.clone(),
        me: config.node_name.clone(),
        identity: identity.clone(),
        connections: PeerConnections::new(
            machine,
            config.election_timeout,
            startup.authorizer.certificates(),
        ),
        memory: startup.memory.clone(),
        control: Default::default(),
        removed_by: Arc::default(),
        predecessor: Mutex::default(),
        replica_stores: Mutex::default(),
        log_repairs: Mutex::default(),
    });
    startup.set_peers(&peers);
    let opener = GroupOpener {
        config: config.clone(),
        environment: Environment { files: files.clone(), ..environment.clone() },
        disk: disk.clone(),
        file_keys,
        peers: peers.clone(),
        stopwatch: Stopwatch::new(clock.clone(), metrics.stages.clone()),
        caches: StoreCaches::new(config.memory.block_cache, config.memory.row_cache),
        replaced: Mutex::default(),
    };
    let context = BootContext {
        config: &config,
        files: &files,
        random: &random,
        peers: &peers,
        opener: &opener,
        identity: &identity,
        keks: keks.as_ref(),
        startup: &startup,
    };
    let once = StartedOnce::default();
    let group = context.start_group(&once).await?;
    let node_keys = context.node_keys(once.keys.get().and_then(Option::as_ref));
    let keys = once.key_manager.into_inner();

    peers.control.get_or_init(|| Arc::downgrade(group.replica()));
    if let Some(keys) = &keys {
        keys.follow(&group);
    }
    let serving_state = Arc::new(ServingState::default());
    serving_state.set_awaits_encryption(config.encryption.required);
    let admission = serving_state.admission(&space);
    let hybrid_clock = config.testing.hybrid_clock(clock.clone());
    let services = ReplicaServices {
        clock: clock.clone(),
        hybrid_clock,
        admission,
        lock_waits: Default::default(),
        read_pool: ReadPool::start().map_err(|error| refusal::threads(&error))?,
        memory: startup.memory.clone(),
        rewrite: NodeRewrite::new(group.clone(), clock.clone(), metrics.clone()),
        retention: config.gc_retention,
        gc_rate: config.gc_rate,
    };
    let coordinator = services.coordinator(group);
    let store = Store::new(StoreParts {
        groups: Groups::start(coordinator),
        supervisor: startup.supervisor.clone(),
        node: Arc::new(StoreHost {
            identity: identity.clone(),
            serving_state: serving_state.clone(),
            space: space.clone(),
        }),
        transport: peers.clone(),
        authenticator: startup.authorizer.clone(),
        random: random.clone(),
        request_timeout: config.request_timeout,
        retention: config.gc_retention,
    });
    let found = retry(&startup, &disk, || FoundFiles::read(&opener, &node_keys).map_err(unusable)).await?;
    let hosting = Hosting::start(store.clone(), opener, node_keys, services, found);

    space.start(&hosting, ballast);
    let balancer_host = BalancerHost {
        zone: config.locality.clone().unwrap_or_default(),
        hosting: hosting.clone(),
        space: space.clone(),
        serving_state: serving_state.clone(),
    };
    let node = Arc::new(Node {
        quotas: QuotaAccounting::new(&store),
        balancer: Balancer::start(&store, Arc::new(balancer_host)),
        config,
        identity,
        peers,
        keys,
        store,
        environment,
        hosting,
        space,
        metrics,
        health: Mutex::default(),
        requested_health: Default::default(),
        exposure: Mutex::default(),
        slow_request_log: LogLimit::default(),
        authorizer: startup.authorizer.clone(),
        started: clock.now(),
        clock,
        random,
        serving_state,
    });
    node.require_first_snapshot();
    startup.set_node(&node);
    Ok(node)
}
