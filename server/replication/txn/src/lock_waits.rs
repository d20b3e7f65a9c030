//! Tells the store which coordinators of prepared transactions keep requests waiting.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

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
    /// The time between two reports of one wait. A commit can need several rounds until it is settled.
    pub const REPORT_INTERVAL: Duration = Duration::from_millis(10);
    /// Longer waits are not caused by batching, and their timers would only cost CPU time.
    const MAX_REPORTS: usize = 10;

    pub(crate) async fn report_during<T>(
        &self,
        coordinators: &[GroupId],
        wait: impl Future<Output = T>,
    ) -> T {
        tokio::pin!(wait);
        for _ in 0..Self::MAX_REPORTS {
            self.coordinators.lock().extend(coordinators);
            self.added.notify_one();
            if let Ok(output) = tokio::time::timeout(Self::REPORT_INTERVAL, &mut wait).await {
                return output;
            }
        }
        wait.await
    }

    /// Waits for a report. Returns the coordinators that were reported since the last call.
    pub async fn next_coordinators(&self) -> BTreeSet<GroupId> {
        self.added.notified().await;
        std::mem::take(&mut self.coordinators.lock())
    }
}
