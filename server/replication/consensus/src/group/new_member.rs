//! A new member of an encrypted group or of a data group starts with a snapshot.
//!
//! The log may still contain plaintext entries from the time before encryption was enabled, and a new member must not
//! store them. So the new member accepts no entries until it has installed a snapshot. The leader tells the member the
//! minimum index of that snapshot. The leader encrypts the rows of the snapshot.
//!
//! A node can leave a data group and join it again. The old entries then list this node as a voter, perhaps as the only
//! one. With such a membership, the node could elect itself. So its first snapshot must list its new replica.
//!
//! The leader takes a new snapshot in two cases: the new member rejects entries, or the current snapshot is older than
//! the member's admission. The leader then purges its log up to the new snapshot. This forces the Raft library to send
//! the snapshot instead of the old entries.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use elastickv_types::LogIndex;
use futures_util::FutureExt;
use tokio::sync::Notify;

use super::{GroupHandle, InboundError};
use crate::peer_transport::AppendCall;

const NO_SNAPSHOT: u64 = 0;
/// Pause after a failed attempt. An immediate retry could fill an almost full disk.
const RETRY_DELAY: Duration = Duration::from_secs(10);

impl GroupHandle {
    /// Makes this node reject entries until it has installed a snapshot that includes index `least`.
    pub fn require_snapshot(&self, least: LogIndex) {
        self.inner.required_snapshot.fetch_max(least.get(), SeqCst);
    }

    /// Rejects entries that arrive before the required snapshot. There is one exception: the entry `call.previous` is
    /// missing in this log. Then the Raft library stores nothing, and only tells the leader where the log ends.
    pub(crate) fn check_required_snapshot(&self, call: &AppendCall) -> Result<(), InboundError> {
        if self.replica().lacks_rows() {
            self.require_snapshot(self.applied_end());
        }
        if self.awaits_rebuild() {
            return self.refuse_entries(call, self.applied_end());
        }
        let raw = self.inner.required_snapshot.load(SeqCst);
        if raw == NO_SNAPSHOT {
            return Ok(());
        }
        let least = LogIndex::new(raw);
        if self.inner.replica.applied().last.is_some_and(|id| id.index >= least) {
            // `compare_exchange` fails if another task has raised the required index meanwhile. The next call then
            // checks the new index.
            let reached = self.inner.required_snapshot.compare_exchange(raw, NO_SNAPSHOT, SeqCst, SeqCst);
            tracing::debug!(least = raw, reached = reached.is_ok(), "the required snapshot is applied");
            return Ok(());
        }
        self.refuse_entries(call, least)
    }

    fn refuse_entries(&self, call: &AppendCall, least: LogIndex) -> Result<(), InboundError> {
        if call.previous.is_none_or(|id| self.inner.log.id_at(id.index) == Some(id)) {
            return Err(InboundError::BeforeSnapshot { least });
        }
        Ok(())
    }

    /// Takes a snapshot with rows whenever a member needs one.
    pub(super) fn snapshot_for_new_members(&self, wanted: Arc<Notify>) {
        let handle = self.clone();
        self.supervisor().start("snapshots for new members", async move {
            loop {
                wanted.notified().await;
                if let Err(error) = handle.snapshot_and_purge(0, handle.content_to_send()).await {
                    let group = handle.id().get();
                    tracing::warn!(group, %error, "cannot take a snapshot; trying again later");
                    // Another leader may have an intact store, or more space.
                    if handle.inner.snapshots.current().is_some_and(|current| !current.has_rows()) {
                        handle.inner.snapshot_failed.notify_one();
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                // This snapshot also serves the requests that arrived meanwhile.
                let _ = wanted.notified().now_or_never();
            }
        });
    }
}
