//! Tells the store which coordinators of prepared transactions keep requests waiting.

use std::collections::BTreeSet;
use std::sync::Arc;

use elastickv_types::GroupId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// All groups of a node share one instance. It has a single consumer.
#[derive(Clone, Default, Debug)]
pub struct LockWaits {
    coordinators: Arc<Mutex<BTreeSet<GroupId>>>,
    added: Arc<Notify>,
}

impl LockWaits {
    pub(crate) fn add(&self, coordinator: GroupId) {
        self.coordinators.lock().insert(coordinator);
        self.added.notify_one();
    }

    /// Waits until a request begins to wait. Returns the coordinators that were added since the last call.
    pub async fn next_coordinators(&self) -> BTreeSet<GroupId> {
        self.added.notified().await;
        std::mem::take(&mut self.coordinators.lock())
    }
}
