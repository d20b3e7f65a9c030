//! What the connections of a node share.

use std::sync::Arc;
use std::time::Duration;

use elastickv_store::Store;
use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::random::SharedRandom;
use elastickv_types::PeerAddress;

use super::client_queries::UnblockClient;
use super::clients::Clients;
use super::directory::Directory;
use super::key_counts::KeyCounter;
use super::parameters::Parameters;
use super::slot_map::SlotDirectory;
use super::slow_log::SlowLog;
use super::statistics::Statistics;
use crate::executor::RunRequest;

type LatencyRecorder = Box<dyn Fn(&str, Duration) + Send + Sync>;

#[derive(derive_more::Debug)]
pub struct RedisSettings {
    /// The address at which clients reach this node. `None` if the node has no Redis listener.
    pub advertise: Option<PeerAddress>,
    /// The same for the port of Redis Cluster clients.
    pub advertise_cluster: Option<PeerAddress>,
    pub max_clients: usize,
    /// If false, this node never runs or compiles Lua code.
    pub allows_scripts: bool,
    pub clock: SharedClock,
    pub random: SharedRandom,
    pub statistics: Arc<Statistics>,
    /// Receives the first command and the duration of each request to the leader, except for commands that can wait or
    /// that are always slow.
    #[debug(skip)]
    pub record_latency: LatencyRecorder,
}

/// The state that the Redis connections of a node share.
#[derive(derive_more::Debug)]
#[debug("RedisService({settings:?})")]
pub struct RedisService {
    pub(crate) store: Store,
    pub(crate) settings: RedisSettings,
    pub(crate) executor: Arc<RunRequest>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) unblock: Arc<UnblockClient>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) slots: Arc<SlotDirectory>,
    pub(crate) key_counter: Arc<KeyCounter>,
    pub(crate) parameters: Parameters,
    pub(crate) slow_log: SlowLog,
    pub(crate) started: MonotonicTime,
}
