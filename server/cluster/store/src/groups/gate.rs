//! The lock with which a contended request gets a group for itself, for one *turn*.
//!
//! Ordinary batches share the lock, and a turn holds it exclusively. Every wait has a timeout, after which the request
//! continues without the lock. That is safe, because each commit still validates its reads.

use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::task;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::{sleep, timeout};

/// The longest turn, and the longest wait for the turns of others.
pub(crate) const TURN_TIME: Duration = Duration::from_secs(1);

pub(crate) type TurnId = u64;

/// The turns of one group, in the order of their arrival.
#[derive(Default, Debug)]
pub(crate) struct TurnGate {
    lock: Arc<RwLock<()>>,
    turn: Mutex<Option<(TurnId, OwnedRwLockWriteGuard<()>)>>,
}

impl TurnGate {
    /// Waits for the earlier turns. Later turns wait until the result is dropped.
    pub(crate) async fn pass(&self) -> Option<OwnedRwLockReadGuard<()>> {
        match self.lock.clone().try_read_owned() {
            Ok(guard) => Some(guard),
            Err(_) => timeout(TURN_TIME, self.lock.clone().read_owned()).await.ok(),
        }
    }

    /// Idempotent. The turn ends by itself after [`TURN_TIME`], because its owner may fail.
    pub(crate) async fn begin_turn(self: &Arc<Self>, id: TurnId) {
        if self.turn.lock().as_ref().is_some_and(|(current, _)| *current == id) {
            return;
        }
        if let Ok(guard) = timeout(TURN_TIME, self.lock.clone().write_owned()).await {
            *self.turn.lock() = Some((id, guard));
            let gate = self.clone();
            task::spawn(async move {
                sleep(TURN_TIME).await;
                gate.end_turn(id);
            });
        }
    }

    pub(crate) fn end_turn(&self, id: TurnId) {
        self.turn.lock().take_if(|(current, _)| *current == id);
    }
}
