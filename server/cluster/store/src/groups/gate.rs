//! The lock with which a contended request gets a group for itself, for one *turn*.
//!
//! Ordinary batches share the lock, and a turn holds it exclusively. Every wait has a timeout, after which the request
//! continues without the lock. That is safe, because each commit still validates its reads.

use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::GroupHandle;
use elastickv_sys::task;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::{sleep, timeout};

/// The longest turn on a short link, and the longest wait for the turns of others.
pub(crate) const TURN_TIME: Duration = Duration::from_secs(1);
/// A request takes its turns one after another, and then reads and commits.
const ROUND_TRIPS_PER_TURN: u32 = 20;

fn turn_time(group: &GroupHandle) -> Duration {
    TURN_TIME + group.long_round_trip().unwrap_or_default() * ROUND_TRIPS_PER_TURN
}

pub(crate) type TurnId = u64;

/// The turns of one group, in the order of their arrival.
#[derive(Debug)]
pub(crate) struct TurnGate {
    group: GroupHandle,
    lock: Arc<RwLock<()>>,
    turn: Mutex<Option<(TurnId, OwnedRwLockWriteGuard<()>)>>,
}

impl TurnGate {
    pub(crate) fn new(group: GroupHandle) -> Self {
        Self { group, lock: Arc::default(), turn: Mutex::default() }
    }

    /// Waits for the earlier turns. Later turns wait until the result is dropped.
    pub(crate) async fn pass(&self) -> Option<OwnedRwLockReadGuard<()>> {
        match self.lock.clone().try_read_owned() {
            Ok(guard) => Some(guard),
            Err(_) => timeout(turn_time(&self.group), self.lock.clone().read_owned()).await.ok(),
        }
    }

    /// Idempotent. The turn ends by itself, because its owner may fail.
    pub(crate) async fn begin_turn(self: &Arc<Self>, id: TurnId) {
        if self.turn.lock().as_ref().is_some_and(|(current, _)| *current == id) {
            return;
        }
        if let Ok(guard) = timeout(turn_time(&self.group), self.lock.clone().write_owned()).await {
            *self.turn.lock() = Some((id, guard));
            let gate = self.clone();
            task::spawn(async move {
                sleep(turn_time(&gate.group)).await;
                gate.end_turn(id);
            });
        }
    }

    pub(crate) fn end_turn(&self, id: TurnId) {
        self.turn.lock().take_if(|(current, _)| *current == id);
    }
}
