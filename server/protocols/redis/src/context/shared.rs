//! What all commands of a node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use elastickv_store::Store;

use super::cursors::Cursors;
use super::running_scripts::RunningScripts;
use super::script_cache::ScriptCache;
use super::table::CommandTable;
use crate::notifications::Notifications;
use crate::pubsub::PubSub;

const DEFAULT_SCRIPT_TIME_MS: u64 = 5_000;
const DEFAULT_STREAM_TRIM_STEP: u64 = 100;

/// The state that commands keep in the memory of a node.
#[derive(Debug)]
pub struct SharedState {
    pub store: Store,
    pub commands: &'static CommandTable,
    pub cursors: Cursors,
    pub scripts: Arc<ScriptCache>,
    pub running_scripts: Arc<RunningScripts>,
    pub pubsub: PubSub,
    pub notifications: Arc<Notifications>,
    pub allows_scripts: bool,
    /// The time limit for a script, a command or a transaction.
    pub script_time_ms: AtomicU64,
    /// Approximate trimming removes stream entries in steps of this size.
    pub stream_trim_step: AtomicU64,
}

impl SharedState {
    pub fn start(store: &Store, commands: &'static CommandTable, allows_scripts: bool) -> Arc<Self> {
        let shared = Arc::new(Self {
            store: store.clone(),
            commands,
            cursors: Cursors::default(),
            scripts: Arc::default(),
            running_scripts: RunningScripts::start(store),
            pubsub: PubSub::start(store.clone()),
            notifications: Notifications::start(store),
            allows_scripts,
            script_time_ms: AtomicU64::new(DEFAULT_SCRIPT_TIME_MS),
            stream_trim_step: AtomicU64::new(DEFAULT_STREAM_TRIM_STEP),
        });
        store.register(shared.scripts.clone());
        shared
    }

    /// In Redis, `busy-reply-threshold` never aborts a script. So here it can raise the time limit, but cannot lower
    /// it.
    pub fn script_time(&self) -> Duration {
        Duration::from_millis(self.script_time_ms.load(Ordering::Relaxed).max(DEFAULT_SCRIPT_TIME_MS))
    }
}
