//! Creates the parts of a node and connects them.

use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{GroupHandle, GroupWaitReason, NodeKeys, PreparedGroup};
use elastickv_datadir::EncryptedFiles;
use elastickv_engine::StoreCaches;
use elastickv_lifecycle::NodeRewrite;
use elastickv_ranges::Balancer;
use elastickv_store::{Groups, Store, StoreParts};
use elastickv_sys::latency::Stopwatch;
use elastickv_sys::random::SystemRandom;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::in_place;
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
use crate::hosting::{GroupOpener, Hosting, ReplicaServices};
use crate::identity::LocalIdentity;
use crate::keys::{FileKeyManager, KekSettings, KeyManager};
use crate::logging::LogLimit;
use crate::node::ranges::BalancerHost;
use crate::node::{Node, ServingState, StoreHost};
use crate::peers::{PeerConnections, Peers};
use crate::quotas::QuotaAccounting;
use crate::recorder::MetricsRecorder;
use crate::refusal;

/// The delay between attempts to open the group while the disk is full.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often to check what a starting group is waiting for.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The lock is held until the process ends, because background threads may write to the directory until then.
pub fn lock_data_dir(config: &Config) -> Result<Environment, StopReason> {
    let unusable = |error| refusal::data_dir(&config.data_dir, &error);
    let files = config.testing.files().map_err(unusable)?;
    std::mem::forget(checks::lock(&files, &config.data_dir)?);
    config.testing.activate().map_err(unusable)?;
    Ok(Environment {
        files,
        clock: config.testing.clock(),
        random: SystemRandom::shared(),
        machine: Arc::new(RealMachine),
    })
}

/// An opened group, and the keys that were prepared for it.
type OpenedGroup = (PreparedGroup, Option<StartedKeys>);

impl BootContext<'_> {
    /// Opens the group. Retries while the disk is full.
    async fn open_group(&self) -> Result<OpenedGroup, StopReason> {
        let keys = OnceCell::new();
        loop {
            match self.try_open_group(&keys).await {
                Err(stop) if stop.name == refusal::DISK_FULL => {}
                result => return result,
            }
            self.startup.set_waiting(Some(GroupWaitReason::DiskSpace));
            tokio::time::sleep(DISK_FULL_RETRY_DELAY).await;
        }
    }

    /// Opens the store and the log, prepares the keys, and opens the group. A retry reuses the prepared keys. If one
    /// step fails, everything that was opened is closed again.
    async fn try_open_group(&self, keys: &OnceCell<Option<StartedKeys>>) -> Result<OpenedGroup, StopReason> {
        let (opener, group) = (self.opener, GroupId::CONTROL);
        let unwrapped = if keys.initialized() { None } else { self.unlock_files().await? };
        in_place(|| checks::probe_file_system(self.files, &self.config.data_dir))?;
        let engine = in_place(|| opener.open_store(group))?;
        in_place(|| checks::check_cluster_version(&*engine))?;
        let report_wait = || self.startup.set_waiting(Some(GroupWaitReason::LogEntries));
        let (log, log_damage) = opener.open_log(group, &engine, report_wait).await?;
        if log_damage.is_some() {
            self.startup.set_waiting(None);
        }
        let engine = in_place(|| opener.rebuild_if_only_copy(group, engine, &log))?;
        let dir = opener.dir(group);
        let key_startup = KeyStartup { context: self, group_dir: &dir, engine: &engine, log: &log };
        let keys = keys.get_or_try_init(|| key_startup.start(unwrapped)).await?.clone();
        Ok((
            in_place(|| opener.prepare(group, engine, log, log_damage, self.node_keys(keys.as_ref())))?,
            keys,
        ))
    }

    fn node_keys(&self, keys: Option<&StartedKeys>) -> NodeKeys {
        let Some(keys) = keys else { return NodeKeys::none() };
        let (me, identity) = (self.config.node_name.full_id(), self.identity.clone());
        NodeKeys::held(keys.store.clone(), me, Arc::new(move || identity.cluster_id()))
            .with_compression(self.config.encryption.compression)
            .with_file_keys(self.opener.file_keys.keys.clone())
    }
}

/// Starts the group. The group first applies the log entries that are missing in its store. If the disk is full, the
/// group waits.
async fn start(prepared: PreparedGroup, startup: &Startup) -> Result<GroupHandle, StopReason> {
    let progress = prepared.progress();
    let mut started = std::pin::pin!(prepared.start());
    loop {
        if let Ok(group) = tokio::time::timeout(POLL_INTERVAL, &mut started).await {
            startup.set_waiting(None);
            return Ok(group?);
        }
        startup.set_waiting(progress.waiting());
    }
}

/// Creates a node with a running group.
pub(crate) async fn assemble(
    environment: Environment,
    startup: Arc<Startup>,
) -> Result<Arc<Node>, StopReason> {
    let Environment { files, clock, random, machine } = environment.clone();
    let config = startup.config.clone();
    let dir = config.data_dir.clone();
    let ballast = Ballast::new(files.clone(), &dir, config.storage_reserve);
    ballast.drop_if_disk_is_full().map_err(|error| refusal::data_dir(&dir, &error))?;
    let new_store_id = || StoreId::from_random(random.bytes16());
    let identity = Arc::new(LocalIdentity::load(&files, &dir, &config.node_name, new_store_id)?);
    checks::check_cluster_name(&config, &identity)?;
    if let Some(certificates) = startup.authorizer.certificates() {
        checks::check_certificate(&config, &identity, certificates.me())?;
    }
    checks::check_has_data(&files, &dir, &identity)?;
    config.encryption.check()?;
    let metrics = Arc::new(MetricsRecorder::new(clock.clone(), config.slow_request));
    let keks = KekSettings::load(&config, &random, metrics.clone())?;
    if let Some(keks) = keks.clone().filter(|_| !elastickv_sys::task::is_simulated()) {
        startup.supervisor.start("KEK settings", keks.reload_regularly());
    }
    startup.set_identity(&identity, config.encryption.enabled);
    let space = DiskSpaceMonitor::new(files.clone(), dir.clone(), config.storage_reserve)
        .map_err(|error| refusal::data_dir(&dir, &error))?;
    let file_keys = FileKeyManager::load(files.clone(), &dir, identity.clone())
        .map_err(|error| refusal::data_dir(&dir, &error))?;
    let file_keys = Arc::new(file_keys);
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
        file_keys: file_keys.clone(),
        peers: peers.clone(),
        stopwatch: Stopwatch::new(clock.clone(), metrics.stages.clone()),
        caches: StoreCaches::new(config.memory.block_cache, config.memory.row_cache),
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
    let (group, started_keys) = context.open_group().await?;
    let node_keys = context.node_keys(started_keys.as_ref());
    let mut keys = None;
    if let Some(StartedKeys { store, keks, members, control, rebuilds }) = started_keys {
        startup.set_start_info(StartInfo { token: store.load_token(), control, members: members.clone() });
        let rebuilds = rebuilds && !SafetyRule::MembersBeforeRebuild.is_disabled();
        let keys = keys.insert(KeyManager::start(
            store,
            file_keys,
            keks,
            peers.clone(),
            members,
            &startup.supervisor,
        ));
        startup.set_keys(keys);
        startup.set_waiting(rebuilds.then_some(GroupWaitReason::Majority));
        keys.writers.register_before_start(group.last_log(), rebuilds).await?;
    }
    let group = start(group, &startup).await?;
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
    let hosting = Hosting::start(store.clone(), opener, node_keys, services);
    let hosting = hosting.map_err(|error| refusal::data_dir(&dir, &error))?;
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
